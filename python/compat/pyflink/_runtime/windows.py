"""Runs windows as a step over namespaced keyed state and timers.

A window's rows, its trigger's state, its function's state and its timers all live under the window's namespace. The
exception is the rows of a merging window: they stay under the namespace that the window had first, so that a growing
session does not move them with each row.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from pyflink._runtime.copying import detached
from pyflink._runtime.host import MIN_TIME, Host
from pyflink.common.typeinfo import Types
from pyflink.datastream.state import (
    AggregatingStateDescriptor,
    ListStateDescriptor,
    ReducingStateDescriptor,
    ValueStateDescriptor,
)
from pyflink.datastream.window import (
    CountWindow,
    GlobalWindow,
    MergingWindowAssigner,
    TimeWindow,
    Trigger,
    TriggerResult,
    WindowAssigner,
)

if TYPE_CHECKING:
    from pyflink.datastream.output_tag import OutputTag

_END_OF_TIME = 2**63 - 1
# Timers on the clock wait until their millisecond is over. Otherwise a row that arrives in the last millisecond of a
# window could open that window again after it has fired.
_CLOCK_DELAY_MS = 1
_CONTENTS = "window-contents"
_OPEN_WINDOWS = "window-open-windows"


def create_step(settings: Mapping[str, Any], host: Host) -> _WindowStep:
    """The settings are those that `pyflink.datastream._windowed` records."""
    if isinstance(settings["assigner"], MergingWindowAssigner):
        return _MergingWindowStep(settings, host)
    return _WindowStep(settings, host)


def _namespace_of(window: Any) -> Any:
    """The built-in windows are stored as tuples of numbers, and users' own windows as they are."""
    kind = type(window)
    if kind is TimeWindow:
        return (window.start, window.end)
    if kind is CountWindow:
        return (window.id,)
    return () if kind is GlobalWindow else window


def _window_of(namespace: Any) -> Any:
    if type(namespace) is not tuple:
        return namespace
    if len(namespace) == 2:
        return TimeWindow(*namespace)
    return CountWindow(*namespace) if namespace else GlobalWindow()


