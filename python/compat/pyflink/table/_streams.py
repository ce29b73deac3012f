"""Joins planned SQL with the streams of a program.

The planner knows a stream as a placeholder: a table of `datagen` whose settings mark it, and name the stream. Plans
reach a job only through `add_job`, which puts the stream in the place of each marked source, or fails.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from weir._sql_types import SqlType, parse

from pyflink._job.graph import BEHIND_SOURCE, TIME, Graph, Node, Operator, Stream, converted, for_engine, project
from pyflink._job.graph import quoted as _column
from pyflink._job.job_file import upstream_first
from pyflink._runtime.program import CHANGE, INPUT, KEY, value_fields
from pyflink._unbuilt import refuse
from pyflink.common.typeinfo import CompositeTypeInfo, PickledBytesTypeInfo, TypeInformation, Types
from pyflink.common.types import RowKind
from pyflink.datastream.connectors.base import AS_JAVA_READS_TEXT, SourceOperator
from pyflink.table import _functions
from pyflink.table._sql_text import names, options, quoted, text, unquoted
from pyflink.table.expression import Expression
from pyflink.table.schema import DeclaredColumn, Schema
from pyflink.util.exceptions import TableException

_SOURCE_WATERMARK = "SOURCE_WATERMARK()"
# The `start` that marks a placeholder. Its `seed` is the key of its stream.
_PLACEHOLDER_START = "0001-01-01T00:00:00.000001Z"
_stream_numbers = itertools.count()
# The columns that the table of a changelog stream has beside its own.
_KIND = "$kind"
_ARRIVAL = "$arrival"
# Planned operators of these kinds stay in the subtasks of a stream, so its rows keep their order and their splits.
_ROW_BY_ROW = ("project", "filter", "watermark", "processing_time", "random", "call", "flat_map")
_SCALAR_TYPES = {
    "BOOLEAN": Types.BOOLEAN(),
    "TINYINT": Types.BYTE(),
    "SMALLINT": Types.SHORT(),
    "INT": Types.INT(),
    "BIGINT": Types.LONG(),
    "FLOAT": Types.FLOAT(),
    "DOUBLE": Types.DOUBLE(),
    "DECIMAL": Types.BIG_DEC(),
    "STRING": Types.STRING(),
    "BYTES": Types.PRIMITIVE_ARRAY(Types.BYTE()),
    "DATE": Types.SQL_DATE(),
    "TIME": Types.SQL_TIME(),
    "TIMESTAMP": Types.SQL_TIMESTAMP(),
    "TIMESTAMP_LTZ": Types.INSTANT(),
}


@dataclass(frozen=True)
class StreamTable:
    """A stream that SQL reads."""

    # It differs for all streams of a program.
    key: str
    exported_uid: str
    # By the name of a stored column of the table, its expression over the stream.
    values: Mapping[str, str]
    keeps_watermarks: bool
    # What follows the name in `CREATE TABLE`.
    definition: str
    # Those that the program sees. The table also has the fields that only its computed columns read.
    columns: Sequence[str]


def stream_table(
    graph: Graph, stream: Stream, fields: Sequence[Expression | Schema], is_changelog: bool = False
) -> StreamTable:
    if stream.type_info is None or isinstance(stream.type_info, PickledBytesTypeInfo):
        raise TableException("A table needs the stream's type: give its last function an output_type, like Types.ROW.")
    stream = for_engine(stream)
    has_kinds = stream.has_changes or stream.has_kinds
    if has_kinds:
        stream = replace(stream, has_changes=True) if is_changelog else _inserts_only(stream)
    is_composite = isinstance(stream.type_info, CompositeTypeInfo)
    given = {
        (name if is_composite else "f0"): (_column(name), of.sql_type()) for name, of in value_fields(stream.type_info)
    }
    hidden = []
    if len(fields) == 1 and isinstance(fields[0], Schema):
        schema = fields[0]
        if all(column.expression or column.metadata_key for column in schema._columns):
            physical = [DeclaredColumn(name, kind) for name, (_, kind) in given.items()]
            schema = replace(schema, _columns=physical + schema._columns)
        hidden = _undeclared_fields(schema, given)
        schema = replace(schema, _columns=schema._columns + hidden)
    else:
        schema, given = _schema_of_fields(fields, given)

    values = {column.name: _value(column, given, stream) for column in schema._columns if not column.expression}
    watermark = schema._watermark
    keeps_watermarks = watermark is not None and watermark[1].upper().strip("() \n") == _SOURCE_WATERMARK[:-2]
    if watermark and keeps_watermarks:
        if values.get(watermark[0]) != TIME:
            way = "Use it with column_by_metadata('rowtime', 'TIMESTAMP_LTZ(3)'), or give the watermark an expression."
            refuse(f"{_SOURCE_WATERMARK} on another column than the stream's timestamp", way)
        schema = replace(schema, _watermark=(watermark[0], quoted(watermark[0])))
    stored = [replace(column, metadata_key=None, is_virtual=False) for column in schema._columns]
    if is_changelog:
        values[_KIND] = _column(CHANGE) if has_kinds else "CAST(0 AS TINYINT)"
        stored += [DeclaredColumn(_KIND, "TINYINT"), DeclaredColumn(_ARRIVAL, expression="PROCTIME()")]
        schema = replace(schema, _primary_key=())
    key = str(next(_stream_numbers))
    source = {"connector": "datagen", "start": _PLACEHOLDER_START, "seed": key}
    if _is_bounded(stream):
        source["number-of-rows"] = "1"
    definition = f"{replace(schema, _columns=stored)} {options(source)}"
    columns = [column.name for column in stored if column not in hidden]
    return StreamTable(key, graph.export(stream).uid, values, keeps_watermarks, definition, columns)


def _undeclared_fields(schema: Schema, given: Mapping[str, tuple[str, str]]) -> list[DeclaredColumn]:
    """Those that an expression of the schema may read. The planner drops one that none does."""
    expressions = " ".join(column.expression or "" for column in schema._columns).replace("``", "`")
    declared = {column.name for column in schema._columns}
    return [DeclaredColumn(name, given[name][1]) for name in given if name in expressions and name not in declared]


def _inserts_only(stream: Stream) -> Stream:
    """A row that takes another back must not count as a new one."""
    failure = text("the stream has an update or a deletion: convert it with from_changelog_stream")
    predicate = f"CASE WHEN {_column(CHANGE)} > 0 THEN sql_fail({failure}) = '' ELSE TRUE END"
    node = Operator("filter", [stream], follows_input=True, settings={"predicate": predicate})
    return replace(stream, node=node, side=None, has_changes=False, has_kinds=True)


def present_rows(changes: str, columns: Sequence[str], key: Sequence[str]) -> str:
    """The query of the rows that the table of a changelog stream leaves: the last of each key, unless that went."""
    rank = f"ROW_NUMBER() OVER (PARTITION BY {names(key)} ORDER BY {quoted(_ARRIVAL)} DESC)"
    own = names(name for name in columns if name not in (_KIND, _ARRIVAL))
    kept = f"{quoted(_KIND)} IN ({RowKind.INSERT.value}, {RowKind.UPDATE_AFTER.value})"
    return f"SELECT {own} FROM (SELECT *, {rank} AS `$rank` FROM {changes}) WHERE `$rank` = 1 AND {kept}"


def _schema_of_fields(
    fields: Sequence[Any], given: dict[str, tuple[str, str]]
) -> tuple[Schema, dict[str, tuple[str, str]]]:
    """Reads the older form, such as `col("a"), col("t").rowtime`. It also returns `given` under the table's names."""
    if not fields:
        return Schema([DeclaredColumn(name, kind) for name, (_, kind) in given.items()]), given
    builder = Schema.new_builder()
    renamed = {}
    written = list(map(str, fields))
    times = [re.fullmatch(r"WINDOW_(ROW|PROC)TIME\((`.*`)\)", sql) for sql in written]
    is_by_name = all(time or unquoted(sql) in given for sql, time in zip(written, times, strict=True))
    for position, (field, sql, time) in enumerate(zip(fields, written, times, strict=True)):
        if time and time[1] == "PROC":
            builder.column_by_expression(unquoted(time[2]), "PROCTIME()")
        elif time:
            name = unquoted(time[2])
            builder.column_by_metadata(name, "TIMESTAMP(3)", "rowtime").watermark(name, _SOURCE_WATERMARK)
        elif not isinstance(field, Expression) or not field._names or not (is_by_name or position < len(given)):
            raise TableException(f"Expected col(...) for one of the stream's {len(given)} fields, and not {sql}.")
        else:
            name = field._names[0]
            renamed[name] = given[unquoted(sql)] if is_by_name else list(given.values())[position]
            builder.column(name, renamed[name][1])
    return builder.build(), renamed


