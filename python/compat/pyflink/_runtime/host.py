"""What a stage offers to each of its steps, and what it asks of a step that has timers.

State comes from `host.store.state(descriptor)`, always for the current key. Each call makes a new handle, whose
attribute `namespace` starts as None and may be set at any time. A namespace is hashable plain data, such as
`(start, end)`. List, reducing and aggregating state have `merge_namespaces(target, sources)`. Timers are set with
`host.store.add_timer(is_event_time, timestamp, namespace)` and removed with `delete_timer`. `host.store.key` is the
current key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Protocol

from pyflink.datastream.output_tag import OutputTag

if TYPE_CHECKING:
    from pyflink._runtime.keyed import KeyedStore
    from pyflink.datastream.functions import RuntimeContext

Emit = Callable[[Any], None]

MIN_TIME = -(2**63)


class Cursor:
    """What goes with the record under way. An emitted value gets the `timestamp` that is set at that moment."""

    __slots__ = ("input_index", "key", "late_rows", "row", "timestamp", "watermark_ms")

    def __init__(self) -> None:
        self.timestamp: int | None = None
        self.key: bytes | None = None
        self.input_index = 0
        self.watermark_ms = MIN_TIME
        # The index of the record in its batch, and those of the batch's records that a window has dropped.
        self.row = 0
        self.late_rows: list[int] = []


class KeyedStep(Protocol):
    """The stage sets the current key before each call, and the cursor's timestamp to the record's or the timer's."""

    def process(self, value: Any) -> None: ...

    def on_timer(self, is_event_time: bool, timestamp: int, namespace: Any) -> None: ...


class Host:
    def __init__(
        self,
        cursor: Cursor,
        store: KeyedStore,
        runtime_context: RuntimeContext,
        emit: Emit,
        sides: dict[str, Emit],
        broadcast_maps: dict[str, dict[Any, Any]],
    ) -> None:
        self.cursor = cursor
        self.store = store
        self.runtime_context = runtime_context
        self.emit = emit
        self.functions: list[Any] = []
        self.broadcast_maps = broadcast_maps
        self._sides = sides

    def open(self, function: Any) -> None:
        """Has the stage call the function's `open` before the first record and its `close` at the end, if it has."""
        self.functions.append(function)

    def emit_side(self, tag: OutputTag, value: Any) -> None:
        emit = self._sides.get(tag.tag_id)
        if emit is not None:
            emit(value)

    def emit_all(self, results: Iterable[Any] | None) -> None:
        """Emits what a user's function returned or yields. A pair of a tag and a value goes to a side output."""
        if results is None:
            return
        emit = self.emit
        for result in results:
            if type(result) is tuple and len(result) == 2 and isinstance(result[0], OutputTag):
                self.emit_side(*result)
            else:
                emit(result)
