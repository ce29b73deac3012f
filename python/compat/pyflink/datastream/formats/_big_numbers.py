"""`BIG_DEC` and `BIG_INT` in JSON and CSV. No column has room for all their digits, so they travel as text."""

from __future__ import annotations

import base64
import datetime
import decimal
import json
import math
from collections.abc import Callable
from functools import partial
from typing import Any

from weir._sql_types import SqlType, parse

from pyflink._job import graph
from pyflink._job.graph import Stream
from pyflink._runtime import printing, program, values
from pyflink.common.time import Instant
from pyflink.common.typeinfo import (
    CompositeTypeInfo,
    MapTypeInfo,
    RowTypeInfo,
    SequenceTypeInfo,
    TypeInformation,
    Types,
)
from pyflink.common.types import Row, RowKind, make_row

Change = Callable[[Any, TypeInformation], Any]


def as_texts(type_info: TypeInformation) -> TypeInformation:
    return graph.big_numbers_as(Types.STRING(), type_info)


def are_in(type_info: TypeInformation) -> bool:
    return as_texts(type_info) != type_info


def parsed(texts: Stream, type_info: TypeInformation, ignores_errors: bool) -> Stream:
    """The rows of a source that has read the type `as_texts(type_info)`."""
    read = partial(_changed, of=type_info, change=_number_or_none if ignores_errors else _number)
    return graph.helper(program.map_step(read), texts, type_info)


def spelled(stream: Stream, type_info: TypeInformation) -> Stream:
    """The rows in the type `as_texts(type_info)`."""
    spell = partial(_changed, of=type_info, change=_text)
    return graph.helper(program.map_step(spell), graph.converted(stream, type_info), as_texts(type_info))


def needs_json(row_type: CompositeTypeInfo) -> bool:
    """A sink would put the text of a number in quotes. It also has hexadecimal for bytes, where Flink has Base64."""
    return are_in(row_type) or _has_bytes(parse(row_type.sql_type()))


def _has_bytes(of: SqlType) -> bool:
    return of.kind == "BYTES" or any(map(_has_bytes, of.parts))


def with_json(stream: Stream, row_type: CompositeTypeInfo) -> Stream:
    """As `spelled`, with the JSON of each row in a last field."""
    field_types = [*map(as_texts, row_type.get_field_types()), Types.STRING()]
    extended = Types.ROW_NAMED([*row_type.get_field_names(), "$json"], field_types)

    def extend(row: Any) -> Row:
        checked = values.caster(row_type, "the records of the sink")(row)
        return Row(*_changed(checked, row_type, _text), _json(checked, row_type))

    return graph.helper(program.map_step(extend), graph.converted(stream, row_type), extended)


def _changed(value: Any, of: TypeInformation, change: Change) -> Any:
    """A copy in which `change` has replaced each big number."""
    if value is None:
        return None
    if of in graph.BIG_NUMBERS:
        return change(value, of)
    if isinstance(of, CompositeTypeInfo):
        fields = zip(values.fields_of(value, of.get_field_names()), of.get_field_types(), strict=True)
        changed = [_changed(field, field_type, change) for field, field_type in fields]
        if not isinstance(of, RowTypeInfo):
            return tuple(changed)
        kind = value.get_row_kind() if isinstance(value, Row) else RowKind.INSERT
        return make_row(of.get_field_names(), changed, kind)
    if isinstance(of, MapTypeInfo):
        return {_changed(key, of.key_type, change): _changed(value[key], of.value_type, change) for key in value}
    if isinstance(of, SequenceTypeInfo) and not isinstance(value, bytes | bytearray):
        return [_changed(item, of.elem_type, change) for item in value]
    return value


def _number(text: str, of: TypeInformation) -> decimal.Decimal | int | None:
    if not text.strip():
        return None
    try:
        number = decimal.Decimal(text) if of == Types.BIG_DEC() else int(text)
    except (ValueError, decimal.InvalidOperation):
        number = None
    if number is None or not decimal.Decimal(number).is_finite():
        raise ValueError(f"A source has read {text[:200]!r}, which is no {of}. Let its format ignore parse errors.")
    return number


def _number_or_none(text: str, of: TypeInformation) -> decimal.Decimal | int | None:
    try:
        return _number(text, of)
    except ValueError:
        return None


def _text(value: Any, of: TypeInformation) -> str:
    is_number = isinstance(value, decimal.Decimal | int | float) and not isinstance(value, bool)
    number = decimal.Decimal(str(value)) if is_number else None
    if number is None or not number.is_finite():
        raise values.misfit(value, of, "a field of the sink", "expected a finite number")
    if of == Types.BIG_DEC():
        return str(number)
    if number != number.to_integral_value():
        raise values.misfit(value, of, "a field of the sink", "expected a whole number")
    return str(int(number))


def _json(value: Any, of: TypeInformation) -> str:
    if value is None:
        return "null"
    if of in graph.BIG_NUMBERS:
        return _text(value, of)
    if isinstance(of, CompositeTypeInfo):
        fields = zip(of.get_field_names(), map(_json, value, of.get_field_types()), strict=True)
        return "{" + ",".join(f"{_quoted(name)}:{field}" for name, field in fields) + "}"
    if isinstance(of, MapTypeInfo):
        return "{" + ",".join(f"{_quoted(str(key))}:{_json(value[key], of.value_type)}" for key in value) + "}"
    if isinstance(value, bytes):
        return _quoted(base64.b64encode(value).decode())
    if isinstance(of, SequenceTypeInfo):
        return f"[{','.join(_json(item, of.elem_type) for item in value)}]"
    if isinstance(value, float):
        number = printing._java_float(value, is_single=of == Types.FLOAT())
        return number if math.isfinite(value) else _quoted(number)
    if isinstance(value, Instant | datetime.datetime):
        return _quoted(_in_utc(values._from_instant(value)))
    if isinstance(value, datetime.date | datetime.time):
        return _quoted(value.isoformat())
    return json.dumps(value, ensure_ascii=False)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def _in_utc(time: datetime.datetime) -> str:
    """As the sinks of Weir write a timestamp."""
    naive = time.astimezone(datetime.timezone.utc).replace(tzinfo=None) if time.tzinfo else time
    return naive.isoformat(timespec="microseconds").removesuffix("000").removesuffix(".000") + "Z"
