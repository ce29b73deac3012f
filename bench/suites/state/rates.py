"""The cases that run a workload to its end in one process."""

import re
import time
from bisect import bisect_left
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import pairwise

from bench.harness.bucket import slow_bucket
from bench.harness.flink import flink_cluster
from bench.harness.process import BenchError
from bench.harness.report import Targets
from bench.harness.session import PEAK, RATE, Session
from bench.harness.sql import Properties, remaining
from bench.harness.weir import INTERVAL, Run, Weir
from bench.suites.memory import peak_targets
from bench.suites.state.workloads import AMPLE_MIB, BACKFILL, GROWING, SPILLING_MIB, Workload

FLINK_HEAP_MIB = 1024
GROWTH_MIB = 8192
WARM_UP_EVENTS = 200_000


class SampledRuns:
    """Runs of one workload, which must all print the same sample of its result."""

    def __init__(self, session: Session, workload: Workload, usual_interval_s: int = 10) -> None:
        self.session = session
        self.workload = workload
        self.settings = {INTERVAL: f"{session.options.interval_s or usual_interval_s} s"}
        self.expected: Counter[str] | None = None

    def checked(self, run: Run) -> Run:
        rows = remaining(run.output, self.workload.key_columns)
        self.expected = self.expected or rows
        if rows != self.expected or not rows.total():
            surplus, missing = sorted(rows - self.expected)[:3], sorted(self.expected - rows)[:3]
            raise BenchError(f"The sample is empty or differs.\nSurplus: {surplus}\nMissing: {missing}")
        # The end of the job may abort one.
        if run.summary and run.summary["checkpoints"]["failed"] > 1:
            raise BenchError("Checkpoints have failed, so the run does not count.")
        return run

    def script(self, settings: Properties | None = None) -> str:
        return self.workload.script(self.settings | (settings or {}))

    def run(self, weir: Weir, settings: Properties | None = None, parallelism: int = 1) -> Run:
        return self.checked(weir.sql(self.script(settings), parallelism))

    def control(self) -> Run:
        """Gets the right sample for a case without a second side."""
        return self.run(replace(self.session.weir(), name="control", memory_mib=AMPLE_MIB), {INTERVAL: "0 s"})


def sampled(session: Session, workload: Workload, usual_interval_s: int = 10) -> SampledRuns:
    return SampledRuns(session, workload.scaled(session.options.size), usual_interval_s)


def in_memory(workload: Workload, session: Session) -> None:
    runs = sampled(session, workload, usual_interval_s=1)
    session.against_baseline(runs.run, runs.workload.events, AMPLE_MIB)


def on_disk(workload: Workload, session: Session) -> None:
    runs = sampled(session, workload)
    session.against_baseline(runs.run, runs.workload.events, SPILLING_MIB)


def against_flink(workload: Workload, session: Session) -> None:
    runs = sampled(session, workload)
    weir = session.weir(SPILLING_MIB)
    flink = session.stack.enter_context(flink_cluster(session.directory, FLINK_HEAP_MIB, weir.memory_mib))
    warm_up = replace(runs.workload, events=min(WARM_UP_EVENTS, runs.workload.events))
    flink.run(warm_up.script(runs.settings, is_flink=True))
    script = runs.workload.script(runs.settings, is_flink=True)
    pairs = session.pairs(partial(runs.run, weir), lambda: runs.checked(flink.run(script)))
    session.compare_runs(pairs, runs.workload.events, "Flink", Targets(3, 8))


def with_ttl(workload: Workload, session: Session) -> None:
    runs = sampled(session, workload)
    run = partial(runs.run, session.weir(SPILLING_MIB))
    pairs = session.pairs(partial(run, {"table.exec.state.ttl": "1 d"}), run)
    session.compare_runs(pairs, runs.workload.events, "no TTL", Targets(0.6, 0.9))


def peak(workload: Workload, session: Session) -> None:
    runs = sampled(session, workload)
    weir = session.weir(SPILLING_MIB)
    assert weir.memory_mib
    control = runs.control()
    spilling = session.repeat(partial(runs.run, weir))
    session.record(PEAK, [run.peak_mib for run in spilling], peak_targets(weir.memory_mib))
    session.compare("CPU-seconds", [(run.cpu_s, control.cpu_s) for run in spilling], "in memory, no checkpoints")


def stall(session: Session) -> None:
    runs = sampled(session, BACKFILL)
    weir = session.weir(SPILLING_MIB)
    script = runs.script({"table.exec.mini-batch.enabled": "true", "table.exec.mini-batch.allow-latency": "20 ms"})

    def longest_gap_s() -> float:
        # When the output first had each of its sizes.
        times: dict[int, float] = {}

        def note_size() -> None:
            times.setdefault(weir.log.stat().st_size, time.monotonic())

        runs.checked(weir.sql(script, 1, note_size))
        note_size()
        # Only rows count, since a warning in the log does not end a stall. A count of 2 is one of the backfill.
        rows = list(re.finditer(rb"\+[IU]\[\d+, (\d+)", weir.log.read_bytes()))
        first = next((index for index, row in enumerate(rows) if row[1] != b"1"), None)
        if not first:
            raise BenchError("The backfill is too short to be timed: raise --size.")
        sizes = sorted(times)
        came = [times[sizes[bisect_left(sizes, row.end())]] for row in rows[first - 1 :]]
        return max(later - earlier for earlier, later in pairwise(came))

    runs.control()
    session.record("Longest gap between results, s", session.repeat(longest_gap_s), Targets(2, 0.2))


def growth(session: Session) -> None:
    small = sampled(session, GROWING)
    large = SampledRuns(session, replace(small.workload, events=10 * small.workload.events))

    def rate(runs: SampledRuns) -> float:
        with slow_bucket(session.directory) as bucket:
            run = runs.run(session.weir(GROWTH_MIB), bucket.settings(), parallelism=2)
        if runs is large and not run.checkpoints:
            raise BenchError("A large run has completed no checkpoint: raise --size, or lower --interval.")
        return runs.workload.events / run.cpu_s

    # Memory that no run has used lately is slow on a virtual machine, so each pair follows a large run.
    small.control()
    large.control()
    pairs = session.repeat(lambda: (rate(small), rate(large))[::-1])
    session.compare(RATE, pairs, "a tenth of the events", Targets(0.35, 0.9))
