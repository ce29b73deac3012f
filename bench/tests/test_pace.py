"""Which run is measured, and with which checkpoint interval."""

import unittest

from bench.harness.pace import Pace
from bench.harness.process import BenchError
from bench.harness.weir import Run


def ten_seconds(interval_ms: int) -> Run:
    return Run(1, 10, 1, 10_000 // interval_ms, interval_ms=interval_ms)


class Pacing(unittest.TestCase):
    def test_a_run_with_too_few_checkpoints_is_repeated(self) -> None:
        for first_ms in 4000, 6000, 60_000:
            self.assertIn(Pace(first_ms).run(ten_seconds).checkpoints, range(3, 7))

    def test_a_run_with_enough_counts_and_corrects_the_next(self) -> None:
        for first_ms in 100, 2000, 3000:
            pace = Pace(first_ms)
            self.assertEqual(pace.run(ten_seconds).interval_ms, first_ms)
            self.assertIn(pace.run(ten_seconds).checkpoints, (4, 5))

    def test_a_job_that_is_too_short_has_no_figure(self) -> None:
        with self.assertRaisesRegex(BenchError, "has 2 at an interval of 10 ms"):
            Pace(20).run(lambda _: Run(1, 1, 1, 2))
