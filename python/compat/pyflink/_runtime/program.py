"""Builds the payload of a stage: the steps that one `python_process` operator runs on every record.

A step is a dict with a `kind`. The steps of a stage run in order, each on what the one before emits. A step that
needs keys or two inputs comes first. `key_step`, `tag_step` and `timestamp_step` pass the value on, and set `_key`,
`_input` and `_time` of its row. A `function` is an instance of a class of `pyflink.datastream.functions`, or a
callable where PyFlink takes one. A type of None is `Types.PICKLED_BYTE_ARRAY()`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from pyflink._runtime import pickling
from pyflink.common.typeinfo import RowTypeInfo, TupleTypeInfo, TypeInformation, Types

if TYPE_CHECKING:
    from pyflink.datastream.output_tag import OutputTag

VERSION = 1

VALUE = "value"
TIME = "_time"
KEY = "_key"
INPUT = "_input"
# The value of a `RowKind`.
CHANGE = "_change"
# Counts the rows. The engine spreads them over the subtasks of the next stage by its hash.
TURN = "_turn"
RESERVED = (TIME, KEY, INPUT, CHANGE, TURN)

Step = dict[str, Any]


def value_fields(type_info: TypeInformation | None) -> list[tuple[str, TypeInformation]]:
    """The columns that hold a stream's values, with their types."""
    if isinstance(type_info, RowTypeInfo | TupleTypeInfo):
        return list(zip(type_info.get_field_names(), type_info.get_field_types(), strict=True))
    return [(VALUE, type_info or Types.PICKLED_BYTE_ARRAY())]


def columns(
    type_info: TypeInformation | None,
    *,
    has_time: bool = False,
    has_key: bool = False,
    has_input: bool = False,
    has_change: bool = False,
    has_turn: bool = False,
) -> list[str]:
    """The schema of a stream in a job file. A stage fills those of the reserved columns that its output has."""
    fields = value_fields(type_info)
    for name, _ in fields:
        if name in RESERVED:
            raise ValueError(f"Weir reserves the field name {name!r}. Give the field of {type_info} another name.")
    reserved = [
        (has_key, f"{KEY} BYTES"),
        (has_turn, f"{TURN} BIGINT"),
        (has_input, f"{INPUT} TINYINT"),
        (has_change, f"{CHANGE} TINYINT"),
        (has_time, f"{TIME} TIMESTAMP(3)"),
    ]
    declared = [f"`{name}` {field.sql_type()}" for name, field in fields]
    return declared + [column for is_present, column in reserved if is_present]


def payload(
    steps: Sequence[Step],
    *,
    input_type: TypeInformation | None,
    output_type: TypeInformation | None,
    broadcast_type: TypeInformation | None = None,
    side_outputs: Sequence[tuple[int, OutputTag]] = (),
    time_column: str = TIME,
    job_parameters: Mapping[str, str] | None = None,
    name: str = "",
) -> bytes:
    """Pickles a stage. Call it for upstream stages first: a payload brings the classes of those before it.

    Values are read from the columns that `value_fields` names or, if one is missing, from the first columns that are
    not reserved. A record's timestamp is read from `time_column`, if the input has it.
    `side_outputs` has the position of the emitting step and the tag, in the order of the operator's side outputs.
    Their schema is `columns(tag.type_info, has_time=...)`. What is emitted for another tag is dropped.
    """
    return pickling.dump_program(
        {
            "version": VERSION,
            "name": name,
            "steps": list(steps),
            "input_type": input_type,
            "output_type": output_type,
            "broadcast_type": broadcast_type,
            "side_outputs": list(side_outputs),
            "time_column": time_column,
            "job_parameters": dict(job_parameters or {}),
        }
    )


def collection_step(elements: Iterable[Any], type_info: TypeInformation | None = None, by_index: bool = False) -> Step:
    """Emits all elements for each record or, with `by_index`, the one at the position that the record is."""
    return {"kind": "collection", "elements": list(elements), "type": type_info, "by_index": by_index}


def map_step(function: Any) -> Step:
    return {"kind": "map", "function": function}


def filter_step(function: Any) -> Step:
    return {"kind": "filter", "function": function}


def flat_map_step(function: Any) -> Step:
    return {"kind": "flat_map", "function": function}


def process_step(function: Any) -> Step:
    """Runs a `ProcessFunction` or, first in a stage with a key, a `KeyedProcessFunction`."""
    return {"kind": "process", "function": function}


def cast_step(type_info: TypeInformation) -> Step:
    """Gives a Row the field names of its type.

    It checks and converts nothing else. Neither does PyFlink between chained functions, and programs that declare a
    wrong type there run.
    """
    return {"kind": "cast", "type": type_info}


def key_step(selector: Any, key_type: TypeInformation | None = None) -> Step:
    """Sets `_key`. Only `tag_step` may follow it."""
    return {"kind": "key", "function": selector, "type": key_type}


def deal_step() -> Step:
    """Passes the value on to an output that has `_turn`."""
    return {"kind": "deal"}


def tag_step(input_index: int, type_info: TypeInformation | None = None) -> Step:
    """Sets `_input` to 0 or 1. Both sides of the union are pickled, and `type_info` is what this side declared."""
    return {"kind": "tag", "input_index": input_index, "type": type_info}


def timestamp_step(assigner: Any) -> Step:
    """Sets `_time` to `assigner.extract_timestamp(value, previous)`."""
    return {"kind": "timestamp", "function": assigner}


def format_step(type_info: TypeInformation | None, identifier: str | None = None, has_prefix: bool = True) -> Step:
    """Emits the line that PyFlink's `print` writes, without its newline. The prefix is such as `alerts:2> `."""
    return {"kind": "format", "type": type_info, "identifier": identifier, "has_prefix": has_prefix}


def reduce_step(function: Any) -> Step:
    return {"kind": "reduce", "function": function}


def aggregate_step(operation: str, position: int | str) -> Step:
    """The `operation` is `sum`, `min`, `max`, `min_by` or `max_by`."""
    return {"kind": "aggregate", "operation": operation, "position": position}


def co_map_step(function: Any) -> Step:
    """Like the next two, it reads a tagged union, with or without a key."""
    return {"kind": "co_map", "function": function}


def co_flat_map_step(function: Any) -> Step:
    return {"kind": "co_flat_map", "function": function}


def co_process_step(function: Any) -> Step:
    """Runs a `CoProcessFunction` or a `KeyedCoProcessFunction`."""
    return {"kind": "co_process", "function": function}


def broadcast_step(function: Any, descriptors: Sequence[Any]) -> Step:
    """Runs a `BroadcastProcessFunction` or a `KeyedBroadcastProcessFunction`. The second input is broadcast."""
    return {"kind": "broadcast", "function": function, "names": [descriptor.name for descriptor in descriptors]}


def window_step(settings: Mapping[str, Any]) -> Step:
    """Runs `pyflink._runtime.windows.create_step(settings, host)`. See `pyflink._runtime.host`."""
    return {"kind": "window", "settings": dict(settings)}
