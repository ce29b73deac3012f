"""Turns the steps of a program into calls. Each step hands every result straight to the next."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, NamedTuple

from pyflink._runtime import keys, pickling, values
from pyflink._runtime.batches import TIME_LIMIT_MS
from pyflink._runtime.contexts import BroadcastContext, RecordContext
from pyflink._runtime.host import MIN_TIME, Emit, Host
from pyflink._runtime.program import Step
from pyflink.common.constants import MAX_LONG_VALUE
from pyflink.common.typeinfo import RowTypeInfo, Types
from pyflink.common.types import Row, field_names, make_row
from pyflink.datastream.functions import Function
from pyflink.datastream.state import ValueStateDescriptor
from pyflink.datastream.time_domain import TimeDomain

OnTimer = Callable[[bool, int, Any], None]


class Calls(NamedTuple):
    process: Emit
    on_timer: OnTimer | None = None
    process_broadcast: Emit | None = None


def create(step: Step, host: Host) -> Calls:
    if "function" in step:
        host.open(step["function"])
    return _CREATORS[step["kind"]](step, host)


def _method(step: Step, name: str) -> Any:
    function = step["function"]
    return function if callable(function) and not isinstance(function, Function) else getattr(function, name)


def _collection(step: Step, host: Host) -> Calls:
    cast = values.caster(step["type"], "the collection")
    elements = step["elements"]

    def emit(element: Any) -> None:
        # A collection may hold one object several times, and functions change what they get.
        host.emit(cast(pickling.loads(pickling.dumps(element))))

    def emit_all(_: Any) -> None:
        for element in elements:
            emit(element)

    return Calls((lambda index: emit(elements[index])) if step["by_index"] else emit_all)


def _mapping(function: Callable[[Any], Any], emit: Emit) -> Calls:
    return Calls(lambda value: emit(function(value)))


def _cast(step: Step, host: Host) -> Calls:
    if not isinstance(step["type"], RowTypeInfo):
        return Calls(host.emit)
    names = step["type"].get_field_names()

    def with_names(value: Any) -> Any:
        if isinstance(value, Row) and field_names(value) is None and len(value) == len(names):
            return make_row(names, list(value), value.get_row_kind())
        return value

    return _mapping(with_names, host.emit)


def _filter(step: Step, host: Host) -> Calls:
    keeps = _method(step, "filter")
    emit = host.emit
    return Calls(lambda value: emit(value) if keeps(value) else None)


def _key(step: Step, host: Host) -> Calls:
    get_key = _method(step, "get_key")
    encode = keys.encode if step["type"] is None else _typed_encoder(step["type"])
    cursor = host.cursor
    emit = host.emit

    def process(value: Any) -> None:
        cursor.key = encode(get_key(value))
        emit(value)

    return Calls(process)


def _typed_encoder(key_type: Any) -> Callable[[Any], bytes]:
    cast = values.caster(key_type, "the key")
    if key_type not in (Types.BYTE(), Types.SHORT(), Types.INT(), Types.LONG()):
        return lambda key: keys.encode(cast(key))
    # As in PyFlink, a key such as `time / 60000` loses its fraction.
    return lambda key: keys.encode(cast(int(key) if isinstance(key, float) else key))


def _tag(step: Step, host: Host) -> Calls:
    cast = values.caster(step["type"], "a connected stream")

    def process(value: Any) -> None:
        # The stage may itself read a tagged union, which sets the index for each record.
        host.cursor.input_index = step["input_index"]
        host.emit(cast(value))

    return Calls(process)


def _timestamp(step: Step, host: Host) -> Calls:
    extract = _method(step, "extract_timestamp")
    cursor = host.cursor
    emit = host.emit

    def process(value: Any) -> None:
        previous = cursor.timestamp
        timestamp = extract(value, MIN_TIME if previous is None else previous)
        if type(timestamp) is not int or abs(timestamp) > TIME_LIMIT_MS:
            timestamp = _milliseconds(timestamp)
        cursor.timestamp = timestamp
        emit(value)
        cursor.timestamp = previous

    return Calls(process)


def _milliseconds(timestamp: Any) -> int | None:
    if timestamp == MIN_TIME:
        return None
    if hasattr(timestamp, "__int__") and abs(timestamp) <= TIME_LIMIT_MS:
        return int(timestamp)
    raise TypeError(f"A timestamp assigner must return milliseconds since 1970, but returned {timestamp!r}.")


def _format(step: Step, host: Host) -> Calls:
    from pyflink._runtime.printing import formatter

    labels = [step["identifier"]] if step["identifier"] else []
    if host.runtime_context.get_number_of_parallel_subtasks() > 1:
        labels.append(str(host.runtime_context.get_index_of_this_subtask() + 1))
    prefix = ":".join(labels) + "> " if labels and step["has_prefix"] else ""
    format_value = formatter(step["type"])
    return _mapping(lambda value: prefix + format_value(value), host.emit)


def _reducing(step: Step, reduce: Callable[[Any, Any], Any], host: Host) -> Calls:
    state = host.store.state(ValueStateDescriptor("reduced", Types.PICKLED_BYTE_ARRAY()))
    emit = host.emit
    # A batch job emits only the last value of each key.
    is_final_only = step.get("is_final_only", False)

    def process(value: Any) -> None:
        current = state.value()
        result = value if current is None else reduce(current, value)
        state.update(result)
        if not is_final_only:
            emit(result)
        elif current is None:
            host.store.add_timer(True, MAX_LONG_VALUE, None)

    return Calls(process, lambda is_event_time, timestamp, namespace: emit(state.value()))


def _aggregate(step: Step, host: Host) -> Calls:
    operation = step["operation"]
    position = step["position"]
    combine: Any = {"sum": operator.add, "min": min, "max": max}[operation.removesuffix("_by")]
    picks_record = operation.endswith("_by")

    def reduce(current: Any, value: Any) -> Any:
        if not isinstance(value, tuple | list | Row | dict):
            if position != 0:
                raise TypeError(f"{operation}({position!r}) needs rows or tuples, but the stream has {value!r}.")
            return combine(current, value)
        if picks_record:
            return combine(current, value, key=operator.itemgetter(position))
        result = list(current) if isinstance(current, tuple) else current
        result[position] = combine(current[position], value[position])
        return tuple(result) if isinstance(current, tuple) else result

    return _reducing(step, reduce, host)


def _by_input(first: Any, second: Any, host: Host) -> Callable[..., Any]:
    cursor = host.cursor
    return lambda *arguments: (second if cursor.input_index else first)(*arguments)


def _flat_mapping(function: Callable[[Any], Any], host: Host) -> Calls:
    emit_all = host.emit_all
    return Calls(lambda value: emit_all(function(value)))


def _processing(function: Any, process_element: Any, context: RecordContext, host: Host) -> Calls:
    emit_all = host.emit_all

    def on_timer(is_event_time: bool, timestamp: int, namespace: Any) -> None:
        context.domain = TimeDomain.EVENT_TIME if is_event_time else TimeDomain.PROCESSING_TIME
        emit_all(function.on_timer(timestamp, context))
        context.domain = None

    return Calls(
        lambda value: emit_all(process_element(value, context)), on_timer if hasattr(function, "on_timer") else None
    )


def _process(step: Step, host: Host) -> Calls:
    context = RecordContext(host.cursor, host.store)
    return _processing(step["function"], _method(step, "process_element"), context, host)


def _co_process(step: Step, host: Host) -> Calls:
    function = step["function"]
    process_element = _by_input(function.process_element1, function.process_element2, host)
    return _processing(function, process_element, RecordContext(host.cursor, host.store), host)


def _broadcast(step: Step, host: Host) -> Calls:
    function = step["function"]
    maps = {name: host.broadcast_maps.setdefault(name, {}) for name in step["names"]}
    reading = BroadcastContext(host.cursor, host.store, maps, is_writable=False)
    writing = BroadcastContext(host.cursor, host.store, maps, is_writable=True)
    calls = _processing(function, function.process_element, reading, host)
    return calls._replace(
        process_broadcast=lambda value: host.emit_all(function.process_broadcast_element(value, writing))
    )


def _window(step: Step, host: Host) -> Calls:
    from pyflink._runtime import windows

    window = windows.create_step(step["settings"], host)
    return Calls(window.process, window.on_timer)


_CREATORS: dict[str, Callable[[Step, Host], Calls]] = {
    "collection": _collection,
    "map": lambda step, host: _mapping(_method(step, "map"), host.emit),
    "cast": _cast,
    "filter": _filter,
    "flat_map": lambda step, host: _flat_mapping(_method(step, "flat_map"), host),
    "process": _process,
    "key": _key,
    "deal": lambda step, host: Calls(host.emit),
    "tag": _tag,
    "timestamp": _timestamp,
    "format": _format,
    "reduce": lambda step, host: _reducing(step, _method(step, "reduce"), host),
    "aggregate": _aggregate,
    "co_map": lambda step, host: _mapping(_by_input(_method(step, "map1"), _method(step, "map2"), host), host.emit),
    "co_flat_map": lambda step, host: _flat_mapping(
        _by_input(_method(step, "flat_map1"), _method(step, "flat_map2"), host), host
    ),
    "co_process": _co_process,
    "broadcast": _broadcast,
    "window": _window,
}
