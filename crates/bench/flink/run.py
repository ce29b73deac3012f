"""Runs the same SQL on Weir and on Flink, compares their results, and measures both. See docs/performance.md."""

import argparse
import json
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import asdict, dataclass, field
from itertools import count
from pathlib import Path

import report
from cases import KEYS, RANKED, Case, all_cases, filling
from compare import Difference, Table, compare, table
from engines import ROOT, Flink, Run, Weir, flink_cluster
from topics import Broker, kafka_broker

# The part of a case's input with which Flink warms up.
WARM_UP = 0.25
BEGAN = time.monotonic()
OUTPUTS = (f"result-{number}" for number in count())


def say(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - BEGAN), 60)
    print(f"{minutes:2}:{seconds:02} {text}", file=sys.stderr, flush=True)


@dataclass
class Bench:
    weir: Weir
    flink: Flink
    broker: Broker
    filled: set[str] = field(default_factory=set)

    def fill(self, case: Case) -> None:
        for name in case.inputs if case.reads_kafka else ():
            if (topic := case.topic(name)) in self.filled:
                continue
            if name == "trucks":
                program = self.weir.binary.with_name("weir-bench")
                options = [f"--kafka={self.broker.address}", f"--fill={case.size}", f"--out={self.weir.directory}"]
                subprocess.run([program, *options], check=True)
            else:
                self.broker.create(topic)
                # With one subtask, each partition is in the order of time.
                self.weir.run(filling(name, case.size, self.broker.address, topic), parallelism=1)
            self.filled.add(topic)
            # Or the system would write the topic to the disk during a measurement.
            subprocess.run(["sync", "--file-system", self.weir.directory], check=True)

    def run(self, engine: str, case: Case, is_read: bool = False) -> tuple[Run, Table]:
        """One run, and its result if that is to be read."""
        self.fill(case)
        output, rows = next(OUTPUTS) if case.writes_kafka or is_read else None, Table()
        if output:
            self.broker.create(output)
        script = case.script(engine, self.broker.address, output)
        run = self.flink.run(script) if engine == "flink" else self.weir.run(script)
        figures = f"{run.cpu_s:5.2f} CPU-s, {run.wall_s:5.2f} s, {run.peak_mib:.0f} MiB"
        say(f"  {engine:<5} {case.records:>10,} records: {figures}")
        if output:
            if is_read:
                rows = table(self.broker.committed(output), case.query in KEYS)
            self.broker.delete(output)
        return run, rows

    def compared(self, case: Case) -> tuple[report.Pair, int]:
        """A pair of runs with equal results, and the number of their rows."""
        (flink, expected), (weir, found) = self.run("flink", case, True), self.run("weir", case, True)
        try:
            rows = compare(found, expected, RANKED.get(case.query))
        except Difference as difference:
            sys.exit(f"The results of {case.name} differ. {difference}\nThe scripts are in {self.weir.directory}.")
        say(f"  the results are equal: {rows:,} rows")
        return report.Pair(weir, flink), rows

    def measure(self, case: Case, runs: int) -> report.Result:
        say(case.name)
        if case.writes_kafka:
            self.run("flink", case.scaled(WARM_UP))
            first, rows = self.compared(case)
            pairs = [first]
        else:
            # The measured runs drop their rows, so the warm-up is what can be compared.
            pairs, (_, rows) = [], self.compared(case.scaled(WARM_UP))
        while len(pairs) < runs:
            order = ("weir", "flink") if len(pairs) % 2 else ("flink", "weir")
            pairs.append(report.Pair(**{engine: self.run(engine, case)[0] for engine in order}))
        return report.Result(case.suite, case.query, case.records, rows, case.targets, pairs)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def arguments() -> tuple[argparse.Namespace, list[Case]]:
    parser = argparse.ArgumentParser(prog="scripts/bench-flink", description=__doc__)
    add = parser.add_argument
    add("--weir", type=Path, help="the binary to measure, with weir-bench beside it (default: builds them)")
    add(
        "--out",
        type=Path,
        default=ROOT / "target/bench",
        help="directory for results, and for topics meanwhile (target/bench)",
    )
    add("--only", help="suites, queries or cases, with commas between them: trucks,q5,generator/q19")
    add("--runs", type=positive, default=3, help="pairs of runs (3)")
    add("--size", type=float, default=1, metavar="FACTOR", help="multiplies the number of records (1)")
    add("--heap", type=positive, default=3072, metavar="MIB", help="Flink's heap (3072)")
    add("--rocksdb", type=positive, metavar="MIB", help="Flink keeps its state in RocksDB, with so much memory")
    add("--memory", type=positive, metavar="MIB", help="Weir's --memory (that of --rocksdb, or else of --heap)")
    add("--script", type=Path, nargs="+", help="only runs these scripts on Flink, and prints a line of JSON for each")
    options, cases = parser.parse_args(), all_cases()
    if not 0 < options.size <= 1000:
        parser.error("--size must be above 0, and at most 1000")
    if options.heap < 512:
        parser.error("--heap must be at least 512")
    for path in options.script or [options.weir]:
        if not path or not path.is_file():
            parser.error(f"there is no file {path}")
    if options.only is not None:
        wanted = set(options.only.split(","))
        if unknown := wanted.difference(*({case.suite, case.query, case.name} for case in cases)):
            parser.error(
                f"--only: no case is named {min(unknown)!r}; they are {', '.join(case.name for case in cases)}"
            )
        cases = [case for case in cases if wanted & {case.suite, case.query, case.name}]
    return options, [case.scaled(options.size) for case in cases]


def main() -> None:
    options, cases = arguments()
    # Stops the servers on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Terminated."))
    directory = options.out.resolve() / "flink-work"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    with flink_cluster(directory, options.heap, options.rocksdb) as flink:
        if options.script:
            for path in options.script:
                print(json.dumps({"script": str(path), **asdict(flink.run(path.read_text()))}), flush=True)
            return
        weir = Weir(options.weir.resolve(), directory, options.memory or options.rocksdb or options.heap)
        setup = report.setup(options.runs, weir.memory_mib, options.heap, options.rocksdb)
        with kafka_broker(directory) as broker:
            bench, results = Bench(weir, flink, broker), []
            say("Flink and the broker warm up")
            bench.run("flink", cases[0])
            for case in cases:
                results.append(bench.measure(case, options.runs))
                report.write(results, setup, options.out)
    print(report.markdown(results, setup))
    say(f"The tables, all runs and the chart are in {options.out}/flink.md, .json and .svg")


if __name__ == "__main__":
    main()
