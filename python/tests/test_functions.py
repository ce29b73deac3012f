"""Signatures, conversions and failures of functions, without a process. A test of `crates/python` runs these."""

import dataclasses
import datetime as dt
import io
import os
import sys
import tempfile
import unittest.mock
import zipfile
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Annotated, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from weir import ScalarFunction, _bundle, udf, udtf
from weir._columns import arrow_type, to_column, to_values
from weir._evaluate import Evaluator
from weir._sql_types import parse


class Stop(NamedTuple):
    city: str
    minutes: Annotated[int, "INT"]


@dataclasses.dataclass
class Point:
    x: float
    y: float | None


def evaluate(function, *columns):
    results = Evaluator(function).evaluate(pa.record_batch(list(columns), names=list("abc"[: len(columns)])))
    return [column.to_pylist() for column in results.columns], results.counts, results.failures


def types(function):
    signature = _bundle.signature(function)
    return signature["parameters"], [f"{of['name']} {of['type']}" for of in signature["results"]]


class Signatures(unittest.TestCase):
    def test_annotations_give_the_types(self):
        @udf
        def f(a: int, b: "str | None", c: list[Point], d: dict[str, dt.datetime], e, *f: Decimal) -> Stop: ...

        parameters = ["BIGINT", "STRING", "ARRAY<ROW<`x` DOUBLE, `y` DOUBLE>>", "MAP<STRING, TIMESTAMP(6)>", "ANY"]
        self.assertEqual(types(f), ([*parameters, "DECIMAL(38, 18)"], ["f0 ROW<`city` STRING, `minutes` INT>"]))
        self.assertEqual((f.signature.required_count, f.signature.is_variadic), (5, True))

    def test_annotation_may_name_what_only_type_checkers_import(self):
        annotation = "Unimported" if sys.version_info >= (3, 14) else "'Unimported'"
        names = {}
        exec(f"def f(a: {annotation}, b: int) -> int: ...", names)  # noqa: S102
        self.assertEqual(types(udf(names["f"])), (["ANY", "BIGINT"], ["f0 BIGINT"]))

    def test_annotation_that_only_type_checkers_can_evaluate_takes_any_value(self):
        @dataclasses.dataclass
        class Parcel:
            weight: "Unimported"  # noqa: F821

        def f(a: "os.unimported.Name", b: "Decimal[int]", c: Parcel) -> int: ...

        self.assertEqual(types(udf(f)), (["ANY", "ANY", "ANY"], ["f0 BIGINT"]))

    def test_names_win_over_annotations(self):
        def f(a: int) -> int: ...

        self.assertEqual(types(udf(f, "varchar(9)", "decimal(5)")), (["STRING"], ["f0 DECIMAL(5, 0)"]))

    def test_table_function_has_a_column_for_each_field(self):
        def stops(route: str) -> Iterator[Stop]: ...

        self.assertEqual(types(udtf(stops))[1], ["city STRING", "minutes INT"])
        self.assertEqual(types(udtf(stops, result_types=["DATE", "INT"]))[1], ["f0 DATE", "f1 INT"])

    def test_class_is_called_by_its_eval(self):
        class Twice(ScalarFunction):
            def eval(self, x: int) -> int:
                return 2 * x

        self.assertEqual((types(udf(Twice())), udf(Twice())(4)), ((["BIGINT"], ["f0 BIGINT"]), 8))

    def test_methods_of_a_class_from_pyflink_are_not_silently_ignored(self):
        class Dice(ScalarFunction):
            def eval(self) -> int: ...
            def close(self): ...
            def is_deterministic(self):
                return False

        with self.assertWarnsRegex(UserWarning, "never calls Dice.close"):
            self.assertFalse(_bundle.signature(udf(Dice()))["deterministic"])

    def test_mistakes_are_named(self):
        for name in ["", "BIGNT", "INT(3)", "ARRAY<INT", "MAP<INT>", "ROW<a INT, a INT>", "DECIMAL(39)", "INT INT"]:
            self.assertRaisesRegex(TypeError, "cannot read the SQL type", parse, name)
        self.assertRaisesRegex(_bundle.Refused, "give result_type=", types, udf(lambda x: x))
        self.assertRaisesRegex(_bundle.Refused, "2 input_types", types, udf(lambda x: x, ["INT", "INT"], "INT"))


