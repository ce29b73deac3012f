"""Extends cloudpickle to what annotations may name, and to the lazy annotations and imports of Python 3.14 and 3.15."""

from __future__ import annotations

import operator
import sys
import types
import typing
from collections.abc import Callable
from functools import partial
from typing import Any

import cloudpickle

if sys.version_info >= (3, 14):
    import annotationlib

    def _evaluated_annotations(owner: Any) -> dict[str, Any]:
        """Those that only a type checker can evaluate become a `ForwardRef`."""
        try:
            return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
        except TypeError:
            # Such as `"Name" | None`, which no format can evaluate.
            return {}


def _reduce_alias(alias: Any) -> Any:
    # The child's `__main__` lacks the alias, and its value may be recursive or unknown, so only its name travels.
    return (typing.ForwardRef, (alias.__name__,)) if alias.__module__ == "__main__" else NotImplemented


def _reduce_declaration(value: Any) -> Any:
    # The child's `__main__` lacks it, so it is declared anew. A type parameter in brackets claims to be of `typing`.
    if value.__module__ not in ("__main__", "typing"):
        return NotImplemented
    arguments = (value.__name__, value.__supertype__) if isinstance(value, typing.NewType) else (value.__name__,)
    return type(value), arguments, (None, {"__module__": "__main__"})


def _reduce_reference(reference: typing.ForwardRef) -> Any:
    # It would take all globals of its module along, and the namespace of its class.
    return partial(typing.ForwardRef, module=reference.__forward_module__), (reference.__forward_arg__,)


def _reduce_lazy_import(lazy_import: Any) -> Any:
    # A reduction must be a call, and this one returns the imported object.
    return operator.getitem, ([lazy_import.resolve()], 0)


_REDUCERS: dict[type, Callable[[Any], Any]] = dict.fromkeys([typing.NewType, typing.ParamSpec], _reduce_declaration)
if sys.version_info >= (3, 11):
    _REDUCERS[typing.TypeVarTuple] = _reduce_declaration
if sys.version_info >= (3, 12):
    _REDUCERS[typing.TypeAliasType] = _reduce_alias
if sys.version_info >= (3, 14):
    _REDUCERS[typing.ForwardRef] = _reduce_reference
if sys.version_info >= (3, 15):
    _REDUCERS[types.LazyImportType] = _reduce_lazy_import


def is_whole_class(value: Any, reduced: Any) -> bool:
    """Whether cloudpickle has reduced a class by value. Only such a reduction has a state."""
    return isinstance(value, type) and reduced is not NotImplemented and len(reduced) > 2


class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: Any) -> Any:
        if reduce := _REDUCERS.get(type(value)):
            return reduce(value)
        if sys.version_info < (3, 14):
            return super().reducer_override(value)
        if isinstance(value, types.FunctionType):
            try:
                annotationlib.get_annotations(value)
            except (NameError, AttributeError, TypeError, ImportError):
                # cloudpickle would evaluate them too.
                value.__annotations__ = _evaluated_annotations(value)
        reduced = super().reducer_override(value)
        if is_whole_class(value, reduced):
            # cloudpickle drops the annotations of a class.
            members = reduced[2][0]
            members.pop("__annotations_cache__", None)
            if found := _evaluated_annotations(value):
                members["__annotations__"] = found
        return reduced
