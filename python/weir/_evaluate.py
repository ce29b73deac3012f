"""Applies a function to a batch of arguments, and finds the rows for which it fails."""

from __future__ import annotations

import importlib
import itertools
import reprlib
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from weir._bundle import Refused, explain
from weir._columns import NUMBERS, arrow_type, copier, sql_type, to_arguments, to_column, to_values, zone_named
from weir._row import AnyRow, Row
from weir._sql_types import ANY, SqlType, parse_argument
from weir.functions import Function

# Why rows have failed, by their index.
Failures = dict[int, str]
_ONE_ROW = (tuple, str, bytes, dict, AnyRow)
_NULLABLE = {pa.bool_(): "boolean", pa.int8(): "Int8", pa.int16(): "Int16", pa.int32(): "Int32", pa.int64(): "Int64"}


@dataclass
class Results:
    """The results of the rows that have not failed."""

    columns: list[pa.Array]
    # Of a table function: how many results each row has.
    counts: list[int] | None
    failures: Failures


class Evaluator:
    """Evaluates one function. Raises what is no fault of a row, as `_check_cause` tells."""

    def __init__(self, function: Function[..., Any], zone: str | None = None, types: Sequence[str] = ()) -> None:
        """The instants of the arguments whose `types` are given arrive in `zone`."""
        self.function = function
        self.signature = function.signature
        self.result = self.signature.result.in_zone(zone)
        self.copy = copier(self.result)
        self._zoned = {
            index: parse_argument(name).in_zone(zone) for index, name in enumerate(types) if "TIMESTAMP_LTZ" in name
        }
        # Lazy imports would otherwise count against the timeout of the first row.
        importlib.import_module("pandas" if function.func_type == "pandas" else "pyarrow.compute")
        pa.array([0]).filter([True])

    def evaluate(self, batch: pa.RecordBatch) -> Results:
        failures: Failures = {}
        call = self._per_row if self.function.func_type == "general" else self._per_batch

        def attempt(start: int, end: int) -> list[Any] | pa.Array:
            values, failed = call(batch.slice(start, end - start))
            failures.update((start + row, reason) for row, reason in failed.items())
            # The function may use the memory of a column again for the next piece.
            return values if isinstance(values, list) or end - start == batch.num_rows else pa.concat_arrays([values])

        def give_up(row: int, error: BaseException) -> list[Any]:
            failures[row] = str(error) if isinstance(error, _Misfit) else f"raised {explain(error)}"
            return [None]

        pieces = _bisect(0, batch.num_rows, attempt, give_up)
        if self.function.is_table:
            return self._table(list(itertools.chain.from_iterable(pieces)), failures)
        columns, start = [], 0
        for piece in pieces:
            if isinstance(piece, list):
                piece, misfits = _convert(self.result, piece)
                failures.update((start + row, reason) for row, reason in misfits.items())
            columns.append(piece)
            start += len(piece)
        column = _concat(columns)
        if failures:
            column = column.filter([row not in failures for row in range(batch.num_rows)])
        return Results([column], None, failures)

    def _types(self, batch: pa.RecordBatch) -> list[SqlType]:
        declared = self.signature.parameters
        types = (self._zoned.get(index, declared[min(index, len(declared) - 1)]) for index in range(batch.num_columns))
        pairs, is_for_pyflink = zip(types, batch.schema.types, strict=True), self.function.is_for_pyflink
        found = [sql_type(given, all_maps=is_for_pyflink) if of is ANY else of for of, given in pairs]
        return [of.with_rows(Row) if of.parts and is_for_pyflink else of for of in found]

    def _per_row(self, batch: pa.RecordBatch) -> tuple[list[Any], Failures]:
        """Calls the function once for each row."""
        try:
            columns = list(map(to_arguments, self._types(batch), batch.columns))
        except (OverflowError, ValueError) as error:
            raise _Misfit(f"cannot take an argument, which has no value in Python: {error}") from None
        count, function = batch.num_rows, self.function.func
        calls = map(function, *columns) if columns else itertools.starmap(function, itertools.repeat((), count))
        if self.function.is_table:
            calls = map(self._rows, calls)
        elif self.copy:
            calls = map(self.copy, calls)
        values: list[Any] = []
        failures: Failures = {}
        while len(values) < count:
            # The loop over the rows runs in C. It keeps the values before an exception, and can go on after it.
            try:
                values.extend(calls)
                if len(values) == count:
                    break
                failures[len(values)] = "raised StopIteration"
            except BaseException as error:
                _check_cause(error)
                failures[len(values)] = f"raised {explain(error)}"
            values.append(None)
        return values, failures

    def _columns(self, batch: pa.RecordBatch) -> list[Any]:
        """The arguments of a function per batch."""
        types = self._types(batch)
        columns = [
            column.view(pa.timestamp("us")) if of.kind == "TIMESTAMP" else column
            for of, column in zip(types, batch.columns, strict=True)
        ]
        if self.function.func_type != "pandas":
            return columns
        return list(map(_series_of_pyflink if self.function.is_for_pyflink else _series, types, columns))

    def _per_batch(self, batch: pa.RecordBatch) -> tuple[list[Any] | pa.Array, Failures]:
        """Calls the function once. Returns a column if that has the right type, and else the values."""
        is_pandas = self.function.func_type == "pandas"
        result = self.function.func(*self._columns(batch))
        if isinstance(result, str | bytes | Mapping) or not hasattr(result, "__len__"):
            raise _Misfit(f"returned {reprlib.repr(result)}, and not a column")
        if len(result) != batch.num_rows:
            raise _Misfit(f"returned {len(result)} values for {batch.num_rows} rows")
        if is_pandas and hasattr(result, "columns"):
            result = _frame_rows(self.result, result)
        elif not isinstance(result, list | pa.Array | pa.ChunkedArray):
            result = _inferred(result, is_pandas)
        if isinstance(result, pa.ChunkedArray):
            result = result.combine_chunks()
        if self.function.is_table:
            return list(map(self._rows, result if isinstance(result, list) else result.to_pylist())), {}
        if isinstance(result, list):
            return list(map(self.copy, result) if self.copy else result), {}
        return _cast(self.result, result), {}

    def _rows(self, returned: Any) -> list[Any]:
        """The rows that a table function has returned. As in PyFlink, a tuple or a plain value is one row."""
        if returned is None:
            return []
        is_one = isinstance(returned, _ONE_ROW) or not isinstance(returned, Iterable)
        rows: Iterable[Any] = [returned] if is_one else returned
        if self.function.is_for_pyflink and self.result.kind != "ROW":
            rows = (row[0] if isinstance(row, AnyRow) and len(row) == 1 else row for row in rows)
        if not self.copy:
            return list(rows)
        return list(map(self.copy, rows if self.result.parts else map(_unwrapped, rows)))

    def _table(self, lists: list[list[Any] | None], failures: Failures) -> Results:
        of = self.result
        counts = [len(rows) if rows else 0 for rows in lists]
        rows = list(itertools.chain.from_iterable(filter(None, lists)))
        if not of.parts:
            rows = [row[0] if isinstance(row, tuple) and len(row) == 1 else row for row in rows]
        column, misfits = _convert(of, rows)
        if misfits:
            owners = [owner for owner, count in enumerate(counts) for _ in range(count)]
            for index, reason in misfits.items():
                failures.setdefault(owners[index], reason)
                counts[owners[index]] = 0
            column = column.filter([owner not in failures for owner in owners])
        return Results(column.flatten() if of.kind == "ROW" else [column], counts, failures)


