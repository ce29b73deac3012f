"""Job files with state in memory, against the baseline."""

import gzip
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from bench.harness.cluster import Layout, new_cluster
from bench.harness.process import JOBS, ROOT
from bench.harness.session import Session
from bench.harness.weir import Run, Weir, definitions

PARALLELISM = 2
# NEXMark's three tables have fixed shares of so many events.
NEXMARK_STEP = 50
POSITIONS_IN_FILE = 139_098

type Parameters = dict[str, object]


def generated(weir: Weir, events: int) -> Parameters:
    return {"events": events}


def trucks_file(weir: Weir, events: int) -> Parameters:
    path = weir.directory / f"trucks-{events}.jsonl"
    weir.run(["local", "run", str(JOBS / "write_trucks.yaml"), *definitions({"reports": events, "output": path})])
    return {"input": path, "output": "result.csv"}


def positions_files(weir: Weir, events: int) -> Parameters:
    """Copies of one file of real positions, which add no key or window."""
    lines = gzip.decompress((ROOT / "testdata/positions/positions.jsonl.gz").read_bytes())
    for copy in range(events // POSITIONS_IN_FILE):
        (weir.directory / f"positions-{copy:03}.jsonl").write_bytes(lines)
    return {"input": weir.directory / "positions-*.jsonl", "output": "result.csv"}


@dataclass(frozen=True)
class Job:
    file: Path
    events: int
    # Makes an input of so many events, and returns the parameters with which the job reads it.
    prepare: Callable[[Weir, int], Parameters] = generated
    # The events are a multiple of it.
    step: int = NEXMARK_STEP

    def run(self, weir: Weir, parameters: Parameters, parallelism: int = PARALLELISM) -> Run:
        # The files have late reports.
        return replace(weir, may_drop=self.prepare is not generated).job(self.file, parallelism, parameters)

    def measure(self, session: Session) -> None:
        events = session.scaled(self.events, self.step)
        parameters = self.prepare(session.weir(), events)
        session.against_baseline(lambda weir: self.run(weir, parameters), events)


def nexmark(query: str) -> Job:
    return Job(ROOT / f"examples/nexmark/{query}_blackhole.yaml", 20_000_000)


def on_two_workers(session: Session) -> None:
    job = nexmark("q5")
    events = session.scaled(job.events, job.step)

    def run(weir: Weir) -> Run:
        with new_cluster(weir, Layout(workers=2, slots=1)) as cluster:
            arguments = ["run", "-m", cluster.addresses[0], str(job.file), "-p", "2", f"-Devents={events}"]
            client = replace(weir, memory_mib=None).run(arguments)
            return replace(client, cpu_s=client.cpu_s + cluster.cpu_s(), peak_mib=cluster.peak_mib())

    session.against_baseline(run, events)


JOB_FILES = {
    **{query: nexmark(query) for query in ("q0", "q1", "q2", "q5", "q7w", "q8", "q11")},
    "trucks": Job(JOBS / "trucks.yaml", 3_000_000, trucks_file),
    "keys-10m": Job(JOBS / "keys_10m.yaml", 166_700_000),
}
POSITIONS = Job(
    ROOT / "examples/positions/tumble_1m_by_vehicle.yaml", 20 * POSITIONS_IN_FILE, positions_files, POSITIONS_IN_FILE
)
CASES = {
    **{name: job.measure for name, job in JOB_FILES.items()},
    "positions": POSITIONS.measure,
    "q5-two-workers": on_two_workers,
}
