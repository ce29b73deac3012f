"""Reads a stream's values from Arrow batches, and gathers emitted ones into them."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any

import pyarrow as pa
from weir import _columns, _sql_types

from pyflink._runtime import pickling, program
from pyflink._runtime.host import Cursor, Emit
from pyflink._runtime.values import Direction, converter, misfit
from pyflink.common.typeinfo import CompositeTypeInfo, RowTypeInfo, TypeInformation, Types
from pyflink.common.types import Row, RowKind, make_row

# Event time ends with the year 9999.
TIME_LIMIT_MS = 253_402_300_799_999

# The engine gives the kind of a change as a number, and a query as its symbol.
_KINDS = {name: kind for kind in RowKind for name in (kind.value, str(kind))}
_BIGINT = _sql_types.parse("BIGINT")


def read_values(type_info: TypeInformation | None, rows: pa.RecordBatch) -> Iterable[Any]:
    present = rows.schema.names
    fields = program.value_fields(type_info)
    names = [name for name, _ in fields]
    sources = names
    if not set(names) <= set(present):
        sources = [name for name in present if name not in program.RESERVED][: len(names)]
    columns = [_read_column(field, rows.column(name)) for (_, field), name in zip(fields, sources, strict=True)]
    if not isinstance(type_info, CompositeTypeInfo):
        return columns[0]
    records = zip(*columns, strict=True)
    if not isinstance(type_info, RowTypeInfo):
        return records
    kinds: Iterable[RowKind] = itertools.repeat(RowKind.INSERT)
    if program.CHANGE in present:
        kinds = map(_KINDS.__getitem__, rows.column(program.CHANGE).to_pylist())
    return map(make_row, itertools.repeat(names), map(list, records), kinds)


def _read_column(type_info: TypeInformation, column: pa.Array) -> Iterable[Any]:
    values = _columns.to_values(_sql_types.parse(type_info.sql_type()), column)
    if type_info == Types.PICKLED_BYTE_ARRAY() and not column.null_count:
        return map(pickling.loads, values)
    convert = converter(type_info, Direction.FROM_COLUMN)
    return values if convert is None else map(convert, values)


def read_column(rows: pa.RecordBatch, name: str) -> Iterable[Any]:
    """The values of a reserved column, or None for ever if there is none."""
    values: Iterable[Any] = rows.column(name).to_pylist() if name in rows.schema.names else itertools.repeat(None)
    return values


def read_times(rows: pa.RecordBatch, name: str) -> Iterable[int | None]:
    if name not in rows.schema.names:
        return itertools.repeat(None)
    micros = _columns.to_arguments(_BIGINT, rows.column(name).view(pa.int64()))
    return [None if time is None else time // 1000 for time in micros]


class Output:
    """One output of a stage. It copies each value as it is emitted, since functions go on changing theirs."""

    def __init__(
        self, type_info: TypeInformation | None, schema: pa.Schema, cursor: Cursor, place: str, subtask_index: int = 0
    ) -> None:
        self._declared = type_info or Types.PICKLED_BYTE_ARRAY()
        self._schema = schema
        self._place = place
        self._fields = program.value_fields(type_info)
        self._is_composite = isinstance(type_info, CompositeTypeInfo)
        self._values: list[Any] = []
        self._reserved: dict[str, list[Any]] = {name: [] for name in program.RESERVED if name in schema.names}
        # Each subtask begins elsewhere, so that short streams are spread too.
        self._turns = itertools.count(subtask_index << 48)
        self.emit = self._emitter(cursor)

    def _emitter(self, cursor: Cursor) -> Emit:
        stored = self._fields[0][1]
        if self._is_composite:
            stored = Types.ROW_NAMED([name for name, _ in self._fields], [field for _, field in self._fields])
        convert = pickling.dumps if stored == Types.PICKLED_BYTE_ARRAY() else converter(stored, Direction.TO_COLUMN)
        values = self._values
        if convert is None and not self._reserved:
            return values.append
        times, keys, inputs, changes, _ = map(self._reserved.get, program.RESERVED)

        def emit(value: Any) -> None:
            try:
                values.append(value if convert is None else convert(value))
            except Exception as error:
                raise misfit(value, self._declared, self._place, error) from None
            if times is not None:
                times.append(cursor.timestamp)
            if keys is not None:
                keys.append(cursor.key)
            if inputs is not None:
                inputs.append(cursor.input_index)
            if changes is not None:
                changes.append((value.get_row_kind() if isinstance(value, Row) else RowKind.INSERT).value)

        return emit

    def take(self) -> pa.RecordBatch | None:
        if not self._values:
            return None
        if self._is_composite and None in self._values:
            raise misfit(None, self._declared, self._place, "only its fields can be None")
        by_field = map(list, zip(*self._values, strict=True)) if self._is_composite else [self._values]
        declared = iter([self._column(*field, values) for field, values in zip(self._fields, by_field, strict=True)])
        arrays = [self._reserved_column(of) if of.name in self._reserved else next(declared) for of in self._schema]
        for gathered in (self._values, *self._reserved.values()):
            gathered.clear()
        return pa.RecordBatch.from_arrays(arrays, schema=self._schema)

    def _reserved_column(self, field: pa.Field) -> pa.Array:
        values = self._reserved[field.name]
        if field.name == program.TURN:
            values = list(itertools.islice(self._turns, len(self._values)))
        if field.name != program.TIME:
            return pa.array(values, field.type)
        # A timer at the start or the end of time gives its results no time of their own.
        micros = [None if time is None or abs(time) > TIME_LIMIT_MS else time * 1000 for time in values]
        return _columns.to_column(_BIGINT, micros).view(field.type)

    def _column(self, name: str, type_info: TypeInformation, values: list[Any]) -> pa.Array:
        sql_type = _sql_types.parse(type_info.sql_type())
        try:
            return _columns.to_column(sql_type, values)
        except Exception:
            place = f"the field {name!r} of {self._place}" if self._is_composite else self._place
            for value in values:
                try:
                    _columns.to_column(sql_type, [value])
                except Exception as error:
                    raise misfit(value, type_info, place, error) from None
            raise
