"""What corrections by late rows cost, in the trips and the mileage of a fleet whose trucks are offline for hours."""

import re
from dataclasses import dataclass, replace

from bench.harness.process import JOBS, BenchError
from bench.harness.report import Targets
from bench.harness.session import PEAK, Session
from bench.harness.sql import replaced
from bench.harness.weir import Run, Weir

REPORTS_PER_HOUR = 120
OUTAGES = ", 'offline' = '0.01', 'offline-duration' = '2 h', 'newest-first' = '0.5'"
LATENESS = "SET 'table.exec.emit.allow-lateness' = '6 h';\n"


def hashes(run: Run) -> list[str]:
    """The last word of the line of each `hash` sink. The counts before it include corrections."""
    found = re.findall(r" (?!0{16})([0-9a-f]{16})$", run.output, re.MULTILINE)
    if len(found) != 2:
        raise BenchError(f"Expected the hashes of mileage and trips, and found:\n{run.output}")
    return sorted(found)


@dataclass
class Fleet:
    weir: Weir
    trucks: int
    hours: int

    def script(self, more_options: str) -> str:
        options = f"'trucks' = '{self.trucks}', 'report-interval' = '30 s', 'duration' = '{self.hours} h'"
        return replaced((JOBS / "trips.sql").read_text(), "FLEET", options + more_options)

    def punctual(self) -> Run:
        return self.weir.sql(self.script(""), 2)

    def dropping_uploads(self) -> Run:
        return replace(self.weir, may_drop=True).sql(self.script(OUTAGES), 2)

    def corrected(self, punctual: Run) -> Run:
        run = self.weir.sql(LATENESS + self.script(OUTAGES), 2)
        if hashes(run) != hashes(punctual):
            raise BenchError(f"The corrected results have the hashes {hashes(run)}, and not {hashes(punctual)}.")
        return run


def corrected(session: Session) -> None:
    """The reports of half the time have passed the lateness at the end."""
    fleet = Fleet(session.weir(4096), session.scaled(10_000), hours=12)
    punctual = fleet.punctual()
    pairs = session.pairs(lambda: fleet.corrected(punctual), fleet.dropping_uploads)
    session.compare_runs(pairs, fleet.trucks * fleet.hours * REPORTS_PER_HOUR, "no lateness", Targets(0.25, 0.6))


def memory(session: Session) -> None:
    """72 million reports are within the lateness at once."""
    fleet = Fleet(session.weir(1024), session.scaled(100_000), hours=7)
    assert fleet.weir.memory_mib
    targets = Targets(1.25 * fleet.weir.memory_mib, round(1.1 * fleet.weir.memory_mib))
    session.record(PEAK, [fleet.corrected(fleet.punctual()).peak_mib], targets)


CASES = {"corrected": corrected, "memory": memory}
