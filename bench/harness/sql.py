"""The parts from which suites build scripts, and the reading of what those print."""

import re
from collections import Counter
from collections.abc import Mapping

from bench.harness.process import ROOT, BenchError

# Lines of progress share the output, so a row may begin within one.
PRINTED = re.compile(r"([+-])[IUD]\[(.*)\]$", re.MULTILINE)

type Properties = dict[str, str]


def set_statements(settings: Mapping[str, str]) -> list[str]:
    return [f"SET '{key}' = '{value}';" for key, value in settings.items()]


def create(table: str, columns: str, options: Properties) -> str:
    listed = ",\n".join(f"  '{name}' = '{value.replace("'", "''")}'" for name, value in options.items())
    return f"CREATE TABLE `{table}` ({columns}) WITH (\n{listed});"


def generator(table: str, events: int) -> Properties:
    return {"connector": "nexmark", "table": table, "events": str(events), "rate": "100000"}


def kafka(client: Properties, topic: str) -> Properties:
    properties = {f"properties.{name}": value for name, value in client.items()}
    return {"connector": "kafka", **properties, "topic": topic, "value.format": "json"}


def example(query: str) -> tuple[dict[str, list[str]], str]:
    """The columns of each table of a script in examples/nexmark, and its query."""
    text = (ROOT / f"examples/nexmark/{query}.sql").read_text()
    tables = re.findall(r"CREATE TABLE `?(\w+)`? \((.*?)\) WITH", text, re.DOTALL)
    select = text.split("INSERT INTO `result`")[1].strip().removesuffix(";")
    return {table: re.split(r",\s+", columns.strip()) for table, columns in tables}, select


def replaced(script: str, old: str, new: str) -> str:
    """Fails without the old text, since something other than intended would be measured."""
    if old not in script:
        raise BenchError(f"A script does not contain {old}")
    return script.replace(old, new)


def remaining(output: str, key_columns: int) -> Counter[str]:
    """The rows that remain of what a `print` sink has written."""
    rows, newest = Counter[str](), dict[tuple[str, ...], str]()
    for sign, row in PRINTED.findall(output):
        key = tuple(row.split(", ")[:key_columns])
        if not key:
            rows[row] += 1 if sign == "+" else -1
        elif sign == "+":
            newest[key] = row
        else:
            newest.pop(key, None)
    rows.update(newest.values())
    return rows
