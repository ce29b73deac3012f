"""The comparison lets equal results pass, and nothing else."""

import unittest

from bench.harness.process import BenchError
from bench.harness.rows import Output, Record, check, compare, table

A, B, C = (b'{"id":1,"price":908.000}', b'{"id":2,"price":0.3}', b'{"id":2,"price":0.301}')


def appended(weir: list[bytes], flink: list[bytes], columns: tuple[str, ...] | None = None) -> int:
    own, other = (table([(None, row) for row in rows], is_updating=False) for rows in (weir, flink))
    return compare(own, other, columns)


def updated(weir: list[Record], flink: list[Record]) -> int:
    return compare(table(weir, is_updating=True), table(flink, is_updating=True))


class Comparison(unittest.TestCase):
    def test_order_and_spelling_do_not_matter(self) -> None:
        respelled = [b'{"price": 0.30000000000000004, "id": 2}', b'{"id":1,"price":9.08E+2}', b'{"id":1,"price":908}']
        self.assertEqual(appended([A, A, B], respelled), 3)

    def test_timestamps_are_compared_by_value(self) -> None:
        def at(*seconds: str) -> list[bytes]:
            return [f'{{"at":"2023-11-14 22:13:{second}"}}'.encode() for second in seconds]

        self.assertEqual(appended(at("20.000", "20.010", "20.100"), at("20", "20.01", "20.1")), 3)
        with self.assertRaises(BenchError):
            appended(at("20.010"), at("20.1"))

    def test_wrong_lost_and_doubled_rows_fail(self) -> None:
        for rows, message in [
            ([A, C], r"(?s)1 only from Weir.*0\.301.*1 only from Flink"),
            ([A, b'{"id":2}'], "1 only from Weir"),
            ([A, b'{"id":"2","price":0.3}'], "1 only from Weir"),
            ([A], "0 only from Weir\n1 only from Flink"),
            ([A, B, B], "Weir has 3 rows and Flink 2"),
            ([A, A], "1 only from Weir"),
            ([], "2 only from Flink"),
        ]:
            with self.subTest(rows), self.assertRaisesRegex(BenchError, message):
                appended(rows, [A, B])

    def test_measured_runs_agree_in_their_counts_and_in_the_rows_that_were_read(self) -> None:
        one, another = (Output(1, table([(None, row)], is_updating=False)) for row in (A, B))
        check(Output(7), Output(7), None, "Flink")
        for weir, flink in (Output(7), Output(8)), (one, Output(8)), (one, another):
            with self.subTest(weir), self.assertRaises(BenchError):
                check(weir, flink, None, "Flink")

    def test_no_rows_at_all_fail(self) -> None:
        with self.assertRaisesRegex(BenchError, "nothing to compare"):
            appended([], [])

    def test_updates_are_folded(self) -> None:
        final: list[Record] = [(b"2", B)]
        self.assertEqual(updated([(b"1", A), (b"2", C), (b"1", None), (b"2", B)], final), 1)
        wrong: list[list[Record]] = [[(b"2", B), (b"2", C)], [(b"1", A), (b"2", B)], [(b"2", B), (b"2", None)]]
        for records in wrong:
            with self.subTest(records), self.assertRaises(BenchError):
                updated(records, final)

    def test_rows_that_tie_may_differ_only_in_other_columns(self) -> None:
        self.assertEqual(appended([A, B], [A, C], ("id",)), 2)
        for rows in [A, A], [A], [A, B, C]:
            with self.subTest(rows), self.assertRaises(BenchError):
                appended(rows, [A, C], ("id",))
