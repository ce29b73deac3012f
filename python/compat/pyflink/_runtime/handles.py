"""The handles through which functions read and write state. What has expired is gone before a handle sees it.

State keeps a copy of what it is given. Otherwise a later change of the caller's object would count only until the end
of the batch. What a handle returns is the state's own object, which needs no copy when it is written back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from pyflink._runtime.cells import LONG_LIST, MAX_TIME, Cells, Elements
from pyflink._runtime.copying import IMMUTABLE, detached
from pyflink.datastream import state

if TYPE_CHECKING:
    from pyflink._runtime.keyed import KeyedStore


class _Handle:
    # Stored state records this.
    kind: str

    def __init__(self, store: KeyedStore, descriptor: Any) -> None:
        self._store = store
        self._descriptor = descriptor
        self._namespace: Any = None
        self._name: Any = descriptor.name
        config = descriptor.ttl_config
        self._ttl_ms: int = config.get_ttl().to_milliseconds() if config and config.is_enabled() else 0
        self._reads_renew = self._ttl_ms and config.get_update_type() is state.StateTtlConfig.UpdateType.OnReadAndWrite

    @property
    def namespace(self) -> Any:
        return self._namespace

    @namespace.setter
    def namespace(self, namespace: Any) -> None:
        self._namespace = namespace
        self._name = self._descriptor.name if namespace is None else (self._descriptor.name, namespace)

    def clear(self) -> None:
        (self._store.cells or self._store.load()).clear(self._name)

    def _expiry(self) -> int:
        return min(self._store.clock.now_ms() + self._ttl_ms, MAX_TIME) if self._ttl_ms else MAX_TIME

    def _take(self, namespaces: Iterable[Any], target: Any) -> list[Any]:
        """Empties these namespaces, returns what they held, and points the handle at `target`."""
        cells = self._store.cells or self._store.load()
        contents = []
        for namespace in namespaces:
            self.namespace = namespace
            content = cells.get(self._name)
            contents.append(cells.elements(self._name) if type(content) is Elements else content)
            cells.clear(self._name)
        self.namespace = target
        return [content for content in contents if content is not None]


class _Single(_Handle):
    def value(self) -> Any:
        cells = self._store.cells or self._store.load()
        value = cells.get(self._name)
        if self._reads_renew and value is not None:
            cells.set_deadline(self._name, self._expiry())
        return value

    def _keep(self, value: Any) -> None:
        cells = self._store.cells or self._store.load()
        cells.decoded[self._name] = value
        if self._ttl_ms or cells.deadlines:
            cells.set_deadline(self._name, MAX_TIME if value is None else self._expiry())


class _Value(_Single, state.ValueState[Any]):
    kind = "value"

    def update(self, value: Any) -> None:
        cells = self._store.cells or self._store.load()
        if type(value) not in IMMUTABLE and value is not cells.decoded.get(self._name):
            value = detached(value)
        if self._ttl_ms or cells.deadlines:
            self._keep(value)
        else:
            cells.decoded[self._name] = value


class _Reducing(_Single, state.ReducingState[Any]):
    kind = "reducing"

    def __init__(self, store: KeyedStore, descriptor: Any) -> None:
        super().__init__(store, descriptor)
        function = descriptor.get_reduce_function()
        self._reduce = getattr(function, "reduce", function)

    def get(self) -> Any:
        return self.value()

    def add(self, value: Any) -> None:
        current = self.value()
        value = detached(value)
        self._keep(value if current is None else self._reduce(current, value))

    def merge_namespaces(self, target: Any, sources: Iterable[Any]) -> None:
        for value in self._take(sources, target):
            self.add(value)


class _Aggregating(_Single, state.AggregatingState[Any, Any]):
    kind = "aggregating"

    def __init__(self, store: KeyedStore, descriptor: Any) -> None:
        super().__init__(store, descriptor)
        self._function = descriptor.get_agg_function()

    def get(self) -> Any:
        accumulator = self.value()
        return None if accumulator is None else self._function.get_result(accumulator)

    def add(self, value: Any) -> None:
        accumulator = self.value()
        if accumulator is None:
            accumulator = self._function.create_accumulator()
        self._keep(self._function.add(detached(value), accumulator))

    def merge_namespaces(self, target: Any, sources: Iterable[Any]) -> None:
        for accumulator in self._take(sources, target):
            current = self.value()
            self._keep(accumulator if current is None else self._function.merge(current, accumulator))


class _List(_Handle, state.ListState[Any]):
    kind = "list"

    def get(self) -> list[Any]:
        cells = self._store.cells or self._store.load()
        if self._name in cells.deadlines and len(cells.elements(self._name)) > LONG_LIST:
            cells.expire_elements(self._name, self._store.clock.now_ms())
        values = list(cells.elements(self._name))
        if self._reads_renew:
            self.clear()
            self._extend(values.copy())
        return values

    def add(self, value: Any) -> None:
        self._extend([detached(value)])

    def add_all(self, values: Iterable[Any]) -> None:
        self._extend([detached(value) for value in values])

    def _extend(self, values: list[Any]) -> None:
        if not values:
            return
        cells = self._store.cells or self._store.load()
        name = self._name
        cells.extend(name, values)
        if self._ttl_ms or name in cells.deadlines:
            expiry = self._expiry()
            cells.extend((name,), [expiry] * len(values))
            cells.deadlines[name] = min(cells.deadlines.get(name, expiry), expiry)

    def update(self, values: Iterable[Any]) -> None:
        # A generator may still read this state.
        values = list(values)
        self.clear()
        self.add_all(values)

    def merge_namespaces(self, target: Any, sources: Iterable[Any]) -> None:
        for elements in self._take(sources, target):
            self._extend(elements)


def _own_key(key: Any) -> Any:
    """A copy of a key of a map, such as a `Row`, which its caller may change. No copy can stand for some keys."""
    if type(key) in IMMUTABLE:
        return key
    copy = detached(key)
    return copy if copy == key else key


class _Map(_Handle, state.MapState[Any, Any]):
    """Its iterables are copies, so that a loop can remove entries."""

    kind = "map"

    def _entries(self) -> dict[Any, Any]:
        return (self._store.cells or self._store.load()).get(self._name) or {}

    def _renew(self, cells: Cells, key: Any) -> None:
        name = self._name
        expiry = self._expiry()
        expiries = cells.decoded[name,] = cells.get((name,)) or {}
        expiries[key] = expiry
        cells.deadlines[name] = min(cells.deadlines.get(name, expiry), expiry)

    def _read_all(self) -> dict[Any, Any]:
        cells = self._store.cells or self._store.load()
        entries = cells.get_whole(self._name) or {}
        if self._reads_renew:
            for key in entries:
                self._renew(cells, key)
        return entries

    def get(self, key: Any) -> Any:
        key = _own_key(key)
        entries = self._entries()
        if self._reads_renew and key in entries:
            self._renew(self._store.cells or self._store.load(), key)
        return entries.get(key)

    def contains(self, key: Any) -> bool:
        if self._reads_renew:
            self.get(key)
        return key in self._entries()

    def put(self, key: Any, value: Any) -> None:
        key = _own_key(key)
        cells = self._store.cells or self._store.load()
        entries = cells.get(self._name)
        if entries is None:
            entries = cells.decoded[self._name] = {}
        entries[key] = value if value is entries.get(key) else detached(value)
        if self._ttl_ms or self._name in cells.deadlines:
            self._renew(cells, key)

    def put_all(self, dict_value: Mapping[Any, Any] | Iterable[tuple[Any, Any]]) -> None:
        for key, value in dict(dict_value).items():
            self.put(key, value)

    def remove(self, key: Any) -> None:
        key = _own_key(key)
        cells = self._store.cells or self._store.load()
        entries = self._entries()
        entries.pop(key, None)
        if not entries:
            cells.clear(self._name)
        elif self._name in cells.deadlines:
            cells.get((self._name,)).pop(key, None)

    def items(self) -> list[tuple[Any, Any]]:
        return list(self._read_all().items())

    def keys(self) -> list[Any]:
        return list(self._read_all())

    def values(self) -> list[Any]:
        return list(self._read_all().values())

    def is_empty(self) -> bool:
        return not self._entries()


_HANDLES: dict[type, type[_Handle]] = {
    state.ValueStateDescriptor: _Value,
    state.ListStateDescriptor: _List,
    state.MapStateDescriptor: _Map,
    state.ReducingStateDescriptor: _Reducing,
    state.AggregatingStateDescriptor: _Aggregating,
}


def create(store: KeyedStore, descriptor: state.StateDescriptor) -> Any:
    for kind in type(descriptor).__mro__:
        if kind in _HANDLES:
            return _HANDLES[kind](store, descriptor)
    raise TypeError(f"Expected a descriptor such as ValueStateDescriptor, but got {descriptor!r}.")


class BroadcastMap(state.BroadcastState[Any, Any]):
    def __init__(self, entries: dict[Any, Any], is_writable: bool) -> None:
        self._entries = entries
        self._is_writable = is_writable

    def _writable(self) -> dict[Any, Any]:
        if not self._is_writable:
            raise RuntimeError("Only process_broadcast_element() can change broadcast state.")
        return self._entries

    def get(self, key: Any) -> Any:
        return self._entries.get(key)

    def contains(self, key: Any) -> bool:
        return key in self._entries

    def items(self) -> list[tuple[Any, Any]]:
        return list(self._entries.items())

    def keys(self) -> list[Any]:
        return list(self._entries)

    def values(self) -> list[Any]:
        return list(self._entries.values())

    def is_empty(self) -> bool:
        return not self._entries

    def put(self, key: Any, value: Any) -> None:
        entries = self._writable()
        entries[_own_key(key)] = value if value is entries.get(key) else detached(value)

    def put_all(self, dict_value: Mapping[Any, Any] | Iterable[tuple[Any, Any]]) -> None:
        for key, value in dict(dict_value).items():
            self.put(key, value)

    def remove(self, key: Any) -> None:
        self._writable().pop(key, None)

    def clear(self) -> None:
        self._writable().clear()
