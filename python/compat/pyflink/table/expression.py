"""An expression of the Table API is a piece of SQL. Where that depends on types, its table writes it again."""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Sequence
from types import GenericAlias
from typing import TYPE_CHECKING, Any, NoReturn

from pyflink._unbuilt import refuse
from pyflink.table._scope import Scope
from pyflink.table._sql_text import interval, literal, quoted
from pyflink.table.types import DataTypes, _cast_target

if TYPE_CHECKING:
    from pyflink.table.udf import UserDefinedFunctionWrapper

__all__ = [
    "Expression",
    "JsonExistsOnError",
    "JsonQueryOnEmptyOrError",
    "JsonQueryWrapper",
    "JsonType",
    "JsonValueOnEmptyOrError",
    "TimeIntervalUnit",
    "TimePointUnit",
]

TimePointUnit = enum.Enum("TimePointUnit", "YEAR MONTH DAY HOUR MINUTE SECOND QUARTER WEEK MILLISECOND MICROSECOND")
TimeIntervalUnit = enum.Enum(
    "TimeIntervalUnit",
    "YEAR YEAR_TO_MONTH QUARTER MONTH WEEK DAY DAY_TO_HOUR DAY_TO_MINUTE DAY_TO_SECOND HOUR SECOND HOUR_TO_MINUTE "
    "HOUR_TO_SECOND MINUTE MINUTE_TO_SECOND",
)
JsonType = enum.Enum("JsonType", "VALUE SCALAR ARRAY OBJECT")
JsonExistsOnError = enum.Enum("JsonExistsOnError", "TRUE FALSE UNKNOWN ERROR")
JsonValueOnEmptyOrError = enum.Enum("JsonValueOnEmptyOrError", "NULL ERROR DEFAULT")
JsonQueryWrapper = enum.Enum("JsonQueryWrapper", "WITHOUT_ARRAY CONDITIONAL_ARRAY UNCONDITIONAL_ARRAY")
JsonQueryOnEmptyOrError = enum.Enum("JsonQueryOnEmptyOrError", "NULL EMPTY_ARRAY EMPTY_OBJECT ERROR")
JsonOnNull = enum.Enum("JsonOnNull", "NULL ABSENT")

# Properties of a window's alias. `WindowGroupedTable` replaces their SQL.
WINDOW_PROPERTIES = ("start", "end", "rowtime", "proctime")
_STRING = DataTypes.STRING()
_DAY_MILLISECONDS = 86_400_000
_CALL_START = re.compile(r"^(?:`[^`]*`|[\w$.])+\(")


def _unary(template: str) -> Callable[[Expression], Expression]:
    return lambda self: compose(template, self)


def _binary(template: str) -> Callable[[Expression, Any], Expression]:
    return lambda self, other: compose(template, self, other)


def _property(template: str) -> Any:
    return property(_unary(template))


def _window_property(name: str) -> Any:
    return property(lambda self: Expression(window_property(self, name)))


def _interval(unit_count: int, write: Callable[[int], str]) -> Any:
    def of(self: Expression) -> Expression:
        # Windows need a literal.
        if self._sql.isdecimal():
            return Expression(write(int(self._sql) * unit_count))
        return compose("({} * {})", self, Expression(write(unit_count)))

    return property(of)


def _months(count: int) -> str:
    return f"INTERVAL '{count}' MONTH"


