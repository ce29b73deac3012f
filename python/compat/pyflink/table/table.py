"""A `Table` is the text of a query. Each of its operations wraps that in another query."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from weir import _bundle

from pyflink._job.config import RUNTIME_MODE
from pyflink._unbuilt import lacks, refuse
from pyflink.table import _pandas
from pyflink.table._scope import Scope
from pyflink.table._session import Moment
from pyflink.table._sql_text import ends_in_order, names, quoted, replaced
from pyflink.table.expression import WINDOW_PROPERTIES, Expression, as_expression, function, window_property
from pyflink.table.expressions import col
from pyflink.table.table_descriptor import TableDescriptor
from pyflink.table.table_result import TableResult
from pyflink.table.table_schema import TableSchema
from pyflink.table.udf import UserDefinedFunctionWrapper
from pyflink.table.window import GroupWindow, OverWindow
from pyflink.util.exceptions import TableException

if TYPE_CHECKING:
    from pyflink.table.table_environment import TableEnvironment

__all__ = ["AggregatedTable", "GroupWindowedTable", "GroupedTable", "OverWindowedTable", "Table", "WindowGroupedTable"]

_IN_SQL = "Write the query with sql_query."
_RESULT = "$result"


@lacks(_IN_SQL, "flat_aggregate", "insert_into")
class Table:
    def __init__(self, environment: TableEnvironment, query: str, written: Moment | None = None) -> None:
        self._environment = environment
        self._text = query
        self._written = written or environment._session.now()
        # The names that `str` has given it, by their databases.
        self._views: dict[str, str] = {}
        self._schema = environment._session.describe(self._query)

    @property
    def _query(self) -> str:
        return self._environment._session.as_meant(self._text, self._written)

    def _query_in(self, environment: TableEnvironment) -> str:
        """In another environment, its names would mean other tables and streams."""
        if environment is not self._environment:
            raise TableException("This Table belongs to another table environment: make all tables with one.")
        return self._query

    def __str__(self) -> str:
        """A name by which SQL can read it."""
        session = self._environment._session
        database = session.now().database
        if database not in self._views:
            name = session.new_view_name()
            self._environment.create_temporary_view(name, self)
            self._views[database] = name
        return self._views[database]

    def __getattr__(self, name: str) -> Expression:
        if name.startswith("_") or name not in self._names():
            raise AttributeError(f"the table has no column or method '{name}'")
        return col(name)

    def _names(self) -> list[str]:
        return self._schema.get_field_names()

    def _from(self, reader: Table | None = None) -> str:
        # The query may end in a comment.
        return f"({self._query_in((reader or self)._environment)}\n)"

    def _sql_of(
        self,
        value: Any,
        *others: Table,
        lateral: UserDefinedFunctionWrapper | None = None,
        aliases: Mapping[str, str] | None = None,
    ) -> str:
        """It may also name the columns of `others`. Any table function but `lateral` gives one value."""
        expression = self._declared(value)
        sql = expression._sql_in(Scope(self, *others, aliases=aliases))
        for called in expression._functions:
            if called._declared.is_table and called is not lateral:
                scalar = called._as_scalar()
                self._environment._session.declare_for_expressions(scalar)
                sql = replaced(sql, {f"{called._name}(": f"{scalar._name}("})
        return sql

    def _expanded(self, fields: Iterable[Any], aliases: Mapping[str, str] | None = None) -> list[Expression]:
        """One for each column, also where a field stands for several."""
        scope = Scope(self, aliases=aliases)
        return [column for field in fields for column in self._declared(field)._columns_in(scope)]

    def _declared(self, value: Any) -> Expression:
        if isinstance(value, str):
            refuse("expressions in strings", "Use col, lit or call_sql.")
        expression = as_expression(value)
        for called in expression._functions:
            self._environment._session.declare_for_expressions(called)
        return expression

    def _items(
        self, fields: Iterable[Any], replacements: dict[str, str] | None = None, aliases: dict[str, str] | None = None
    ) -> str:
        items = []
        for index, field in enumerate(self._expanded(fields, aliases)):
            sql = replaced(self._sql_of(field, aliases=aliases), (aliases or {}) | (replacements or {}))
            name = next(iter(as_expression(field)._names), f"_c{index}")
            items.append(sql if sql == "*" else f"{sql} AS {quoted(name)}")
        return ", ".join(items)

    def _then(self, query: str) -> Table:
        return Table(self._environment, query)

    def _in_order(self, query: str, changed_columns: Iterable[str] = ()) -> Table:
        """For a query that takes the rows one by one."""
        return self._then(query)

    def select(self, *fields: Any) -> Table:
        query = f"SELECT {self._items(fields)} FROM {self._from()}"
        named = [field for field in map(as_expression, fields) if field._names]
        return self._in_order(query, [field._names[0] for field in named if field._sql != quoted(field._names[0])])

    def _called(self, func: Expression | UserDefinedFunctionWrapper) -> Expression:
        """A function that the program has not called takes the whole row."""
        if isinstance(func, Expression):
            return func
        if func._declared.func_type != "general":
            refuse("pandas functions of whole rows", "Call the function with columns.")
        return func(function("ROW", *map(col, self._names())).cast(self._schema.to_row_data_type()))

    def map(self, func: Expression | UserDefinedFunctionWrapper) -> Table:
        result = self.select(self._called(func).alias("f0"))
        fields = result._schema._fields_of("f0")
        return result.select(*(col("f0").get(name).alias(name) for name in fields)) if fields else result

    def flat_map(self, func: Expression | UserDefinedFunctionWrapper) -> Table:
        call = self._called(func)
        if not call._functions:
            refuse("flat_map of a function by its name", "Give it what udtf returns, or use join_lateral.")
        given = call._names or [of["name"] for of in _bundle.signature(call._functions[-1]._declared)["results"]]
        # The table may have columns of those names.
        apart = [f"${name}" for name in given]
        return self.join_lateral(call.alias(*apart)).select(*map(col, apart)).alias(*given)

    def alias(self, field: str, *fields: str) -> Table:
        given = [field, *fields]
        if len(given) > len(self._names()):
            raise ValueError(f"the table has {len(self._names())} columns, and got {len(given)} names")
        renamed = [col(old).alias(new) for old, new in zip(self._names(), given, strict=False)]
        return self.select(*renamed, *map(col, self._names()[len(given) :]))

    def where(self, predicate: Expression) -> Table:
        return self._in_order(f"SELECT * FROM {self._from()} WHERE {self._sql_of(predicate)}")

    filter = where

    def distinct(self) -> Table:
        return self._then(f"SELECT DISTINCT * FROM {self._from()}")

    def add_columns(self, *fields: Expression) -> Table:
        return self.select(*map(col, self._names()), *fields)

    def add_or_replace_columns(self, *fields: Expression) -> Table:
        columns = {name: col(name) for name in self._names()}
        for field in self._expanded(fields):
            columns[next(iter(field._names), f"_c{len(columns)}")] = field
        return self.select(*columns.values())

    def rename_columns(self, *fields: Expression) -> Table:
        renamed = self._by_column(fields)
        return self.select(*(renamed.get(quoted(name), col(name)) for name in self._names()))

    def drop_columns(self, *fields: Expression) -> Table:
        dropped = self._by_column(fields)
        return self.select(*(col(name) for name in self._names() if quoted(name) not in dropped))

    def _by_column(self, fields: Sequence[Expression]) -> dict[str, Expression]:
        found = {self._sql_of(field): field for field in self._expanded(fields)}
        for unknown in found.keys() - map(quoted, self._names()):
            raise ValueError(f"{unknown} is no column of the table, which has {names(self._names())}")
        return found

    def group_by(self, *fields: Expression) -> GroupedTable:
        return GroupedTable(self, fields)

    def aggregate(self, func: Expression | UserDefinedFunctionWrapper) -> AggregatedTable:
        return self.group_by().aggregate(func)

    def window(self, window: GroupWindow) -> GroupWindowedTable:
        return GroupWindowedTable(self, window)

    def over_window(self, *over_windows: OverWindow) -> OverWindowedTable:
        return OverWindowedTable(self, over_windows)

    def _join(self, kind: str, right: Table, predicate: Expression | None) -> Table:
        if shared := set(self._names()) & set(right._names()):
            raise ValueError(f"both tables have the columns {names(sorted(shared))}: rename those of one")
        condition = "TRUE" if predicate is None else self._sql_of(predicate, right)
        sides = f"{self._from()} AS `$l` {kind} JOIN {right._from(self)} AS `$r`"
        return self._then(f"SELECT * FROM {sides} ON {condition}")

    def join(self, right: Table, join_predicate: Expression | None = None) -> Table:
        return self._join("INNER", right, join_predicate)

    def left_outer_join(self, right: Table, join_predicate: Expression | None = None) -> Table:
        return self._join("LEFT", right, join_predicate)

    def right_outer_join(self, right: Table, join_predicate: Expression) -> Table:
        return self._join("RIGHT", right, join_predicate)

    def full_outer_join(self, right: Table, join_predicate: Expression) -> Table:
        return self._join("FULL", right, join_predicate)

    def _join_lateral(self, kind: str, func: Any, predicate: Expression | None) -> Table:
        call = self._called(func)
        columns = f" ({names(call._names)})" if call._names else ""
        outermost = call._functions[-1] if call._functions else None
        lateral = f"LATERAL TABLE({self._sql_of(call, lateral=outermost)}) AS `$r`{columns}"
        condition = "TRUE" if predicate is None else self._sql_of(predicate)
        return self._then(f"SELECT * FROM {self._from()} AS `$l` {kind} JOIN {lateral} ON {condition}")

    def join_lateral(self, table_function_call: Expression, join_predicate: Expression | None = None) -> Table:
        return self._join_lateral("INNER", table_function_call, join_predicate)

    def left_outer_join_lateral(
        self, table_function_call: Expression, join_predicate: Expression | None = None
    ) -> Table:
        return self._join_lateral("LEFT", table_function_call, join_predicate)

    def _combine(self, operation: str, right: Table) -> Table:
        return self._then(f"{self._from()} {operation} {right._from(self)}")

    def union(self, right: Table) -> Table:
        return self._combine("UNION", right)

    def union_all(self, right: Table) -> Table:
        return self._combine("UNION ALL", right)

    def intersect(self, right: Table) -> Table:
        return self._combine("INTERSECT", right)

    def intersect_all(self, right: Table) -> Table:
        return self._combine("INTERSECT ALL", right)

    def minus(self, right: Table) -> Table:
        return self._combine("EXCEPT", right)

    def minus_all(self, right: Table) -> Table:
        return self._combine("EXCEPT ALL", right)

    def order_by(self, *fields: Expression) -> Table:
        order = ", ".join(map(self._sql_of, fields))
        return _Slice(self._environment, f"SELECT * FROM {self._from()} ORDER BY {order}", order)

    def _slice(self, offset: int, fetch: int | None) -> Table:
        if ends_in_order(self._text):
            return _Slice(self._environment, f"{self._text}\n", "", offset, fetch, self._written)
        return _Slice(self._environment, f"SELECT * FROM {self._from()}", "", offset, fetch)

    def offset(self, offset: int) -> Table:
        return self._slice(offset, None)

    def fetch(self, fetch: int) -> Table:
        return self._slice(0, fetch)

    def limit(self, fetch: int, offset: int = 0) -> Table:
        return self._slice(offset, fetch)

    def get_schema(self) -> TableSchema:
        return self._schema

    get_resolved_schema = get_schema

    def print_schema(self) -> None:
        print(self._schema)

    def explain(self, *extra_details: Any) -> str:
        return self._environment.explain_sql(self._query)

    def execute(self) -> TableResult:
        return self._environment.execute_sql(self._query)

    def execute_insert(self, table_path_or_descriptor: str | TableDescriptor, overwrite: bool = False) -> TableResult:
        return self._environment.create_statement_set().add_insert(table_path_or_descriptor, self, overwrite).execute()

    def to_pandas(self) -> Any:
        """The rows that remain when all changes are applied."""
        result = self.execute()
        return _pandas.frame(self._schema, result._final_rows(), result._zone)


class _Slice(Table):
    """SQL keeps an order only for the `LIMIT` and `OFFSET` of the same query."""

    def __init__(
        self,
        environment: TableEnvironment,
        whole: str,
        order: str,
        offset: int = 0,
        fetch: int | None = None,
        written: Moment | None = None,
    ) -> None:
        # The planner would refuse an OFFSET whose LIMIT is still to come.
        super().__init__(environment, whole, written)
        self._text += ("" if fetch is None else f" LIMIT {fetch:d}") + (f" OFFSET {offset:d}" if offset else "")
        self._whole = whole
        self._order = order
        self._offset = offset
        self._fetch = fetch

    def _slice(self, offset: int, fetch: int | None) -> Table:
        if self._fetch is not None:
            left = max(self._fetch - offset, 0)
            fetch = left if fetch is None else min(fetch, left)
        return _Slice(self._environment, self._whole, self._order, self._offset + offset, fetch, self._written)

    def _in_order(self, query: str, changed_columns: Iterable[str] = ()) -> Table:
        """The rows of a batch keep their order, as on Flink, while its columns are there."""
        is_batch = self._environment._settings().get(RUNTIME_MODE, "").lower() == "batch"
        if self._order and is_batch and not any(quoted(name) in self._order for name in changed_columns):
            with contextlib.suppress(TableException):
                return _Slice(self._environment, f"{query} ORDER BY {self._order}", self._order)
        return self._then(query)


class AggregatedTable:
    def __init__(self, table: Table) -> None:
        self._table = table

    def select(self, *fields: Any) -> Table:
        return self._table.select(*fields)


@lacks(_IN_SQL, "flat_aggregate")
class GroupedTable:
    def __init__(self, table: Table, keys: Sequence[Expression]) -> None:
        self._table = table
        self._keys = keys

    def select(self, *fields: Any) -> Table:
        return self._select(fields, list(map(self._table._sql_of, self._keys)), {})

    def aggregate(self, func: Expression | UserDefinedFunctionWrapper) -> AggregatedTable:
        """It has the keys, and a column for each field of the result."""
        call = self._table._called(func)
        rows = self.select(*self._keys, call.alias(_RESULT))
        fields = rows._schema._fields_of(_RESULT)
        values = [col(_RESULT).get(name) for name in fields] or [col(_RESULT)]
        given = call._names or fields or ["f0"]
        if len(given) != len(values):
            raise ValueError(f"the aggregate has {len(values)} fields, and got {len(given)} names")
        named = (value.alias(name) for value, name in zip(values, given, strict=True))
        return AggregatedTable(rows.select(*map(col, rows._names()[:-1]), *named))

    def _select(self, fields: Sequence[Any], keys: Sequence[str], replacements: dict[str, str]) -> Table:
        grouping = f" GROUP BY {', '.join(keys)}" if keys else ""
        return self._table._then(f"SELECT {self._items(fields, replacements)} FROM {self._table._from()}{grouping}")

    def _items(self, fields: Sequence[Any], replacements: dict[str, str]) -> str:
        table = self._table
        aliased = {quoted(key._names[0]): key for key in self._keys if key._names}
        # Within an expression, as in an aggregate, the name of a column means that column.
        columns = set(map(quoted, table._names()))
        aliases = {name: table._sql_of(key) for name, key in aliased.items() if name not in columns}
        fields = [aliased.get(table._sql_of(field, aliases=aliases), field) for field in fields]
        return table._items(fields, replacements, aliases)


class GroupWindowedTable:
    def __init__(self, table: Table, window: GroupWindow) -> None:
        self._table = table
        self._window = window

    def group_by(self, *fields: Expression) -> WindowGroupedTable:
        return WindowGroupedTable(self._table, fields, self._window)


@lacks("Call the function in select.", "aggregate")
class WindowGroupedTable(GroupedTable):
    def __init__(self, table: Table, keys: Sequence[Expression], window: GroupWindow) -> None:
        super().__init__(table, keys)
        self._window = window

    def select(self, *fields: Any) -> Table:
        alias = col(self._window._alias or "")
        keys = list(map(self._table._sql_of, self._keys))
        if alias._sql not in keys:
            raise ValueError("group_by needs the alias of the window among its fields")
        if self._window._counts_rows():
            return self._select_counted(fields, [key for key in keys if key != alias._sql])
        keys = [self._window._call() if key == alias._sql else key for key in keys]
        calls = {window_property(alias, name): self._window._call(f"_{name.upper()}") for name in WINDOW_PROPERTIES}
        return self._select(fields, keys, calls)

    def _select_counted(self, fields: Sequence[Any], keys: Sequence[str]) -> Table:
        """A window of rows is the match of a pattern that any row fits."""
        table = self._table
        items = self._items(fields, {})
        if any(window_property(col(self._window._alias or ""), name) in items for name in WINDOW_PROPERTIES):
            raise TableException("A window of rows has no start, end or time: select the min or max of a column.")
        if any(called._is_aggregate() for field in fields for called in as_expression(field)._functions):
            refuse("aggregates in Python over windows of rows", "Use count_window of a stream.")
        # Unlike a pattern, this refuses a column that is neither a key nor aggregated.
        columns = self._select([*fields, Expression("COUNT(*)", (_RESULT,))], keys, {})._names()[:-1]
        key_names = [f"$key{position}" for position in range(len(keys))]
        keyed = "".join(f", {key} AS {quoted(name)}" for key, name in zip(keys, key_names, strict=True))
        partition = f"PARTITION BY {names(key_names)} " if keys else ""
        match = f"{partition}ORDER BY {self._window._time} MEASURES {items} {self._window._pattern()}"
        rows = f"(SELECT *{keyed} FROM {table._from()})"
        return table._then(f"SELECT {names(columns)} FROM {rows} MATCH_RECOGNIZE ({match})")


class OverWindowedTable:
    def __init__(self, table: Table, windows: Sequence[OverWindow]) -> None:
        self._table = table
        self._windows = windows

    def select(self, *fields: Any) -> Table:
        table = self._table
        windows = {f"OVER {quoted(of._alias)}": f"OVER {of._definition(table._sql_of)}" for of in self._windows}
        return table._then(f"SELECT {table._items(fields, windows)} FROM {table._from()}")
