"""How cases are selected, paired and reported."""

import json
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness.process import BenchError
from bench.harness.report import Figure, Targets, percentile
from bench.harness.session import NO_COSTLIER, Options, Session, selected


class Sessions(unittest.TestCase):
    def setUp(self) -> None:
        self.out = Path(self.enterContext(TemporaryDirectory()))
        self.session = Session("suite", Options(Path("weir"), Path("other"), self.out))

    def test_a_case_is_selected_by_its_name_or_a_part_of_it(self) -> None:
        names = ["nexmark/q1", "nexmark/q11", "generator/q1", "trucks/read"]
        self.assertEqual(selected(names, "q1"), ["nexmark/q1", "generator/q1"])
        self.assertEqual(selected(names, "trucks,nexmark/q11"), ["nexmark/q11", "trucks/read"])
        with self.assertRaisesRegex(BenchError, "no case is named 'q2'"):
            selected(names, "q1,q2")

    def test_the_sides_of_pairs_take_turns_to_begin(self) -> None:
        turns = count(1)
        self.assertEqual(self.session.pairs(lambda: next(turns), lambda: -next(turns)), [(1, -2), (4, -3), (5, -6)])

    def test_a_failed_case_has_no_figure_and_the_next_one_runs(self) -> None:
        def wrong(session: Session) -> None:
            session.record("Rate", [1])
            raise BenchError("A row is lost.")

        self.session.run({"wrong": wrong, "right": lambda session: session.record("Rate", [2])})
        report = json.loads((self.out / "suite.json").read_text())
        self.assertEqual([figure["case"] for figure in report["figures"]], ["right"])
        self.assertEqual(report["failures"], ["wrong. A row is lost."])
        self.assertEqual([path.name for path in self.session.work.iterdir()], ["wrong"])

    def test_the_error_of_a_client_fails_only_its_case(self) -> None:
        def refused(session: Session) -> None:
            raise ConnectionRefusedError

        self.session.run({"refused": refused, "right": lambda session: session.record("Rate", [2])})
        self.assertEqual([figure.case for figure in self.session.report.figures], ["right"])
        [failure] = self.session.report.failures
        self.assertIn("ConnectionRefusedError", failure)

    def test_cases_share_a_server_until_one_needs_another(self) -> None:
        events = []

        @contextmanager
        def server(directory: Path, heap: int) -> Iterator[None]:
            events.append(f"start {heap}")
            yield
            events.append(f"stop {heap}")

        def small(session: Session) -> None:
            session.shared(server, 1)

        self.session.run({"a": small, "b": small, "c": lambda session: session.shared(server, 2)})
        self.assertEqual(events, ["start 1", "stop 1", "start 2", "stop 2"])


class Figures(unittest.TestCase):
    def test_the_verdict_is_on_the_median_of_the_ratios_of_pairs(self) -> None:
        figure = Figure("q0", "Rate", [2, 6, 40], Targets(1.5, 3), "Flink", [1, 6, 5])
        row = "| q0 | Rate | 6 (2 to 40) | Flink: 5 (1 to 6) | 2 (1 to 8) | floor met (1.5, 3) |"
        self.assertEqual(figure.row(), row)

    def test_less_is_better_if_the_goal_is_below_the_floor(self) -> None:
        verdicts = [Targets(1.05, 1).verdict(value).split(" (")[0] for value in (1, 1.05, 1.06)]
        self.assertEqual(verdicts, ["goal met", "floor met", "MISSED"])

    def test_a_ratio_that_misses_its_floor_narrowly_does_not_read_as_the_floor(self) -> None:
        figure = Figure("q0", "CPU-seconds", [1.052], NO_COSTLIER, "baseline", [1])
        self.assertIn("| 1.052 | MISSED (1.05, 1) |", figure.row())

    def test_a_percentile_is_one_of_the_values(self) -> None:
        values = [float(value) for value in range(200, 0, -1)]
        self.assertEqual([percentile(values, 50), percentile(values, 99), percentile([7], 99)], [100, 198, 7])
