"""The state and the timers of the keys of one step."""

from __future__ import annotations

import heapq
import itertools
import pickle
from collections.abc import Callable
from typing import Any

from weir._stage import KeyState, LogChange, Step

from pyflink._runtime import handles, keys
from pyflink._runtime.cells import MAX_TIME, Cells
from pyflink._runtime.clock import Clock
from pyflink._runtime.host import MIN_TIME
from pyflink._runtime.logs import Logs, due
from pyflink.datastream.state import StateDescriptor

# Idle keys are cleaned up at whole seconds, many in one step. Reads never see what has expired, whatever this is.
_CLEANUP_INTERVAL_MS = 1000
# A step fires at most this many timers more than were due at its start. The engine asks again for those left due.
_EXTRA_TIMERS_PER_STEP = 10_000
# A key's timers count as endless once they have set this many that no clock holds back, and ten for each that it had.
_RENEWALS_MAX = 100_000


class KeyedStore:
    def __init__(self, clock: Clock) -> None:
        # The cells of the current key, or None until they are first used.
        self.cells: Cells | None = None
        self.key_bytes: bytes | None = None
        self.clock = clock
        self.logs = Logs()
        self._stored: dict[bytes, bytes] = {}
        self._loaded: dict[bytes, Cells] = {}
        self._kinds: dict[str, str] = {}
        # While timers fire: their clock and the last time that is due.
        self._firing: tuple[bool, int] | None = None
        self._due: list[tuple[int, int, bytes | None, Any]] = []
        self._sequence = itertools.count()
        self._timer_ms = MIN_TIME
        # How many more timers each key may renew. It lasts over the steps that fire up to the same time.
        self._renewals_left: dict[bytes | None, int] = {}
        self._last_firing: tuple[bool, int] | None = None

    @property
    def key(self) -> Any:
        return None if self.key_bytes is None else keys.decode(self.key_bytes)

    def state(self, descriptor: StateDescriptor) -> Any:
        handle = handles.create(self, descriptor)
        if descriptor.name not in self._kinds:
            for cells in self._loaded.values():
                cells.check_kinds({descriptor.name: handle.kind})
            self._kinds[descriptor.name] = handle.kind
        elif self._kinds[descriptor.name] != handle.kind:
            raise ValueError(f"Two kinds of state have the name {descriptor.name!r}. Give each its own.")
        return handle

    def begin(self, step: Step) -> None:
        self._stored = step.states
        self._loaded = {}
        self.clock.begin(step.processing_time_ms)
        self.logs.begin(step)

    def select(self, key: bytes | None) -> None:
        self.key_bytes = key
        self.cells = None

    def load(self) -> Cells:
        """Drops what has expired, so it is called once for each record, while `cells` is None."""
        key = self.key_bytes
        if key is None:
            raise RuntimeError(
                "There is no current key. State and timers work in the function right after key_by(), "
                "while it handles a record or a timer, and not in open(), close() or for a broadcast record."
            )
        cells = self._loaded.get(key)
        if cells is None:
            cells = Cells(key, self._stored.get(key), self.logs)
            # A function may catch the refusal, so nothing is noted before the check.
            if cells.kinds != self._kinds:
                cells.check_kinds(self._kinds)
            self._loaded[key] = cells
        if cells.deadlines:
            cells.expire(self.clock.now_ms())
        self.cells = cells
        return cells

    def add_timer(self, is_event_time: bool, timestamp: int, namespace: Any = None) -> None:
        timers = (self.cells or self.load()).timers(is_event_time)
        timestamp = max(int(timestamp), MIN_TIME)
        # No clock gets beyond the end of time.
        if timestamp > MAX_TIME or (timestamp, namespace) in timers:
            return
        timers[timestamp, namespace] = timestamp
        if self._firing is not None and self._firing[0] == is_event_time and timestamp <= self._firing[1]:
            heapq.heappush(self._due, (timestamp, next(self._sequence), self.key_bytes, namespace))
            if self._firing[1] == MAX_TIME or timestamp <= self._timer_ms:
                self._count_renewal(len(timers), is_at_end=self._firing[1] == MAX_TIME)

    def _count_renewal(self, timer_count: int, is_at_end: bool) -> None:
        left = self._renewals_left.get(self.key_bytes, _RENEWALS_MAX + 10 * timer_count)
        self._renewals_left[self.key_bytes] = left - 1
        if left:
            return
        advice = (
            "At the end of the input every timer of event time is due. Register the next one only "
            "if ctx.timer_service().current_watermark() < 2**63 - 1."
            if is_at_end
            else "Register the next timer for a later time than that of the one that fires."
        )
        raise RuntimeError(f"The timers of the key {self.key!r} keep setting new ones that are due at once. {advice}")

    def delete_timer(self, is_event_time: bool, timestamp: int, namespace: Any = None) -> None:
        (self.cells or self.load()).timers(is_event_time).pop((int(timestamp), namespace), None)

    def fire(self, is_event_time: bool, until_ms: int, on_timer: Callable[[int, Any], None]) -> None:
        """Fires the due timers of the step's keys in order of time, with those that they set. Some may stay due."""
        self._due = []
        for stored_key in self._stored:
            if not self.logs.admits(stored_key):
                break
            self.select(stored_key)
            for timestamp, namespace in due(self.load().timers(is_event_time), until_ms):
                self._due.append((timestamp, next(self._sequence), stored_key, namespace))
        heapq.heapify(self._due)
        self._firing = (is_event_time, until_ms)
        if self._firing != self._last_firing:
            self._last_firing = self._firing
            self._renewals_left = {}
        for _ in range(len(self._due) + _EXTRA_TIMERS_PER_STEP):
            if not self._due:
                break
            timestamp, _, key, namespace = heapq.heappop(self._due)
            if not self.logs.admits(key):
                continue
            self.select(key)
            timers = self.load().timers(is_event_time)
            if timers.pop((timestamp, namespace), None) is not None:
                self._timer_ms = timestamp
                on_timer(timestamp, namespace)
        self._firing = None
        if not is_event_time:
            for cells in self._loaded.values():
                cells.expire(until_ms)

    def finish(self, reports_all: bool) -> tuple[dict[bytes, KeyState | None], list[LogChange]]:
        """Encodes the keys that were used. Unless `reports_all` is set, it leaves out those that are as before."""
        changed: dict[bytes, KeyState | None] = {}
        stored = self._stored
        for key, cells in self._loaded.items():
            try:
                encoded = cells.encode(self._kinds)
            except (pickle.PicklingError, TypeError) as error:
                raise TypeError(f"The state of the key {keys.decode(key)!r} cannot be pickled: {error}") from error
            if encoded is None:
                if key in stored:
                    changed[key] = None
            elif reports_all or encoded[0] != stored.get(key):
                changed[key] = _with_cleanup(encoded, cells) if cells.deadlines else encoded
        self.select(None)
        self._stored = {}
        self._loaded = {}
        return changed, self.logs.finish()


def _with_cleanup(encoded: KeyState, cells: Cells) -> KeyState:
    """Makes the key due when its first deadline has passed."""
    data, event_due, processing_due = encoded
    deadline = min(cells.deadlines.values())
    cleanup = min(deadline + -deadline % _CLEANUP_INTERVAL_MS, MAX_TIME)
    return data, event_due, cleanup if processing_due is None else min(cleanup, processing_due)
