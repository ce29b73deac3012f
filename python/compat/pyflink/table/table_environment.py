"""Plans SQL in a session of Weir, adds its operators to the program's graph, and runs them."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import datetime
import decimal
import itertools
import pickle
import re
import zoneinfo
from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Any

from weir._sql_types import SqlType, parse

from pyflink._job import config as keys
from pyflink._job import running
from pyflink._job.graph import Node, Operator, Stream, helper
from pyflink._runtime import program
from pyflink._unbuilt import lacks, refuse
from pyflink.common.configuration import Configuration
from pyflink.common.time import Instant
from pyflink.common.typeinfo import TupleTypeInfo, Types
from pyflink.common.types import Row, RowKind, field_names, make_row
from pyflink.datastream.data_stream import DataStream
from pyflink.datastream.stream_execution_environment import StreamExecutionEnvironment
from pyflink.table import _pandas, _streams
from pyflink.table._session import UNNAMED, Session
from pyflink.table._sql_text import field_values, names, qualified, quoted, typed_literal
from pyflink.table.catalog import Catalog
from pyflink.table.changelog_mode import ChangelogMode
from pyflink.table.environment_settings import EnvironmentSettings
from pyflink.table.expression import Expression
from pyflink.table.schema import Schema
from pyflink.table.statement_set import StatementSet
from pyflink.table.table import Table
from pyflink.table.table_config import TableConfig
from pyflink.table.table_descriptor import TableDescriptor
from pyflink.table.table_result import TableResult
from pyflink.table.table_schema import TableSchema
from pyflink.table.types import DataType, DataTypes
from pyflink.table.udf import AggregateFunction, UserDefinedFunctionWrapper, udaf
from pyflink.util.exceptions import TableException

__all__ = ["StreamTableEnvironment", "TableEnvironment"]

_Function = UserDefinedFunctionWrapper | AggregateFunction[Any, Any]

# A datetime is also a date, and a bool also an int.
_INFERRED_TYPES: dict[type, str] = {
    bool: "BOOLEAN",
    int: "BIGINT",
    float: "DOUBLE",
    str: "STRING",
    bytes: "BYTES",
    bytearray: "BYTES",
    decimal.Decimal: "DECIMAL(38, 18)",
    datetime.datetime: "TIMESTAMP_LTZ(6)",
    datetime.date: "DATE",
    datetime.time: "TIME(6)",
}


@lacks("Use CREATE CATALOG and DROP in execute_sql.", "register_catalog", "create_catalog", "drop_table", "drop_view")
@lacks("Weir has only the module core.", "load_module", "unload_module", "use_modules", "list_modules")
@lacks(
    "Write the function in Python.",
    "create_java_temporary_system_function",
    "create_java_temporary_function",
    "create_java_function",
    "register_java_function",
)
@lacks("Install what the functions need beside the program.", "add_python_archive", "set_python_requirements")
@lacks("Use execute_sql.", "load_plan", "compile_plan_sql", "execute_plan", "create_model", "create_temporary_model")
class TableEnvironment:
    def __init__(
        self, environment: StreamExecutionEnvironment, settings: EnvironmentSettings | Configuration | None
    ) -> None:
        self._stream_environment = environment
        self._graph = environment._graph
        self._config = TableConfig()
        if isinstance(settings, EnvironmentSettings):
            settings = settings.get_configuration()
        self._config.add_configuration(settings or Configuration())
        self._session = Session(self._settings)
        self._stream_tables: dict[str, _streams.StreamTable] = {}

    @staticmethod
    def create(environment_settings: EnvironmentSettings | Configuration) -> TableEnvironment:
        return TableEnvironment(StreamExecutionEnvironment.get_execution_environment(), environment_settings)

    def _settings(self) -> dict[str, str]:
        settings = Configuration.from_dict(self._graph.config).add_all(self._config.get_configuration()).to_dict()
        files = [*settings.get("python.files", "").split(","), *self._graph.python_files]
        settings["python.files"] = ",".join(path.removeprefix("file://") for path in files if path)
        if self._graph.python_executable:
            settings.setdefault("python.executable", self._graph.python_executable)
        return settings

    def get_config(self) -> TableConfig:
        return self._config

    def add_python_file(self, file_path: str) -> None:
        self._graph.python_files.append(file_path)

    def execute_sql(self, stmt: str) -> TableResult:
        steps = self._session.run(stmt)
        if any("job" in step for step in steps[:-1]):
            raise TableException("execute_sql starts one job: call it for each statement, or use a statement set.")
        step = steps[-1] if steps else {}
        if "result" in step:
            return self._start_query(step["job"], step["result"])
        if "job" in step:
            job = step["job"]
            client = running.submit(self._graph, job["name"], self._add_inserts(job), self._config_of(job))
            return TableResult(TableSchema(["affected rows"], ["BIGINT"]), [Row(-1)], client)
        if "rows" in step:
            columns = step["columns"]
            rows = [make_row(columns, row) for row in step["rows"] if not row[0].startswith(UNNAMED)]
            return TableResult(TableSchema(columns, ["STRING"] * len(columns)), rows)
        return TableResult()

    def _add_inserts(self, job: Mapping[str, Any]) -> list[Node]:
        """Returns their sinks. They use up the uid that is set, since no two statements may share one."""
        sinks = _streams.sinks(_streams.add_job(self._graph, job, self._stream_tables))
        assert isinstance(sinks[0], Operator) and sinks[0].statement
        sinks[0].statement.uid = self._settings().get(keys.STATEMENT_UID)
        self._config.get_configuration().remove_config(keys.STATEMENT_UID)
        self._graph.config.pop(keys.STATEMENT_UID, None)
        return sinks

    def _config_of(self, job: Mapping[str, Any]) -> dict[str, Any]:
        """The planner's configuration lacks the options of the submission."""
        settings = self._settings()
        options = (*keys.SAVEPOINT_KEYS, keys.ENVIRONMENT, keys.HAS_SECRETS)
        return {key: settings[key] for key in options if key in settings} | dict(job["config"])

    def _configure_graph(self, job: Mapping[str, Any]) -> None:
        """Prepares the stream environment to run a planned job."""
        config = self._config_of(job)
        config.pop(keys.HAS_SECRETS, None)
        self._graph.config.update(config)
        self._graph.table_configurations.append(self._config.get_configuration())

    def _start_query(self, job: Mapping[str, Any], result: dict[str, Any]) -> TableResult:
        _streams.end_batch_with_final_rows(job, result)
        nodes = _streams.add_job(self._graph, job, self._stream_tables)
        # Collected rows have no field names on Flink, which shows when a program prints them.
        rows = _streams.result_stream(nodes, result, has_names=False)
        encoded = helper(program.map_step(_encoded), rows, Types.STRING(), has_event_time=False)
        client, lines = running.collect(self._graph, job["name"], encoded, self._config_of(job), {"format": "raw"})

        zone = _time_zone(job["time_zone"])

        def decoded() -> Generator[Row, None, None]:
            try:
                for line in itertools.islice(lines, result["rows_max"]):
                    yield _decoded(line, zone)
            finally:
                lines.close()

        columns = result["columns"]
        schema = TableSchema([column["name"] for column in columns], [column["type"] for column in columns])
        text_width = int(self._settings().get("table.display.max-column-width", 0))
        is_final = job["is_batch"] and not result["is_updating"]
        return TableResult(schema, decoded(), client, is_final, text_width, zone)

    def _attach(self, statement: str) -> None:
        job = self._session.run(statement)[-1]["job"]
        self._configure_graph(job)
        self._graph.sinks += self._add_inserts(job)

    def sql_query(self, query: str) -> Table:
        return Table(self, query.rstrip().removesuffix(";"))

    def explain_sql(self, stmt: str, *extra_details: Any) -> str:
        return str(self._session.run(f"EXPLAIN {stmt}")[-1]["rows"][0][0])

    def create_statement_set(self) -> StatementSet:
        return StatementSet(self)

    def from_path(self, path: str) -> Table:
        return Table(self, f"SELECT * FROM {qualified(path)}")

    def from_descriptor(self, descriptor: TableDescriptor) -> Table:
        name = self._session.new_table_name()
        self.create_temporary_table(name, descriptor)
        return self.from_path(name)

    def from_elements(
        self, elements: Iterable[Any], schema: str | Sequence[str] | None = None, verify_schema: bool = True
    ) -> Table:
        rows = list(elements)
        if isinstance(schema, str):
            row_type = parse(str(schema))
            if row_type.kind != "ROW":
                return self.from_elements([(value,) for value in rows], f"ROW<`value` {schema}>")
        else:
            row_type = parse(_inferred_row_type(rows, schema or ()))
        row_type = _with_milliseconds(row_type, rows)
        written = []
        for row in rows or [[None] * len(row_type.names)]:
            values = field_values(row, row_type.names)
            if len(values) != len(row_type.names):
                raise ValueError(f"{row!r} does not have the {len(row_type.names)} fields of the table")
            written.append(f"({', '.join(map(typed_literal, values, row_type.parts))})")
        columns = names(row_type.names)
        condition = "" if rows else " WHERE FALSE"
        return Table(self, f"SELECT * FROM (VALUES {', '.join(written)}) AS elements ({columns}){condition}")

    def from_pandas(self, pdf: Any, schema: str | Sequence[str] | None = None, splits_num: int = 1) -> Table:
        rows = pdf.astype(object).where(pdf.notna(), None).itertuples(index=False, name=None)
        # Cells may be arrays or numbers of NumPy.
        plain = [[cell.tolist() if hasattr(cell, "tolist") else cell for cell in row] for row in rows]
        if isinstance(schema, str):
            return self.from_elements(plain, schema)
        field_names = list(map(str, pdf.columns))
        if schema and isinstance(schema[0], DataType):
            types = list(schema)
        else:
            field_names[: len(schema or ())] = schema or ()
            types = [
                _pandas.sql_type(dtype) or _inferred_type(row[position] for row in plain)
                for position, dtype in enumerate(pdf.dtypes)
            ]
        if not len(field_names) == len(types) == len(pdf.columns):
            raise ValueError(f"the frame has {len(pdf.columns)} columns, and the schema {len(schema or ())}")
        return self.from_elements(plain, DataTypes.ROW(list(map(DataTypes.FIELD, field_names, types))))

    def create_temporary_table(self, path: str, descriptor: TableDescriptor, ignoreIfExists: bool = False) -> None:
        self._create("TEMPORARY TABLE", path, descriptor._definition(), ignoreIfExists)

    def create_table(self, path: str, descriptor: TableDescriptor, ignoreIfExists: bool = False) -> None:
        self._create("TABLE", path, descriptor._definition(), ignoreIfExists)

    def create_temporary_view(
        self, view_path: str, table_or_data_stream: Table | DataStream, *fields_or_schema: Expression | Schema
    ) -> None:
        table = table_or_data_stream
        if not isinstance(table, Table):
            table = self._table_of_stream(table, fields_or_schema)
        self._create("TEMPORARY VIEW", view_path, f"AS\n{table._query_in(self)}", False)

    register_table = create_temporary_view

    def create_view(self, view_path: str, table: Table, ignore_if_exists: bool = False) -> None:
        self._create("VIEW", view_path, f"AS\n{table._query_in(self)}", ignore_if_exists)

    def _create(self, kind: str, path: str, definition: str, may_exist: bool) -> None:
        self._session.run(f"CREATE {kind} {'IF NOT EXISTS ' * may_exist}{qualified(path)} {definition}")

    def _table_of_stream(
        self, data_stream: DataStream, fields: Sequence[Expression | Schema], is_changelog: bool = False
    ) -> Table:
        name = self._session.new_table_name()
        table = _streams.stream_table(self._graph, data_stream._stream, fields, is_changelog)
        self._create("TEMPORARY TABLE", name, table.definition, False)
        self._stream_tables[table.key] = table
        return Table(self, f"SELECT {names(table.columns)} FROM {quoted(name)}")

    def create_temporary_system_function(self, name: str, function: _Function) -> None:
        self._session.declare("TEMPORARY SYSTEM", qualified(name), _wrapped(function))

    register_function = create_temporary_system_function

    def create_temporary_function(self, path: str, function: _Function) -> None:
        self._session.declare("TEMPORARY", qualified(path), _wrapped(function))

    def _drop(self, kind: str, path: str) -> bool:
        """Returns whether there was something to drop."""
        self._session.run(f"DROP {kind} IF EXISTS {qualified(path)}", is_trial=True)
        with contextlib.suppress(TableException):
            self._session.run(f"DROP {kind} {qualified(path)}")
            return True
        return False

    def drop_temporary_table(self, table_path: str) -> bool:
        return self._drop("TEMPORARY TABLE", table_path)

    def drop_temporary_view(self, view_path: str) -> bool:
        return self._drop("TEMPORARY VIEW", view_path)

    def drop_temporary_function(self, path: str) -> bool:
        return self._drop("TEMPORARY FUNCTION", path)

    drop_function = drop_temporary_function

    def drop_temporary_system_function(self, name: str) -> bool:
        return self.drop_temporary_function(name)

    def get_catalog(self, catalog_name: str) -> Catalog | None:
        return Catalog(self._session, catalog_name) if catalog_name in self.list_catalogs() else None

    def list_catalogs(self) -> list[str]:
        return self._session.shown("CATALOGS")

    def list_databases(self) -> list[str]:
        return self._session.shown("DATABASES")

    def list_tables(self) -> list[str]:
        return self._session.shown("TABLES")

    def list_views(self) -> list[str]:
        return self._session.shown("VIEWS")

    def list_temporary_tables(self) -> list[str]:
        """With the views."""
        permanent = Catalog(self._session, self.get_current_catalog()).list_tables(self.get_current_database())
        return [name for name in self.list_tables() if name not in permanent]

    def list_temporary_views(self) -> list[str]:
        return sorted(set(self.list_temporary_tables()).intersection(self.list_views()))

    def list_functions(self) -> list[str]:
        return self._session.shown("FUNCTIONS")

    def list_user_defined_functions(self) -> list[str]:
        return self._session.shown("USER FUNCTIONS")

    def get_current_catalog(self) -> str:
        return self._session.shown("CURRENT CATALOG")[0]

    def get_current_database(self) -> str:
        return self._session.shown("CURRENT DATABASE")[0]

    def use_catalog(self, catalog_name: str) -> None:
        self._session.run(f"USE CATALOG {quoted(catalog_name)}")

    def use_database(self, database_name: str) -> None:
        self._session.run(f"USE {quoted(database_name)}")