def _value(column: DeclaredColumn, given: Mapping[str, tuple[str, str]], stream: Stream) -> str:
    if column.metadata_key is not None:
        if column.metadata_key != "rowtime" or not stream.has_event_time:
            raise TableException("A stream has only the metadata 'rowtime', and only with a WatermarkStrategy.")
        return TIME
    if column.name not in given:
        raise TableException(f"The stream has no field '{column.name}'. Its fields are {', '.join(given)}.")
    value, kind = given[column.name]
    declared = parse(re.sub(r"(?i)\s+NOT\s+NULL\b", "", str(column.data_type)))
    # Timestamps of all kinds are stored alike.
    stored, wanted = (re.sub(r"TIME(STAMP)?(_LTZ)?\(\d\)", r"TIME\1", str(of)) for of in (parse(kind), declared))
    return value if stored == wanted else f"CAST({value} AS {wanted})"


def _is_bounded(stream: Stream) -> bool:
    return all(node.is_bounded for node in upstream_first([stream.node]) if isinstance(node, SourceOperator))


def add_job(graph: Graph, job: Mapping[str, Any], streams: Mapping[str, StreamTable]) -> dict[str, Node]:
    """Adds the operators of a planned job to the graph, and returns them by their uids."""
    operators = {operator["uid"]: operator for operator in job["operators"]}
    if any(name.startswith("*") for operator in operators.values() for name in operator["inputs"]):
        raise TableException("A Python program cannot use 'dead-letters.table'. Run this statement with `weir sql`.")

    # By the uids of the operators that take the rows of a stream one by one, the table of that stream.
    following: dict[str, StreamTable] = {}
    for uid, operator in operators.items():
        _functions.mark(operator)
        if not operator["inputs"] and operator.get("format") == "raw":
            operator |= AS_JAVA_READS_TEXT
        if table := _stream_of_placeholder(operator, streams):
            read = [column["name"] for column in operator["schema"]]
            columns = [f"{table.values[name]} AS {_column(name)}" for name in read]
            operators[uid] = {"uid": uid, "kind": "project", "inputs": [table.exported_uid], "columns": columns}
            following[uid] = table
        elif operator["kind"] in _ROW_BY_ROW and (table := following.get(operator["inputs"][0])):
            operators[uid] = _behind_stream(operator, table)
            following[uid] = table
    nodes = graph.add_planned(list(operators.values()))
    for uid in following:
        nodes[uid].follows_input = True
    # Streams ask their sources whether they end.
    sources = {
        node: SourceOperator(**vars(node), is_bounded=job["is_bounded"]) for node in nodes.values() if not node.inputs
    }
    for node in nodes.values():
        node.inputs = [replace(stream, node=sources.get(stream.node, stream.node)) for stream in node.inputs]
    return {uid: sources.get(node, node) for uid, node in nodes.items()}


