"""What is stored for one key: a pickle of its cells, their kinds, its timers and its deadlines.

A cell is one state in one namespace. It stays a pickle of its own until it is used, and a list is one pickle for each
step that added to it. Every cell that was decoded is encoded again when the step ends, so that a change in place
counts wherever the batches happen to be cut. A large list, map or set of timers goes to a log, and leaves its number.

A cell with a time to live has a deadline, at which it is cleaned up. A list or a map also has the cell `(name,)` with
the expiry of each element. Data and expiries are apart so that an edit can add or remove a time to live.
"""

from __future__ import annotations

import pickle
from typing import Any

from weir._stage import KeyState

from pyflink._runtime.logs import LoggedDict, Logs, due, earliest
from pyflink._runtime.packed import PackedDict
from pyflink._runtime.pickling import dumps, loads

MAX_TIME = 2**63 - 1
_VERSION = 2
# Decoding a list or a map of this size takes longer than asking the engine for it.
LARGE_BYTES = 16 << 10
MANY_TIMERS = 256
# A longer list is cleaned up only when half of it has expired, or when it is read.
LONG_LIST = 256
# A cell of these types is stored as it is. The other types that are stored mean what `Cells.encoded` says.
_PLAIN = frozenset({int, float, str, bool})

# The time of each timer, by that time and its namespace.
Timers = dict[tuple[int, Any], int]


class Elements:
    """A list: its log, then the pickles that were not decoded, and then the elements that were decoded or added."""

    __slots__ = ("chunks", "log", "tail")

    def __init__(self, log: int | None, chunks: list[bytes], tail: list[Any]) -> None:
        self.log = log
        self.chunks = chunks
        self.tail = tail


