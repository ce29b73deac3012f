"""Compares what the programs in programs/ write on Weir with what they write on Flink. See programs/README.md."""

import argparse
import difflib
import os
import runpy
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = HERE / "programs"
# A program whose docstring has this sentence has several inputs or sinks, or depends on when watermarks come.
UNORDERED = "The order of its lines is not defined."
# Only a program that hangs comes near it.
TIME_LIMIT_SECONDS = 300


class Program:
    def __init__(self, name: str) -> None:
        self.name = name
        self._source = PROGRAMS / f"{name}.py"

    def comparable_lines(self, output: str) -> list[str]:
        lines = output.splitlines()
        return sorted(lines) if UNORDERED in self._source.read_text() else lines

    def run_here(self) -> None:
        runpy.run_path(str(self._source), run_name="__main__")

    def arguments_of_python(self) -> list[str]:
        return [str(self._source)]


def record(programs: Sequence[Program], directory: Path) -> bool:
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
            for program in programs:
                has_run = run_here(program)
                sys.stdout.flush()
                lines = program.comparable_lines(reader.read().decode())
                if has_run:
                    (directory / f"{program.name}.out").write_text("".join(f"{line}\n" for line in lines))
                print(f"{program.name}: {'recorded' if has_run else 'failed'}", file=sys.stderr)
                have_all_run &= has_run
    return have_all_run


def run_here(program: Program) -> bool:
    try:
        program.run_here()
    except Exception:
        traceback.print_exc()
        return False
    return True


def difference_on_weir(program: Program, directory: Path) -> str:
    """Runs a program with Weir's `pyflink`, and tells how it differs from the recorded run, if it does."""
    packages = os.pathsep.join([str(HERE.parent), str(HERE.parent.parent)])
    environment = {**os.environ, "PYTHONPATH": packages, "PYTHONDONTWRITEBYTECODE": "1"}
    with tempfile.TemporaryDirectory() as scratch:
        ended = subprocess.run(
            [sys.executable, *program.arguments_of_python()],
            cwd=scratch,
            env=environment,
            capture_output=True,
            encoding="utf-8",
            timeout=TIME_LIMIT_SECONDS,
            check=False,
        )
    if ended.returncode != 0:
        return f"It ended with status {ended.returncode}:\n{ended.stderr}"
    expected = (directory / f"{program.name}.out").read_text().splitlines()
    found = program.comparable_lines(ended.stdout)
    return "\n".join(difflib.unified_diff(expected, found, "Flink", "Weir", lineterm=""))


def check(programs: Sequence[Program], directory: Path) -> bool:
    same_count = 0
    for program in programs:
        difference = difference_on_weir(program, directory)
        print(f"{program.name}: differs\n{difference}" if difference else f"{program.name}: the same", flush=True)
        same_count += not difference
    print(f"{same_count} of {len(programs)} programs write the same on Weir as on Flink.")
    return same_count == len(programs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("names", nargs="*", help="the programs, without .py (default: all)")
    parser.add_argument("--outputs", type=Path, default=PROGRAMS, help="the directory of Flink's outputs")
    arguments = parser.parse_args()
    names = arguments.names or sorted(path.stem for path in PROGRAMS.glob("*.py"))
    action = record if arguments.action == "record" else check
    sys.exit(0 if action(list(map(Program, names)), arguments.outputs) else 1)


if __name__ == "__main__":
    main()
