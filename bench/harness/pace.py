"""Chooses an engine's checkpoint interval, by the number of its checkpoints and never by its CPU time."""

from collections.abc import Callable
from dataclasses import dataclass

from bench.harness.process import BenchError
from bench.harness.weir import Run

LEAST = 3
WANTED = (4, 5)
ATTEMPTS = 4
# Flink refuses less.
SHORTEST_MS = 10


@dataclass
class Pace:
    """At an equal input rate, engines take equally many checkpoints per record. So each has its own interval."""

    interval_ms: float

    @staticmethod
    def after(warm_up: Run) -> Pace:
        """A fifth of a run. Because of fixed costs, that lasts only about 2.5 times as long as its warm-up."""
        return Pace(warm_up.tasks_s * 1000 / 2)

    def run(self, attempt: Callable[[int], Run]) -> Run:
        """The first run that has enough periodic checkpoints."""
        for _ in range(ATTEMPTS):
            interval_ms = max(SHORTEST_MS, round(self.interval_ms))
            run = attempt(interval_ms)
            if run.checkpoints not in WANTED:
                # On average, half an interval follows the last checkpoint.
                self.interval_ms = interval_ms * (max(run.checkpoints, 1) + 0.5) / max(WANTED)
            if run.checkpoints >= LEAST:
                return run
        raise BenchError(
            f"A run needs {LEAST} periodic checkpoints, and has {run.checkpoints} at an interval of {interval_ms} ms. "
            "Raise --size."
        )