class Cells:
    __slots__ = ("_key", "_log_count", "_logs", "_timers", "deadlines", "decoded", "encoded", "kinds")
    # A plain value, a pickle, the pickles of a list, or the number of a log and whether it is that of a list.
    encoded: dict[Any, Any]
    # The kind of each stored state, such as "list", by the name of its descriptor.
    kinds: dict[str, str]
    # By `is_event_time`, if it has any: the timers, or the number of their log and their earliest time.
    _timers: dict[bool, Timers | tuple[int, int]]
    deadlines: dict[Any, int]
    _log_count: int

    def __init__(self, key: bytes, stored: bytes | None, logs: Logs) -> None:
        self._key = key
        self._logs = logs
        # A cell whose decoded value is None is empty.
        self.decoded: dict[Any, Any] = {}
        fields: tuple[Any, ...] = (_VERSION, {}, {}, {}, {}, 0) if stored is None else loads(stored)
        if fields[0] != _VERSION:
            raise ValueError("The state was written by another version of weir-pyflink. Install that version.")
        _, self.encoded, self.kinds, self._timers, self.deadlines, self._log_count = fields

    def check_kinds(self, declared: dict[str, str]) -> None:
        for name, stored in self.kinds.items():
            if declared.get(name, stored) != stored:
                raise ValueError(
                    f"The state {name!r} was stored as {stored} state, but the program now uses it as "
                    f"{declared[name]} state. Rename it in its descriptor to start it empty, or undo the edit. "
                    "If it is a window's own state, give the window another uid and start without its old state."
                )

    def timers(self, is_event_time: bool) -> Timers:
        timers = self._timers.setdefault(is_event_time, {})
        if isinstance(timers, tuple):
            timers = self._logs.whole(self._key, self._logs.read_dict(self._key, timers[0]))
            self._timers[is_event_time] = timers
        return timers

    def get(self, name: Any) -> Any:
        if name in self.decoded:
            return self.decoded[name]
        data = self.encoded.get(name)
        if type(data) in _PLAIN:
            return data
        if isinstance(data, bytes):
            value = loads(data)
        elif isinstance(data, list):
            value = Elements(None, data, [])
        elif isinstance(data, tuple):
            number, is_list = data
            value = Elements(number, [], []) if is_list else self._logs.read_dict(self._key, number)
        else:
            return None
        self.decoded[name] = value
        return value

    def get_whole(self, name: Any) -> Any:
        """As `get`, whose result may be a map that only knows single keys."""
        value = self.get(name)
        if isinstance(value, LoggedDict | PackedDict):
            value = self.decoded[name] = self._logs.whole(self._key, value)
        return value

    def elements(self, name: Any) -> list[Any]:
        """The list in a cell itself, or a new one if the cell is empty."""
        elements: Elements | None = self.get(name)
        if elements is None:
            return []
        if elements.log is not None:
            elements.tail[:0] = [element for part, _ in self._logs.records(self._key, elements.log) for element in part]
            elements.log = None
        elif elements.chunks:
            elements.tail[:0] = [element for chunk in elements.chunks for element in loads(chunk)]
            elements.chunks = []
        return elements.tail

    def extend(self, name: Any, values: list[Any]) -> None:
        """It may keep the list that it is given."""
        elements = self.get(name)
        if elements is None:
            self.decoded[name] = Elements(None, [], values)
        else:
            elements.tail += values

    def clear(self, name: Any) -> None:
        self.decoded[name] = None
        if self.deadlines:
            self.set_deadline(name, MAX_TIME)

    def set_deadline(self, name: Any, deadline: int) -> None:
        if deadline < MAX_TIME:
            self.deadlines[name] = deadline
        elif self.deadlines.pop(name, None) is not None:
            self.decoded[name,] = None

    def expire(self, now_ms: int) -> None:
        for name in due(self.deadlines, now_ms):
            expiries = self.get_whole((name,))
            if expiries is None:
                self.clear(name)
            elif type(expiries) is Elements:
                self.expire_elements(name, now_ms)
            else:
                entries = self.get(name)
                for key in due(expiries, now_ms):
                    expiries.pop(key)
                    entries.pop(key, None)
                deadline = earliest(expiries)
                self.set_deadline(name, MAX_TIME if deadline is None else deadline)
                if not entries:
                    self.clear(name)

    def expire_elements(self, name: Any, now_ms: int) -> None:
        elements = self.elements(name)
        expiries = self.elements((name,))
        if min(expiries) <= now_ms:
            # The expiries are those of the last elements. Earlier ones were added without a time to live.
            start = len(elements) - len(expiries)
            timed = zip(elements[start:], expiries, strict=True)
            elements[start:] = [element for element, expiry in timed if expiry > now_ms]
            expiries[:] = [expiry for expiry in expiries if expiry > now_ms]
        times = sorted(expiry for expiry in expiries if expiry < MAX_TIME) or [MAX_TIME]
        self.set_deadline(name, times[len(times) // 2 if len(elements) > LONG_LIST else 0])
        if not elements:
            self.clear(name)

    def encode(self, declared: dict[str, str]) -> KeyState | None:
        """Returns None if the key has nothing left. The cells cannot be used afterwards."""
        encoded = self.encoded
        has_other_cells = False
        for name, value in self.decoded.items():
            before = encoded.get(name)
            if type(value) not in _PLAIN or type(before) is tuple:
                value = self._encode_cell(name, value, before, declared)
            if value is None:
                has_other_cells |= encoded.pop(name, None) is not None
            else:
                has_other_cells |= before is None
                encoded[name] = value
        event_due = processing_due = None
        if self._timers:
            event_due = self._encode_timers(True)
            processing_due = self._encode_timers(False)
        if not (encoded or self._timers):
            return None
        if has_other_cells:
            self.kinds = {name: declared.get(name) or self.kinds[name] for name in map(_state_name, encoded)}
        fields = (_VERSION, encoded, self.kinds, self._timers, self.deadlines, self._log_count)
        try:
            return pickle.dumps(fields, 5), event_due, processing_due
        except (pickle.PicklingError, AttributeError):
            # A namespace is a window of a class of the program.
            return dumps(fields), event_due, processing_due

    def _encode_cell(self, name: Any, value: Any, before: Any, declared: dict[str, str]) -> Any:
        kind = type(value)
        is_used_whole = False
        if type(before) is tuple:
            if kind is Elements and value.log is not None:
                if value.tail:
                    self._logs.append(self._key, value.log, dumps(value.tail))
                return before
            if kind in (LoggedDict, PackedDict) and self._logs.write_changes(self._key, value):
                return before
            if kind in (LoggedDict, PackedDict):
                is_used_whole = kind is LoggedDict and value.is_used_whole
                value = self._logs.whole(self._key, value).plain()
            self._logs.remove(self._key, before[0])
        if value is None:
            return None
        if kind is Elements:
            chunks = [*value.chunks, dumps(value.tail)] if value.tail else value.chunks
            if sum(map(len, chunks)) <= LARGE_BYTES:
                return chunks
            self._logs.append(self._key, self._new_log(), b"".join(chunks))
            return self._log_count, True
        data = dumps(value)
        if len(data) <= LARGE_BYTES or (self.kinds | declared)[_state_name(name)] != "map":
            return data
        self._logs.write_dict(self._key, self._new_log(), value, data, is_used_whole)
        return self._log_count, False

    def _encode_timers(self, is_event_time: bool) -> int | None:
        """Returns the earliest."""
        timers = self._timers.get(is_event_time)
        if timers is None:
            return None
        if isinstance(timers, tuple):
            return timers[1]
        first = earliest(timers)
        if type(timers) is LoggedDict:
            if first is not None and self._logs.write_changes(self._key, timers):
                self._timers[is_event_time] = (timers.number, first)
                return first
            self._logs.remove(self._key, timers.number)
            timers = self._timers[is_event_time] = timers.plain()
        if first is None:
            del self._timers[is_event_time]
        elif len(timers) > MANY_TIMERS:
            self._logs.write_dict(self._key, self._new_log(), timers, dumps(timers), is_used_whole=True)
            self._timers[is_event_time] = (self._log_count, first)
        return first

    def _new_log(self) -> int:
        self._log_count += 1
        return self._log_count


def _state_name(cell: Any) -> Any:
    """The name in the descriptor of a cell, or of the cell whose expiries it has."""
    while type(cell) is tuple:
        cell = cell[0]
    return cell