class Expression:
    # Annotations name the type of its values, as in `Expression[int]`.
    __class_getitem__: Any = classmethod(GenericAlias)

    def __init__(
        self, sql: str, names: tuple[str, ...] = (), functions: tuple[UserDefinedFunctionWrapper, ...] = ()
    ) -> None:
        # As far as it can be written without the types of columns.
        self._sql = sql
        # Of its column. The call of a table function has several.
        self._names = names
        # The functions in Python that it calls, which the session must know.
        self._functions = functions
        # Only if its SQL depends on types.
        self._write: Callable[[Scope], str] | None = None
        # What `distinct` and `over` apply to, if the SQL is more than the call of an aggregate.
        self._aggregate: Expression | None = None

    def _sql_in(self, scope: Scope) -> str:
        return self._sql if self._write is None else self._write(scope)

    def _operand_in(self, scope: Scope) -> str:
        return self._sql_in(scope)

    def _columns_in(self, scope: Scope) -> Sequence[Expression]:
        return [self]

    def _with(self, names: tuple[str, ...], *functions: UserDefinedFunctionWrapper) -> Expression:
        """The same value with other names, and with more functions to declare."""
        named = Expression(self._sql, names, (*self._functions, *functions))
        named._write = self._write
        return named

    def __add__(self, other: Any) -> Expression:
        return derive(_plus, self, other, needs_types=True)

    def __radd__(self, other: Any) -> Expression:
        return derive(_plus, other, self, needs_types=True)

    __sub__ = _binary("({} - {})")
    __rsub__ = _binary("({1} - {0})")
    __mul__ = _binary("({} * {})")
    __rmul__ = _binary("({1} * {0})")
    __truediv__ = _binary("({} / {})")
    __rtruediv__ = _binary("({1} / {0})")
    __mod__ = _binary("MOD({}, {})")
    __rmod__ = _binary("MOD({1}, {0})")
    __pow__ = _binary("POWER({}, {})")
    __rpow__ = _binary("POWER({1}, {0})")
    __eq__ = _binary("({} = {})")  # type: ignore[assignment]
    __ne__ = _binary("({} <> {})")  # type: ignore[assignment]
    __lt__ = _binary("({} < {})")
    __le__ = _binary("({} <= {})")
    __gt__ = _binary("({} > {})")
    __ge__ = _binary("({} >= {})")
    __and__ = __rand__ = _binary("({} AND {})")
    __or__ = __ror__ = _binary("({} OR {})")
    __neg__ = _unary("(- {})")
    __abs__ = _unary("ABS({})")
    # Unlike `not_`, it is true for null.
    __invert__ = _unary("({} IS NOT TRUE)")

    def __bool__(self) -> bool:
        raise TypeError("an Expression has no truth value: combine conditions with &, | and ~")

    def __iter__(self) -> NoReturn:
        # Python would call `__getitem__` without end.
        raise TypeError("an Expression cannot be iterated: use at, in_ or array_contains")

    def __str__(self) -> str:
        return self._sql

    def __getattr__(self, name: str) -> Expression:
        if name.startswith("_"):
            raise AttributeError(name)
        return self.get(name)

    def __call__(self, *arguments: Any, **named: Any) -> NoReturn:
        raise TypeError(f"the expression {self._sql} cannot be called: it is a field or a property, and not a method")

    def __getitem__(self, index: Any) -> Expression:
        return self.at(index)

    def alias(self, name: str, *extra_names: str) -> Expression:
        return self._with((name, *extra_names))

    def as_argument(self, name: str) -> Expression:
        refuse("Expression.as_argument", "Give the arguments in their order.")

    def cast(self, data_type: str) -> Expression:
        return compose("CAST({} AS {})", self, Expression(_cast_target(data_type)))

    def try_cast(self, data_type: str) -> Expression:
        return compose("TRY_CAST({} AS {})", self, Expression(_cast_target(data_type)))

    asc = _property("{} ASC")
    desc = _property("{} DESC")

    # Conditions

    is_null = _property("({} IS NULL)")
    is_not_null = _property("({} IS NOT NULL)")
    is_true = _property("({} IS TRUE)")
    is_false = _property("({} IS FALSE)")
    is_not_true = _property("({} IS NOT TRUE)")
    is_not_false = _property("({} IS NOT FALSE)")

    def between(self, lower_bound: Any, upper_bound: Any) -> Expression:
        return compose("({} BETWEEN {} AND {})", self, lower_bound, upper_bound)

    def not_between(self, lower_bound: Any, upper_bound: Any) -> Expression:
        return compose("({} NOT BETWEEN {} AND {})", self, lower_bound, upper_bound)

    def then(self, if_true: Any, if_false: Any) -> Expression:
        return compose("(CASE WHEN {} THEN {} ELSE {} END)", self, if_true, if_false)

    def if_null(self, null_replacement: Any) -> Expression:
        return function("IFNULL", self, null_replacement)

    def in_(self, first_element_or_table: Any, *remaining_elements: Any) -> Expression:
        from pyflink.table.table import Table

        if not isinstance(first_element_or_table, Table):
            return compose("({} IN ({}))", self, listed(first_element_or_table, *remaining_elements))
        if remaining_elements:
            raise TypeError("in_ takes either one table or values")
        table = first_element_or_table
        return derive(lambda scope, sql: f"({sql} IN {table._from(scope.reader)})", self, needs_types=True)

    # Numbers

    abs = _property("ABS({})")
    sign = _property("SIGN({})")
    sqrt = _property("SQRT({})")
    exp = _property("EXP({})")
    ln = _property("LN({})")
    log2 = _property("LOG2({})")
    log10 = _property("LOG10({})")
    sin = _property("SIN({})")
    cos = _property("COS({})")
    tan = _property("TAN({})")
    cot = _property("COT({})")
    asin = _property("ASIN({})")
    acos = _property("ACOS({})")
    atan = _property("ATAN({})")
    sinh = _property("SINH({})")
    cosh = _property("COSH({})")
    tanh = _property("TANH({})")
    degrees = _property("DEGREES({})")
    radians = _property("RADIANS({})")
    bin = _property("BIN({})")
    hex = _property("HEX({})")
    unhex = _property("UNHEX({})")

    def log(self, base: Any = None) -> Expression:
        return function("LOG", *given(base), self)

    def round(self, places: Any) -> Expression:
        return function("ROUND", self, places)

    def truncate(self, n: Any = 0) -> Expression:
        return function("TRUNCATE", self, n)

    # Aggregates

    sum = _property("SUM({})")
    min = _property("MIN({})")
    max = _property("MAX({})")
    count = _property("COUNT({})")
    avg = _property("AVG({})")
    first_value = _property("FIRST_VALUE({})")
    last_value = _property("LAST_VALUE({})")
    stddev_pop = _property("STDDEV_POP({})")
    stddev_samp = _property("STDDEV_SAMP({})")
    var_pop = _property("VAR_POP({})")
    var_samp = _property("VAR_SAMP({})")
    collect = _property("COLLECT({})")
    array_agg = _property("ARRAY_AGG({})")

    @property
    def sum0(self) -> Expression:
        # Stored jobs have the state of `SUM`.
        total = compose("COALESCE(SUM({}), 0)", self)
        total._aggregate = function("$SUM0", self)
        return total

    @property
    def distinct(self) -> Expression:
        call = self if self._aggregate is None else self._aggregate
        if not _CALL_START.match(call._sql):
            raise TypeError(f"distinct follows an aggregate, as in col('a').count.distinct, and not {self._sql}")
        return derive(lambda scope, sql: _CALL_START.sub(r"\g<0>DISTINCT ", sql), call)

    def over(self, alias: Any) -> Expression:
        return compose("{} OVER {}", self if self._aggregate is None else self._aggregate, alias)

    def list_agg(self, separator: Any = None) -> Expression:
        return function("LISTAGG", self, *given(separator))

    def percentile(self, percentage: Any, frequency: Any = None) -> Expression:
        return function("PERCENTILE", self, percentage, *given(frequency))

    # Texts

    char_length = _property("CHAR_LENGTH({})")
    reverse = _property("REVERSE({})")
    ascii = _property("ASCII({})")
    chr = _property("CHR({})")
    from_base64 = _property("FROM_BASE64({})")
    to_base64 = _property("TO_BASE64({})")
    md5 = _property("MD5({})")
    sha1 = _property("SHA1({})")
    sha224 = _property("SHA224({})")
    sha256 = _property("SHA256({})")
    sha384 = _property("SHA384({})")
    sha512 = _property("SHA512({})")
    upper_case = _property("UPPER({})")
    lower_case = _property("LOWER({})")
    init_cap = _property("INITCAP({})")

    def concat(self, other: Any) -> Expression:
        return function("CONCAT", self, other)

    def starts_with(self, start_expr: Any) -> Expression:
        return function("STARTSWITH", self, start_expr)

    def ends_with(self, end_expr: Any) -> Expression:
        return function("ENDSWITH", self, end_expr)

    def substring(self, begin_index: Any, length: Any = None) -> Expression:
        return function("SUBSTRING", self, begin_index, *given(length))

    def substr(self, begin_index: Any, length: Any = None) -> Expression:
        return function("SUBSTR", self, begin_index, *given(length))

    def left(self, length: Any) -> Expression:
        return function("LEFT", self, length)

    def right(self, length: Any) -> Expression:
        return function("RIGHT", self, length)

    def trim(self, character: Any = None) -> Expression:
        return function("TRIM", self) if character is None else compose("TRIM(BOTH {} FROM {})", character, self)

    def trim_leading(self, character: Any = None) -> Expression:
        return compose("TRIM(LEADING {} FROM {})", " " if character is None else character, self)

    def trim_trailing(self, character: Any = None) -> Expression:
        return compose("TRIM(TRAILING {} FROM {})", " " if character is None else character, self)

    def ltrim(self, trim_str: Any = None) -> Expression:
        return function("LTRIM", self, *given(trim_str))

    def rtrim(self, trim_str: Any = None) -> Expression:
        return function("RTRIM", self, *given(trim_str))

    def btrim(self, trim_str: Any = None) -> Expression:
        return function("BTRIM", self, *given(trim_str))

    def lpad(self, length: Any, pad: Any) -> Expression:
        return function("LPAD", self, length, pad)

    def rpad(self, length: Any, pad: Any) -> Expression:
        return function("RPAD", self, length, pad)

    def repeat(self, n: Any) -> Expression:
        return function("REPEAT", self, n)

    def replace(self, search: Any = None, replacement: Any = None) -> Expression:
        return function("REPLACE", self, search, replacement)

    def translate(self, from_str: Any, to_str: Any) -> Expression:
        return function("TRANSLATE", self, from_str, to_str)

    def like(self, pattern: Any = None, escape: Any = None) -> Expression:
        return compose("({} LIKE {})" if escape is None else "({} LIKE {} ESCAPE {})", self, pattern, *given(escape))

    def similar(self, pattern: Any = None) -> Expression:
        return compose("({} SIMILAR TO {})", self, pattern)

    def position(self, haystack: Any = None) -> Expression:
        return compose("POSITION({} IN {})", self, haystack)

    def instr(self, s: Any) -> Expression:
        return function("INSTR", self, s)

    def locate(self, s: Any, pos: Any = None) -> Expression:
        return function("LOCATE", self, s, *given(pos))

    def overlay(self, new_string: Any, starting: Any, length: Any = None) -> Expression:
        template = "OVERLAY({} PLACING {} FROM {})" if length is None else "OVERLAY({} PLACING {} FROM {} FOR {})"
        return compose(template, self, new_string, starting, *given(length))

    def regexp(self, regex: Any) -> Expression:
        return function("REGEXP", self, regex)

    def regexp_count(self, regex: Any) -> Expression:
        return function("REGEXP_COUNT", self, regex)

    def regexp_instr(self, regex: Any) -> Expression:
        return function("REGEXP_INSTR", self, regex)

    def regexp_substr(self, regex: Any) -> Expression:
        return function("REGEXP_SUBSTR", self, regex)

    def regexp_replace(self, regex: Any, replacement: Any) -> Expression:
        return function("REGEXP_REPLACE", self, regex, replacement)

    def regexp_extract(self, regex: Any, extract_index: Any = None) -> Expression:
        return function("REGEXP_EXTRACT", self, regex, *given(extract_index))

    def regexp_extract_all(self, regex: Any, extract_index: Any = None) -> Expression:
        return function("REGEXP_EXTRACT_ALL", self, regex, *given(extract_index))

    def split(self, delimiter: Any) -> Expression:
        return function("SPLIT", self, delimiter)

    def split_index(self, separator: Any, index: Any) -> Expression:
        return function("SPLIT_INDEX", self, separator, index)

    def str_to_map(self, list_delimiter: Any = None, key_value_delimiter: Any = None) -> Expression:
        # PyFlink ignores a delimiter that comes without the other.
        if list_delimiter is None or key_value_delimiter is None:
            return function("STR_TO_MAP", self)
        return function("STR_TO_MAP", self, list_delimiter, key_value_delimiter)

    def elt(self, expr: Any, *exprs: Any) -> Expression:
        return function("ELT", self, expr, *exprs)

    def printf(self, *obj: Any) -> Expression:
        return function("PRINTF", self, *obj)

    def decode(self, charset: Any) -> Expression:
        return function("DECODE", self, charset)

    def encode(self, charset: Any) -> Expression:
        return function("ENCODE", self, charset)

    def sha2(self, hash_length: Any) -> Expression:
        return function("SHA2", self, hash_length)

    def parse_url(self, part_to_extract: Any, key: Any = None) -> Expression:
        return function("PARSE_URL", self, part_to_extract, *given(key))

    url_decode = _unary("URL_DECODE({})")
    url_encode = _unary("URL_ENCODE({})")
    inet_aton = _unary("INET_ATON({})")
    inet_ntoa = _unary("INET_NTOA({})")

    # Times

    to_date = _property("CAST({} AS DATE)")
    to_time = _property("CAST({} AS TIME)")
    to_timestamp = _property("CAST({} AS TIMESTAMP(3))")
    start = _window_property("start")
    end = _window_property("end")
    rowtime = _window_property("rowtime")
    proctime = _window_property("proctime")
    year = years = _interval(12, _months)
    quarter = quarters = _interval(3, _months)
    month = months = _interval(1, _months)
    week = weeks = _interval(7 * _DAY_MILLISECONDS, interval)
    day = days = _interval(_DAY_MILLISECONDS, interval)
    hour = hours = _interval(3_600_000, interval)
    minute = minutes = _interval(60_000, interval)
    second = seconds = _interval(1000, interval)
    milli = millis = _interval(1, interval)

    def extract(self, time_interval_unit: TimeIntervalUnit) -> Expression:
        return compose("EXTRACT({} FROM {})", _single_unit(time_interval_unit), self)

    def floor(self, time_interval_unit: TimeIntervalUnit | None = None) -> Expression:
        return self._rounded("FLOOR", time_interval_unit)

    def ceil(self, time_interval_unit: TimeIntervalUnit | None = None) -> Expression:
        return self._rounded("CEIL", time_interval_unit)

    def _rounded(self, name: str, unit: TimeIntervalUnit | None) -> Expression:
        return function(name, self if unit is None else compose("{} TO {}", self, _single_unit(unit)))

    # Rows, arrays and maps

    cardinality = _property("CARDINALITY({})")
    element = _property("ELEMENT({})")
    map_keys = _property("MAP_KEYS({})")
    map_values = _property("MAP_VALUES({})")
    map_entries = _property("MAP_ENTRIES({})")

    def get(self, name_or_index: str | int) -> Expression:
        if isinstance(name_or_index, str):
            field = compose("{}.{}", self, Expression(quoted(name_or_index)))
            return field.alias(f"{self._names[0]}${name_or_index}") if self._names else field
        return Columns(f"{self._sql}.get({name_or_index})", lambda scope: [self._field(scope, name_or_index)], self)

    def _field(self, scope: Scope, index: int) -> Expression:
        fields = scope.fields_of(self._sql_in(scope))
        if not 0 <= index < len(fields):
            raise ValueError(f"{self._sql} has {len(fields)} fields, and none at the position {index}")
        field = self.get(fields[index])
        return field.alias(f"{self._names[0]}$_{index}") if self._names else field

    @property
    def flatten(self) -> Expression:
        def fields(scope: Scope) -> list[Expression]:
            return list(map(self.get, scope.fields_of(self._sql_in(scope)))) or [self]

        return Columns(f"{self._sql}.flatten()", fields, self)

    def at(self, index: Any) -> Expression:
        return compose("{}[{}]", self, index)

    def array_append(self, addition: Any) -> Expression:
        return function("ARRAY_APPEND", self, addition)

    def array_prepend(self, addition: Any) -> Expression:
        return function("ARRAY_PREPEND", self, addition)

    def array_contains(self, needle: Any) -> Expression:
        return function("ARRAY_CONTAINS", self, needle)

    def array_position(self, needle: Any) -> Expression:
        return function("ARRAY_POSITION", self, needle)

    def array_remove(self, needle: Any) -> Expression:
        return function("ARRAY_REMOVE", self, needle)

    def array_slice(self, start_offset: Any, end_offset: Any = None) -> Expression:
        return function("ARRAY_SLICE", self, start_offset, *given(end_offset))

    def array_sort(self, ascending_order: Any = None, null_first: Any = None) -> Expression:
        return function("ARRAY_SORT", self, True if ascending_order is None else ascending_order, *given(null_first))

    def array_concat(self, *arrays: Any) -> Expression:
        return function("ARRAY_CONCAT", self, *arrays)

    def array_union(self, array: Any) -> Expression:
        return function("ARRAY_UNION", self, array)

    def array_except(self, array: Any) -> Expression:
        return function("ARRAY_EXCEPT", self, array)

    def array_intersect(self, array: Any) -> Expression:
        return function("ARRAY_INTERSECT", self, array)

    def array_join(self, delimiter: Any, null_replacement: Any = None) -> Expression:
        return function("ARRAY_JOIN", self, delimiter, *given(null_replacement))

    def map_union(self, *maps: Any) -> Expression:
        return function("MAP_UNION", self, *maps)

    def object_update(self, *kv: Any) -> Expression:
        return function("OBJECT_UPDATE", self, *kv)

    array_distinct = _unary("ARRAY_DISTINCT({})")
    array_reverse = _unary("ARRAY_REVERSE({})")
    array_max = _unary("ARRAY_MAX({})")
    array_min = _unary("ARRAY_MIN({})")

    # JSON

    json_quote = _unary("JSON_QUOTE({})")
    json_unquote = _unary("JSON_UNQUOTE({})")

    def is_json(self, json_type: JsonType | None = None) -> Expression:
        return compose("({} IS JSON {})", self, keyword(JsonType, json_type or JsonType.VALUE))

    def json_exists(self, path: str, on_error: JsonExistsOnError | None = None) -> Expression:
        behaviour = keyword(JsonExistsOnError, on_error or JsonExistsOnError.FALSE)
        return compose("JSON_EXISTS({}, {} {} ON ERROR)", self, path, behaviour)

    def json_value(
        self,
        path: str,
        returning_type: str = _STRING,
        on_empty: JsonValueOnEmptyOrError = JsonValueOnEmptyOrError.NULL,
        default_on_empty: Any = None,
        on_error: JsonValueOnEmptyOrError = JsonValueOnEmptyOrError.NULL,
        default_on_error: Any = None,
    ) -> Expression:
        behaviours = _json_behaviour(on_empty, default_on_empty), _json_behaviour(on_error, default_on_error)
        template = "JSON_VALUE({}, {} RETURNING {} {} ON EMPTY {} ON ERROR)"
        return compose(template, self, path, Expression(str(returning_type)), *behaviours)

    def json_query(
        self,
        path: str,
        wrapping_behavior: JsonQueryWrapper = JsonQueryWrapper.WITHOUT_ARRAY,
        on_empty: JsonQueryOnEmptyOrError = JsonQueryOnEmptyOrError.NULL,
        on_error: JsonQueryOnEmptyOrError = JsonQueryOnEmptyOrError.NULL,
    ) -> Expression:
        wrapper = keyword(JsonQueryWrapper, wrapping_behavior)
        if wrapping_behavior is not JsonQueryWrapper.WITHOUT_ARRAY:
            wrapper = compose("WITH {}", wrapper)
        behaviours = keyword(JsonQueryOnEmptyOrError, on_empty), keyword(JsonQueryOnEmptyOrError, on_error)
        return compose("JSON_QUERY({}, {} {} WRAPPER {} ON EMPTY {} ON ERROR)", self, path, wrapper, *behaviours)

    # Bitmaps

    bitmap_build = _unary("BITMAP_BUILD({})")
    bitmap_cardinality = _unary("BITMAP_CARDINALITY({})")
    bitmap_from_bytes = _unary("BITMAP_FROM_BYTES({})")
    bitmap_to_array = _unary("BITMAP_TO_ARRAY({})")
    bitmap_to_bytes = _unary("BITMAP_TO_BYTES({})")
    bitmap_to_string = _unary("BITMAP_TO_STRING({})")
    bitmap_build_agg = _unary("BITMAP_BUILD_AGG({})")
    bitmap_build_cardinality_agg = _unary("BITMAP_BUILD_CARDINALITY_AGG({})")
    bitmap_and_agg = _unary("BITMAP_AND_AGG({})")
    bitmap_and_cardinality_agg = _unary("BITMAP_AND_CARDINALITY_AGG({})")
    bitmap_or_agg = _unary("BITMAP_OR_AGG({})")
    bitmap_or_cardinality_agg = _unary("BITMAP_OR_CARDINALITY_AGG({})")
    bitmap_xor_agg = _unary("BITMAP_XOR_AGG({})")
    bitmap_xor_cardinality_agg = _unary("BITMAP_XOR_CARDINALITY_AGG({})")

    def bitmap_and(self, bitmap2: Any) -> Expression:
        return function("BITMAP_AND", self, bitmap2)

    def bitmap_andnot(self, bitmap2: Any) -> Expression:
        return function("BITMAP_ANDNOT", self, bitmap2)

    def bitmap_or(self, bitmap2: Any) -> Expression:
        return function("BITMAP_OR", self, bitmap2)

    def bitmap_xor(self, bitmap2: Any) -> Expression:
        return function("BITMAP_XOR", self, bitmap2)


