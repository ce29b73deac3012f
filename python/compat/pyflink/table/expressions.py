"""The functions that begin an expression."""

from __future__ import annotations

import functools
import operator
from collections.abc import Sequence
from typing import Any

from pyflink._unbuilt import refuse
from pyflink.table._scope import Scope
from pyflink.table._sql_text import qualified
from pyflink.table.expression import (
    ALL_COLUMNS,
    Columns,
    Expression,
    JsonOnNull,
    RowCount,
    TimePointUnit,
    as_expression,
    column,
    compose,
    function,
    given,
    keyword,
    listed,
)

# As in PyFlink, `import *` leaves out a few, such as `coalesce`.
__all__ = [
    "CURRENT_RANGE",
    "CURRENT_ROW",
    "UNBOUNDED_RANGE",
    "UNBOUNDED_ROW",
    "and_",
    "array",
    "atan2",
    "call",
    "call_sql",
    "col",
    "concat",
    "concat_ws",
    "convert_tz",
    "current_database",
    "current_date",
    "current_time",
    "current_timestamp",
    "current_watermark",
    "date_format",
    "descriptor",
    "e",
    "from_unixtime",
    "if_then_else",
    "json",
    "json_array",
    "json_array_agg",
    "json_object",
    "json_object_agg",
    "json_string",
    "lit",
    "local_time",
    "local_timestamp",
    "log",
    "map_",
    "negative",
    "not_",
    "null_of",
    "or_",
    "pi",
    "rand",
    "rand_integer",
    "range_",
    "row",
    "row_interval",
    "source_watermark",
    "temporal_overlaps",
    "timestamp_diff",
    "to_date",
    "to_timestamp",
    "to_timestamp_ltz",
    "unix_timestamp",
    "uuid",
    "with_columns",
    "without_columns",
]

UNBOUNDED_ROW = RowCount("UNBOUNDED")
UNBOUNDED_RANGE = Expression("UNBOUNDED")
CURRENT_ROW = RowCount("CURRENT ROW")
CURRENT_RANGE = Expression("CURRENT ROW")


def col(name: str) -> Expression:
    return Expression("*") if name == "*" else column(name)


def lit(v: Any, data_type: str | None = None) -> Expression:
    value = as_expression(v)
    return value if data_type is None else value.cast(data_type)


def null_of(data_type: str) -> Expression:
    return lit(None, data_type)


def call(f: Any, *args: Any) -> Expression:
    if not isinstance(f, str):
        return as_expression(f(*args))
    # Only here `*` means the row, and not its columns.
    if f.upper() == "COUNT" and list(map(str, args)) == ["*"]:
        return compose("`COUNT`({})", *args)
    return function(qualified(f), *args)


def call_sql(sql_expression: str) -> Expression:
    # It may end in a comment.
    return Expression(f"({sql_expression}\n)")


def row_interval(rows: int) -> Expression:
    return RowCount(f"{rows:d}")


def descriptor(*column_names: str) -> Expression:
    refuse("descriptor", "Write DESCRIPTOR in SQL, with sql_query.")


def range_(start: str | int, end: str | int) -> Expression:
    def between(scope: Scope) -> list[Expression]:
        first, last = _position(scope, start), _position(scope, end)
        if first > last:
            raise ValueError(f"the range of columns from {start} to {end} runs backwards")
        return list(map(column, list(scope.columns)[first : last + 1]))

    return Columns(f"range_({start!r}, {end!r})", between)


def with_all_columns() -> Expression:
    return ALL_COLUMNS


def with_columns(head: Any, *tails: Any) -> Expression:
    return Columns("with_columns()", lambda scope: list(map(column, _chosen(scope, (head, *tails)))))


def without_columns(head: Any, *tails: Any) -> Expression:
    def others(scope: Scope) -> list[Expression]:
        chosen = _chosen(scope, (head, *tails))
        return [column(name) for name in scope.columns if name not in chosen]

    return Columns("without_columns()", others)


def _position(scope: Scope, name_or_number: str | int) -> int:
    """Numbers count from 1."""
    for position, name in enumerate(scope.columns):
        if name_or_number in (name, position + 1):
            return position
    raise ValueError(f"the table has no column {name_or_number!r}, but {', '.join(scope.columns)}")


def _chosen(scope: Scope, choices: Sequence[Any]) -> list[str]:
    found: list[str | int] = []
    for choice in choices:
        if isinstance(choice, Expression):
            found += (next(iter(part._names), part._sql) for part in choice._columns_in(scope))
        else:
            found.append(choice)
    return [list(scope.columns)[_position(scope, each)] for each in found]


def json_object(on_null: JsonOnNull = JsonOnNull.NULL, *args: Any) -> Expression:
    behaviour = keyword(JsonOnNull, on_null)
    if len(args) % 2:
        raise ValueError("json_object needs a value for each key")
    members = [compose("KEY {} VALUE {}", *pair) for pair in zip(args[::2], args[1::2], strict=True)]
    return compose("JSON_OBJECT({} {} ON NULL)", listed(*members), behaviour) if args else function("JSON_OBJECT")


def json_array(on_null: JsonOnNull = JsonOnNull.ABSENT, *args: Any) -> Expression:
    behaviour = keyword(JsonOnNull, on_null)
    return compose("JSON_ARRAY({} {} ON NULL)", listed(*args), behaviour) if args else function("JSON_ARRAY")