class StreamTableEnvironment(TableEnvironment):
    @staticmethod
    def create(  # type: ignore[override]
        stream_execution_environment: StreamExecutionEnvironment | None = None,
        environment_settings: EnvironmentSettings | None = None,
    ) -> StreamTableEnvironment:
        environment = stream_execution_environment or StreamExecutionEnvironment.get_execution_environment()
        return StreamTableEnvironment(environment, environment_settings)

    def from_data_stream(self, data_stream: DataStream, *fields_or_schema: Expression | Schema) -> Table:
        return self._table_of_stream(data_stream, fields_or_schema)

    def from_changelog_stream(
        self, data_stream: DataStream, schema: Schema | None = None, changelog_mode: ChangelogMode | None = None
    ) -> Table:
        if changelog_mode is not None and not changelog_mode.contains(RowKind.DELETE):
            return self._table_of_stream(data_stream, [schema] if schema else [])
        if schema is None or not schema._primary_key:
            refuse("from_changelog_stream without a key", "Give it Schema.new_builder().primary_key(...).build().")
        changes = self._table_of_stream(data_stream, [schema], is_changelog=True)
        return Table(self, _streams.present_rows(changes._from(), changes._names(), schema._primary_key))

    def _stream_of(self, table: Table) -> Stream:
        step = self._session.run(table._query_in(self))[-1]
        if step["result"]["event_time"] is None:
            step = self._planned_with_event_time(table) or step
        _streams.end_batch_with_final_rows(step["job"], step["result"])
        self._configure_graph(step["job"])
        nodes = _streams.add_job(self._graph, step["job"], self._stream_tables)
        return _streams.result_stream(nodes, step["result"], has_names=True)

    def _planned_with_event_time(self, table: Table) -> dict[str, Any] | None:
        """The planner keeps a time attribute, such as `window_time`, as the event time only if the query needs it."""
        for field in table.get_schema().to_row_data_type().fields:
            if field.data_type.startswith("TIMESTAMP"):
                query = f"SELECT *, CURRENT_WATERMARK({quoted(field.name)}) AS `$watermark` FROM {table._from()}"
                # It refuses a timestamp that is no time attribute.
                with contextlib.suppress(TableException):
                    step = self._session.run(query)[-1]
                    _streams.expose_event_time(step["job"], step["result"])
                    if step["result"]["event_time"] is not None:
                        return step
        return None

    def to_data_stream(self, table: Table) -> DataStream:
        stream = self._stream_of(table)
        if stream.has_changes:
            raise TableException("The table updates its rows, which to_data_stream cannot: use to_changelog_stream.")
        return DataStream(self._stream_environment, stream)

    def to_changelog_stream(
        self, table: Table, target_schema: Schema | None = None, changelog_mode: ChangelogMode | None = None
    ) -> DataStream:
        if target_schema is not None or (changelog_mode and not changelog_mode.contains(RowKind.UPDATE_BEFORE)):
            refuse("to_changelog_stream with a schema or a mode", "Select the columns before, and filter by RowKind.")
        return DataStream(self._stream_environment, self._stream_of(table))

    def to_append_stream(self, table: Table, type_info: Any) -> DataStream:
        return self.to_data_stream(table).map(tuple if isinstance(type_info, TupleTypeInfo) else _unnamed, type_info)

    def to_retract_stream(self, table: Table, type_info: Any) -> DataStream:
        return self.to_changelog_stream(table).map(_flagged, Types.TUPLE([Types.BOOLEAN(), type_info]))