class _TriggerContext(Trigger.OnMergeContext, WindowAssigner.WindowAssignerContext):
    """What the assigner and the trigger see. The step points it at one window after another."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.namespace: Any = None
        self.merged_namespaces: list[Any] = []

    def get_runtime_context(self) -> Any:
        return self._host.runtime_context

    def get_metric_group(self) -> Any:
        return self._host.runtime_context.get_metrics_group()

    def get_current_processing_time(self) -> int:
        return self._host.store.clock.now_ms()

    def get_current_watermark(self) -> int:
        return self._host.cursor.watermark_ms

    def register_processing_time_timer(self, time: int) -> None:
        self._host.store.add_timer(False, time + _CLOCK_DELAY_MS, self.namespace)

    def register_event_time_timer(self, time: int) -> None:
        self._host.store.add_timer(True, time, self.namespace)

    def delete_processing_time_timer(self, time: int) -> None:
        self._host.store.delete_timer(False, time + _CLOCK_DELAY_MS, self.namespace)

    def delete_event_time_timer(self, time: int) -> None:
        self._host.store.delete_timer(True, time, self.namespace)

    def get_partitioned_state(self, state_descriptor: Any) -> Any:
        state = self._host.store.state(state_descriptor)
        state.namespace = self.namespace
        return state

    def merge_partitioned_state(self, state_descriptor: Any) -> None:
        if not isinstance(state_descriptor, ListStateDescriptor | ReducingStateDescriptor | AggregatingStateDescriptor):
            raise TypeError(
                f"The state {state_descriptor.name!r} cannot be merged. Use list, reducing or aggregating state."
            )
        self.get_partitioned_state(state_descriptor).merge_namespaces(self.namespace, self.merged_namespaces)


class _WindowStateStore:
    """The state that a window function keeps for one window."""

    def __init__(self, host: Host, namespace: Any, is_merging: bool) -> None:
        self._host = host
        self._namespace = namespace
        self._is_merging = is_merging

    def get_state(self, state_descriptor: Any) -> Any:
        if self._is_merging:
            raise RuntimeError("Windows that merge, such as sessions, have no window_state(). Use global_state().")
        state = self._host.store.state(state_descriptor)
        state.namespace = self._namespace
        return state

    get_list_state = get_map_state = get_reducing_state = get_aggregating_state = get_state


class _FunctionContext:
    """The context of a `ProcessWindowFunction` or a `ProcessAllWindowFunction`."""

    def __init__(self, host: Host, window: Any, is_merging: bool) -> None:
        self._host = host
        self._window = window
        self._is_merging = is_merging

    def window(self) -> Any:
        return self._window

    def current_processing_time(self) -> int:
        return self._host.store.clock.now_ms()

    def current_watermark(self) -> int:
        return self._host.cursor.watermark_ms

    def window_state(self) -> _WindowStateStore:
        return _WindowStateStore(self._host, _namespace_of(self._window), self._is_merging)

    def global_state(self) -> Any:
        return self._host.runtime_context


class _WindowStep:
    """Windows that never merge."""

    _is_merging = False

    def __init__(self, settings: Mapping[str, Any], host: Host) -> None:
        self._host = host
        self._assigner = settings["assigner"]
        self._trigger = settings["trigger"]
        self._is_event_time = bool(self._assigner.is_event_time())
        self._lateness_ms: int = settings["allowed_lateness_ms"] if self._is_event_time else 0
        self._late_tag: OutputTag | None = settings["late_tag"]
        self._function = settings["function"]
        self._has_context: bool = settings["has_context"]
        self._is_keyed: bool = settings["is_keyed"]
        self._keeps_rows: bool = settings["contents"] == "rows"
        self._contents = host.store.state(_contents_descriptor(settings["contents"], settings["fold"]))
        self._context = _TriggerContext(host)
        self._dropped = host.runtime_context.get_metrics_group().counter("numLateRecordsDropped")
        for function in (settings["fold"], self._function):
            if function is not None:
                host.open(function)

    def process(self, value: Any) -> None:
        timestamp = self._host.cursor.timestamp
        if timestamp is None:
            timestamp = MIN_TIME
        windows = list(self._assigner.assign_windows(value, timestamp, self._context))
        is_admitted = False
        for window in windows:
            admitting = self._admit(window)
            if admitting is None:
                continue
            is_admitted = True
            self._contents.add(value)
            self._context.namespace = _namespace_of(admitting)
            result = self._trigger.on_element(value, timestamp, admitting, self._context)
            if result is not TriggerResult.CONTINUE:
                self._apply(result, admitting, is_ending=False)
            self._change_end_timer(self._host.store.add_timer, admitting)
        if not is_admitted and self._has_passed(timestamp + self._lateness_ms):
            if self._late_tag is None:
                self._drop(timestamp)
            else:
                self._host.emit_side(self._late_tag, value)

    def _drop(self, timestamp: int) -> None:
        if not self._dropped.get_count():
            print(
                f"Warning: {self._host.runtime_context.get_task_name_with_subtasks()} drops rows that come too late "
                f"for their windows. The first has the timestamp {timestamp}, at the watermark "
                f"{self._host.cursor.watermark_ms}. Keep such rows with allowed_lateness() or side_output_late_data().",
                file=sys.stderr,
                flush=True,
            )
        self._dropped.inc()
        self._host.cursor.late_rows.append(self._host.cursor.row)

    def on_timer(self, is_event_time: bool, timestamp: int, namespace: Any) -> None:
        if not self._select(namespace):
            return
        if not is_event_time:
            timestamp -= _CLOCK_DELAY_MS
            self._host.cursor.timestamp = timestamp
        window = _window_of(namespace)
        self._context.namespace = namespace
        on_time = self._trigger.on_event_time if is_event_time else self._trigger.on_processing_time
        is_ending = is_event_time == self._is_event_time and timestamp == self._removal_time(window)
        self._apply(on_time(timestamp, window, self._context), window, is_ending)
        if is_ending:
            self._remove(window)

    def _admit(self, window: Any) -> Any:
        """Selects and returns the window that takes a row assigned to `window`, or None if that comes too late."""
        if self._has_passed(self._removal_time(window)):
            return None
        self._contents.namespace = _namespace_of(window)
        return window

    def _select(self, namespace: Any) -> bool:
        """Points the contents at a window. Returns false if the window is known to be gone."""
        self._contents.namespace = namespace
        return True

    def _apply(self, result: TriggerResult, window: Any, is_ending: bool) -> None:
        if not isinstance(result, TriggerResult):
            raise TypeError(f"{type(self._trigger).__name__} must return a TriggerResult, but returned {result!r}.")
        if result.is_fire():
            self._evaluate(window, is_last_use=is_ending or result.is_purge())
        if result.is_purge():
            self._contents.clear()

    def _evaluate(self, window: Any, is_last_use: bool) -> None:
        contents = self._contents.get()
        if contents is None:
            return
        elements = list(contents) if self._keeps_rows else [contents]
        if not elements:
            return
        if not is_last_use:
            # The window function may change what it gets.
            elements = [detached(element) for element in elements]
        key = (self._host.store.key,) if self._is_keyed else ()
        if self._function is None:
            self._host.emit_all(elements)
        elif self._has_context:
            context = _FunctionContext(self._host, window, self._is_merging)
            self._host.emit_all(self._function.process(*key, context, elements))
        else:
            self._host.emit_all(self._function.apply(*key, window, elements))

    def _remove(self, window: Any) -> None:
        self._contents.clear()
        self._trigger.clear(window, self._context)
        if self._has_context and hasattr(self._function, "clear"):
            self._function.clear(_FunctionContext(self._host, window, self._is_merging))

    def _has_passed(self, time: int) -> bool:
        return self._is_event_time and time <= self._host.cursor.watermark_ms

    def _removal_time(self, window: Any) -> int:
        return min(int(window.max_timestamp() + self._lateness_ms), _END_OF_TIME)

    def _change_end_timer(self, change: Callable[[bool, int, Any], None], window: Any) -> None:
        time = self._removal_time(window)
        if time != _END_OF_TIME:
            change(self._is_event_time, time if self._is_event_time else time + _CLOCK_DELAY_MS, _namespace_of(window))


class _Merges(MergingWindowAssigner.MergeCallback[Any]):
    def __init__(self) -> None:
        self.found: list[tuple[list[Any], Any]] = []

    def merge(self, to_be_merged: Iterable[Any], merge_result: Any) -> None:
        self.found.append(([_namespace_of(window) for window in to_be_merged], merge_result))


class _MergingWindowStep(_WindowStep):
    """Windows that merge. Each key has a dict from the namespaces of its open windows to those of their rows."""

    _is_merging = True

    def __init__(self, settings: Mapping[str, Any], host: Host) -> None:
        super().__init__(settings, host)
        self._open_windows = host.store.state(ValueStateDescriptor(_OPEN_WINDOWS, Types.PICKLED_BYTE_ARRAY()))

    def _admit(self, window: Any) -> Any:
        open_windows = self._open_windows.value() or {}
        assigned = _namespace_of(window)
        if assigned not in open_windows:
            merges = _Merges()
            self._assigner.merge_windows([*map(_window_of, open_windows), window], merges)
            for parts, result in merges.found:
                if assigned in parts:
                    window = result
                self._merge([part for part in parts if part in open_windows], result, open_windows)
        namespace = _namespace_of(window)
        # A late row still joins a window that is open.
        is_admitted = namespace in open_windows or not self._has_passed(self._removal_time(window))
        if is_admitted:
            self._contents.namespace = open_windows.setdefault(namespace, namespace)
        self._store(open_windows)
        return window if is_admitted else None

    def _merge(self, parts: list[Any], result: Any, open_windows: dict[Any, Any]) -> None:
        target = _namespace_of(result)
        replaced = [part for part in parts if part != target]
        if not replaced:
            return
        first, *others = [open_windows.pop(part) for part in parts]
        open_windows[target] = first
        if others:
            self._contents.merge_namespaces(first, others)
        context = self._context
        context.namespace = target
        context.merged_namespaces = replaced
        self._trigger.on_merge(result, context)
        context.merged_namespaces = []
        for part in replaced:
            context.namespace = part
            window = _window_of(part)
            self._trigger.clear(window, context)
            self._change_end_timer(self._host.store.delete_timer, window)
        self._change_end_timer(self._host.store.add_timer, result)

    def _select(self, namespace: Any) -> bool:
        # A trigger may leave a timer behind when its window is merged into another.
        open_windows = self._open_windows.value() or {}
        return namespace in open_windows and super()._select(open_windows[namespace])

    def _remove(self, window: Any) -> None:
        super()._remove(window)
        open_windows = self._open_windows.value()
        del open_windows[_namespace_of(window)]
        self._store(open_windows)

    def _store(self, open_windows: dict[Any, Any]) -> None:
        if open_windows:
            self._open_windows.update(open_windows)
        else:
            self._open_windows.clear()


def _contents_descriptor(contents: str, fold: Any) -> Any:
    stored_type = Types.PICKLED_BYTE_ARRAY()
    if contents == "reduced":
        return ReducingStateDescriptor(_CONTENTS, fold, stored_type)
    if contents == "aggregated":
        return AggregatingStateDescriptor(_CONTENTS, fold, stored_type)
    return ListStateDescriptor(_CONTENTS, stored_type)