class Columns(unittest.TestCase):
    def test_values_come_back_as_they_were(self):
        cases = {
            "BOOLEAN": [True, False],
            "TINYINT": [-128, 127],
            "BIGINT": [-(2**63), 2**63 - 1],
            "DOUBLE": [0.1, float("inf")],
            "DECIMAL(38, 18)": [Decimal("12345678901234567890.123456789012345678")],
            "STRING": ["", "Łódź\0"],
            "BYTES": [b"\xff"],
            "DATE": [dt.date(1, 1, 1)],
            "TIME(6)": [dt.time(23, 59, 59, 1)],
            "TIMESTAMP": [dt.datetime(1969, 12, 31, 23, 59, 59, 999999), dt.datetime(9999, 12, 31)],
            "TIMESTAMP_LTZ": [dt.datetime(2024, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=2)))],
            "ARRAY<ARRAY<INT>>": [[], [[1, None], None]],
            "MAP<STRING, TIMESTAMP>": [{}, {"a": dt.datetime(2024, 1, 1), "b": None}],
            "MAP<INT, STRING>": [{1: "a"}],
            "ROW<a INT, `b c` ROW<d STRING>>": [(1, ("x",)), (None, None)],
        }
        for name, values in cases.items():
            with self.subTest(name):
                column = to_column(parse(name), [None, *values, None])
                column.validate(full=True)
                self.assertEqual(column.type, arrow_type(parse(name)))
                self.assertEqual(to_values(parse(name), column.slice(1)), [*values, None])

    def test_values_take_the_precision_of_their_type(self):
        def stored(name, value):
            return to_values(parse(name), to_column(parse(name), [value]))[0]

        self.assertEqual(stored("DECIMAL(4, 2)", Decimal("1.005")), Decimal("1.01"))
        self.assertEqual(stored("TIMESTAMP(3)", dt.datetime(2024, 1, 1, microsecond=1999)).microsecond, 1000)
        self.assertEqual(stored("INT", 2.0), 2)
        self.assertEqual(stored("DECIMAL(2, 0)", Decimal("0E+5")), 0)

    def test_fields_go_by_their_names(self):
        of = parse("ROW<y DOUBLE, x DOUBLE>")
        named = NamedTuple("Named", [("x", float), ("y", float)])  # noqa: UP014
        rows = to_values(of, to_column(of, [named(1, 2), Point(1, 2), {"x": 1, "y": 2}, (2, 1)]))
        self.assertEqual([(row.x, row["x"], row[1]) for row in rows], [(1, 1, 1)] * 4)

    def test_value_that_does_not_fit_fails_only_its_row(self):
        cases = [
            ("INT", 1, [1.5, 2**31, "1", float("nan"), 10**5000]),
            ("FLOAT", 0.5, [1e300, "1"]),
            ("BOOLEAN", True, [1]),
            ("STRING", "a", [1, "\ud800"]),
            ("DECIMAL(3, 1)", Decimal("1.5"), [Decimal("99.96"), float("nan"), "1"]),
            ("DATE", dt.date(2024, 1, 1), [5, dt.datetime(2024, 1, 1, 12)]),
            ("ARRAY<STRING>", ["a"], ["abc", {"a": 1}, [1]]),
            ("ROW<a INT>", {"a": 1}, [(1, 2), {"b": 1}]),
        ]
        for name, good, wrong in cases:
            with self.subTest(name):
                values = [good, *wrong, None, good]
                columns, _, failures = evaluate(udf(values.__getitem__, "INT", name), pa.array(range(len(values))))
                self.assertEqual(columns, [[good, None, good]])
                self.assertEqual(sorted(failures), list(range(1, len(wrong) + 1)))
                self.assertIn("does not fit", failures[1])


