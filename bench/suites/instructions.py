"""The instructions that job files execute per event. Unlike a time, they hardly depend on the machine or its load."""

from dataclasses import replace
from functools import partial

from bench.harness.process import BenchError, script
from bench.harness.session import NO_COSTLIER, Session
from bench.harness.weir import INTERVAL, Weir
from bench.suites.jobs import JOB_FILES, Job, Parameters

# Valgrind is some thirty times slower than the processor, so the two runs have these shares of the events.
SHARES = (1 / 20, 1 / 10)
# Valgrind runs one thread at a time, and a worker whose heartbeat starves loses its lease.
VALGRIND = ("valgrind", "--tool=cachegrind", "--cache-sim=no", "--fair-sched=yes")


def instructions(weir: Weir, job: Job, parameters: Parameters) -> int:
    profile = weir.directory / "cachegrind.out"
    counted = replace(weir, launcher=(*VALGRIND, f"--cachegrind-out-file={profile}"))
    # A checkpoint would come more often per event than at full speed.
    job.run(counted, parameters | {INTERVAL: "0 s"}, parallelism=1)
    return int(profile.read_text().rsplit("\nsummary:", 1)[1].split()[0])


def measure(job: Job, session: Session) -> None:
    script("setup", "valgrind")
    few, many = (session.scaled(job.events * share, job.step) for share in SHARES)
    if few == many:
        raise BenchError("The two runs have equally many events: raise --size.")
    small, large = (job.prepare(session.weir(), events) for events in (few, many))

    def per_event(weir: Weir) -> float:
        """The difference leaves out the start of the process and the planning."""
        return (instructions(weir, job, large) - instructions(weir, job, small)) / (many - few)

    pair = per_event(session.weir()), per_event(session.baseline())
    session.compare("Instructions per event", [pair], "baseline", NO_COSTLIER)


CASES = {name: partial(measure, job) for name, job in JOB_FILES.items()}
