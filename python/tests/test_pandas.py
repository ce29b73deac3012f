"""Functions of pandas series. Only `make test-long` installs pandas and runs these."""

import datetime as dt
import unittest

import pandas as pd
import pyarrow as pa
from test_aggregates import call
from test_functions import evaluate

from weir import _pyflink, udaf, udf, udtf
from weir._evaluate import Evaluator


def of_series(function, result_type):
    return udf(function, result_type=result_type, func_type="pandas")


class Pandas(unittest.TestCase):
    def test_nan_is_null_and_a_fraction_is_no_integer(self):
        columns, _, failures = evaluate(of_series(lambda x: x / 2, "INT"), pa.array([2, None, 3, 4]))
        self.assertEqual((columns, list(failures)), ([[1, None, 2]], [2]))

    def test_aggregate_takes_a_series_and_its_nan_is_null(self):
        f = udaf(lambda x: x.median(), result_type="DOUBLE", func_type="pandas")
        self.assertEqual(call(f, ([], [1.0, 9.0, 2.0]), ([], [None]), wants_value=True), [2, None])

    def test_large_integer_beside_a_null_keeps_its_digits(self):
        self.assertEqual(
            evaluate(of_series(lambda x: x + 1, "BIGINT"), pa.array([2**60, None]))[0], [[2**60 + 1, None]]
        )

    def test_null_in_another_row_changes_no_value(self):
        large = 2**60 + 1
        for function, result_type, column, first in [
            (lambda x: x, "ARRAY<BIGINT>", pa.array([[large], [None]]), [large]),
            (lambda x: x, "ROW<a BIGINT>", pa.array([{"a": large}, {"a": None}]), {"a": large}),
            (lambda x: x.astype(str), "STRING", pa.array([1, None], pa.int32()), "1"),
            (lambda x: ~x, "BOOLEAN", pa.array([True, None]), False),
        ]:
            columns, _, failures = evaluate(of_series(function, result_type), column)
            self.assertEqual((columns[0][0], failures), (first, {}))

    def test_nulls_of_pandas_are_null_in_every_type(self):
        for name in ["BIGINT", "DOUBLE", "BOOLEAN", "STRING", "DECIMAL(3)", "DATE", "TIMESTAMP(3)", "ROW<a INT>"]:
            with self.subTest(name):
                plain = udf([pd.NA, pd.NaT].__getitem__, "INT", name)
                nested = udf(lambda _: [pd.NA, pd.NaT], "INT", f"ARRAY<{name}>")
                self.assertEqual(evaluate(plain, pa.array([0, 1]))[0], [[None, None]])
                self.assertEqual(evaluate(nested, pa.array([0]))[0], [[[None, None]]])

    def test_midnight_is_a_date(self):
        f = of_series(lambda day: pd.to_datetime(day) + pd.Timedelta("1D"), "DATE")
        self.assertEqual(evaluate(f, pa.array([dt.date(2024, 2, 28), None]))[0], [[dt.date(2024, 2, 29), None]])

    def test_matrix_is_a_column_of_arrays(self):
        f = of_series(lambda x: x.to_numpy()[:, None] * [1, 2], "ARRAY<INT>")
        self.assertEqual(evaluate(f, pa.array([1, 2]))[0], [[[1, 2], [2, 4]]])

    def test_texts_times_and_arrays_of_numpy(self):
        self.assertEqual(
            evaluate(of_series(lambda s: s.str.upper(), "STRING"), pa.array(["a", None]))[0], [["A", None]]
        )
        self.assertEqual(
            evaluate(of_series(lambda x: x.to_numpy() > 1, "BOOLEAN"), pa.array([1, 2]))[0], [[False, True]]
        )
        times = pa.array([1500, None], pa.timestamp("us", "UTC"))
        later = dt.datetime(1970, 1, 2, microsecond=1000, tzinfo=dt.timezone.utc)
        self.assertEqual(
            evaluate(of_series(lambda t: t + pd.Timedelta("1D"), "TIMESTAMP(3)"), times)[0], [[later, None]]
        )

    def test_data_frame_is_a_column_of_rows(self):
        for function in (lambda x: pd.DataFrame({"b": x * 2, "a": x}), lambda x: pd.concat([x, x * 2], axis=1)):
            columns, _, _ = evaluate(of_series(function, "ROW<a INT, b INT>"), pa.array([1]))
            self.assertEqual(columns, [[{"a": 1, "b": 2}]])

    def test_instants_arrive_in_the_zone_where_their_types_are_given(self):
        hours = Evaluator(of_series(lambda x: x.dt.hour, "INT"), "GMT+05:30", ["TIMESTAMP_LTZ(3)"])
        batch = pa.record_batch([pa.array([0, None], pa.timestamp("us", "UTC"))], names=["at"])
        self.assertEqual(hours.evaluate(batch).columns[0].to_pylist(), [5, None])

    def test_arrays_of_a_pyflink_function_are_those_of_numpy(self):
        twice = _pyflink.udf(lambda x: x.map(lambda a: a * 2, "ignore"), result_type="ARRAY<INT>", func_type="pandas")
        self.assertEqual(evaluate(twice, pa.array([[1, 2], None, []])), ([[[2, 4], None, []]], None, {}))
        same = _pyflink.udf(lambda x: x, result_type="ARRAY<ARRAY<BIGINT>>", func_type="pandas")
        nested = [[[2**53 + 1, None], None, [1]]]
        self.assertEqual(evaluate(same, pa.array(nested)), ([nested], None, {}))

    def test_table_function_returns_lists(self):
        f = udtf(lambda text: text.str.split(), result_types="STRING", func_type="pandas")
        self.assertEqual(evaluate(f, pa.array(["a b", None])), ([["a", "b"]], [2, 0], {}))