class Evaluation(unittest.TestCase):
    def test_each_row_is_called_once_whatever_is_raised(self):
        calls = []

        @udf
        def f(x: int) -> int:
            calls.append(x)
            if error := {1: ValueError("one"), 2: StopIteration(), 3: SystemExit(3), 5: StopIteration()}.get(x):
                raise error
            return x

        columns, _, failures = evaluate(f, pa.array(range(6)))
        self.assertEqual((columns, calls, sorted(failures)), ([[0, 4]], list(range(6)), [1, 2, 3, 5]))
        self.assertRegex(failures[1], r'^raised ValueError: one\nTraceback .*\n  File ".*test_functions.py", .* in f\n')

    def test_argument_without_a_value_in_python_fails_its_row(self):
        times = pa.array([0, 2**62, 0], pa.timestamp("us", "UTC"))
        columns, _, failures = evaluate(udf(lambda time: time.year, result_type="INT"), times)
        self.assertEqual((columns, list(failures)), ([[1970, 1970]], [1]))

    def test_rows_become_their_classes(self):
        @udf
        def f(point: Point, other) -> Point:
            return Point(point.x + other.x, point.y)

        points = pa.array([{"x": 1.0, "y": 2.0}])
        self.assertEqual(evaluate(f, points, points)[0], [[{"x": 2.0, "y": 2.0}]])

    def test_table_function_loses_all_results_of_a_failed_row(self):
        @udtf(result_types=["INT", "STRING"])
        def f(n):
            for index in range(n):
                yield index, (index if (n, index) == (3, 2) else "x")
                assert n != 4

        columns, counts, failures = evaluate(f, pa.array([2, 3, 0, 4, 1]))
        self.assertEqual((columns, counts, sorted(failures)), ([[0, 1, 0], ["x"] * 3], [2, 0, 0, 0, 1], [1, 3]))
        self.assertEqual(evaluate(f, pa.array([0]))[:2], ([[], []], [0]))

    def test_batch_is_halved_to_find_the_row(self):
        sizes = []

        @udf(result_type="INT", func_type="arrow")
        def f(x):
            sizes.append(len(x))
            return pc.divide(2**31, x)

        columns, _, failures = evaluate(f, pa.array([2] * 61 + [0, 1, None]))
        self.assertEqual((columns, sizes[0], len(sizes)), ([[2**30] * 61 + [None]], 64, 13))
        self.assertIn("divide by zero", failures[61])
        self.assertIn("returned 2147483648, which does not fit INT", failures[62])

    def test_batch_must_keep_its_length(self):
        columns, _, failures = evaluate(udf(pc.drop_null, "BIGINT", "INT", func_type="arrow"), pa.array([1, None, 3]))
        self.assertEqual((columns, failures), ([[1, 3]], {1: "returned 0 values for 1 rows"}))

    def test_table_function_of_batches_returns_lists(self):
        f = udtf(lambda text: pc.split_pattern(text, " "), result_types="STRING", func_type="arrow")
        self.assertEqual(evaluate(f, pa.array(["a b", None, "c"])), ([["a", "b", "c"]], [2, 0, 1], {}))

    def test_result_keeps_the_value_that_it_had_when_it_was_returned(self):
        items, raw, point, entries = [0], bytearray(1), Point(0, None), {}

        def changed(value, n):
            items[0] = raw[0] = point.x = entries["n"] = n
            return value

        for name, value, expected in [
            ("ARRAY<INT>", items, lambda n: [n]),
            ("BYTES", raw, lambda n: bytes([n])),
            ("MAP<STRING, INT>", entries, lambda n: [{"key": "n", "value": n}]),
            ("ARRAY<ROW<n INT>>", [entries], lambda n: [{"n": n}]),
            ("ARRAY<ROW<a ARRAY<INT>, p ROW<x INT>>>", [(items, point)], lambda n: [{"a": [n], "p": {"x": n}}]),
        ]:
            with self.subTest(name):
                scalar = udf(lambda n, value=value: changed(value, n), "INT", name)
                table = udtf(lambda _, value=value: (changed(value, n) for n in (1, 2)), "INT", name)
                self.assertEqual(evaluate(scalar, pa.array([1, 2]))[0], [[expected(1), expected(2)]])
                self.assertEqual(evaluate(table, pa.array([0]))[0], [[expected(1), expected(2)]])

    def test_pieces_of_a_batch_may_share_their_memory(self):
        memory = bytearray(4)

        @udf(result_type="TINYINT", func_type="arrow")
        def f(x):
            memory[: len(x)] = bytes(x.to_pylist())
            return pa.Array.from_buffers(pa.int8(), len(x), [None, pa.py_buffer(memory)])

        self.assertEqual(evaluate(f, pa.array([1, 2, -1, 4]))[0], [[1, 2, 4]])

    def test_instants_arrive_in_the_zone_where_their_types_are_given(self):
        f = udf(lambda at, plain, row: f"{at} {plain} {row.at}", result_type="STRING")
        times = pa.array([0, None], pa.timestamp("us", "UTC"))
        batch = pa.record_batch([times, times, pa.StructArray.from_arrays([times], ["at"])], names=list("abc"))
        given = ["TIMESTAMP_LTZ(3)", "TIMESTAMP(3)", "ROW<at TIMESTAMP_LTZ(3)>"]
        for zone, local in [("Asia/Shanghai", "1970-01-01 08:00:00+08:00"), (None, "1970-01-01 00:00:00+00:00")]:
            (column,) = Evaluator(f, zone, given).evaluate(batch).columns
            self.assertEqual(column.to_pylist(), [f"{local} 1970-01-01 00:00:00 {local}", "None None None"])

    def test_instants_arrive_in_the_zone_within_types_that_python_lacks(self):
        at = pa.array([0], pa.timestamp("us", "UTC"))
        row = pa.StructArray.from_arrays([at, pa.array([1])], ["at", "n"])

        def counts(items):
            return pa.ListArray.from_arrays([0, 1], pa.StructArray.from_arrays([items, [2]], ["key", "value"]))

        for name, column, find in [
            ("MULTISET<TIMESTAMP_LTZ(3)>", counts(at), lambda items: min(items.keys())),
            ("MULTISET<ROW<at TIMESTAMP_LTZ(3), n BIGINT>>", counts(row), lambda entries: entries[0].key.at),
            ("STRUCTURED<'a.B''>`', at TIMESTAMP_LTZ(3), n BIGINT>", row, lambda row: row.at),
            ("ROW<at TIMESTAMP_LTZ(3), n INTERVAL DAY TO SECOND>", row, lambda row: row.at),
            ("ROW<at TIMESTAMP_LTZ(3), नाम VARIANT>", row, lambda row: row.at),
        ]:
            with self.subTest(name):
                f = udf(lambda value: str(find(value)), result_type="STRING")  # noqa: B023
                results = Evaluator(f, "Asia/Shanghai", [name]).evaluate(pa.record_batch([column], names=["a"]))
                self.assertEqual(results.columns[0].to_pylist(), ["1970-01-01 08:00:00+08:00"])

    def test_local_time_becomes_an_instant_of_its_zone(self):
        def minutes(zone, *times):
            f = udf(lambda n: [times[n]], "INT", "ARRAY<TIMESTAMP_LTZ>")
            results = Evaluator(f, zone).evaluate(pa.record_batch([pa.array(range(len(times)))], names=["n"]))
            return [f"{time:%H:%M}" for time in results.columns[0].flatten().to_pylist()], list(results.failures)

        noon = dt.datetime(2025, 10, 26, 12)
        self.assertEqual(minutes(None, noon), (["12:00"], []))
        self.assertEqual(minutes("GMT+05:30", noon, noon.replace(tzinfo=dt.timezone.utc)), (["06:30", "12:00"], []))
        repeated, skipped = noon.replace(hour=2), dt.datetime(2025, 3, 30, 2, 30)
        self.assertEqual(
            minutes("Europe/Paris", noon, repeated, repeated.replace(fold=1), skipped),
            (["11:00", "00:00", "01:00", "01:30"], []),
        )
        self.assertRaisesRegex(_bundle.Refused, "tzdata", minutes, "Mars/Gale", noon)


