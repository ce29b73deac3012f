"""Converts Arrow columns to lists of Python values and back, a whole column at a time."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import functools
import itertools
import numbers
import struct
import sys
import zoneinfo
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import pyarrow as pa

from weir._bundle import Refused
from weir._row import AnyRow
from weir._sql_types import ANY, SqlType

# The codes of the module `struct`. It is faster than pyarrow, which would also cut 1.5 down to 1.
NUMBERS = {"TINYINT": "b", "SMALLINT": "h", "INT": "i", "BIGINT": "q", "FLOAT": "f", "DOUBLE": "d"}
_ARROW = {
    "BOOLEAN": pa.bool_(),
    "TINYINT": pa.int8(),
    "SMALLINT": pa.int16(),
    "INT": pa.int32(),
    "BIGINT": pa.int64(),
    "FLOAT": pa.float32(),
    "DOUBLE": pa.float64(),
    "STRING": pa.string(),
    "BYTES": pa.binary(),
    "DATE": pa.date32(),
    "TIME": pa.time64("us"),
    "TIMESTAMP": pa.timestamp("us", "UTC"),
    "TIMESTAMP_LTZ": pa.timestamp("us", "UTC"),
}
_CODES: dict[pa.DataType, Any] = {_ARROW[kind]: code for kind, code in NUMBERS.items()}
_EPOCHS = {
    "TIMESTAMP": datetime.datetime(1970, 1, 1),
    "TIMESTAMP_LTZ": datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc),
}
_MICROSECOND = datetime.timedelta(microseconds=1)
_DECIMALS = decimal.Context(prec=80, rounding=decimal.ROUND_HALF_UP)


def _item(of: SqlType) -> SqlType:
    """The items of an array. A map is an array of its entries."""
    return SqlType("ROW", parts=of.parts, names=("key", "value")) if of.kind == "MAP" else of.parts[0]


@functools.cache
def arrow_type(of: SqlType) -> pa.DataType:
    """The type of a column in a job."""
    if of.kind == "ROW":
        return pa.struct(list(zip(of.names, map(arrow_type, of.parts), strict=True)))
    if of.parts:
        name = "entries" if of.kind == "MAP" and of.parts[0].kind == "STRING" else "item"
        return pa.list_(pa.field(name, arrow_type(_item(of))))
    return pa.decimal128(*of.numbers) if of.kind == "DECIMAL" else _ARROW[of.kind]


def sql_type(of: pa.DataType, all_maps: bool) -> SqlType:
    """How to read a column whose parameter declares no type.

    A map whose keys are no strings looks like the array of its entries. `all_maps` takes both for maps.
    """
    if pa.types.is_struct(of):
        parts = tuple(sql_type(field.type, all_maps) for field in of)
        return SqlType("ROW", parts=parts, names=tuple(field.name for field in of))
    if pa.types.is_list(of):
        item = sql_type(of.value_type, all_maps)
        has_entries = item.names == ("key", "value") and not item.parts[0].parts and of.value_type[0].type != "string"
        is_map = of.value_field.name == "entries" or (all_maps and has_entries)
        return SqlType("MAP", parts=item.parts) if is_map else SqlType("ARRAY", parts=(item,))
    return SqlType("TIMESTAMP", (6,)) if of == _ARROW["TIMESTAMP"] else ANY


@functools.cache
def _row_maker(of: SqlType) -> Callable[[tuple[Any, ...]], Any]:
    if row_class := of.row_class:
        return lambda values: row_class(**dict(zip(of.names, values, strict=True)))
    return _tuple_maker(of.names)


def _named_row(names: tuple[str, ...], values: tuple[Any, ...]) -> Any:
    """Pickled accumulators name this function."""
    return _tuple_maker(names)(values)


@functools.cache
def _tuple_maker(names: tuple[str, ...]) -> Callable[[tuple[Any, ...]], Any]:
    places = {name: place for place, name in enumerate(names)}

    # Names like `from` cannot be attributes.
    def get(row: tuple[Any, ...], key: Any) -> Any:
        return tuple.__getitem__(row, places[key] if isinstance(key, str) else key)

    named: Any = collections.namedtuple
    row_type = named("Row", names, rename=True)
    row_type.__getitem__ = get
    row_type.__reduce__ = lambda row: (_named_row, (names, tuple(row)))
    maker: Callable[[tuple[Any, ...]], Any] = row_type._make
    return maker


def to_values(of: SqlType, column: pa.Array) -> list[Any]:
    """The values of a column, with `None` for null."""
    values: list[Any]
    if of.zone:
        zone = zone_named(of.zone)
        return [instant and instant.astimezone(zone) for instant in to_values(of.in_zone(None), column)]
    if epoch := _EPOCHS.get(of.kind):
        # Several times faster than pyarrow's conversion.
        return [None if us is None else epoch + _MICROSECOND * us for us in column.view(pa.int64()).to_pylist()]
    if of.kind == "ROW":
        make = _row_maker(of)
        rows = zip(*map(to_values, of.parts, column.flatten()), strict=True)
        return [
            make(row) if is_valid else None for row, is_valid in zip(rows, column.is_valid().to_pylist(), strict=True)
        ]
    if of.parts:
        collect: Callable[[Iterable[Any]], Any] = dict if of.kind == "MAP" else list
        items = iter(to_values(_item(of), column.flatten()))
        lengths = column.value_lengths().to_pylist()
        return [None if length is None else collect(itertools.islice(items, length)) for length in lengths]
    values = column.to_pylist()
    return values


def to_arguments(of: SqlType, column: pa.Array) -> Iterable[Any]:
    """As `to_values`, but plain numbers are made only when they are read, while they are in the cache."""
    code = _CODES.get(column.type)
    if code is None or column.null_count or not len(column):
        return to_values(of, column)
    width = column.type.byte_width
    data = column.buffers()[1].slice(column.offset * width, len(column) * width)
    values: Iterable[Any] = memoryview(data).cast(code)
    return values


def to_column(of: SqlType, values: list[Any]) -> pa.Array:
    """A column of values. Raises if one does not fit the type, whatever the others are."""
    try:
        return _column(of, values)
    except Exception:
        # The nulls of pandas fit no type, so other columns need not pay for the search.
        nulls = {id(getattr(sys.modules.get("pandas"), name, None)) for name in ("NA", "NaT")} - {id(None)}
        if nulls.isdisjoint(map(id, values)):
            raise
    return _column(of, [None if id(value) in nulls else value for value in values])


def _column(of: SqlType, values: list[Any]) -> pa.Array:
    if of.kind in NUMBERS:
        return _numbers(of, values)
    if of.kind == "ROW":
        empty = (None,) * len(of.parts)
        rows = [empty if value is None else _fields(of, value) for value in values]
        columns = [to_column(part, [row[index] for row in rows]) for index, part in enumerate(of.parts)]
        return pa.StructArray.from_arrays(columns, fields=list(arrow_type(of)), mask=_nulls(values))
    if of.parts:
        lists = [[] if value is None else _items(of, value) for value in values]
        offsets = pa.array(list(itertools.accumulate(map(len, lists), initial=0)), pa.int32())
        items = to_column(_item(of), list(itertools.chain.from_iterable(lists)))
        if of.kind == "MAP" and items.flatten()[0].null_count:
            raise ValueError("a key is None")
        return pa.ListArray.from_arrays(offsets, items, type=arrow_type(of), mask=_nulls(values))
    if of.kind not in ("STRING", "BYTES", "BOOLEAN"):
        convert = _decimal if of.kind == "DECIMAL" else _temporal
        values = [None if value is None else convert(of, value) for value in values]
    return pa.array(values, arrow_type(of))


def copier(of: SqlType) -> Callable[[Any], Any] | None:
    """What copies a result before its function can change it again; `None` if its values cannot change."""
    if of.kind == "BYTES":
        return lambda value: bytes(value) if isinstance(value, bytearray | memoryview) else value
    if not of.parts:
        return None
    is_row = of.kind == "ROW"
    inner = [copier(part) for part in of.parts]
    is_flat, of_item = not any(inner), None if is_row else copier(_item(of))

    def copy(value: Any) -> Any:
        if value is None or (is_flat and is_row and isinstance(value, tuple)):
            return value
        if is_flat and type(value) is (list if of.kind == "ARRAY" else dict):
            return value.copy()
        try:
            if is_row:
                return tuple(f(field) if f else field for f, field in zip(inner, _fields(of, value), strict=True))
            return list(map(of_item, _items(of, value))) if of_item else _items(of, value)
        except (TypeError, AttributeError):
            # `to_column` says why it does not fit.
            return value

    return copy


def _nulls(values: list[Any]) -> pa.Array:
    return pa.array([value is None for value in values], pa.bool_())


def _numbers(of: SqlType, values: list[Any]) -> pa.Array:
    pack, validity = struct.Struct(f"={len(values)}{NUMBERS[of.kind]}").pack, None
    try:
        data = pack(*values)
    except struct.error:
        validity = pa.array([value is not None for value in values], pa.bool_()).buffers()[1]
        values = [0 if value is None else value for value in values]
        if of.kind not in ("FLOAT", "DOUBLE"):
            values = [int(value) if isinstance(value, float) and value.is_integer() else value for value in values]
        data = pack(*values)
    return pa.Array.from_buffers(arrow_type(of), len(values), [validity, pa.py_buffer(data)])


def _fields(of: SqlType, value: Any) -> tuple[Any, ...] | list[Any]:
    if isinstance(value, tuple | list) and len(value) == len(of.parts):
        names = getattr(value, "_fields", of.names)
        is_reordered = names != of.names and set(names) == set(of.names)
        return [getattr(value, name) for name in of.names] if is_reordered else value
    if isinstance(value, AnyRow):
        return value.get_fields_by_names(of.names)
    if isinstance(value, Mapping) and value.keys() <= set(of.names):
        return [value.get(name) for name in of.names]
    if dataclasses.is_dataclass(value):
        return [getattr(value, name) for name in of.names]
    raise TypeError(f"expected a tuple, dict or dataclass with the fields {', '.join(of.names)}")


def _items(of: SqlType, value: Any) -> list[Any]:
    if of.kind == "MAP" and isinstance(value, Mapping):
        return list(value.items())
    if isinstance(value, str | bytes | Mapping) or not hasattr(value, "__len__"):
        raise TypeError(f"expected a {'dict' if of.kind == 'MAP' else 'list'}")
    return list(value)


def _decimal(of: SqlType, value: Any) -> decimal.Decimal:
    if isinstance(value, bool) or not isinstance(value, decimal.Decimal | numbers.Real):
        raise TypeError("expected a number")
    precision, scale = of.numbers
    exact = decimal.Decimal(str(value))
    if exact.is_finite() and (not exact or exact.adjusted() < precision):
        rounded = exact.quantize(decimal.Decimal(1).scaleb(-scale), context=_DECIMALS)
        if len(rounded.as_tuple().digits) <= precision:
            return rounded
    raise ValueError("it is out of range")


def _temporal(of: SqlType, value: Any) -> Any:
    """pyarrow would also take numbers, and drop the time of a `datetime` to make a date."""
    if of.kind == "DATE":
        # pandas holds dates as midnights.
        if isinstance(value, datetime.datetime) and value.time() == datetime.time.min:
            return value.date()
        if isinstance(value, datetime.datetime) or not isinstance(value, datetime.date):
            raise TypeError("expected a date")
        return value
    expected: Any = datetime.time if of.kind == "TIME" else datetime.datetime
    if not isinstance(value, expected):
        raise TypeError(f"expected a {expected.__name__}")
    if of.zone and value.tzinfo is None:
        # Its `fold` places a repeated or skipped time. Not `replace`, for which pandas has rules of its own.
        value = datetime.datetime.combine(value.date(), value.time(), zone_named(of.zone))
    excess = value.microsecond % 10 ** max(0, 6 - of.numbers[0])
    return value.replace(microsecond=value.microsecond - excess) if excess else value


@functools.cache
def zone_named(name: str) -> datetime.tzinfo | None:
    offset = name.removeprefix("GMT").removeprefix("UTC")
    try:
        is_fixed = offset.startswith(("+", "-")) and len(offset) > 2
        return datetime.datetime.strptime(offset.ljust(5, "0"), "%z").tzinfo if is_fixed else zoneinfo.ZoneInfo(name)
    except (KeyError, ValueError):
        raise Refused(f"Python does not know the time zone '{name}': install the package tzdata") from None