def _stream_of_placeholder(operator: Mapping[str, Any], streams: Mapping[str, StreamTable]) -> StreamTable | None:
    if operator.get("start") != _PLACEHOLDER_START:
        return None
    if operator["seed"] not in streams:
        raise TableException("The query reads a stream of another table environment: convert it with this one.")
    return streams[operator["seed"]]


def _behind_stream(operator: dict[str, Any], table: StreamTable) -> dict[str, Any]:
    # No row of a batch is late, whatever the watermarks of the stream say.
    is_watermark = operator["kind"] == "watermark" and operator["max_out_of_orderness"] != "unbounded"
    # The event time survives only where its column is passed on unchanged. It has whole milliseconds anyway.
    if table.keeps_watermarks and (is_watermark or operator["uid"].endswith("-precision-project")):
        return {"uid": operator["uid"], "kind": "project", "inputs": operator["inputs"], "columns": ["*"]}
    return operator | BEHIND_SOURCE if is_watermark else operator


def sinks(nodes: Mapping[str, Node]) -> list[Node]:
    read = {stream.node for node in nodes.values() for stream in node.inputs}
    return [node for node in nodes.values() if node not in read]


def expose_event_time(job: Mapping[str, Any], result: dict[str, Any]) -> None:
    """Changes the plan of a query whose last column is a `CURRENT_WATERMARK`, to give the event time in its place."""
    operators = {operator["uid"]: operator for operator in job["operators"]}
    last = operators[result["uid"]]
    result["columns"].pop()
    if result["event_time"] is not None or last["kind"] != "project":
        return
    reader = operators[last["inputs"][0]]
    clock = operators[reader["inputs"][0]] if reader["kind"] == "current_watermark" else reader
    # This is the last millisecond of a window. The planner also shifts to its bounds, which Flink does not.
    if clock["kind"] == "shift_time" and clock.get("by") == "-999 us":
        last["columns"][-1] = f"{_column(clock['column'])} AS {TIME}"
        result["event_time"] = TIME


