"""Pickles programs, records and state.

A class of `__main__` cannot be imported in the child, so it travels whole in the program. Records and state only
name it. They stay small that way, and state gets the methods of the newest program.
"""

from __future__ import annotations

import io
import pickle
from types import CodeType
from typing import Any

from pyflink._runtime.code_pickler import CodePickler, is_whole_class

_PROTOCOL = 5
# Values of these types cannot change, and refer to no class.
ATOMS = frozenset({int, float, str, bytes, bool, type(None)})

loads = pickle.loads


class Classes:
    """The classes of a program that are pickled whole, and their names."""

    def __init__(self, by_name: dict[str, type]) -> None:
        self.by_name = by_name
        self.names = {of: name for name, of in by_name.items()}

    def add(self, of: type) -> None:
        if of in self.names:
            return
        name = f"{of.__module__}.{of.__qualname__}"
        while name in self.by_name:
            name += "'"
        self.by_name[name] = of
        self.names[of] = name


# Those of the stages that this process has pickled.
_recorded = Classes({})
_active = _recorded


def activate(classes: Classes) -> None:
    """Chooses whose classes records and state name. The stages of a child take turns, and each has its own copies."""
    global _active
    _active = classes


def find_class(name: str) -> type:
    """Pickled state names this function."""
    if name not in _active.by_name:
        raise LookupError(
            f"Stored state has an instance of the class {name}, which this program's functions no longer use. "
            "Define the class under that name and refer to it in the function, or start without the old state."
        )
    return _active.by_name[name]


def class_name(of: type) -> str:
    return _active.names.get(of) or f"{of.__module__}.{of.__qualname__}"


class _RepeatablePickler(CodePickler):
    def reducer_override(self, value: Any) -> Any:
        reduced = super().reducer_override(value)
        if not is_whole_class(value, reduced):
            return reduced
        # The last argument but one is a random id. With it, the stages of a child would share the class, and loading
        # one would reset the attributes and globals that another has set in `open`.
        make, arguments, *rest = reduced
        return (make, (*arguments[:-2], None, arguments[-1]), *rest)


def dump_code(value: Any) -> bytes:
    """Leaves out the ids of classes, which differ in each run of a program."""
    file = io.BytesIO()
    _RepeatablePickler(file).dump(value)
    return file.getvalue()


class _ProgramPickler(_RepeatablePickler):
    classes = _recorded

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            # Some releases of cloudpickle drop the name of the file, without which a traceback shows no source.
            make, arguments = self.dispatch_table[CodeType](value)
            named = (
                value.co_filename if type(item) is str and item == "<dynamic-code>" else item for item in arguments
            )
            return make, tuple(named)
        reduced = super().reducer_override(value)
        if is_whole_class(value, reduced):
            self.classes.add(value)
        return reduced


def dump_program(program: dict[str, Any]) -> bytes:
    """Pickles a stage, and then the classes whose instances it may get from the stages that were pickled before."""
    from pyflink.datastream.functions import Function

    file = io.BytesIO()
    pickler = _ProgramPickler(file, _PROTOCOL)
    earlier = set(_recorded.by_name)
    pickler.dump(program)
    # Other stages' functions are left out, since they may refer to large models.
    classes = _recorded.by_name.items()
    pickler.dump({name: of for name, of in classes if name not in earlier or not issubclass(of, Function)})
    return file.getvalue()


def dump_function(function: Any) -> bytes:
    """Pickles a function of a table, and then the classes that travel whole with it."""
    file = io.BytesIO()
    pickler = _ProgramPickler(file, _PROTOCOL)
    pickler.classes = Classes({})
    pickler.dump(function)
    pickler.dump(list(pickler.classes.names))
    return file.getvalue()


def load_program(payload: bytes) -> tuple[dict[str, Any], Classes]:
    unpickler = pickle.Unpickler(io.BytesIO(payload))
    return unpickler.load(), Classes(unpickler.load())


class _ValuePickler(CodePickler):
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type) and value in _active.names:
            return find_class, (_active.names[value],)
        return super().reducer_override(value)


class _Pieces(list[bytes]):
    write = list.append


# Making a pickler costs more than pickling a small record, so idle ones are kept.
_idle: list[tuple[_ValuePickler, _Pieces]] = []
_dump = pickle.Pickler.dump


def dumps(value: Any) -> bytes:
    if type(value) in ATOMS:
        return pickle.dumps(value, _PROTOCOL)
    try:
        pickler, pieces = pair = _idle.pop()
    except IndexError:
        pieces = _Pieces()
        pickler = _ValuePickler(pieces, _PROTOCOL)
        pair = (pickler, pieces)
    _dump(pickler, value)
    data = b"".join(pieces)
    pieces.clear()
    # A cleared memo keeps its size, and every later value would pay for clearing it.
    if len(data) < 1024:
        pickler.clear_memo()
        _idle.append(pair)
    return data
