"""The decorators that make a Python function callable from a job. Their arguments are named as in PyFlink."""

from __future__ import annotations

import functools
import inspect
import sys
import typing
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Literal, ParamSpec, TypeVar, overload

from weir._context import FunctionContext as FunctionContext
from weir._sql_types import ANY, SqlType, of_annotation, parse, row_of

P = ParamSpec("P")
R = TypeVar("R")
FuncType = Literal["general", "arrow", "pandas"]
TypeNames = str | Sequence[str] | None


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """From Python 3.14, an annotation without quotes may name a class that only type checkers import."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    return inspect.signature(function)


class _WithSetup:
    eval: Callable[..., Any]

    def open(self, function_context: FunctionContext) -> None:
        """Runs before the first row in each process that evaluates the function, and never in the client."""

    def is_deterministic(self) -> bool:
        """Whether equal arguments give equal results."""
        return True


class ScalarFunction(_WithSetup):
    """A scalar function that needs setting up. Define `eval`, and pass an instance to `udf`."""


class TableFunction(_WithSetup):
    """A table function that needs setting up. Define `eval`, and pass an instance to `udtf`."""


@dataclass(frozen=True)
class Signature:
    """How a job may call a function."""

    parameters: tuple[SqlType, ...]
    # The other parameters have defaults.
    required_count: int
    # Whether the last parameter repeats.
    is_variadic: bool
    # Of a table function: the type of one of its rows.
    result: SqlType


class Function(Generic[P, R]):
    """A function that jobs can call. Python can still call it too."""

    def __init__(
        self,
        function: Callable[P, R] | _WithSetup,
        input_types: TypeNames,
        result: SqlType | None,
        *,
        is_table: bool,
        func_type: FuncType,
        deterministic: bool,
    ) -> None:
        self.func: Callable[P, R] = self._method(function) if isinstance(function, _WithSetup) else function
        if not callable(self.func) or inspect.isclass(self.func):
            raise TypeError(f"expected a function or an instance, and not {function!r}; give types by keyword")
        if inspect.iscoroutinefunction(self.func) or inspect.isasyncgenfunction(self.func):
            raise TypeError("an async function cannot be called by a job: use asyncio.run in a plain one")
        if func_type not in typing.get_args(FuncType):
            raise ValueError(f"func_type is {func_type!r}: expected 'general', 'arrow' or 'pandas'")
        functools.update_wrapper(self, self.func, updated=())
        self.open = None
        if isinstance(function, _WithSetup):
            self.open, deterministic = function.open, deterministic and function.is_deterministic()
            if hasattr(function, "close"):
                warnings.warn(f"Weir never calls {type(function).__name__}.close", stacklevel=4)
        self.is_table = is_table
        # Its rows are PyFlink's, and its annotations declare nothing.
        self.is_for_pyflink = False
        self.func_type = func_type
        self.deterministic = deterministic
        self._inputs = None if input_types is None else _parse_all(input_types)
        self._result = result

    def _method(self, instance: _WithSetup) -> Callable[..., Any]:
        """The method that takes the arguments."""
        return instance.eval

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.func(*args, **kwargs)

    @functools.cached_property
    def signature(self) -> Signature:
        """Read on demand, because annotations may name classes that are defined after the function."""
        try:
            declared = _signature_of(self.func)
        except ValueError:
            # Some built-in functions do not tell.
            declared = inspect.signature(lambda *arguments: None)
        result = self._result or self._annotated_result(declared.return_annotation)
        if self._inputs is not None:
            try:
                declared.bind(*self._inputs)
            except TypeError as error:
                raise TypeError(f"its {len(self._inputs)} input_types do not fit its parameters: {error}") from None
            return Signature(self._inputs, len(self._inputs), False, result)
        parameters: list[SqlType] = []
        required_count, is_variadic = 0, False
        for parameter in declared.parameters.values():
            if parameter.kind is parameter.KEYWORD_ONLY and parameter.default is parameter.empty:
                raise TypeError(f"its keyword-only parameter '{parameter.name}' needs a default")
            if parameter.kind not in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD):
                parameters.append(of_annotation(self._resolved(parameter.annotation)) or ANY)
                is_variadic = parameter.kind is parameter.VAR_POSITIONAL
                required_count += parameter.default is parameter.empty and not is_variadic
        return Signature(tuple(parameters), required_count, is_variadic, result)

    def _resolved(self, annotation: Any) -> Any:
        """The annotation with its strings evaluated. Those of a batch function do not describe its values."""
        if self.func_type != "general" or self.is_for_pyflink:
            return None

        def holder() -> None: ...

        holder.__annotations__ = {"it": annotation}
        module = sys.modules.get(getattr(self.func, "__module__", ""))
        try:
            return typing.get_type_hints(holder, vars(module) if module else {}, include_extras=True)["it"]
        except (NameError, AttributeError, TypeError):
            # It is imported, or generic, only for type checkers.
            return None

    def _annotated_result(self, annotation: Any) -> SqlType:
        annotation = self._resolved(annotation)
        if self.is_table:
            is_iterable = typing.get_origin(annotation) in (Iterator, Iterable, Generator, Sequence, list)
            annotation = next(iter(typing.get_args(annotation)), None) if is_iterable else None
        found = of_annotation(annotation)
        if found is None:
            keyword, example = ("result_types", "Iterator[str]") if self.is_table else ("result_type", "float")
            other = f", or annotate it like `-> {example}`" if self.func_type == "general" else ""
            raise TypeError(f"the SQL type of its result is not known: give {keyword}='...'{other}")
        return found


def _parse_all(names: str | Sequence[str]) -> tuple[SqlType, ...]:
    return tuple(map(parse, names)) if isinstance(names, list | tuple) else (parse(typing.cast(str, names)),)


@overload
def udf(
    f: Callable[P, R],
    input_types: TypeNames = None,
    result_type: str | None = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Function[P, R]: ...
@overload
def udf(
    f: ScalarFunction,
    input_types: TypeNames = None,
    result_type: str | None = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Function[..., Any]: ...
@overload
def udf(
    *,
    input_types: TypeNames = None,
    result_type: str | None = None,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Callable[[Callable[P, R]], Function[P, R]]: ...
def udf(
    f: Any = None,
    input_types: TypeNames = None,
    result_type: str | None = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Any:
    """Declares a scalar function, which returns one value for a row.

    Types that are not given as SQL names are read from the annotations. With the `func_type` "arrow" or "pandas" the
    function takes a `pyarrow.Array` or `pandas.Series` for each argument, and returns one of the same length.
    """
    result = None if result_type is None else parse(result_type)

    def declare(f: Any) -> Function[..., Any]:
        return Function(f, input_types, result, is_table=False, func_type=func_type, deterministic=deterministic)

    return declare if f is None else declare(f)


@overload
def udtf(
    f: Callable[P, R],
    input_types: TypeNames = None,
    result_types: TypeNames = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Function[P, R]: ...
@overload
def udtf(
    f: TableFunction,
    input_types: TypeNames = None,
    result_types: TypeNames = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Function[..., Any]: ...
@overload
def udtf(
    *,
    input_types: TypeNames = None,
    result_types: TypeNames = None,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Callable[[Callable[P, R]], Function[P, R]]: ...
def udtf(
    f: Any = None,
    input_types: TypeNames = None,
    result_types: TypeNames = None,
    *,
    deterministic: bool = True,
    func_type: FuncType = "general",
) -> Any:
    """Declares a table function, which yields any number of rows for a row.

    `result_types` has a type for each column, or one `ROW<...>` that also names them. With the `func_type` "arrow" or
    "pandas" the function takes columns, and returns a column with a list of rows for each row.
    """
    columns = () if result_types is None else _parse_all(result_types)
    result = row_of(columns) if len(columns) > 1 else next(iter(columns), None)

    def declare(f: Any) -> Function[..., Any]:
        return Function(f, input_types, result, is_table=True, func_type=func_type, deterministic=deterministic)

    return declare if f is None else declare(f)