def _wrapped(function: _Function) -> UserDefinedFunctionWrapper:
    """An aggregate that states its result's type needs no `udaf`."""
    wrapper: UserDefinedFunctionWrapper = udaf(function) if isinstance(function, AggregateFunction) else function
    return wrapper


def _unnamed(row: Row) -> Row:
    return Row(*row)


def _flagged(row: Row) -> tuple[bool, Row]:
    return row.get_row_kind() in (RowKind.INSERT, RowKind.UPDATE_AFTER), Row(*row)


def _encoded(row: Row) -> str:
    return base64.b64encode(pickle.dumps(row)).decode()


def _decoded(line: str, zone: datetime.tzinfo) -> Row:
    row: Row = _in_zone(pickle.loads(base64.b64decode(line)), zone)
    return make_row(None, list(row), row.get_row_kind())


def _in_zone(value: Any, zone: datetime.tzinfo) -> Any:
    """Its instants become local times of the session."""
    match value:
        case Instant():
            local = datetime.datetime.fromtimestamp(value.seconds, zone)
            return local.replace(microsecond=value.nanos // 1000, tzinfo=None)
        case Row():
            return make_row(field_names(value), [_in_zone(field, zone) for field in value], value.get_row_kind())
        case list():
            return [_in_zone(item, zone) for item in value]
        case dict():
            return {_in_zone(key, zone): _in_zone(item, zone) for key, item in value.items()}
    return value


def _time_zone(name: str) -> datetime.tzinfo:
    offset = re.fullmatch(r"(?:GMT|UTC)?(?:([+-])(\d\d?)(?::?(\d\d))?)?", name)
    if offset is None:
        return zoneinfo.ZoneInfo(name)
    distance = datetime.timedelta(hours=int(offset[2] or 0), minutes=int(offset[3] or 0))
    return datetime.timezone(-distance if offset[1] == "-" else distance)


def _with_milliseconds(of: SqlType, values: Iterable[Any]) -> SqlType:
    """The type that holds these values as Flink does, where every `TIME` has milliseconds."""
    present = [value for value in values if value is not None]
    if of.kind == "TIME" and of.numbers[0] < 3 and any(getattr(value, "microsecond", 0) for value in present):
        return SqlType("TIME", (3,))
    if not of.parts or "TIME(" not in str(of):
        return of
    if of.kind == "ROW":
        members: Iterable[Any] = (field_values(value, of.names) for value in present)
    else:
        members = (entry for value in present for entry in (value.items() if of.kind == "MAP" else zip(value)))
    columns = itertools.zip_longest([None] * len(of.parts), *members)
    return dataclasses.replace(of, parts=tuple(map(_with_milliseconds, of.parts, columns)))


def _inferred_row_type(rows: Sequence[Any], given_names: Sequence[str]) -> str:
    if not rows:
        raise ValueError("The types of a table without rows are not known: give DataTypes.ROW as its schema.")
    first = rows[0]
    if isinstance(first, str | bytes) or not isinstance(first, Iterable):
        raise TypeError(f"Expected rows, tuples or dicts, and not {first!r}. For single values, give their type.")
    if isinstance(first, dict):
        own = list(given_names) or sorted({name for row in rows for name in row})
    else:
        own = (field_names(first) if isinstance(first, Row) else getattr(first, "_fields", None)) or [
            f"_{number}" for number, _ in enumerate(first, 1)
        ]
    columns = zip(*(field_values(row, own) for row in rows), strict=True)
    all_names = [*given_names, *own[len(given_names) :]]
    fields = (f"{quoted(name)} {_inferred_type(values)}" for name, values in zip(all_names, columns, strict=True))
    return f"ROW<{', '.join(fields)}>"


def _inferred_type(values: Iterable[Any]) -> str:
    present = [value for value in values if value is not None]
    if not present:
        raise ValueError("The type of a column of only None is not known: give DataTypes.ROW as the schema.")
    if isinstance(present[0], list):
        return f"ARRAY<{_inferred_type(itertools.chain.from_iterable(present))}>"
    if isinstance(present[0], dict):
        entries = [entry for value in present for entry in value.items()]
        return f"MAP<{_inferred_type(key for key, _ in entries)}, {_inferred_type(item for _, item in entries)}>"
    if isinstance(present[0], Row | tuple):
        return _inferred_row_type(present, ())
    found = {next((kind for of, kind in _INFERRED_TYPES.items() if isinstance(value, of)), "") for value in present}
    if len(found) > 1 or "" in found:
        raise TypeError(f"The column that begins with {present[0]!r} has no one SQL type: give a schema.")
    return found.pop()
