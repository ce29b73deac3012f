"""The graph that a program records. `job_file.py` turns it into a job file, and `running.py` runs that.

An environment has its graph in `env._graph`, and a `DataStream` its place in `stream._stream`. Tables use them so:

    exported = graph.export(data_stream._stream)          # .uid and .columns are a table for the SQL planner
    nodes = graph.add_planned(operators)                  # as in a job file; they may read exported uids
    DataStream(env, Stream(nodes[uid], row_type, has_event_time=True))      # a planned result as a stream
    graph.sinks.append(nodes[uid])                        # runs with the next `env.execute()`, or at once:
    client = running.submit(graph, name, [nodes[uid]], config)              # a pyflink.common.JobClient
    client, lines = running.collect(graph, name, Stream(nodes[uid]), config, {"format": "json"})

A job has the sinks that it is given and all that they read, so one graph can give many jobs.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from weir._sql_types import SqlType, parse

from pyflink._job.config import HAS_SECRETS
from pyflink._job.freezing import frozen
from pyflink._runtime import program
from pyflink.common.configuration import Configuration
from pyflink.common.typeinfo import RowTypeInfo, TypeInformation, Types

if TYPE_CHECKING:
    from pyflink.datastream.output_tag import OutputTag

TIME = program.TIME
# Of a watermark that does not belong to a source. Flink's waits for no partition. Weir's waits for those that have
# rows, since it reads them in turns, and the rows of all but the first would be late.
BEHIND_SOURCE = {"straggler_timeout": "1 s"}
# Of a watermark for rows without a time.
HELD_UNTIL_END = {"time": "from_epoch_millis(0)", "max_out_of_orderness": "unbounded"}
BIG_NUMBERS = (Types.BIG_DEC(), Types.BIG_INT())


@dataclass(eq=False)
class Node:
    """A step of the program. Its inputs never change; the user may set the other fields until the job runs."""

    kind: str
    inputs: Sequence[Stream] = ()
    uid: str | None = None
    name: str | None = None
    parallelism: int | None = None
    # Whether it has the parallelism of its first input by default, so that rows keep their order.
    follows_input: bool = False
    # It rises in the order in which the program makes its steps.
    number: int = field(default_factory=itertools.count().__next__, kw_only=True)


@dataclass(eq=False)
class Statement:
    """The operators of SQL that were planned together have one of these."""

    # The step that makes a stream of a query. Its `uid` names the query.
    result: Node | None = None
    # The name that the program gave an INSERT or a statement set.
    uid: str | None = None
    # It rises in the order in which the program plans its statements.
    number: int = field(default_factory=itertools.count().__next__)

    def given_uid(self) -> str | None:
        return self.result.uid if self.result else self.uid


@dataclass(eq=False)
class Operator(Node):
    """An operator of Weir, with its settings as in a job file. Texts in them are literal, without parameters."""

    settings: dict[str, Any] = field(default_factory=dict)
    # The uid that a planner gave. It is kept, unless another operator of the job has it.
    planned_uid: str | None = None
    statement: Statement | None = None


@dataclass(eq=False)
class Call(Node):
    """A step that runs in Python."""

    # What a function of `pyflink._runtime.program` has built. A second input is broadcast.
    step: dict[str, Any] = field(default_factory=dict)
    # Whether the next step must not join this one's stage, and this one not the stage before.
    ends_stage: bool = False
    starts_stage: bool = False


@dataclass(frozen=True, eq=False)
class Stream:
    """An output of a node. It has the columns of `type_info`, and then `_time` if it has event time."""

    node: Node
    # None for pickled values, and for the outputs of planned operators that no `DataStream` reads.
    type_info: TypeInformation | None = None
    has_event_time: bool = False
    # A side output: the tag of a `Call`, or the name that an `Operator` has for it.
    side: OutputTag | str | None = None
    # Whether the rows are changes, whose kind is in a column `_change` before `_time`.
    has_changes: bool = False
    # Whether it has that column only because a function may have given a row a kind, which must reach the next one.
    has_kinds: bool = False
    # Whether it has `_key`, `_input` and `_turn`, which only the next `Call` reads.
    has_key: bool = False
    has_input: bool = False
    has_turn: bool = False
    # Whether big numbers are pickled, so that the next function gets all their digits. See `for_engine`.
    is_exact: bool = False

    def stored_type(self) -> TypeInformation | None:
        """The type that its columns have."""
        if self.is_exact and self.type_info:
            return big_numbers_as(Types.PICKLED_BYTE_ARRAY(), self.type_info)
        return self.type_info

    def columns(self) -> list[str]:
        return program.columns(
            self.stored_type(),
            has_time=self.has_event_time,
            has_key=self.has_key,
            has_input=self.has_input,
            has_turn=self.has_turn,
            has_change=self.has_changes or self.has_kinds,
        )

    def schema(self) -> list[dict[str, str]]:
        """The columns as the setting `schema` takes them, in which names have no quotes."""
        pairs = (column[1:].split("` ", 1) if column[0] == "`" else column.split(" ", 1) for column in self.columns())
        return [{"name": name, "type": str(_stored(parse(sql_type)))} for name, sql_type in pairs]

    def value_names(self) -> list[str]:
        return [name for name, _ in program.value_fields(self.type_info)]


def _stored(of: SqlType) -> SqlType:
    """A job file has fewer types than SQL. This is the one with the same column."""
    parts = tuple(map(_stored, of.parts))
    match of.kind:
        case "TIME":
            return SqlType("TIME")
        case "TIMESTAMP_LTZ":
            return SqlType("TIMESTAMP", of.numbers)
        case "MAP" if parts[0].kind != "STRING":
            return SqlType("ARRAY", parts=(SqlType("ROW", parts=parts, names=("key", "value")),))
    return replace(of, parts=parts)


def big_numbers_as(stored: TypeInformation, type_info: TypeInformation) -> TypeInformation:
    """The type with `stored` in the place of each `BIG_DEC` and `BIG_INT`."""
    if type_info in BIG_NUMBERS:
        return stored
    changed = copy(type_info)
    for name, part in vars(type_info).items():
        if isinstance(part, TypeInformation):
            setattr(changed, name, big_numbers_as(stored, part))
        elif name == "_field_types":
            setattr(changed, name, [big_numbers_as(stored, field_type) for field_type in part])
    return changed


def call(step: dict[str, Any], inputs: Sequence[Stream], type_info: TypeInformation | None, **layout: bool) -> Stream:
    """The output of a new step, with event time if its first input has that. `layout` overrides its fields."""
    node = Call(step["kind"], inputs, step=frozen(step))
    is_row = isinstance(type_info, RowTypeInfo)
    first = inputs[0]
    derived = {"has_event_time": first.has_event_time, "has_changes": is_row and first.has_changes, "has_kinds": is_row}
    flags: dict[str, Any] = derived | {"is_exact": True} | layout
    return Stream(node, type_info, **flags)


def helper(step: dict[str, Any], stream: Stream, type_info: TypeInformation | None, **layout: bool) -> Stream:
    """The output of a step that the user has not asked for."""
    output = call(step, [stream], type_info, **layout)
    output.node.follows_input = True
    return output


def converted(stream: Stream, type_info: TypeInformation | None) -> Stream:
    """The same values in the columns of another type."""
    return helper(program.cast_step(type_info or Types.PICKLED_BYTE_ARRAY()), stream, type_info)


def dealt(stream: Stream) -> Stream:
    """The same values, which the engine spreads row by row. Without `_turn` it would deal whole batches, or none."""
    return helper(program.deal_step(), stream, stream.type_info, has_turn=True)


def for_engine(stream: Stream, type_info: TypeInformation | None = None) -> Stream:
    """The values in the columns of `type_info` or of their own type, as a sink or SQL reads them."""
    wanted = type_info or stream.type_info
    if wanted is None or wanted == stream.stored_type():
        return stream
    return helper(program.cast_step(wanted), stream, wanted, is_exact=False)


def quoted(column: str) -> str:
    """A name as expressions take it."""
    return '"' + column.replace('"', '""') + '"'


def project(stream: Stream, columns: Sequence[str]) -> Operator:
    return Operator("project", [stream], follows_input=True, settings={"columns": list(columns)})


def values_only(stream: Stream) -> Stream:
    """Drops the reserved columns, for a sink that writes all that it gets."""
    if not stream.has_event_time and not stream.has_changes and not stream.has_kinds:
        return stream
    return Stream(project(stream, [quoted(name) for name in stream.value_names()]), stream.type_info)


def watermarked(stream: Stream, settings: Mapping[str, Any]) -> Stream:
    """Makes `_time` the event time. As in Flink, every row moves the watermark, whatever its clock."""
    all_settings = {"column": TIME, "max_clock_lead": "unbounded", **settings}
    node = Operator("watermark", [stream], follows_input=True, settings=all_settings)
    return replace(stream, node=node, side=None, has_event_time=True)


def union(streams: Sequence[Stream]) -> Stream:
    """The inputs must have one type. One without event time holds the watermark back until it ends, as in Flink."""
    if len({tuple(replace(stream, has_event_time=False).columns()) for stream in streams}) > 1:
        streams = [converted(stream, streams[0].type_info) for stream in streams]
    if any(stream.has_event_time for stream in streams):
        streams = [stream if stream.has_event_time else watermarked(stream, HELD_UNTIL_END) for stream in streams]
    return replace(streams[0], node=Operator("union", streams), side=None)


@dataclass(frozen=True)
class Exported:
    """A stream as planned operators can read it."""

    uid: str
    # Each is `name TYPE`. The values are followed by `_change` and `_time`, if the stream has them.
    columns: list[str]
    has_event_time: bool


class Graph:
    def __init__(self) -> None:
        # The sinks of the next `execute`, and the users' functions, which run even if nothing reads them.
        self.sinks: list[Node] = []
        # Configuration as the program has set it. Keys that Weir lacks are left out of the job file.
        self.config: dict[str, Any] = {}
        # Those of the table environments that have given it streams or sinks.
        self.table_configurations: list[Configuration] = []
        # Settings without effect, for their getters.
        self.remembered: dict[str, Any] = {}
        self.job_parameters: dict[str, str] = {}
        # `weir` hands over those of `-D python.files`.
        self.python_files: list[str] = list(filter(None, os.environ.get("WEIR_PYFLINK_FILES", "").split(",")))
        self.python_executable: str | None = None
        self._exported: dict[str, Stream] = {}

    def job_config(self, added: Mapping[str, Any] | None) -> dict[str, Any]:
        """The job has secrets if any configuration says so now, since steps with secrets may follow a table."""
        configurations = [self.config, added or {}, *(each.to_dict() for each in self.table_configurations)]
        answers = {str(each[HAS_SECRETS]).lower() for each in configurations if HAS_SECRETS in each}
        return {**self.config, **(added or {}), HAS_SECRETS: "false" if answers == {"false"} else "true"}

    def export(self, stream: Stream) -> Exported:
        """Gives `stream` a uid that the operators of `add_planned` can name as an input."""
        uid = f"datastream-{len(self._exported) + 1}"
        stream = for_engine(stream)
        if stream.has_kinds and not stream.has_changes:
            kept = [*stream.value_names(), TIME] if stream.has_event_time else stream.value_names()
            stream = replace(stream, node=project(stream, [quoted(name) for name in kept]), side=None, has_kinds=False)
        self._exported[uid] = stream
        return Exported(uid, stream.columns(), stream.has_event_time)

    def add_planned(self, operators: Sequence[Mapping[str, Any]]) -> dict[str, Node]:
        """Adds operators in the form of a job file, in any order, and returns their nodes by their uids."""
        statement = Statement()
        nodes = {operator["uid"]: _planned(operator, statement) for operator in operators}
        for operator in operators:
            names = [operator["input"]] if "input" in operator else operator.get("inputs", [])
            nodes[operator["uid"]].inputs = [self._planned_input(name, nodes) for name in names]
        return nodes

    def _planned_input(self, name: str, nodes: Mapping[str, Node]) -> Stream:
        uid, _, side = name.partition(".")
        return Stream(nodes[uid], side=side or None) if uid in nodes else self._exported[name]


def _planned(operator: Mapping[str, Any], statement: Statement) -> Node:
    common = ("uid", "kind", "input", "inputs", "parallelism")
    settings = {name: value for name, value in operator.items() if name not in common}
    parallelism = operator.get("parallelism")
    return Operator(
        operator["kind"], parallelism=parallelism, settings=settings, planned_uid=operator["uid"], statement=statement
    )