def json_object_agg(on_null: JsonOnNull, key_expr: Any, value_expr: Any) -> Expression:
    return compose("JSON_OBJECTAGG(KEY {} VALUE {} {} ON NULL)", key_expr, value_expr, keyword(JsonOnNull, on_null))


def json_array_agg(on_null: JsonOnNull, item_expr: Any) -> Expression:
    return compose("JSON_ARRAYAGG({} {} ON NULL)", item_expr, keyword(JsonOnNull, on_null))


def timestamp_diff(time_point_unit: TimePointUnit, time_point1: Any, time_point2: Any) -> Expression:
    return function("TIMESTAMPDIFF", keyword(TimePointUnit, time_point_unit), time_point1, time_point2)


def and_(predicate0: Any, predicate1: Any, *predicates: Any) -> Expression:
    return as_expression(functools.reduce(operator.and_, (predicate1, *predicates), as_expression(predicate0)))


def or_(predicate0: Any, predicate1: Any, *predicates: Any) -> Expression:
    return as_expression(functools.reduce(operator.or_, (predicate1, *predicates), as_expression(predicate0)))


def not_(expression: Any) -> Expression:
    return compose("(NOT {})", expression)


def if_then_else(condition: Any, if_true: Any, if_false: Any) -> Expression:
    return as_expression(condition).then(if_true, if_false)


def coalesce(*args: Any) -> Expression:
    return function("COALESCE", *args)


def negative(v: Any) -> Expression:
    return compose("(- {})", v)


def log(v: Any, base: Any = None) -> Expression:
    return as_expression(v).log(base)


def atan2(y: Any, x: Any) -> Expression:
    return function("ATAN2", y, x)


def pi() -> Expression:
    return function("PI")


def e() -> Expression:
    return function("E")


def rand(seed: Any = None) -> Expression:
    return function("RAND", *given(seed))


def rand_integer(bound: Any, seed: Any = None) -> Expression:
    return function("RAND_INTEGER", *given(seed), bound)


def uuid() -> Expression:
    return function("UUID")


def concat(first: Any, *others: Any) -> Expression:
    return function("CONCAT", first, *others)


def concat_ws(separator: Any, first: Any, *others: Any) -> Expression:
    return function("CONCAT_WS", separator, first, *others)


def array(head: Any, *tail: Any) -> Expression:
    return compose("ARRAY[{}]", listed(head, *tail))


def row(head: Any, *tail: Any) -> Expression:
    return function("ROW", head, *tail)


def map_(key: Any, value: Any, *tail: Any) -> Expression:
    return compose("MAP[{}]", listed(key, value, *tail))


def map_from_arrays(key: Any, value: Any) -> Expression:
    return function("MAP_FROM_ARRAYS", key, value)


def object_of(class_name: Any, *args: Any) -> Expression:
    return function("OBJECT_OF", class_name, *args)


def json(value: Any) -> Expression:
    return function("JSON", value)


def json_string(value: Any) -> Expression:
    return function("JSON_STRING", value)


def lag(expr: Any, offset: Any = 1, default: Any = None) -> Expression:
    return function("LAG", expr, offset, *given(default))


def lead(expr: Any, offset: Any = 1, default: Any = None) -> Expression:
    return function("LEAD", expr, offset, *given(default))


def current_database() -> Expression:
    return function("CURRENT_DATABASE")


def current_date() -> Expression:
    return Expression("CURRENT_DATE")


def current_time() -> Expression:
    return Expression("CURRENT_TIME")


def current_timestamp() -> Expression:
    return Expression("CURRENT_TIMESTAMP")


def local_time() -> Expression:
    return Expression("LOCALTIME")


def local_timestamp() -> Expression:
    return Expression("LOCALTIMESTAMP")


def current_watermark(rowtimeAttribute: Any) -> Expression:
    return function("CURRENT_WATERMARK", rowtimeAttribute)


def source_watermark() -> Expression:
    return function("SOURCE_WATERMARK")


def to_date(date_str: Any, format: Any = None) -> Expression:
    return function("TO_DATE", date_str, *given(format))


def to_timestamp(timestamp_str: Any, format: Any = None) -> Expression:
    return function("TO_TIMESTAMP", timestamp_str, *given(format))


def to_timestamp_ltz(*args: Any) -> Expression:
    return function("TO_TIMESTAMP_LTZ", *args)


def date_format(timestamp: Any, format: Any) -> Expression:
    return function("DATE_FORMAT", timestamp, format)


def convert_tz(date_str: Any, tz_from: Any, tz_to: Any) -> Expression:
    return function("CONVERT_TZ", date_str, tz_from, tz_to)


def from_unixtime(unixtime: Any, format: Any = None) -> Expression:
    return function("FROM_UNIXTIME", unixtime, *given(format))


def unix_timestamp(date_str: Any = None, format: Any = None) -> Expression:
    return function("UNIX_TIMESTAMP", *given(date_str, format))


def temporal_overlaps(
    left_time_point: Any, left_temporal: Any, right_time_point: Any, right_temporal: Any
) -> Expression:
    return compose("(({}, {}) OVERLAPS ({}, {}))", left_time_point, left_temporal, right_time_point, right_temporal)
