"""Compares what two engines have written, as tables in which the order of rows does not matter."""

import json
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from bench.harness.process import BenchError

# The key and the value of a record of Kafka.
Record = tuple[bytes | None, bytes | None]
Table = Counter[bytes | None]
# The zeros at the end of a timestamp's fraction, which Weir writes and Flink does not.
PADDING = re.compile(r'(:\d\d)(?:\.0+|(\.\d*[1-9])0+)"')


def table(records: Iterable[Record], is_updating: bool) -> Table:
    """The rows that remain. In an updating result a record replaces that of its key, or without a value deletes it."""
    if is_updating:
        return Counter(value for value in dict(records).values() if value is not None)
    return Counter(value for _, value in records)


def parsed(rows: Table, columns: tuple[str, ...] | None) -> Counter[str]:
    """Rows by their values rather than their spelling. Sums of doubles depend on their order, so they are rounded."""

    def number(text: str) -> float | int:
        rounded = round(float(text), 6)
        return int(rounded) if rounded.is_integer() else rounded

    decoder, found = json.JSONDecoder(parse_float=number), Counter[str]()
    for text, count in rows.items():
        row = decoder.decode(PADDING.sub(r'\1\2"', text.decode())) if text else {}
        found[str([(column, row[column]) for column in columns or sorted(row)])] += count
    return found


def compare(weir: Table, flink: Table, columns: tuple[str, ...] | None = None, name: str = "Flink") -> int:
    """The number of rows, if the tables are equal: in all columns, or in the given ones."""
    if not flink:
        raise BenchError(f"There are no rows from {name}, so there is nothing to compare")
    # Most rows are equal byte for byte, and parsing is slow.
    own, other = parsed(weir - flink, columns), parsed(flink - weir, columns)
    if own != other:
        lines = [f"Weir has {weir.total()} rows and {name} {flink.total()}."]
        for engine, rows in ("Weir", own - other), (name, other - own):
            lines += [f"{rows.total()} only from {engine}", *(f"  {row}" for row in sorted(rows)[:3])]
        raise BenchError("\n".join(lines))
    return weir.total()


@dataclass
class Output:
    count: int
    # None if they were only counted.
    rows: Table | None = None


def check(weir: Output, other: Output, columns: tuple[str, ...] | None, name: str) -> None:
    """Compares as much as is known of both."""
    if weir.rows is not None and other.rows is not None:
        compare(weir.rows, other.rows, columns, name)
    if weir.count != other.count:
        raise BenchError(f"Weir has {weir.count} rows and {name} {other.count}.")