class RowCount(Expression):
    """A bound of an `Over` window that counts rows, and not time."""


class Columns(Expression):
    """Stands for columns or fields that only its table can name."""

    def __init__(self, shown: str, find: Callable[[Scope], Sequence[Expression]], *sources: Expression) -> None:
        super().__init__(shown, functions=tuple(called for source in sources for called in source._functions))
        self._find = find
        self._write = lambda scope: ", ".join(column._sql_in(scope) for column in find(scope))

    def _operand_in(self, scope: Scope) -> str:
        found = self._find(scope)
        if len(found) != 1:
            raise ValueError(f"{self._sql} stands for {len(found)} columns where one is needed: name each with col")
        return found[0]._sql_in(scope)

    def _columns_in(self, scope: Scope) -> Sequence[Expression]:
        return self._find(scope)

    def alias(self, name: str, *extra_names: str) -> Expression:
        names = (name, *extra_names)

        def renamed(scope: Scope) -> list[Expression]:
            found = self._find(scope)
            if len(found) != len(names):
                raise ValueError(f"{self._sql} stands for {len(found)} columns, and got {len(names)} names")
            return list(map(Expression.alias, found, names))

        columns = Columns(self._sql, renamed, self)
        columns._names = names
        return columns


def as_expression(value: Any) -> Expression:
    return value if isinstance(value, Expression) else Expression(literal(value))


