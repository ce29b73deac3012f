"""Aggregate functions, named as in PyFlink. Checkpoints hold pickles of the views, so their names must stay."""

from __future__ import annotations

import abc
import dis
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, TypeVar

from weir._sql_types import SqlType, parse
from weir.functions import Function, FuncType, TypeNames, _signature_of, _WithSetup

T = TypeVar("T")
A = TypeVar("A")
K = TypeVar("K")


class AggregateFunction(_WithSetup, abc.ABC, Generic[T, A]):
    """Computes a `T` of the rows of a group, in an accumulator `A`. Pass an instance to `udaf`.

    Define `accumulate(accumulator, *arguments)`; for an input with updates also `retract` with the same parameters;
    and for windows `merge(accumulator, others)`. All three change the accumulator in place.
    """

    accumulate: Callable[..., None]

    @abc.abstractmethod
    def create_accumulator(self) -> A:
        """The state of a group without rows: anything that can be changed and pickled."""

    @abc.abstractmethod
    def get_value(self, accumulator: A) -> T:
        """The result of a group."""

    def get_result_type(self) -> str | None:
        """The SQL type of the result, where neither `udaf` nor the annotation of `get_value` gives it."""
        return None


class ListView(list[T]):
    """A list with the methods of PyFlink's view."""

    def get(self) -> Iterable[T]:
        return self

    def add(self, value: T) -> None:
        self.append(value)

    def add_all(self, values: Iterable[T]) -> None:
        self.extend(values)


class MapView(dict[K, T]):
    """A dict with the methods of PyFlink's view. As in its state, a missing key has `None`, and can be removed."""

    def __missing__(self, key: K) -> None:
        return None

    def remove(self, key: K) -> None:
        self.pop(key, None)

    __delitem__ = remove

    def put(self, key: K, value: T) -> None:
        self[key] = value

    def put_all(self, dict_value: Mapping[K, T]) -> None:
        self.update(dict_value)

    def contains(self, key: K) -> bool:
        return key in self

    def is_empty(self) -> bool:
        return not self


def _is_stub(merge: Any) -> bool:
    """Whether it never reads the other accumulators. Tumbling windows merge after a spill, and would lose rows."""
    code = getattr(merge, "__code__", None)
    if code is None or not inspect.ismethod(merge) or code.co_argcount != 3:
        return False
    others = code.co_varnames[2]
    # From Python 3.13 an instruction may name two variables.
    used = (step.argval for step in dis.get_instructions(code) if step.opcode not in dis.hasconst)
    return not any(others in names if isinstance(names, tuple) else others == names for names in used)


class Aggregate(Function[..., Any]):
    """An aggregate that jobs can call. In Python it takes a column for each argument, and returns their result."""

    def __init__(self, f: Any, input_types: TypeNames, result_type: str | None, func_type: FuncType) -> None:
        self.steps: Any = f if isinstance(f, AggregateFunction) else None
        if self.steps is not None:
            result_type = result_type or f.get_result_type()
        elif func_type == "general":
            raise TypeError("udaf takes an instance of AggregateFunction, or a function with func_type='pandas'")
        result = None if result_type is None else parse(result_type)
        super().__init__(f, input_types, result, is_table=False, func_type=func_type, deterministic=True)
        is_general = func_type == "general"
        self.abilities = {name: is_general and callable(getattr(f, name, None)) for name in ("retract", "merge")}
        self.abilities["merge"] = self.abilities["merge"] and not _is_stub(f.merge)
        self.abilities["columns"] = not is_general

    def _method(self, instance: Any) -> Callable[..., Any]:
        """`accumulate` without its first parameter. It only lends its signature."""
        method = functools.partial(instance.accumulate, None)
        method.__module__ = instance.accumulate.__module__
        return method

    def _annotated_result(self, annotation: Any) -> SqlType:
        if self.steps is not None:
            annotation = _signature_of(self.steps.get_value).return_annotation
        return super()._annotated_result(annotation)

    def __call__(self, *columns: Any) -> Any:
        if self.steps is None:
            return self.func(*columns)
        accumulator = self.steps.create_accumulator()
        for arguments in zip(*columns, strict=True) if self.func_type == "general" else [columns]:
            self.steps.accumulate(accumulator, *arguments)
        return self.steps.get_value(accumulator)


def udaf(
    f: AggregateFunction[Any, Any] | Callable[..., Any] | None = None,
    input_types: TypeNames = None,
    result_type: str | None = None,
    *,
    func_type: FuncType = "general",
) -> Any:
    """Declares an aggregate function. Types that are not given as SQL names are read from the annotations.

    With the `func_type` "arrow" or "pandas", `f` may be a plain function. It takes all rows of a group, as a
    `pyarrow.Array` or `pandas.Series` for each argument, and returns one value.
    """
    declare = functools.partial(Aggregate, input_types=input_types, result_type=result_type, func_type=func_type)
    return declare if f is None else declare(f)
