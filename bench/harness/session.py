"""Runs the cases of a suite. Each case gets binaries and servers from the session, and gives it figures."""

import shutil
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from bench.harness.process import BenchError, say, script
from bench.harness.report import Figure, Report, Targets, processors
from bench.harness.weir import Run, Weir

# Release 0.3.0.
BASELINE = "87fd1cb7"
# Of a rate against that of the baseline.
NO_SLOWER = Targets(0.95, 1)
# Of instructions or CPU time against those of the baseline.
NO_COSTLIER = Targets(1.05, 1)
RATE = "Records per CPU-second"
SECONDS = "Seconds"
PEAK = "Peak MiB"

type Case = Callable[[Session], None]


@dataclass(frozen=True)
class Options:
    """Those of the command, which describes them."""

    weir: Path
    baseline: Path | str
    out: Path
    runs: int = 3
    size: float = 1
    memory_mib: int | None = None
    interval_s: int | None = None
    is_plain: bool = False
    heap_mib: int | None = None
    rocksdb_mib: int | None = None


@dataclass
class SharedServer:
    arguments: tuple[object, ...]
    server: Any
    stack: ExitStack


def selected(names: list[str], only: str | None) -> list[str]:
    """The cases that `only` names, as a whole or by a part between slashes."""
    if only is None:
        return names
    wanted = set(only.split(","))
    selectors = {name: {name, *name.split("/")} for name in names}
    if unknown := wanted.difference(*selectors.values()):
        raise BenchError(f"--only: no case is named {min(unknown)!r}; they are {', '.join(names)}")
    return [name for name in names if wanted & selectors[name]]


class Session:
    def __init__(self, suite: str, options: Options) -> None:
        self.options = options
        self.results = options.out / suite
        self.work = options.out / f"{suite}-work"
        self.report = Report(
            [f"{processors()}; --runs {options.runs} --size {options.size:g}.", f"Weir is {options.weir}."]
        )
        self.servers: dict[object, SharedServer] = {}
        # Of the case that runs. What it enters into the stack ends with it.
        self.case = ""
        self.stack = ExitStack()

    @property
    def directory(self) -> Path:
        """That of the case. It stays only if the case fails."""
        return self.work / self.case.replace("/", "-")

    def run(self, cases: Mapping[str, Case], summarize: Case | None = None) -> None:
        shutil.rmtree(self.work, ignore_errors=True)
        self.work.mkdir(parents=True)
        try:
            for name, case in cases.items():
                self.run_case(name, case)
                # An interruption leaves the figures so far.
                self.report.write(self.results)
        finally:
            for shared in self.servers.values():
                shared.stack.close()
        if summarize:
            summarize(self)
            self.report.write(self.results)
        if not self.report.failures:
            shutil.rmtree(self.work)

    def run_case(self, name: str, case: Case) -> None:
        say(name)
        self.case = name
        self.directory.mkdir()
        earlier_count = len(self.report.figures)
        try:
            with self.stack:
                case(self)
        except Exception as error:  # noqa: BLE001 - clients raise errors of their own, and later cases must still run
            failure = str(error) if isinstance(error, BenchError) else traceback.format_exc()
            say(f"  FAILED: {failure}")
            del self.report.figures[earlier_count:]
            self.report.failures.append(f"{name}. {failure}")
        else:
            shutil.rmtree(self.directory)

    def shared[Server](self, start: Callable[..., AbstractContextManager[Server]], *arguments: object) -> Server:
        """`start(directory, *arguments)`, which later cases get too, until one asks with other arguments."""
        if start in self.servers and self.servers[start].arguments != arguments:
            self.servers.pop(start).stack.close()
        if start not in self.servers:
            directory = self.work / start.__name__
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            stack = ExitStack()
            self.servers[start] = SharedServer(arguments, stack.enter_context(start(directory, *arguments)), stack)
        server: Server = self.servers[start].server
        return server

    def weir(self, memory_mib: int | None = None) -> Weir:
        return Weir("Weir", self.options.weir, self.directory, self.options.memory_mib or memory_mib)

    def baseline(self, memory_mib: int | None = None) -> Weir:
        return Weir("baseline", self.baseline_binary, self.directory, self.options.memory_mib or memory_mib)

    @cached_property
    def baseline_binary(self) -> Path:
        given = self.options.baseline
        binary = given if isinstance(given, Path) else Path(script("release-binary", given))
        self.report.setup.append(f"The baseline is {binary}.")
        return binary

    def scaled(self, count: float, step: int = 1) -> int:
        """That many at `--size 1`, as a positive multiple of `step`."""
        return max(1, round(count * self.options.size / step)) * step

    def repeat[Result](self, run: Callable[[], Result]) -> list[Result]:
        return [run() for _ in range(self.options.runs)]

    def pairs[Result](self, own: Callable[[], Result], other: Callable[[], Result]) -> list[tuple[Result, Result]]:
        """The side that begins alternates, so that neither always finds the caches as the other has left them."""
        return [(other(), own())[::-1] if number % 2 else (own(), other()) for number in range(self.options.runs)]

    def record(self, name: str, values: Sequence[float], targets: Targets | None = None) -> None:
        self.add(Figure(self.case, name, list(values), targets))

    def compare(
        self, name: str, pairs: Sequence[tuple[float, float]], against: str, targets: Targets | None = None
    ) -> None:
        self.add(Figure(self.case, name, [own for own, _ in pairs], targets, against, [other for _, other in pairs]))

    def compare_runs(self, pairs: list[tuple[Run, Run]], records: int, against: str, targets: Targets | None) -> None:
        """The targets are those of the rate."""
        self.compare(RATE, [(records / own.cpu_s, records / other.cpu_s) for own, other in pairs], against, targets)
        self.compare(SECONDS, [(own.wall_s, other.wall_s) for own, other in pairs], against)
        self.compare(PEAK, [(own.peak_mib, other.peak_mib) for own, other in pairs], against)

    def against_baseline(self, run: Callable[[Weir], Run], records: int, memory_mib: int | None = None) -> None:
        own, other = self.weir(memory_mib), self.baseline(memory_mib)
        self.compare_runs(self.pairs(lambda: run(own), lambda: run(other)), records, "baseline", NO_SLOWER)

    def add(self, figure: Figure) -> None:
        say(f"  {figure.row()}")
        self.report.figures.append(figure)
