"""Gives functions the variables of the program's own modules as the program has left them.

Under `python job.py`, PyFlink runs functions in the program's process. Here they import its modules anew. So the
program writes the variables to a file, and each import then replaces those that have come out otherwise. The file is no
part of the job, and of no checkpoint.
"""

from __future__ import annotations

import functools
import importlib.machinery
import io
import os
import pickle
import sys
import sysconfig
import types
import warnings
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pyflink._job.config import warn
from pyflink._runtime import channels
from pyflink._runtime.code_pickler import CodePickler

FILE_VARIABLE = "WEIR_PYFLINK_MODULE_VALUES"
# A larger value is a model or a table, which the module loads by itself.
_VALUE_BYTES_MAX = 64 << 20
_COLLECTIONS = (list, dict, set, deque)
_APART = "Functions run in processes of their own. Hand results over with a queue, `execute_and_collect` or a sink."
_IN_OPEN = "Make the value in the `open` method of a function."


class _Variable(NamedTuple):
    type_name: str
    # None if it cannot travel.
    pickled: bytes | None


# The variables of each module by their paths, such as `LIMIT` or `Settings.limit`.
_Variables = dict[str, _Variable | channels.Channel]
# The collections that functions may fill for the program: each with its name and its length after the import.
_watched: list[tuple[str, Any, int]] = []


class _LimitedFile(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > _VALUE_BYTES_MAX:
            raise OverflowError
        return super().write(data)


def _described(value: Any) -> _Variable:
    file = _LimitedFile()
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            CodePickler(file).dump(value)
    except Exception:
        # A value's own `__reduce__` may raise anything.
        return _Variable(type(value).__qualname__, None)
    return _Variable(type(value).__qualname__, file.getvalue())


def _variables(module: types.ModuleType) -> Iterator[tuple[str, Any]]:
    """Those of the module, and the data of the classes that it defines."""
    for name, value in list(vars(module).items()):
        if name.startswith("__") or issubclass(type(value), (types.ModuleType, getattr(types, "LazyImportType", ()))):
            continue
        yield name, value
        if issubclass(type(value), type) and value.__module__ == module.__name__:
            for member, data in list(vars(value).items()):
                if not member.startswith(("__", "_abc_")) and not hasattr(type(data), "__get__"):
                    yield f"{name}.{member}", data


def _own_modules() -> Iterator[tuple[str, types.ModuleType]]:
    standard_library = Path(sysconfig.get_path("stdlib"))
    for name, module in list(sys.modules.items()):
        file = Path(getattr(module, "__dict__", {}).get("__file__") or "")
        if file.suffix != ".py" or name.startswith("__") or name.partition(".")[0] in ("pyflink", "weir"):
            continue
        if not file.is_relative_to(standard_library) and {"site-packages", "dist-packages"}.isdisjoint(file.parts):
            yield name, module


def _offered(value: Any) -> _Variable | channels.Channel:
    # A queue that holds what cannot travel is a pool, as of connections, and each process has its own.
    if issubclass(type(value), channels.KINDS) and _described(list(getattr(value, "queue", ()))).pickled is not None:
        return channels.share(value)
    return _described(value)


def write(path: Path) -> None:
    """Runs in the program."""
    modules = {name: {at: _offered(value) for at, value in _variables(module)} for name, module in _own_modules()}
    path.write_bytes(pickle.dumps(modules))


def _set(module: types.ModuleType, path: str, value: Any) -> None:
    *owners, attribute = path.split(".")
    setattr(functools.reduce(getattr, owners, module), attribute, value)


def _restore(module: types.ModuleType, variables: _Variables) -> None:
    imported = dict(_variables(module))
    for path, variable in variables.items():
        name = f"{module.__name__}.{path}"
        value = imported.get(path)
        if isinstance(variable, channels.Channel):
            _set(module, path, channels.connected(variable, name, value))
            continue
        if variable.pickled is None:
            if type(value).__qualname__ != variable.type_name:
                warn(f"Functions do not see the {variable.type_name} that the program has put in {name}. {_IN_OPEN}")
            continue
        # A value that has not changed stays the same object, since other values may refer to it.
        own = _described(value)
        if path not in imported or own != variable:
            try:
                carried = pickle.loads(variable.pickled)
                # Equal values can have different pickles.
                if path not in imported or own != _described(carried):
                    _set(module, path, carried)
                    value = carried
            except Exception as error:
                warn(f"Functions do not see the program's value of {name}: {error!r}. {_IN_OPEN}")
        if type(value) in _COLLECTIONS and not path.rpartition(".")[2].startswith("_"):
            _watched.append((name, value, len(value)))  # type: ignore[arg-type]


class _Loader(importlib.machinery.SourceFileLoader):
    variables: _Variables

    def exec_module(self, module: types.ModuleType) -> None:
        super().exec_module(module)
        _restore(module, self.variables)


class _Finder:
    def __init__(self, modules: dict[str, _Variables]) -> None:
        self._modules = modules

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in self._modules:
            return None
        others = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, others), None)
        if spec is not None and type(spec.loader) is importlib.machinery.SourceFileLoader:
            loader = spec.loader = _Loader(name, spec.loader.path)
            loader.variables = self._modules[name]
        return spec


@functools.cache
def install() -> None:
    """Runs in a process of functions, before it loads them."""
    if path := os.environ.get(FILE_VARIABLE):
        sys.meta_path.insert(0, _Finder(pickle.loads(Path(path).read_bytes())))


def report_changes() -> None:
    """Runs when functions have ended, after which the program might read what they have collected."""
    for name, collection, length in _watched:
        if len(collection) != length:
            warn(f"The program does not see what its functions have put in {name}. {_APART}")
