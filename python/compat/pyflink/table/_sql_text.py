"""Writes names and Python values as SQL, and finds its way in SQL without mistaking a text for code."""

from __future__ import annotations

import datetime
import decimal
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any

from weir._sql_types import SqlType

_QUOTED_NAME = "(?:`[^`]*`)+"
_TEXT_OR_COMMENT = r"'[^']*'|--[^\n]*|//[^\n]*|/\*[\s\S]*?\*/"
_NAME = rf"{_QUOTED_NAME}|[\w$]+"
_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)


def quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def unquoted(name: str) -> str:
    return name[1:-1].replace("``", "`") if re.fullmatch(_QUOTED_NAME, name) else name


def qualified(path: str) -> str:
    """The Table API takes names that SQL reserves."""
    return ".".join(quoted(unquoted(part)) for part in re.findall(rf"{_QUOTED_NAME}(?=\.|$)|[^.]+", path))


def text(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def replaced(sql: str, replacements: Mapping[str, str]) -> str:
    """Replaces pieces of SQL that end in a quoted name or a bracket, but not in texts, comments or behind a dot."""
    pieces = [rf"(?<!\.){re.escape(old)}(?!(?<=`)`)" for old in replacements]
    pattern = "|".join([*pieces, rf"\.?{_QUOTED_NAME}", _TEXT_OR_COMMENT])
    return re.sub(pattern, lambda found: replacements.get(found[0], found[0]), sql)


def names_after(keywords: str, sql: str) -> list[str]:
    """The last names of the paths that follow a pattern of keywords."""
    pattern = rf"(?i)\b(?:{keywords})\s+(?:(?:{_NAME})\.)*({_NAME})|{_QUOTED_NAME}|{_TEXT_OR_COMMENT}"
    return [unquoted(name) for name in re.findall(pattern, sql) if name]


def ends_in_order(query: str) -> bool:
    """Whether a `LIMIT` may be appended to its `ORDER BY`."""
    outermost = re.sub(f"{_QUOTED_NAME}|{_TEXT_OR_COMMENT}", " ", query)
    while (shorter := re.sub(r"\([^()]*\)", " ", outermost)) != outermost:
        outermost = shorter
    return re.search(r"(?is)\bORDER\s+BY\b(?!.*\b(LIMIT|OFFSET|FETCH)\b)", outermost) is not None


def names(columns: Iterable[str]) -> str:
    return ", ".join(map(quoted, columns))


def options(values: Mapping[str, str]) -> str:
    pairs = (f"{text(key)} = {text(value)}" for key, value in values.items())
    return f"WITH ({', '.join(pairs)})"


def literal(value: Any) -> str:
    """A value with the type that SQL gives its literal."""
    match value:
        case None:
            return "NULL"
        case bool():
            return str(value).upper()
        case int():
            return f"{value:d}" if value >= 0 else f"({value:d})"
        case float():
            special = "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
            return f"CAST('{float(value) if math.isfinite(value) else special}' AS DOUBLE)"
        case decimal.Decimal():
            return f"({value:f})"
        case str():
            return text(value)
        case bytes() | bytearray():
            return f"X'{value.hex()}'"
        case datetime.datetime() if value.tzinfo is not None:
            microseconds = (value - _EPOCH) // datetime.timedelta(microseconds=1)
            number, digits = (microseconds, 6) if microseconds % 1000 else (microseconds // 1000, 3)
            return f"TO_TIMESTAMP_LTZ({number}, {digits})"
        case datetime.datetime():
            return f"TIMESTAMP '{value.isoformat(' ')}'"
        case datetime.date():
            return f"DATE '{value}'"
        case datetime.time():
            return f"TIME '{value}'"
        case datetime.timedelta():
            return interval(value // datetime.timedelta(milliseconds=1))
        case list() | tuple():
            return f"ARRAY[{', '.join(map(literal, value))}]"
        case dict():
            return f"MAP[{', '.join(literal(part) for entry in value.items() for part in entry)}]"
    raise TypeError(f"SQL has no literal for a value of the type {type(value).__name__}")


def interval(milliseconds: int) -> str:
    seconds = decimal.Decimal(milliseconds).scaleb(-3).normalize()
    return f"INTERVAL '{seconds:f}' SECOND"


def typed_literal(value: Any, sql_type: SqlType) -> str:
    if value is None:
        written = "NULL"
    elif sql_type.kind == "ROW":
        fields = zip(field_values(value, sql_type.names), sql_type.parts, strict=True)
        written = f"ROW({', '.join(typed_literal(*field) for field in fields)})"
    elif sql_type.kind == "ARRAY":
        items = [typed_literal(item, sql_type.parts[0]) for item in value or [None]]
        written = f"ARRAY[{', '.join(items)}]"
        # SQL has no literal for an empty array.
        written = written if len(value) else f"ARRAY_REMOVE({written}, {items[0]})"
    elif sql_type.kind == "MAP" and value:
        entries = (zip(entry, sql_type.parts, strict=True) for entry in value.items())
        written = f"MAP[{', '.join(typed_literal(*part) for entry in entries for part in entry)}]"
    elif sql_type.kind == "MAP":
        keys, values = (typed_literal([], SqlType("ARRAY", parts=(part,))) for part in sql_type.parts)
        written = f"MAP_FROM_ARRAYS({keys}, {values})"
    else:
        written = literal(value)
    return f"CAST({written} AS {sql_type})"


def field_values(row: Any, field_names: Iterable[str]) -> list[Any]:
    """The values of a dict, a `Row` or a sequence, in the order of the fields."""
    if isinstance(row, dict):
        return [row.get(name) for name in field_names]
    if hasattr(row, "get_fields_by_names"):
        return list(row.get_fields_by_names(list(field_names)))
    return list(row)