class Bundles(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)

    def write(self, name, content=b""):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_bytes(content)
        return str(self.root / name)

    def test_hidden_files_stay_behind_and_times_do_not_count(self):
        for name in ["code/a.py", "code/data/b.csv", "code/.env", "code/__pycache__/a.pyc", "lib/__init__.py"]:
            self.write(name)
        paths = [str(self.root / "code"), str(self.root / "lib"), self.write("other/c.py")]
        packed = _bundle.pack(paths)
        names = zipfile.ZipFile(io.BytesIO(packed)).namelist()
        self.assertEqual(names, ["a.py", "c.py", "data/b.csv", "lib/__init__.py"])
        os.utime(self.root / "code/a.py", (0, 0))
        self.assertEqual(_bundle.pack(["", *paths[::-1]]), packed)
        self.assertEqual(_bundle.pack([self.write("all.zip", packed)]), packed)

    def test_failed_import_says_what_to_do(self):
        self.write("lonely.py", b"import its_sibling")
        with unittest.mock.patch("sys.path", [str(self.root), *sys.path]):
            for name, advice in [("lonely", "python.files"), ("os", "rename yours")]:
                self.assertRaisesRegex(_bundle.Refused, advice, _bundle.load, f"{name}.f")

    def test_fault_of_the_set_up_is_no_fault_of_a_row(self):
        def run(statement, func_type="general"):
            return evaluate(udf(lambda _: exec(statement), "INT", "INT", func_type=func_type), pa.array([1]))  # noqa: S102

        self.write("unreadable.py", b"def")
        self.write("native.py", b"raise OSError('no shared library')")
        faults = ["import not_installed", "import unreadable", "import native", "raise PermissionError(13, 'denied')"]
        with unittest.mock.patch("sys.path", [str(self.root), *sys.path]):
            for statement in [*faults, "raise RuntimeError from ImportError()"]:
                self.assertRaises(_bundle.Refused, run, statement)
                self.assertRaises(_bundle.Refused, run, statement, "arrow")
        for statement in ["1 +", "1 / 0", "raise PermissionError('not a customer')"]:
            self.assertEqual(list(run(statement)[2]), [0])

    def test_installed_package_has_a_hash_of_its_own(self):
        self.write("fleet/tolls.py", b"from weir import udf; f = udf(abs, 'INT', 'INT')")
        with unittest.mock.patch("sys.path", [str(self.root / "job"), str(self.root), *sys.path]):
            _bundle.load("fleet.tolls.f")
            before = _bundle.installed_hash("fleet.tolls.f")
            self.write("fleet/rates.py", b"RATE = 2")
            self.assertNotEqual(_bundle.installed_hash("fleet.tolls.f"), before)
            sys.path.pop(0)
            self.assertIsNone(_bundle.installed_hash("fleet.tolls.f"))

    def test_wrong_files_are_refused(self):
        for paths, reason in [
            ([self.write("large.bin", os.urandom(_bundle.PACKED_BYTES_MAX))], "1 MiB when compressed"),
            ([self.write("zeros.bin", bytes(_bundle.UNPACKED_BYTES_MAX + 1))], "16 MiB"),
            ([self.write("a/f.py", b"1"), self.write("b/f.py", b"2")], "two different files 'f.py'"),
            ([str(self.root / "missing.py")], "cannot read '.*missing.py'"),
        ]:
            self.assertRaisesRegex(_bundle.Refused, reason, _bundle.pack, paths)
