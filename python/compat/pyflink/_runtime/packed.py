"""A large map in little memory, for a process whose decoded maps do not all fit.

Its entries are spread by their hashes over many short pickles, and a step decodes those that it uses. This form is
never stored, so it may rely on the hashes of this process. It has lost the order of the entries, which the log has.
"""

from __future__ import annotations

import sys
from typing import Any

from pyflink._runtime.copying import IMMUTABLE
from pyflink._runtime.pickling import dumps, loads

# About the length of a bucket's pickle. A shorter one decodes faster, and wastes more memory.
BUCKET_BYTES = 192
_BUCKET_OVERHEAD_BYTES = sys.getsizeof(b"") + 16


class PackedDict:
    """It notes its changes as `LoggedDict` does, and has the methods of that class that take one key."""

    __slots__ = (
        "_buckets",
        "_bytes",
        "_count",
        "_open",
        "first_bytes",
        "log_bytes",
        "log_entries",
        "number",
        "removed",
        "touched",
    )

    def __init__(self, entries: Any, pickled_bytes: int) -> None:
        """Takes a `LoggedDict` without unwritten changes, and about the length of its pickle."""
        self.number: int = entries.number
        self.log_bytes: int = entries.log_bytes
        self.log_entries: int = entries.log_entries
        self.first_bytes: int = entries.first_bytes
        self.touched: dict[Any, None] = {}
        self.removed: list[Any] = []
        self._count = len(entries)
        count = min(self._count, pickled_bytes // BUCKET_BYTES) + 1
        buckets: list[dict[Any, Any]] = [{} for _ in range(count)]
        for key, value in dict.items(entries):
            # A tuple mixes the hash. That of a number is the number, and times in whole seconds would share buckets.
            buckets[hash((key,)) % count][key] = value
        self._buckets = list(map(dumps, buckets))
        self._bytes = sum(map(len, self._buckets)) + _BUCKET_OVERHEAD_BYTES * count
        # The buckets that the step has decoded, by their index.
        self._open: dict[int, dict[Any, Any]] = {}

    def _bucket(self, key: Any) -> dict[Any, Any]:
        index = hash((key,)) % len(self._buckets)
        bucket = self._open.get(index)
        if bucket is None:
            bucket = self._open[index] = loads(self._buckets[index])
        return bucket

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: Any) -> bool:
        return key in self._bucket(key)

    def __getitem__(self, key: Any) -> Any:
        return self._bucket(key)[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        bucket = self._bucket(key)
        self._count += key not in bucket
        bucket[key] = value
        self.touched[key] = None

    def pop(self, key: Any, default: Any = None) -> Any:
        bucket = self._bucket(key)
        if key in bucket:
            self._count -= 1
            self.touched.pop(key, None)
            self.removed.append(key)
        return bucket.pop(key, default)

    def get(self, key: Any, default: Any = None) -> Any:
        bucket = self._bucket(key)
        value = bucket.get(key, default)
        # The caller may change it in place.
        if type(value) not in IMMUTABLE and key in bucket:
            self.touched[key] = None
        return value

    def close_buckets(self) -> None:
        """Ends a step, before its changes are forgotten."""
        for index in {hash((key,)) % len(self._buckets) for key in (*self.touched, *self.removed)}:
            data = dumps(self._open[index])
            self._bytes += len(data) - len(self._buckets[index])
            self._buckets[index] = data
        self._open.clear()

    def memory_bytes(self) -> int:
        return self._bytes
