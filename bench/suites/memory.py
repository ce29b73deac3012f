"""The peak of jobs with far more state than memory."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from bench.harness.process import JOBS, BenchError
from bench.harness.report import Targets
from bench.harness.session import RATE, Session
from bench.harness.weir import INTERVAL, Run, Weir, definitions
from bench.suites.jobs import NEXMARK_STEP, nexmark

MEMORY_MIB = 256
KEYS = {"keys": 30_000_000}
# As JSON, they take ten times the memory.
UNSORTED_REPORTS = 19_000_000
# Of the peak against `--memory`.
UNSORTED_PEAK = Targets(1.25, 1.1)


def peak_targets(memory_mib: int) -> Targets:
    """The floor is the promise of docs/operating/memory.md."""
    return Targets(memory_mib + 64, memory_mib + 32)


class KeptCheckpoints:
    """Gives each file of a checkpoint store a second name, since a job that finishes removes its checkpoints."""

    def __init__(self, directory: Path) -> None:
        self.store = directory / "checkpoints"
        self.kept = directory / "kept"
        # By the kept directory of each manifest, from the oldest to the newest.
        self.sizes: dict[Path, float] = {}

    def look(self) -> None:
        # Files come and go while the job runs.
        with suppress(FileNotFoundError):
            files = [path for path in self.store.rglob("*") if path.is_file()]
            for path in files:
                if not (link := self.kept / path.relative_to(self.store)).exists():
                    link.parent.mkdir(parents=True, exist_ok=True)
                    link.hardlink_to(path)
                    if path.name == "manifest":
                        self.sizes[link.parent] = 0
            if self.sizes:
                # At its smallest, the store has only the newest checkpoint.
                newest = next(reversed(self.sizes))
                stored = sum(path.stat().st_size for path in files)
                self.sizes[newest] = min(self.sizes[newest] or stored, stored)

    def largest(self) -> Path:
        if not self.sizes:
            raise BenchError("The job has ended before its first checkpoint: raise --size.")
        return max(self.sizes, key=self.sizes.__getitem__)


def measure(file: Path, counts: dict[str, int], session: Session) -> None:
    """Without checkpoints, with them, and from the largest of those."""
    weir = session.weir(MEMORY_MIB)
    assert weir.memory_mib
    scaled = {name: session.scaled(count, NEXMARK_STEP) for name, count in counts.items()}
    job = ["local", "run", str(file), "-p", "2", *definitions(scaled)]
    checkpoints = KeptCheckpoints(session.directory)
    saving = [*job, *definitions({INTERVAL: "1 s", "execution.checkpointing.dir": checkpoints.store})]
    runs = {
        "without checkpoints": weir.run([*job, f"-D{INTERVAL}=0 s"]),
        "with checkpoints": weir.run(saving, checkpoints.look),
        "with a restore": weir.run([*saving, "-s", str(checkpoints.largest())]),
    }
    for name, run in runs.items():
        session.record(f"Peak MiB {name}", [run.peak_mib], peak_targets(weir.memory_mib))


@contextmanager
def unsorted_file(directory: Path, binary: Path, reports: int) -> Iterator[Path]:
    path = directory / "reports.jsonl"
    Weir("Weir", binary, directory).job(JOBS / "write_unsorted.yaml", 1, {"reports": reports, "output": path})
    yield path


def unsorted(windows: str, session: Session) -> None:
    weir = session.weir(MEMORY_MIB)
    assert weir.memory_mib
    path = session.shared(unsorted_file, weir.binary, session.scaled(UNSORTED_REPORTS))
    with path.open("rb") as lines:
        reports = sum(1 for _ in lines)
    parameters = definitions({"input": path, "windows": windows})

    def run() -> Run:
        ended = weir.run(["sql", "-f", str(JOBS / "unsorted_windows.sql"), "-p", "2", *parameters])
        if f"[{reports}, " not in ended.output:
            raise BenchError(f"The windows do not count {reports} reports:\n{ended.output[-2000:]}")
        return ended

    runs = session.repeat(run)
    session.record("Peak against --memory", [ended.peak_mib / weir.memory_mib for ended in runs], UNSORTED_PEAK)
    session.record(RATE, [reports / ended.cpu_s for ended in runs])


# 500 million events have 30 million auctions, whose ids are the keys.
CASES = {
    "count": partial(measure, JOBS / "keys_10m.yaml", {"events": 500_000_000}),
    "aggregates": partial(measure, JOBS / "keys_wide.yaml", {"events": 500_000_000, **KEYS}),
    "first": partial(measure, JOBS / "first_again.yaml", {"events": 500_000_000, **KEYS}),
    "drift": partial(measure, JOBS / "first_drift.yaml", {"events": 300_000_000, "half_events": 150_000_000}),
    "last": partial(measure, JOBS / "last_again.yaml", {"events": 500_000_000, **KEYS}),
    "join": partial(measure, JOBS / "join_keys.yaml", {"events": 500_000_000, **KEYS}),
    "groups": partial(measure, JOBS / "groups_scattered.yaml", {"events": 510_000_000, **KEYS}),
    "hopping": partial(measure, nexmark("q5").file, {"events": 150_000_000, "rate": 5_000_000}),
    "sessions": partial(measure, nexmark("q11").file, {"events": 150_000_000, "rate": 4_000_000}),
    "unsorted/tumble": partial(unsorted, "TUMBLE(TABLE reports, DESCRIPTOR(event_time), INTERVAL '1' MINUTE)"),
    "unsorted/session": partial(
        unsorted, "SESSION(TABLE reports PARTITION BY truck_id, DESCRIPTOR(event_time), INTERVAL '1' MINUTE)"
    ),
}