def end_batch_with_final_rows(job: Mapping[str, Any], result: dict[str, Any]) -> None:
    """Changes the plan of a query as the planner does that of an INSERT: a batch gives no updates."""
    if job["is_batch"] and job["is_bounded"] and result["is_updating"]:
        uid = "query-result-final_rows"
        job["operators"].append({"uid": uid, "kind": "final_rows", "inputs": [result["uid"]]})
        result.update(uid=uid, is_updating=False, event_time=None)


def result_stream(nodes: Mapping[str, Node], result: Mapping[str, Any], has_names: bool) -> Stream:
    """The result of a query, as a stream of rows."""
    own = [column["name"] for column in result["columns"]]
    given = own if has_names else [f"f{position}" for position in range(len(own))]
    for name in {TIME, KEY, INPUT, CHANGE}.intersection(given):
        raise TableException(f"A stream cannot have a field '{name}': give the column another name.")
    row_type = Types.ROW_NAMED(given, [_type_info(column["type"]) for column in result["columns"]])
    columns = [f"{_column(old)} AS {_column(new)}" for old, new in zip(own, given, strict=True)]
    time = result["event_time"]
    if time is not None:
        # Of several copies of a column, the last one remains the event time.
        columns.append(f"{_column(time)} AS {TIME}")
    last = nodes[result["uid"]]
    stream = Stream(project(Stream(last), columns), row_type, has_event_time=time is not None)
    if result["is_updating"]:
        # Only a stage in Python turns changes into rows that have their kind. The next function joins that stage.
        stream = converted(replace(stream, has_changes=True), row_type)
    assert isinstance(last, Operator) and last.statement
    last.statement.result = stream.node
    return stream


def _type_info(name: str) -> TypeInformation:
    try:
        return _type_info_of(parse(name))
    except (KeyError, ValueError, TypeError):
        raise TableException(f"Python cannot read a column of the type {name}: CAST it to another.") from None


def _type_info_of(sql_type: SqlType) -> TypeInformation:
    parts = list(map(_type_info_of, sql_type.parts))
    match sql_type.kind:
        case "ROW":
            return Types.ROW_NAMED(sql_type.names, parts)
        case "ARRAY":
            return Types.OBJECT_ARRAY(*parts)
        case "MAP":
            return Types.MAP(*parts)
    return _SCALAR_TYPES[sql_type.kind]
