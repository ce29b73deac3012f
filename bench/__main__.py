"""Runs one suite of benchmarks. bench/README.md has the method."""

import argparse
import importlib
import math
import os
import signal
import sys
from pathlib import Path

from bench.harness.process import ROOT, BenchError, say, script
from bench.harness.session import BASELINE, Options, Session, selected
from bench.suites import SUITES


def count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def factor(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("must be above 0")
    return float(text)


def binary(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"there is no file {text}")
    return Path(text).resolve()


def binary_or_commit(text: str) -> Path | str:
    return binary(text) if "/" in text or Path(text).is_file() else text


def argument_parser(target: Path) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__, allow_abbrev=False)
    suites = parser.add_argument_group("suites").add_mutually_exclusive_group()
    for name, meaning in SUITES.items():
        suites.add_argument(f"--{name}", dest="suite", action="store_const", const=name, help=meaning)
    parser.set_defaults(suite="jobs")
    add = parser.add_argument
    add("--list", action="store_true", help="only prints the names of the cases")
    add("--only", help="cases, or parts of their names, with commas between them: trucks,q5,generator/q19")
    add("--runs", type=count, default=3, help="pairs of runs, or runs of a case with one side (3)")
    add("--size", type=factor, default=1, metavar="FACTOR", help="multiplies input and state, but not memory (1)")
    add("--weir", type=binary, metavar="PATH", help="the binary to measure (default: builds this checkout)")
    add("--baseline", type=binary_or_commit, default=BASELINE, help=f"a binary, or a commit to build ({BASELINE})")
    add("--out", type=Path, default=target / "bench", help="directory for results, and for data meanwhile")
    add("--weir-memory", type=count, metavar="MIB", help="Weir's --memory, in place of that of the cases")
    add("--interval", type=count, metavar="SECONDS", help="with --state: the time between checkpoints")
    add("--plain", action="store_true", help="with --flink or --kafka: a fifth of the input, and no TLS or lz4")
    add("--heap", type=count, metavar="MIB", help="with --flink: Flink's heap, at least 512")
    add("--rocksdb", type=count, metavar="MIB", help="with --flink: Flink keeps state in RocksDB, with so much memory")
    return parser


def build(target: Path) -> Path:
    say("Building the release binary")
    script("cargo", "build", "--release", "-p", "weir-cli")
    return target / "release/weir"


def main() -> None:
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    parser = argument_parser(target)
    given = parser.parse_args()
    if given.heap and given.heap < 512:
        parser.error("--heap must be at least 512")
    suite = importlib.import_module(f"bench.suites.{given.suite}")
    names = selected(list(suite.CASES), given.only)
    if given.list:
        print(*names, sep="\n")
        return
    # Stops the servers on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Terminated."))
    options = Options(
        weir=given.weir or build(target),
        baseline=given.baseline,
        out=given.out.resolve(),
        runs=given.runs,
        size=given.size,
        memory_mib=given.weir_memory,
        interval_s=given.interval,
        is_plain=given.plain,
        heap_mib=given.heap,
        rocksdb_mib=given.rocksdb,
    )
    session = Session(given.suite, options)
    session.run({name: suite.CASES[name] for name in names}, getattr(suite, "summarize", None))
    print(session.report.markdown())
    say(f"The table and all runs are in {options.out / given.suite}.md and .json")
    if session.report.failures:
        sys.exit(f"Cases have failed. Their files stay in {session.work}.")


if __name__ == "__main__":
    try:
        main()
    except BenchError as error:
        sys.exit(str(error))
