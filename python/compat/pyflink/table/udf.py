"""Functions in Python that SQL and table expressions can call."""

from __future__ import annotations

import inspect
import itertools
import re
from collections.abc import Callable
from copy import copy
from typing import Any

from weir import _pyflink
from weir._pyflink import TableAggregateFunction, udtaf
from weir._sql_types import row_of
from weir.aggregates import A as ACC  # noqa: F401
from weir.aggregates import Aggregate, AggregateFunction, T  # noqa: F401
from weir.functions import Function, FunctionContext, ScalarFunction, TableFunction

from pyflink._unbuilt import stand_in
from pyflink.table.expression import Expression, function
from pyflink.util.exceptions import TableException

__all__ = [
    "AggregateFunction",
    "AsyncScalarFunction",
    "FunctionContext",
    "ScalarFunction",
    "TableAggregateFunction",
    "TableFunction",
    "udaf",
    "udf",
    "udtaf",
    "udtf",
]

AsyncScalarFunction = stand_in(__name__, "AsyncScalarFunction", "Call asyncio.run in a ScalarFunction.")

_numbers = itertools.count(1)


class UserDefinedFunctionWrapper:
    """What `udf`, `udtf` and `udaf` return.

    `weir._bundle` tells by this class's package that a file of functions was written for PyFlink.
    """

    def __init__(self, decorator: Callable[..., Any], code: Any, arguments: dict[str, Any]) -> None:
        self._declared: Function[..., Any] = decorator(code, **arguments)
        # A worker declares it again, with its own release of the package `weir`.
        self._declaration = (decorator, code, arguments)
        own_name = getattr(code, "__name__", type(code).__name__)
        # The name under which expressions call it.
        self._name = f"py_{re.sub('[^A-Za-z0-9_]', '', own_name)}_{next(_numbers)}"
        self._aliases: tuple[str, ...] = ()

    def __call__(self, *arguments: Any) -> Expression:
        return function(self._name, *arguments)._with(self._aliases, self)

    def _is_aggregate(self) -> bool:
        return isinstance(self._declared, Aggregate)

    def _as_scalar(self) -> UserDefinedFunctionWrapper:
        """Outside a lateral join, Flink calls a table function for one value: the row that it returns."""
        _, code, arguments = self._declaration
        if inspect.isgeneratorfunction(self._declared.func):
            raise TableException("A table function that yields its rows needs join_lateral or flat_map.")
        result = self._declared.signature.result
        row = result if result.kind == "ROW" else row_of([result])
        declared = {key: value for key, value in arguments.items() if key != "result_types"}
        declared["result_type"] = str(row)
        # A new wrapper would take a number, and so rename the functions that follow.
        scalar = copy(self)
        scalar._declared = _pyflink.udf(code, **declared)
        scalar._declaration = (_pyflink.udf, code, declared)
        scalar._name = f"{self._name}_row"
        return scalar

    def alias(self, *alias_names: str) -> UserDefinedFunctionWrapper:
        aliased = copy(self)
        aliased._aliases = alias_names
        return aliased


def _for_tables(decorator: Callable[..., Any]) -> Callable[..., Any]:
    """The same decorator, but the call of what it returns is an expression."""

    def declare(*positional: Any, **named: Any) -> Any:
        arguments = dict(inspect.signature(decorator).bind(*positional, **named).arguments)
        code = arguments.pop("f", None)

        def wrap(code: Any) -> UserDefinedFunctionWrapper:
            return UserDefinedFunctionWrapper(decorator, code, arguments)

        return wrap if code is None else wrap(code)

    return declare


udf = _for_tables(_pyflink.udf)
udtf = _for_tables(_pyflink.udtf)
udaf = _for_tables(_pyflink.udaf)