class _Misfit(Exception):
    """An argument or a result is wrong. A traceback would show nothing of the user's."""


def _check_cause(error: BaseException) -> None:
    """Raises `Refused` for a fault of the set-up, and a `MemoryError` again: a new process may have enough."""
    if isinstance(error, MemoryError | Refused):
        raise error
    for cause in (error,) if error.__cause__ is None else (error, error.__cause__):
        codes = ((frame.f_code, frame.f_globals) for frame, _ in traceback.walk_tb(cause.__traceback__))
        if (
            isinstance(cause, ImportError)
            or (isinstance(cause, SyntaxError) and str(cause.filename).endswith(".py"))
            or any(code.co_name == "<module>" and code.co_filename == names.get("__file__") for code, names in codes)
        ):
            advice = f"Name a module of your own in python.files, or install the library for {sys.executable}"
            raise Refused(f"an import failed: {explain(error)}\n{advice}")
        # One without a number was not raised by the system, and may be the function's verdict on a row.
        if isinstance(cause, PermissionError) and cause.errno:
            raise Refused(f"the worker's user lacks a right: {explain(error)}")


def _bisect(
    start: int, end: int, attempt: Callable[[int, int], Any], give_up: Callable[[int, BaseException], Any]
) -> list[Any]:
    """The results of `attempt` on pieces of a range. A piece that raises is halved, down to one row."""
    try:
        return [attempt(start, end)]
    except BaseException as error:
        _check_cause(error)
        if end - start <= 1:
            return [give_up(start, error)]
    middle = (start + end) // 2
    return _bisect(start, middle, attempt, give_up) + _bisect(middle, end, attempt, give_up)


