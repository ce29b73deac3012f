"""Measures users' code, models and geofences beside their baselines. docs/performance.md has the method."""

import argparse
import ctypes
import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any

import numpy  # type: ignore[import-not-found]
from cases import CASES, HERE, VEHICLE_COUNT, Operator, Work
from pyarrow import parquet

MEMORY_MIB = 512
PATIENCE_S = 600
PR_SET_CHILD_SUBREAPER = 36


@dataclass
class Run:
    cpu_s: float
    peak_mib: float
    children_peak_mib: float
    # Of a baseline in Python: the part of `cpu_s` that is not start-up or reading.
    computing_cpu_s: float | None = None


def peaks_mib(pid: int) -> dict[int, float]:
    """The peak resident memory of a process and of each of its descendants."""
    peaks: dict[int, float] = {}
    # Any of them may end meanwhile.
    with suppress(OSError, IndexError):
        peaks[pid] = int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
        for thread in Path(f"/proc/{pid}/task").iterdir():
            for child in (thread / "children").read_text().split():
                peaks |= peaks_mib(int(child))
    return peaks


def measure(command: list[str], directory: Path) -> Run:
    """Runs a command, and counts the CPU time of all processes that it starts."""
    # Idle threads of numpy's linear algebra would spin, at the expense of a baseline.
    environment = os.environ | {"OPENBLAS_NUM_THREADS": "1", "PYTHONPATH": str(HERE.parents[2] / "python")}
    with open(directory / "stdout", "wb") as out, open(directory / "stderr", "wb") as errors:
        process = subprocess.Popen(command, cwd=directory, stdout=out, stderr=errors, env=environment)
    deadline, peaks, cpu_s = time.monotonic() + PATIENCE_S, {process.pid: 0.0}, 0.0
    # Until no child is left. Those that the command leaves behind become children of this process.
    with suppress(ChildProcessError):
        while True:
            pid, status, usage = os.wait4(-1, os.WNOHANG)
            if pid == process.pid:
                process.returncode = os.waitstatus_to_exitcode(status)
            if pid:
                cpu_s += usage.ru_utime + usage.ru_stime
            elif time.monotonic() > deadline:
                process.kill()
                sys.exit(f"{' '.join(command)} has not ended within {PATIENCE_S} s")
            else:
                peaks |= peaks_mib(process.pid)
                time.sleep(0.05)
    if process.returncode:
        sys.exit(f"{' '.join(command)} has ended with {process.returncode}:\n{(directory / 'stderr').read_text()}")
    return Run(cpu_s, peaks.pop(process.pid), sum(peaks.values()))


@dataclass
class Bench:
    name: str
    weir: Path
    directory: Path
    rows: int
    work: Work

    def job(self, operators: list[Operator], output: str = "") -> Run:
        """Runs some operators, or with none only the source. Without an output their rows are dropped."""
        sink: Operator = {"uid": "sink", "kind": "blackhole", "input": "measured" if operators else "rows"}
        if output:
            sink |= {"kind": "file_sink", "path": str(self.directory / output)}
            if operators[-1]["kind"] == "group_aggregate":
                sink["upsert_key"] = operators[-1]["key"]
        job = {"name": self.name, "operators": [self.work.source, *operators, sink]}
        (self.directory / "job.json").write_text(json.dumps(job))
        options = ["-p", "1", "--memory", f"{MEMORY_MIB}MiB", "--summary", "summary.json"]
        run = measure([str(self.weir), "local", "run", "job.json", *options], self.directory)
        summary = json.loads((self.directory / "summary.json").read_text())
        counts = [one["records_in"] for one in summary["operators"] if one["operator"] == "measured"]
        if operators and (sum(counts) < self.rows or summary["bad_records"] or summary["late_records"]):
            sys.exit(f"Not all rows were computed: see {self.directory / 'summary.json'}")
        return run

    def own(self, output: str = "") -> Run:
        return self.job(self.work.operators, output)

    def baseline(self, output: str = "") -> Run:
        if self.work.baseline:
            return self.job(self.work.baseline, output)
        run = measure([sys.executable, "-B", str(HERE / "baselines.py"), self.name, output], self.directory)
        run.computing_cpu_s = float((self.directory / "stdout").read_text())
        return run

    def check(self) -> None:
        self.own("own.parquet")
        self.baseline("baseline.parquet")
        self.work.check(*(parquet.read_table(self.directory / f"{side}.parquet") for side in ("own", "baseline")))
        print("    the results are equal", file=sys.stderr)

    def pair(self, number: int) -> tuple[Run, Run]:
        """The side that begins alternates, so that neither always finds the caches as the other has left them."""
        if number % 2:
            baseline, own = self.baseline(), self.own()
        else:
            own, baseline = self.own(), self.baseline()
        print(f"    {own.cpu_s:.2f} CPU-seconds beside {baseline.cpu_s:.2f}", file=sys.stderr)
        return own, baseline


