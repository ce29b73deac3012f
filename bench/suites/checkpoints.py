"""Jobs with a checkpoint every second, against the same jobs without any."""

from dataclasses import replace
from functools import partial
from statistics import median

from bench.harness.process import JOBS, BenchError
from bench.harness.report import percentile
from bench.harness.session import Session
from bench.harness.weir import INTERVAL
from bench.suites.jobs import Job, nexmark


def measure(job: Job, session: Session) -> None:
    events = session.scaled(job.events, job.step)
    often, never = (partial(job.run, session.weir(), {"events": events, INTERVAL: time}) for time in ("1 s", "0 s"))
    pairs = session.pairs(often, never)
    completed = [
        checkpoint
        for run, _ in pairs
        for checkpoint in run.summary["checkpoints"]["latest"]
        if checkpoint["is_completed"]
    ]
    if not completed:
        raise BenchError("No run has completed a checkpoint: raise --size.")
    session.compare_runs(pairs, events, "no checkpoints", None)
    session.record("MB of a checkpoint", [median(checkpoint["bytes"] / 1e6 for checkpoint in completed)])
    stalls_ms = [checkpoint["freeze_us"] / 1000 for checkpoint in completed]
    for percent in 50, 99:
        session.record(f"Stall of a task at p{percent}, ms", [percentile(stalls_ms, percent)])


CASES = {
    "q5": partial(measure, replace(nexmark("q5"), events=700_000_000)),
    "q11": partial(measure, replace(nexmark("q11"), events=700_000_000)),
    "keys-again": partial(measure, Job(JOBS / "keys_again.yaml", 8_000_000_000)),
}