def _convert(of: SqlType, values: list[Any]) -> tuple[pa.Array, Failures]:
    """A column, with null for each value that does not fit."""
    misfits: Failures = {}

    def attempt(start: int, end: int) -> pa.Array:
        return to_column(of, values if end - start == len(values) else values[start:end])

    def give_up(row: int, error: BaseException) -> pa.Array:
        try:
            shown = reprlib.repr(values[row])
        except ValueError:
            shown = "a number with thousands of digits"
        misfits[row] = f"returned {shown}, which does not fit {of}: {str(error)[:200]}"
        return to_column(of, [None])

    return _concat(_bisect(0, len(values), attempt, give_up)), misfits


def _concat(columns: list[pa.Array]) -> pa.Array:
    return columns[0] if len(columns) == 1 else pa.concat_arrays(columns)


def _unwrapped(row: Any) -> Any:
    return row[0] if isinstance(row, tuple) and len(row) == 1 else row


def _series(of: SqlType, column: pa.Array) -> Any:
    """By default, a null in another row turns integers into floats, which lose digits, and truths into objects."""
    pandas = importlib.import_module("pandas")
    if of.parts:
        return pandas.Series(to_values(of, column), dtype=object)
    if of.zone:
        return column.to_pandas().dt.tz_convert(zone_named(of.zone))
    if column.null_count and (nullable := _NULLABLE.get(column.type)):
        return column.to_pandas(types_mapper=lambda _: pandas.api.types.pandas_dtype(nullable))
    return column.to_pandas()


def _series_of_pyflink(of: SqlType, column: pa.Array) -> Any:
    """Its arrays are those of NumPy. Each is converted alone, so that a null in another row changes no dtype."""
    if of.kind != "ARRAY":
        return _series(of, column)
    arrays = (row.values if row.is_valid else None for row in column)
    cells = [None if items is None else _array(of.parts[0], items) for items in arrays]
    return importlib.import_module("pandas").Series(cells, dtype=object)


def _array(of: SqlType, items: pa.Array) -> Any:
    if of.kind == "ARRAY":
        return _series_of_pyflink(of, items).to_numpy(copy=True)
    if pa.types.is_floating(items.type) or (items.type in _NULLABLE and not items.null_count):
        return items.to_numpy(zero_copy_only=False, writable=True)
    return importlib.import_module("numpy").fromiter(to_values(of, items), object)


def _frame_rows(of: SqlType, frame: Any) -> list[Any]:
    """The rows of a data frame. Its columns count by their order if none has the name of a field."""
    inferred = (_inferred(series, True) for _, series in frame.items())
    rows = zip(*(column if isinstance(column, list) else column.to_pylist() for column in inferred), strict=True)
    if set(frame.columns).isdisjoint(of.names) or not frame.columns.is_unique:
        return list(rows)
    return [dict(zip(frame.columns, row, strict=True)) for row in rows]


def _inferred(result: Any, is_pandas: bool) -> pa.Array | list[Any]:
    """A column of pandas or NumPy in Arrow. In pandas, NaN means null."""
    if is_pandas and getattr(result, "dtype", None) == "object" and hasattr(result, "isna"):
        # Inference would depend on the other values in the batch.
        return [None if is_null else value for value, is_null in zip(result, result.isna(), strict=True)]
    return list(result) if getattr(result, "ndim", 1) > 1 else pa.array(result, from_pandas=is_pandas)


def _cast(of: SqlType, column: pa.Array) -> pa.Array | list[Any]:
    """The column in the result's type if Arrow converts it as `to_column` would, and else its values."""
    target, given = arrow_type(of), column.type
    if of.kind in NUMBERS:
        is_alike = pa.types.is_integer(given) or (pa.types.is_floating(given) and of.kind != "FLOAT") or given == target
    elif of.kind in ("TIME", "TIMESTAMP", "TIMESTAMP_LTZ"):
        is_alike = given.id == target.id and of.numbers[0] >= 6 and not of.zone
    else:
        is_alike = (given == target and not of.parts) or (of.kind == "STRING" and pa.types.is_large_string(given))
    try:
        return column.cast(target) if is_alike else column.to_pylist()
    except pa.ArrowInvalid:
        return column.to_pylist()
