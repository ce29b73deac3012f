"""Keeps a step as it is when the program adds it. PyFlink pickles it then, so later assignments do not reach it."""

from __future__ import annotations

import io
import pickle
from types import CodeType, ModuleType
from typing import Any, NewType

from pyflink._runtime.code_pickler import CodePickler


def frozen(step: dict[str, Any]) -> dict[str, Any]:
    """A deep copy, with the variables that its functions refer to. Classes are shared, as records name them."""
    shared: list[Any] = []

    class Writer(CodePickler):
        def persistent_id(self, value: Any) -> int | None:
            if not isinstance(value, type | NewType | CodeType | ModuleType):
                return None
            shared.append(value)
            return len(shared) - 1

    class Reader(pickle.Unpickler):
        def persistent_load(self, index: int) -> Any:
            return shared[index]

    file = io.BytesIO()
    try:
        Writer(file).dump(step)
    except (TypeError, pickle.PicklingError) as error:
        raise TypeError(
            f"This step refers to something that cannot be sent to a worker: {error}. "
            "Create connections, locks and open files in the `open` method of a function's class."
        ) from error
    file.seek(0)
    copy: dict[str, Any] = Reader(file).load()
    return copy
