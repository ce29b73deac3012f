"""The large parts of a key's state. The engine keeps each as a log: pickles one after the other, to which steps append.

The log of a list is its elements, some in each pickle. The log of a dict is its changes: dicts of entries that were
set, and lists of keys that were removed. Such a dict stays decoded from step to step, so that a step pays only for the
entries that it uses. Between steps that copy equals the log, so it can be packed or dropped.
"""

from __future__ import annotations

import gc
import heapq
import io
import itertools
import operator
import pickle
import random
import resource
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from weir._stage import LogChange, Step

from pyflink._runtime.copying import IMMUTABLE
from pyflink._runtime.packed import PackedDict
from pyflink._runtime.pickling import dumps, loads

# About what an entry of a decoded dict takes beyond its key and its value.
_ENTRY_BYTES = 80
# How many entries of a dict are measured.
_SAMPLE_COUNT = 4
# The decoded dicts of all stages may take this share of the process's memory.
_DECODED_SHARE = 0.25
# A dict is packed only if it takes this many times the bytes of its pickle.
_PACKING_GAIN_MIN = 3
# A step that has read this much leaves further keys to the next one. It holds all that it has decoded until it ends.
READ_BYTES_MAX = 16 << 20
# What a process without a limit is taken to have.
_MEMORY_DEFAULT = 4 << 30


