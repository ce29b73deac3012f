"""Measures the speed, memory and checkpoints of keyed state. crates/bench/README.md has the method."""

import argparse
import json
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import mean, median
from threading import Event, Thread
from typing import TypeVar

from bucket import slow_bucket
from cluster import Cluster, cluster_on_s3
from engines import ROOT, Flink, OverLimitError, Run, Weir, flink_cluster
from increments import new_bytes
from neighbours import latencies
from stored import Totals, idle_traffic, uploads
from workloads import BACKFILL, GROWING, IN_MEMORY, LARGE_KEYS, ON_DISK, Workload, remaining

# No workload spills with this.
AMPLE_MIB = 12_288
FLINK_HEAP_MIB = 1024
GROWTH_MIB = 8192
NEED_BASELINE = ("memory/", "recovery/", "restore/")
WARM_UP_EVENTS = 200_000
RECOVERED = {"window": [], "aggregate": ["--state=group_aggregate"], "rows": ["--state=whole_rows"]}
T = TypeVar("T")


def say(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def figure(values: list[float], unit: str, floor: float, goal: float) -> str:
    value, sign = median(values), 1 if goal > floor else -1
    verdict = "goal met" if sign * value >= sign * goal else "floor met" if sign * value >= sign * floor else "MISSED"
    spread = f" ({min(values):.2f} to {max(values):.2f})" if values[1:] else ""
    return f"{value:.2f}{spread} {unit}; floor {floor}, goal {goal}: {verdict}"


@contextmanager
def growth(path: Path) -> Iterator[dict[int, float]]:
    """Notes when a new file first has each of its sizes."""
    path.write_bytes(b"")
    times, ended = dict[int, float](), Event()

    def watch() -> None:
        while not ended.wait(0.005):
            times.setdefault(path.stat().st_size, time.monotonic())
        times.setdefault(path.stat().st_size, time.monotonic())

    thread = Thread(target=watch)
    thread.start()
    try:
        yield times
    finally:
        ended.set()
        thread.join()


@dataclass
class Bench:
    options: argparse.Namespace
    directory: Path
    # Of the first run of each workload.
    samples: dict[Workload, Counter[str]] = field(default_factory=dict)

    def interval(self, usual_s: int) -> dict[str, str]:
        return {"execution.checkpointing.interval": f"{self.options.interval or usual_s} s"}

    def check(self, label: str, workload: Workload, run: Run, output: str, more: str = "") -> Run:
        rows = remaining(output, workload.key_columns)
        figures = f"{run.cpu_s:.2f} CPU-s, {run.wall_s:.2f} s, peak {run.peak_mib:.0f} MiB"
        say(f"{label:<8} {workload.events:,} events: {figures}, {run.checkpoints} checkpoints{more}")
        expected = self.samples.setdefault(workload, rows)
        if rows != expected or not rows.total():
            surplus, missing = sorted(rows - expected)[:3], sorted(expected - rows)[:3]
            sys.exit(f"The sample is empty or differs: see {self.directory}\nSurplus: {surplus}\nMissing: {missing}")
        return run

    def on_weir(
        self, label: str, workload: Workload, memory_mib: int, settings: dict[str, str], parallelism: int = 1
    ) -> Run:
        binary = self.options.baseline if label == "baseline" else self.options.weir
        run = Weir(binary, self.directory, memory_mib).run(workload.script(settings), parallelism)
        checkpoints = json.loads((self.directory / "weir.json").read_text())["checkpoints"]
        largest = max((one["bytes"] for one in checkpoints["latest"]), default=0)
        more = f" of up to {largest / 2**20:.0f} MiB, {checkpoints['failed']} failed"
        # The end of the job may abort one.
        if checkpoints["failed"] > 1:
            sys.exit(f"Checkpoints have failed, so the run does not count: see {self.directory}")
        return self.check(label, workload, run, (self.directory / "weir.log").read_text(), more)

    def on_flink(self, flink: Flink, label: str, workload: Workload, limit_cpu_s: float = math.inf) -> Run:
        log = flink.task_manager.log
        logged = log.stat().st_size
        run = flink.run(workload.script(self.interval(10), is_flink=True), limit_cpu_s)
        return self.check(label, workload, run, log.read_bytes()[logged:].decode())

    def spilling(self, workload: Workload) -> Run:
        return self.on_weir("weir", workload, self.options.memory, self.interval(10))

    def control(self, workload: Workload) -> None:
        """Gets the right sample for a case without a second side."""
        if workload not in self.samples:
            label = "baseline" if self.options.baseline else "control"
            self.on_weir(label, workload, AMPLE_MIB, {"execution.checkpointing.interval": "0 s"})

    def pairs(self, own: Callable[[], T], other: Callable[[], T]) -> list[tuple[T, T]]:
        return [(other(), own())[::-1] if number % 2 else (own(), other()) for number in range(self.options.pairs)]

    def rates(self, own: Callable[[], Run], other: Callable[[], Run], floor: float, goal: float) -> str:
        pairs = self.pairs(own, other)
        by_cpu = figure([b.cpu_s / a.cpu_s for a, b in pairs], "times the rate per CPU-second", floor, goal)
        by_clock, peak = median(b.wall_s / a.wall_s for a, b in pairs), median(a.peak_mib for a, _ in pairs)
        return f"{by_cpu}; {by_clock:.2f} by the clock; peak {peak:.0f} MiB"

    def in_memory(self, workload: Workload) -> str:
        own, other = (
            partial(self.on_weir, side, workload, AMPLE_MIB, self.interval(1)) for side in ("weir", "baseline")
        )
        return self.rates(own, other, 0.9, 1)

    def against_flink(self, workload: Workload) -> str:
        limit, runs = self.options.flink_limit or math.inf, list[Run]()

        def own() -> Run:
            runs.append(self.spilling(workload))
            return runs[-1]

        with flink_cluster(self.directory, FLINK_HEAP_MIB, self.options.memory) as flink:
            self.on_flink(flink, "warm-up", workload.scaled(min(1, WARM_UP_EVENTS / workload.events)))
            try:
                return self.rates(own, lambda: self.on_flink(flink, "flink", workload, limit * runs[-1].cpu_s), 3, 8)
            except OverLimitError:
                return f"more than {limit:g} times the rate per CPU-second; floor 3, goal 8: Flink was stopped"

    def with_ttl(self, workload: Workload) -> str:
        settings = self.interval(10) | {"table.exec.state.ttl": "1 d"}
        own = partial(self.on_weir, "with TTL", workload, self.options.memory, settings)
        return self.rates(own, partial(self.spilling, workload), 0.6, 0.9)

    def peak(self, workload: Workload) -> str:
        self.control(workload)
        peaks = [self.spilling(workload).peak_mib for _ in range(self.options.pairs)]
        return figure(peaks, "MiB", self.options.memory + 64, self.options.memory + 32)

    def checkpoint(self, memory_mib: int) -> str:
        weir, sizes = Weir(self.options.weir, self.directory, memory_mib), []
        for size in new_bytes(weir, 1e9 * self.options.scale, self.options.rounds):
            sizes.append(size)
            say(f"checkpoint {len(sizes)}: {size / 1e6:.1f} MB new")
        return figure([100 * mean(sizes[1:]) / sizes[0]], f"% of {sizes[0] / 1e6:.0f} MB", 20, 3)

    def stall(self, workload: Workload) -> str:
        self.control(workload)
        flushes = {"table.exec.mini-batch.enabled": "true", "table.exec.mini-batch.allow-latency": "20 ms"}
        log, stalls = self.directory / "weir.log", []
        for _ in range(self.options.pairs):
            with growth(log) as times:
                self.on_weir("weir", workload, self.options.memory, self.interval(10) | flushes)
            # Only rows count, since a warning in the log does not end a stall. A count of 2 is one of the backfill.
            rows = list(re.finditer(rb"\+[IU]\[\d+, (\d+)", log.read_bytes()))
            first = next((index for index, row in enumerate(rows) if row[1] != b"1"), None)
            if not first:
                sys.exit("The backfill is too short to be timed: raise --scale")
            sizes = sorted(times)
            came = [times[sizes[bisect_left(sizes, row.end())]] for row in rows]
            gaps = [later - earlier for earlier, later in pairwise(came)]
            stalls.append(max(gaps[first - 1 :]))
            say(f"longest stall: {stalls[-1]:.2f} s in the backfill, {max(gaps):.2f} s in the whole job")
        return figure(stalls, "s", 2, 0.2)

    def pause_s(self, binary: Path, state: list[str]) -> float:
        megabytes = max(1, round(1000 * self.options.scale))
        options = [f"--weir={binary}", f"--out={self.directory}", "--recovery", f"--state-mb={megabytes}", *state]
        process = subprocess.Popen([self.options.weir_bench, *options], cwd=ROOT, stdout=sys.stderr, process_group=0)
        try:
            if process.wait():
                sys.exit(f"The recovery of {binary} has failed: see {self.directory}/recovery")
        finally:
            # Its cluster must not outlive an interruption.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        return float(json.loads((self.directory / "recovery.json").read_text())[0]["pause_s"][0])

    def recovery(self, state: list[str]) -> str:
        own, other = (partial(self.pause_s, binary, state) for binary in (self.options.weir, self.options.baseline))
        pairs = self.pairs(own, other)
        seconds = " against ".join(f"{median(side):.2f} s" for side in zip(*pairs, strict=True))
        return f"{figure([a / b for a, b in pairs], 'times the pause', 2, 1)}; {seconds}"

    def cluster(self, binary: Path, memory_mib: int) -> AbstractContextManager[Cluster]:
        return cluster_on_s3(Weir(binary, self.directory, memory_mib), self.options.interval or 10)

    def upload(self, memory_mib: int, is_rescale: bool) -> str:
        runs = []
        for _ in range(self.options.pairs):
            with self.cluster(self.options.weir, memory_mib) as cluster:
                runs.append(run := uploads(cluster, 1e9 * self.options.scale, is_rescale))
            say(f"{run.stored_bytes:,} bytes stored; {run.until_first_bytes:,} and {run.until_third_bytes:,} uploaded")
        shares = [100 * run.until_third_bytes / run.stored_bytes for run in runs]
        first = median(100 * run.until_first_bytes / run.stored_bytes for run in runs)
        unit = f"% of {median(run.stored_bytes for run in runs) / 1e6:.0f} MB"
        return f"{figure(shares, unit, 10, 1)}; {first:.2f} % until the first checkpoint"

    def idle(self, state_bytes: float) -> str:
        puts = []
        for _ in range(self.options.pairs):
            with self.cluster(self.options.weir, AMPLE_MIB) as cluster:
                traffic = idle_traffic(cluster, state_bytes, max(3, round(10 * self.options.scale)))
            puts.append(traffic["PUT"])
            say("for a checkpoint: " + ", ".join(f"{name} {amount:,.1f}" for name, amount in sorted(traffic.items())))
        return figure(puts, "PUTs for a checkpoint", 3, 1)

    def restore_s(self, binary: Path, memory_mib: int) -> float:
        with self.cluster(binary, memory_mib) as cluster:
            job = Totals(cluster, 2e9 * self.options.scale, parallelism=1)
            seconds, read_bytes = job.restore()
        say(f"{binary}: {seconds:.2f} s; {job.stored_bytes:,} bytes stored, {read_bytes:,} read")
        return seconds

    def restore(self, memory_mib: int) -> str:
        own, other = (partial(self.restore_s, side, memory_mib) for side in (self.options.weir, self.options.baseline))
        pairs = self.pairs(own, other)
        seconds = " against ".join(f"{median(side):.2f} s" for side in zip(*pairs, strict=True))
        return f"{figure([a / b for a, b in pairs], 'times the time', 0.7, 0.3)}; {seconds}"

    def neighbour(self, exhausts_memory: bool) -> str:
        runs = []
        for _ in range(self.options.pairs):
            with self.cluster(self.options.weir, self.options.memory) as cluster:
                runs.append(run := latencies(cluster, exhausts_memory, max(2, 60 * self.options.scale)))
            say(f"p99 {run.beside_p99_ms:.1f} ms; {run.busy_cores:.1f} cores, {run.state_share:.0%} of the state share")
        alone = median(run.alone_p99_ms for run in runs)
        return f"{figure([run.beside_p99_ms for run in runs], 'ms at p99', 250, 25)}; {alone:.2f} ms alone"

    def on_s3(self, workload: Workload) -> Run:
        with slow_bucket(self.directory) as bucket:
            run = self.on_weir("weir", workload, GROWTH_MIB, self.interval(10) | bucket.settings(), parallelism=2)
            traffic = bucket.traffic()
        say(f"{traffic['up']:,} bytes uploaded by {traffic['PUT']} PUTs")
        return run

    def tenfold(self, small: Workload) -> str:
        large = replace(small, events=10 * small.events)
        # Memory that no run has used lately is slow on a virtual machine, so each pair follows a large run.
        self.control(small)
        self.control(large)
        pairs = [(self.on_s3(small), self.on_s3(large)) for _ in range(self.options.pairs)]
        if not all(b.checkpoints for _, b in pairs):
            sys.exit("A large run has completed no checkpoint: raise --scale, or lower --interval")
        by_cpu = figure([10 * a.cpu_s / b.cpu_s for a, b in pairs], "times the rate per CPU-second", 0.35, 0.9)
        return f"{by_cpu}; {median(10 * a.wall_s / b.wall_s for a, b in pairs):.2f} by the clock"

    def cases(self) -> dict[str, Callable[[], str]]:
        suites: list[tuple[str, Callable[[Workload], str], dict[str, Workload]]] = [
            ("memory", self.in_memory, IN_MEMORY),
            ("flink", self.against_flink, ON_DISK),
            ("ttl", self.with_ttl, ON_DISK),
            ("peak", self.peak, ON_DISK | LARGE_KEYS),
            ("stall", self.stall, {"backfill": BACKFILL}),
            ("growth", self.tenfold, GROWING),
        ]
        places = {"memory": AMPLE_MIB, "disk": self.options.memory}
        return {
            **{
                f"{suite}/{name}": partial(measure, workload.scaled(self.options.scale))
                for suite, measure, workloads in suites
                for name, workload in workloads.items()
            },
            **{f"checkpoint/{place}": partial(self.checkpoint, mib) for place, mib in places.items()},
            **{f"recovery/{name}": partial(self.recovery, state) for name, state in RECOVERED.items()},
            **{f"upgrade/{place}": partial(self.upload, mib, is_rescale=False) for place, mib in places.items()},
            **{f"rescale/{place}": partial(self.upload, mib, is_rescale=True) for place, mib in places.items()},
            "idle/small": partial(self.idle, 32e3),
            "idle/large": partial(self.idle, 1e8 * self.options.scale),
            **{f"restore/{place}": partial(self.restore, mib) for place, mib in places.items()},
            "neighbour/memory": partial(self.neighbour, exhausts_memory=True),
            "neighbour/cpu": partial(self.neighbour, exhausts_memory=False),
        }


def arguments() -> argparse.Namespace:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(prog="scripts/bench-state", description=__doc__)
    add = parser.add_argument
    add("--weir", type=path, required=True, help="the binary to measure (default: builds it)")
    add("--baseline", type=path, help="the binary to compare with in the suites memory, recovery and restore")
    add("--weir-bench", type=path, help="for the suite recovery (default: beside --weir)")
    add("--out", type=path, default=ROOT / "target/bench", help="directory for results and state (target/bench)")
    add("--only", help="suites or cases, with commas between them: memory,ttl/join")
    add("--pairs", type=int, default=3, help="pairs of runs, or runs of a case with one side (3)")
    add("--scale", type=float, default=1, help="multiplies input and state, but not --memory (1)")
    add(
        "--memory",
        type=int,
        default=256,
        metavar="MIB",
        help="of Weir when it is to spill, and of Flink's RocksDB (256)",
    )
    add("--interval", type=int, metavar="SECONDS", help="between checkpoints (10, and 1 in the suite memory)")
    add("--rounds", type=int, default=50, help="of changes in the suite checkpoint (50)")
    add("--flink-limit", type=float, metavar="TIMES", help="ends a case when Flink has used so many times Weir's CPU")
    options = parser.parse_args()
    for name in "pairs", "scale", "memory", "interval", "rounds", "flink_limit":
        if (value := getattr(options, name)) is not None and not 0 < value < 1e6:
            parser.error(f"--{name.replace('_', '-')} must be above 0, and below a million")
    if options.flink_limit and options.pairs > 1:
        parser.error("--flink-limit needs --pairs 1: a lower bound has no median with other ratios")
    for binary in options.weir, options.baseline, options.weir_bench:
        if binary and not binary.is_file():
            parser.error(f"there is no file {binary}")
    options.weir_bench = options.weir_bench or options.weir.with_name("weir-bench")
    return options


def selected(names: list[str], options: argparse.Namespace) -> list[str]:
    if options.only is not None:
        wanted = set(options.only.split(","))
        if unknown := wanted.difference(names, (name.split("/")[0] for name in names)):
            sys.exit(f"--only: no case is named {min(unknown)!r}; they are {', '.join(names)}")
        names = [name for name in names if wanted & {name, name.split("/")[0]}]
    if not options.baseline and (compared := [name for name in names if name.startswith(NEED_BASELINE)]):
        if options.only:
            sys.exit(f"{compared[0]} needs --baseline PATH")
        say("Without --baseline, the suites memory, recovery and restore are left out.")
        names = [name for name in names if name not in compared]
    if any(name.startswith("recovery/") for name in names) and not options.weir_bench.is_file():
        sys.exit(f"There is no file {options.weir_bench}: the suite recovery needs --weir-bench PATH")
    return names


def main() -> None:
    options = arguments()
    # Stops the servers on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Terminated."))
    bench = Bench(options, options.out / "state-work")
    cases = bench.cases()
    names = selected(list(cases), options)
    shutil.rmtree(bench.directory, ignore_errors=True)
    bench.directory.mkdir(parents=True)
    with (options.out / "state.txt").open("a", buffering=1) as results:
        print("#", *sys.argv[1:], file=results)
        for name in names:
            say(name)
            line = f"{name}: {cases[name]()}"
            print(line, flush=True)
            print(line, file=results)


if __name__ == "__main__":
    main()