def derive(write: Callable[..., str], *operands: Any, needs_types: bool = False) -> Expression:
    """`write` takes a scope and the SQL of each operand, which is an expression or the value of a literal."""
    parts = list(map(as_expression, operands))
    functions = tuple(called for part in parts for called in part._functions)
    derived = Expression(write(Scope(), *(part._sql for part in parts)), functions=functions)
    if needs_types or any(part._write for part in parts):
        derived._write = lambda scope: write(scope, *[part._operand_in(scope) for part in parts])
    return derived


def compose(template: str, *operands: Any) -> Expression:
    """Fills the `{}` of a template."""
    return derive(lambda scope, *parts: template.format(*parts), *operands)


def listed(*operands: Any) -> Expression:
    """With commas between them. There `*` stands for all columns."""
    parts = [ALL_COLUMNS if part._sql == "*" else part for part in map(as_expression, operands)]
    # As plain expressions, `Columns` give all their columns.
    return derive(lambda scope, *written: ", ".join(written), *(part._with(()) for part in parts))


def function(name: str, *arguments: Any) -> Expression:
    return compose("{}({})", Expression(name), listed(*arguments))


def given(*optional: Any) -> tuple[Any, ...]:
    """Optional arguments without the last ones that the program has left out."""
    while optional and optional[-1] is None:
        optional = optional[:-1]
    return optional


def keyword(kind: type[enum.Enum], member: enum.Enum) -> Expression:
    if not isinstance(member, kind):
        raise TypeError(f"expected a member of {kind.__name__}, and not {member}")
    return Expression(member.name.replace("_", " "))


def column(name: str) -> Expression:
    return Expression(quoted(name), (name,))


def window_property(alias: Expression, name: str) -> str:
    return f"WINDOW_{name.upper()}({alias._sql})"


def _plus(scope: Scope, left: str, right: str) -> str:
    return f"CONCAT({left}, {right})" if scope.is_text(right) or scope.is_text(left) else f"({left} + {right})"


def _single_unit(unit: TimeIntervalUnit) -> Expression:
    written = keyword(TimeIntervalUnit, unit)
    if "_TO_" in unit.name:
        refuse(f"TimeIntervalUnit.{unit.name}", "Name a single unit.")
    return written


def _json_behaviour(behaviour: JsonValueOnEmptyOrError, default: Any) -> Expression:
    written = keyword(JsonValueOnEmptyOrError, behaviour)
    return compose("DEFAULT {}", default) if behaviour is JsonValueOnEmptyOrError.DEFAULT else written


ALL_COLUMNS = Columns("*", lambda scope: list(map(column, scope.columns)))