class LoggedDict(dict[Any, Any]):
    """A dict that notes its changes. Only the methods that it overrides may change it or hand out its values."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.touched: dict[Any, None] = {}
        self.removed: list[Any] = []
        # The bytes and the entries in its log, and the bytes that the log began with.
        self.log_bytes = 0
        self.log_entries = 0
        self.first_bytes = 0
        # About how many bytes of memory a byte of its log takes when it is decoded.
        self.expansion = 1.0
        # Whether it has been used as a whole, which a packed copy would not serve.
        self.is_used_whole = False
        # If the values are times, and their order was asked for: each with its key. Some of them are outdated.
        self._heap: list[tuple[int, int, Any]] | None = None
        self._sequence = itertools.count()

    def __setitem__(self, key: Any, value: Any) -> None:
        dict.__setitem__(self, key, value)
        self.touched[key] = None
        if self._heap is not None:
            heapq.heappush(self._heap, (value, next(self._sequence), key))

    def pop(self, key: Any, default: Any = None) -> Any:
        if key in self:
            self.touched.pop(key, None)
            self.removed.append(key)
        return dict.pop(self, key, default)

    def get(self, key: Any, default: Any = None) -> Any:
        value = dict.get(self, key, default)
        # The caller may change it in place.
        if type(value) not in IMMUTABLE and key in self:
            self.touched[key] = None
        return value

    def items(self) -> Any:
        self.touched.update({key: None for key, value in dict.items(self) if type(value) not in IMMUTABLE})
        return dict.items(self)

    def values(self) -> Any:
        self.items()
        return dict.values(self)

    def plain(self) -> dict[Any, Any]:
        return dict(dict.items(self))

    def measure_expansion(self) -> None:
        """A long string takes as much memory as its pickle, and parsed JSON or a list of numbers ten times as much."""
        stride = max(len(self) // _SAMPLE_COUNT, _SAMPLE_COUNT)
        sample = [part for entry in itertools.islice(dict.items(self), 0, None, stride) for part in entry]
        self.expansion = max(1.0, _memory_bytes(sample) / len(dumps(sample)))

    def pickled_bytes(self) -> int:
        return self.log_bytes * len(self) // self.log_entries if self else 0

    def memory_bytes(self) -> int:
        return int(self.expansion * self.pickled_bytes()) + _ENTRY_BYTES * len(self)

    def by_time(self) -> list[tuple[int, int, Any]]:
        """A heap whose first item is not outdated."""
        if self._heap is None or len(self._heap) > 2 * len(self):
            self._heap = sorted(zip(dict.values(self), self._sequence, self, strict=False))
        heap = self._heap
        while heap and dict.get(self, heap[0][2]) != heap[0][0]:
            heapq.heappop(heap)
        return heap


def _memory_bytes(values: list[Any]) -> int:
    """Of the values and all that they refer to, except code."""
    sizes: dict[int, int] = {}
    found = values.copy()
    for value in found:
        if id(value) not in sizes and not callable(value) and not isinstance(value, ModuleType):
            sizes[id(value)] = sys.getsizeof(value)
            # The collector leaves out the keys of a dict if all are strings.
            found += [*value, *value.values()] if type(value) is dict else gc.get_referents(value)
    return sum(sizes.values())


def earliest(times: dict[Any, int]) -> int | None:
    if not times:
        return None
    return times.by_time()[0][0] if type(times) is LoggedDict else min(times.values())


def due(times: dict[Any, int], until: int) -> list[Any]:
    """The keys whose time is at most `until`."""
    if type(times) is not LoggedDict:
        return [key for key, time in times.items() if time <= until]
    heap = times.by_time()
    found = []
    places = [0]
    for place in places:
        if place < len(heap) and heap[place][0] <= until:
            found.append(heap[place])
            places += (2 * place + 1, 2 * place + 2)
    # Keys of one time keep the order in which they were set.
    found.sort(key=operator.itemgetter(1))
    return list({key: None for time, _, key in found if dict.get(times, key) == time})


Copy = LoggedDict | PackedDict
# The logs of a stage, a key, and the number of one of its logs.
_Place = tuple["Logs", bytes, int]


class Copies:
    """The decoded dicts of all stages of a process, which share its memory."""

    def __init__(self, bytes_max: float) -> None:
        self._bytes_max = bytes_max
        self._dicts: dict[_Place, Copy] = {}
        self._sizes: dict[_Place, int] = {}
        self._bytes = 0
        self._chance = random.Random(0)

    def get(self, place: _Place) -> Copy | None:
        return self._dicts.get(place)

    def remember(self, place: _Place, entries: Copy) -> None:
        size = entries.memory_bytes()
        self._bytes += size - self._sizes.get(place, 0)
        self._dicts[place] = entries
        self._sizes[place] = size

    def pack_if_full(self, place: _Place) -> None:
        """The changes of the dict must be written, and its stage be active, since pickles name that one's classes."""
        entries = self._dicts[place]
        if self._bytes > self._bytes_max and type(entries) is LoggedDict and not entries.is_used_whole:
            pickled_bytes = entries.pickled_bytes()
            if _PACKING_GAIN_MIN * pickled_bytes < self._sizes[place]:
                self.remember(place, PackedDict(entries, pickled_bytes))

    def forget(self, place: _Place) -> None:
        self._dicts.pop(place, None)
        self._bytes -= self._sizes.pop(place, 0)

    def forget_all_of(self, logs: Logs) -> None:
        for place in [place for place in self._dicts if place[0] is logs]:
            self.forget(place)

    def trim(self, active: Logs) -> None:
        if self._bytes > self._bytes_max:
            for place in [place for place in self._dicts if place[0] is active]:
                self.pack_if_full(place)
        if self._bytes <= self._bytes_max:
            return
        # The largest stays in any case: it has fitted, and reading it again would cost the most.
        largest = max(self._sizes, key=self._sizes.__getitem__)
        allowed = max(self._bytes_max, self._sizes[largest] + self._bytes_max / 2)
        others = [place for place in self._sizes if place != largest]
        # Where keys take turns, the dict that was used least recently is the one that is needed next.
        while self._bytes > allowed:
            self.forget(others.pop(self._chance.randrange(len(others))))


def _memory_limit() -> int:
    limit, _ = resource.getrlimit(resource.RLIMIT_DATA)
    return _MEMORY_DEFAULT if limit == resource.RLIM_INFINITY else limit


_copies = Copies(_DECODED_SHARE * _memory_limit())