def report(bench: Bench, pairs: list[tuple[Run, Run]], reading: Run) -> dict[str, Any]:
    case, (owns, baselines) = CASES[bench.name], zip(*pairs)
    ratios = sorted(baseline.cpu_s / own.cpu_s for own, baseline in pairs)
    ratio, own_s, baseline_s = median(ratios), median(of.cpu_s for of in owns), median(of.cpu_s for of in baselines)
    verdict = (
        "meets the goal" if ratio >= case.goal else "meets the floor" if ratio >= case.floor else "MISSES THE FLOOR"
    )
    strict = [baseline.computing_cpu_s / own.cpu_s for own, baseline in pairs if baseline.computing_cpu_s]
    peak, children = max(of.peak_mib for of in owns), max(of.children_peak_mib for of in owns)
    lines = [
        (f"{bench.rows:,} rows: {bench.rows / own_s:,.0f} per CPU-second; "
         f"{case.baseline} {bench.rows / baseline_s:,.0f}"),
        f"ratio {ratio:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}), floor {case.floor}, goal {case.goal}: {verdict}",
        *([f"ratio to the baseline's computation alone {median(strict):.2f}"] if strict else []),
        f"start-up and reading take {reading.cpu_s / own_s:.0%} of Weir's time",
        (f"peak {peak:.0f} MiB, {'within' if peak <= MEMORY_MIB else 'BEYOND'} --memory {MEMORY_MIB}MiB; "
         f"children {children:.0f} MiB; baseline {max(of.peak_mib for of in baselines):.0f} MiB"),
    ]
    print(f"{bench.name:<10}" + f"\n{'':<10}".join(lines), flush=True)
    runs = {"weir": list(map(asdict, owns)), "baseline": list(map(asdict, baselines)), "reading": asdict(reading)}
    return {"name": bench.name, "rows": bench.rows, "ratio": ratio, "floor": case.floor, "goal": case.goal, **runs}


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument(
        "--rust-job", type=Path, required=True, help="that of examples/rust-job, for the case 'process'"
    )
    parser.add_argument("--out", type=Path, required=True, help="directory for results, and for inputs meanwhile")
    parser.add_argument("--only", default="", help=f"only cases whose name contains this text: {', '.join(CASES)}")
    parser.add_argument("--runs", type=positive, default=3, help="pairs of runs (3)")
    parser.add_argument("--shrink", type=positive, default=1, help="divides the number of rows, for a quick test")
    options = parser.parse_args()
    names = [name for name in CASES if options.only in name]
    if not names:
        parser.error(f"--only: the cases are {', '.join(CASES)}")
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("This system cannot count the CPU time of orphaned processes.")
    directory, results = options.out.resolve() / "extensions", []
    for name in names:
        print(f"==> {name}", file=sys.stderr)
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        rows = max(2, CASES[name].rows // options.shrink // VEHICLE_COUNT) * VEHICLE_COUNT
        work = CASES[name].prepare(directory, rows, numpy.random.default_rng(1))
        bench = Bench(name, (options.rust_job if name == "process" else options.weir).resolve(), directory, rows, work)
        bench.check()
        results.append(report(bench, [bench.pair(number) for number in range(options.runs)], bench.job([])))
        shutil.rmtree(directory)
    (options.out / "extensions.json").write_text(json.dumps(results, indent=2) + "\n")


if __name__ == "__main__":
    main()
