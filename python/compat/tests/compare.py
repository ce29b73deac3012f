"""Compares what the programs in programs/ write on Weir with what they write on Flink. See programs/README.md."""

import argparse
import difflib
import os
import runpy
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = HERE / "programs"
# A program whose docstring has this sentence has several inputs or sinks, or depends on when watermarks come.
UNORDERED = "The order of its lines is not defined."
# Only a program that hangs comes near it.
TIME_LIMIT_SECONDS = 300


def source_of(name: str) -> Path:
    return PROGRAMS / f"{name}.py"


def comparable_lines(name: str, output: str) -> list[str]:
    lines = output.splitlines()
    return sorted(lines) if UNORDERED in source_of(name).read_text() else lines


def record(names: list[str], directory: Path) -> bool:
    """Runs the programs in this process, so that they share one JVM, and stores the output of each."""
    # The jobs are so short that the optimising compiler and the parallel collector only cost time.
    os.environ.setdefault("JVM_ARGS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    have_all_run = True
    with tempfile.TemporaryDirectory() as scratch:
        # The JVM keeps the standard output that it was started with, so all programs write to one file.
        path = Path(scratch) / "output"
        with path.open("ab") as writer, path.open("rb") as reader:
            os.dup2(writer.fileno(), sys.stdout.fileno())
            for name in names:
                has_run = run_here(name)
                sys.stdout.flush()
                lines = comparable_lines(name, reader.read().decode())
                if has_run:
                    (directory / f"{name}.out").write_text("".join(f"{line}\n" for line in lines))
                print(f"{name}: {'recorded' if has_run else 'failed'}", file=sys.stderr)
                have_all_run &= has_run
    return have_all_run


def run_here(name: str) -> bool:
    try:
        runpy.run_path(str(source_of(name)), run_name="__main__")
    except Exception:
        traceback.print_exc()
        return False
    return True


def difference_on_weir(name: str, directory: Path) -> str:
    """Runs a program with Weir's `pyflink`, and tells how it differs from the recorded run, if it does."""
    packages = os.pathsep.join([str(HERE.parent), str(HERE.parent.parent)])
    environment = {**os.environ, "PYTHONPATH": packages, "PYTHONDONTWRITEBYTECODE": "1"}
    with tempfile.TemporaryDirectory() as scratch:
        ended = subprocess.run(
            [sys.executable, source_of(name)],
            cwd=scratch,
            env=environment,
            capture_output=True,
            encoding="utf-8",
            timeout=TIME_LIMIT_SECONDS,
            check=False,
        )
    if ended.returncode != 0:
        return f"It ended with status {ended.returncode}:\n{ended.stderr}"
    expected = (directory / f"{name}.out").read_text().splitlines()
    found = comparable_lines(name, ended.stdout)
    return "\n".join(difflib.unified_diff(expected, found, "Flink", "Weir", lineterm=""))


def check(names: list[str], directory: Path) -> bool:
    same_count = 0
    for name in names:
        difference = difference_on_weir(name, directory)
        print(f"{name}: differs\n{difference}" if difference else f"{name}: the same", flush=True)
        same_count += not difference
    print(f"{same_count} of {len(names)} programs write the same on Weir as on Flink.")
    return same_count == len(names)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("names", nargs="*", help="the programs, without .py (default: all)")
    parser.add_argument("--outputs", type=Path, default=PROGRAMS, help="the directory of Flink's outputs")
    arguments = parser.parse_args()
    names = arguments.names or sorted(path.stem for path in PROGRAMS.glob("*.py"))
    action = record if arguments.action == "record" else check
    sys.exit(0 if action(names, arguments.outputs) else 1)


if __name__ == "__main__":
    main()