class Logs:
    """Reads and writes the logs of a stage's keys."""

    def __init__(self) -> None:
        self._changes: list[LogChange] = []
        # What the step has read.
        self._read_keys: set[bytes] = set()
        self._read_bytes = 0
        self.is_full = False

    def begin(self, step: Step) -> None:
        self._read = step.read_log
        self._read_keys = set()
        self._read_bytes = 0
        self.is_full = False

    def admits(self, key: bytes | None) -> bool:
        """Whether the step may go on with this key. One that it has paid for need not be read again in the next."""
        return not self.is_full or key in self._read_keys

    def finish(self) -> list[LogChange]:
        """Returns what the step has written."""
        _copies.trim(self)
        changes, self._changes = self._changes, []
        return changes

    def close(self) -> None:
        _copies.forget_all_of(self)

    def records(self, key: bytes, number: int) -> Iterator[tuple[Any, int]]:
        """Each pickle of a log, and where it ends."""
        log = self._read(key, number)
        if not log:
            raise RuntimeError("A part of the key's state is missing. Report this as a bug of Weir.")
        self._read_keys.add(key)
        self._read_bytes += len(log)
        self.is_full = self._read_bytes > READ_BYTES_MAX
        file = io.BytesIO(log)
        while file.tell() < len(log):
            yield pickle.load(file), file.tell()

    def append(self, key: bytes, number: int, data: bytes) -> None:
        self._changes.append(LogChange(key, number, True, data))

    def remove(self, key: bytes, number: int) -> None:
        _copies.forget((self, key, number))
        self._changes.append(LogChange(key, number, False, b""))

    def read_dict(self, key: bytes, number: int) -> Copy:
        entries = _copies.get((self, key, number))
        return self._decode_dict(key, number) if entries is None else entries

    def whole(self, key: bytes, entries: Copy) -> LoggedDict:
        """All entries in their order. The result takes the place of `entries`."""
        if isinstance(entries, PackedDict):
            packed = entries
            entries = self._decode_dict(key, packed.number)
            for entry_key in packed.removed:
                entries.pop(entry_key)
            for entry_key in packed.touched:
                entries[entry_key] = packed[entry_key]
        entries.is_used_whole = True
        return entries

    def _decode_dict(self, key: bytes, number: int) -> LoggedDict:
        entries = LoggedDict(number)
        for change, end in self.records(key, number):
            if type(change) is dict:
                entries.update(change)
            else:
                for entry_key in change:
                    dict.pop(entries, entry_key, None)
            entries.log_entries += len(change)
            entries.log_bytes = end
            entries.first_bytes = entries.first_bytes or end
        entries.measure_expansion()
        _copies.remember((self, key, number), entries)
        return entries

    def write_dict(self, key: bytes, number: int, entries: dict[Any, Any], data: bytes, is_used_whole: bool) -> None:
        """Begins a log with `data`, the pickle of a plain dict."""
        self.append(key, number, data)
        logged = LoggedDict(number)
        logged.update(entries)
        logged.log_entries = len(entries)
        logged.log_bytes = logged.first_bytes = len(data)
        logged.is_used_whole = is_used_whole
        logged.measure_expansion()
        _copies.remember((self, key, number), logged)
        # One step may write all packed dicts anew.
        _copies.pack_if_full((self, key, number))

    def write_changes(self, key: bytes, entries: Copy) -> bool:
        """Returns false instead if the dict is to be written anew, which keeps its log in proportion to it."""
        touched = entries.touched
        removed = entries.removed
        if touched or removed:
            entries.log_entries += len(touched) + len(removed)
            if entries.log_entries > 4 * len(entries) or entries.log_bytes > 4 * entries.first_bytes:
                return False
            # A change could not name a key that differs from its copy, such as NaN.
            names = [name for name in (*touched, *removed) if type(name) not in (str, int)]
            if names and loads(dumps(names)) != names:
                return False
            changed = {entry_key: entries[entry_key] for entry_key in touched}
            data = b"".join([dumps(change) for change in (removed, changed) if change])
            self.append(key, entries.number, data)
            entries.log_bytes += len(data)
        if isinstance(entries, PackedDict):
            entries.close_buckets()
        touched.clear()
        removed.clear()
        _copies.remember((self, key, entries.number), entries)
        return True
