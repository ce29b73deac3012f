"""The forms that the columns of a table have in a data frame."""

from __future__ import annotations

import datetime
import importlib
from collections.abc import Sequence
from typing import Any

from weir._sql_types import SqlType, parse

from pyflink.table.table_schema import TableSchema

_INTEGER_DTYPES = {"TINYINT": "int8", "SMALLINT": "int16", "INT": "int32", "BIGINT": "int64"}
_NUMBER_DTYPES = _INTEGER_DTYPES | {"FLOAT": "float32", "DOUBLE": "float64"}


def sql_type(dtype: Any) -> str | None:
    """None if only the values tell it."""
    name = str(dtype).lower()
    if name.startswith("datetime64"):
        return "TIMESTAMP_LTZ(6)" if hasattr(dtype, "tz") else "TIMESTAMP(6)"
    return next((kind for kind, of in _NUMBER_DTYPES.items() if of == name), None)


def frame(schema: TableSchema, rows: Sequence[Sequence[Any]], zone: datetime.tzinfo) -> Any:
    """The instants of `rows` are local times of `zone`."""
    pandas = importlib.import_module("pandas")
    types = map(parse, schema.get_field_data_types())
    columns = {}
    for position, (name, of) in enumerate(zip(schema.get_field_names(), types, strict=True)):
        values = [_cell(row[position], of, zone) for row in rows]
        dtype = pandas.DatetimeTZDtype("us", zone) if of.kind == "TIMESTAMP_LTZ" else _dtype(of.kind, values)
        columns[name] = pandas.Series(values, dtype=dtype)
    return pandas.DataFrame(columns)


def _cell(value: Any, of: SqlType, zone: datetime.tzinfo) -> Any:
    if value is None:
        return None
    match of.kind:
        case "TIMESTAMP_LTZ":
            return value.replace(tzinfo=zone)
        case "ROW":
            fields = zip(of.names, value, of.parts, strict=True)
            return {name: _cell(field, part, zone) for name, field, part in fields}
        case "MAP":
            return {key: _cell(item, of.parts[1], zone) for key, item in value.items()}
        case "ARRAY":
            items = [_cell(item, of.parts[0], zone) for item in value]
            dtype = _dtype(of.parts[0].kind, items)
            numpy = importlib.import_module("numpy")
            if dtype in _NUMBER_DTYPES.values():
                return numpy.array(items, dtype)
            return numpy.fromiter(items, object)
    return value


def _dtype(kind: str, values: Sequence[Any]) -> str | None:
    """That of PyFlink, where integers with nulls become floats, unless a float would change one of them."""
    if kind in _INTEGER_DTYPES and None in values:
        return "float64" if all(value is None or abs(value) <= 2**53 for value in values) else "Int64"
    return _NUMBER_DTYPES.get(kind)
