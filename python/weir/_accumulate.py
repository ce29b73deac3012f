"""Applies an aggregate to a batch of groups. `AggregateCallee` in `crates/connector-api` describes the columns."""

from __future__ import annotations

import datetime
import itertools
import numbers
import pickle
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from weir._bundle import explain
from weir._columns import arrow_type, to_arguments
from weir._evaluate import Evaluator, Results, _check_cause, _convert, _Misfit
from weir.aggregates import Aggregate

# Every supported Python reads it, so a savepoint can move between them.
_PROTOCOL = 5
_FIXED = (numbers.Number, str, bytes, frozenset, datetime.date, datetime.time, datetime.timedelta, type(None))


class Accumulator(Evaluator):
    """Evaluates one aggregate. It keeps nothing between two batches, and one failure fails all groups of a batch."""

    function: Aggregate

    def evaluate(self, batch: pa.RecordBatch) -> Results:
        count, wants_value = batch.num_rows, batch[3][0].as_py()
        states, values = pa.nulls(count, pa.binary()), pa.nulls(count, arrow_type(self.result))
        try:
            accumulators = self._folded(batch) if self.function.func_type == "general" else _gathered(batch)
            if wants_value:
                values, misfits = _convert(self.result, [self._value(of) for of in accumulators])
                if misfits:
                    raise _Misfit(misfits.popitem()[1])
            else:
                states = pa.array([_pickled(of) for of in accumulators], pa.binary())
        except BaseException as error:
            _check_cause(error)
            reason = str(error) if isinstance(error, _Misfit) else f"raised {explain(error)}"
            return Results([states[:0], values[:0]], None, dict.fromkeys(range(count), "") | {count - 1: reason})
        return Results([states, values], None, {})

    def _folded(self, batch: pa.RecordBatch) -> Iterator[Any]:
        steps, arguments = self.function.steps, _arguments(batch[1].flatten())
        columns = list(map(to_arguments, self._types(arguments), arguments.columns))
        rows = zip(*columns, strict=True) if columns else itertools.repeat(())
        changes = zip(batch[2].flatten().to_pylist(), rows, strict=False)
        for parts, count in zip(batch[0].to_pylist(), batch[1].value_lengths().to_pylist(), strict=True):
            accumulator, *others = [_unpickled(part) for part in parts] or [self._new()]
            if others:
                merged = steps.merge(accumulator, others)
                if merged is not accumulator and type(merged) is type(accumulator):
                    raise _Misfit("returned a new accumulator from `merge`: change the first one in place")
            for is_retraction, row in itertools.islice(changes, count):
                (steps.retract if is_retraction else steps.accumulate)(accumulator, *row)
            yield accumulator

    def _new(self) -> Any:
        accumulator = self.function.steps.create_accumulator()
        if _is_fixed(accumulator):
            raise _Misfit(f"has the accumulator {accumulator!r}, which `accumulate` cannot change: use a list")
        return accumulator

    def _value(self, accumulator: Any) -> Any:
        if self.function.func_type == "general":
            value = self.function.steps.get_value(accumulator)
        elif len(accumulator):
            value = self.function(*self._columns(_arguments(accumulator)))
            if isinstance(value, pa.Scalar):
                value = value.as_py()
            elif self.function.func_type == "pandas" and isinstance(value, numbers.Real) and value != value:  # noqa: PLR0124
                value = None
        else:
            value = None
        return self.copy(value) if self.copy else value


def _gathered(batch: pa.RecordBatch) -> Iterator[Any]:
    """The accumulator of a function that takes columns is the array of its rows."""
    for parts, rows in zip(batch[0].to_pylist(), batch[1], strict=True):
        arrays = [array for array in (*map(_unpickled, parts), rows.values) if len(array)]
        yield pa.concat_arrays(arrays) if arrays else []


def _arguments(rows: pa.Array) -> pa.RecordBatch:
    """A call without arguments has another value in place of their row."""
    return pa.RecordBatch.from_struct_array(rows) if pa.types.is_struct(rows.type) else pa.record_batch([], [])


def _is_fixed(value: Any) -> bool:
    return all(map(_is_fixed, value)) if isinstance(value, tuple) else isinstance(value, _FIXED)


def _pickled(accumulator: Any) -> bytes:
    try:
        return pickle.dumps(accumulator, _PROTOCOL)
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        advice = "keep no lambdas, local classes or open files in it"
        raise _Misfit(f"has an accumulator that cannot be pickled ({error}): {advice}") from None


def _unpickled(stored: bytes) -> Any:
    try:
        return pickle.loads(stored)
    except (AttributeError, ImportError) as error:
        raise _Misfit(f"cannot read a stored accumulator ({error}): keep its classes under their old names") from None
