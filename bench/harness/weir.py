"""Runs a job to its end in a process of `weir`, and measures that process."""

import json
import os
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.harness.process import HOST, BenchError, Process, peak_mib, running, say

RUN_PATIENCE_S = 3600
INTERVAL = "execution.checkpointing.interval"
# The keys of the S3 server and of the emulators.
AWS_KEY = "weir-bench-key"
AWS_SECRET = "weir-bench-secret"
# That of the databases of scripts/services.
DATABASE_PASSWORD = "weir-secret"


@dataclass
class Run:
    cpu_s: float
    wall_s: float
    peak_mib: float
    # Periodic ones that have completed.
    checkpoints: int
    # The part of `wall_s` in which tasks run, and checkpoints can be taken.
    tasks_s: float = 0
    # Of Flink's JIT compiler. It is not part of `cpu_s`, since a job that runs for long hardly pays for it.
    compiler_cpu_s: float = 0
    # Between checkpoints, if the caller has noted it.
    interval_ms: int = 0
    # What the process has printed meanwhile.
    output: str = ""
    # What Weir writes for `--summary`.
    summary: dict[str, Any] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.cpu_s:.2f} CPU-s, {self.wall_s:.2f} s, {self.peak_mib:.0f} MiB, {self.checkpoints} checkpoints"


def definitions(parameters: Mapping[str, object]) -> list[str]:
    return [f"-D{name}={value}" for name, value in parameters.items()]


@dataclass(frozen=True)
class Weir:
    """A binary, and how to start it."""

    name: str
    binary: Path
    directory: Path
    memory_mib: int | None = None
    # A program that runs the binary, and its options.
    launcher: tuple[str, ...] = ()
    # Whether a run with bad or late records counts.
    may_drop: bool = False

    @property
    def log(self) -> Path:
        return self.directory / "weir.log"

    @property
    def memory_option(self) -> list[str]:
        return [f"--memory={self.memory_mib}MiB"] if self.memory_mib else []

    @property
    def environment(self) -> dict[str, str]:
        """It has the keys of the benchmarks' own servers, and none of the user's settings of AWS, Weir or proxies."""
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("AWS_", "WEIR_")) and not name.lower().endswith("_proxy")
        }
        return inherited | {
            "AWS_ACCESS_KEY_ID": AWS_KEY,
            "AWS_SECRET_ACCESS_KEY": AWS_SECRET,
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "BENCH_SECRET_KEY": AWS_SECRET,
            "BENCH_PASSWORD": DATABASE_PASSWORD,
            "WEIR_HTTP_SINK_NETWORKS": HOST,
            # Checkpoints and spilled state belong on the disk, and /tmp may be in memory.
            "TMPDIR": str(self.directory),
        }

    def start(self, arguments: list[str], log: Path, **options: Any) -> AbstractContextManager[Process]:
        command = [*self.launcher, str(self.binary), *arguments]
        return running(command, log, cwd=self.directory, env=self.environment, **options)

    def sql(self, script: str, parallelism: int, meanwhile: Callable[[], object] = lambda: None) -> Run:
        path = self.directory / "weir.sql"
        path.write_text(script)
        return self.run(["sql", "-f", str(path), "-p", str(parallelism)], meanwhile)

    def job(self, path: Path, parallelism: int, parameters: Mapping[str, object]) -> Run:
        return self.run(["local", "run", str(path), "-p", str(parallelism), *definitions(parameters)])

    def run(self, arguments: list[str], meanwhile: Callable[[], object] = lambda: None) -> Run:
        """Counts the whole process: start-up, planning and the coordinator too."""
        summary_path = self.directory / "summary.json"
        began = time.monotonic()
        peak = 0.0
        with self.start([*arguments, *self.memory_option, f"--summary={summary_path}"], self.log) as process:
            # The peak in `usage` would include that of this process, from before the exec.
            while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
                with suppress(OSError, IndexError):
                    peak = max(peak, peak_mib(process.pid))
                if time.monotonic() > began + RUN_PATIENCE_S:
                    raise BenchError(f"{self.name} has not ended within {RUN_PATIENCE_S} s: see {self.log}")
                meanwhile()
                time.sleep(0.01)
            wall_s = time.monotonic() - began
        _, status, usage = ended
        if status:
            raise BenchError(f"{self.name} has failed:\n{self.log.read_text()[-2000:]}")
        summary = json.loads(summary_path.read_text())
        if not self.may_drop and (summary["bad_records"] or summary["late_records"]):
            raise BenchError(f"{self.name} has found bad or late records: see {summary_path}")
        tasks_ms = max(
            (operator["busy_ms"] + operator["idle_ms"] + operator["back_pressured_ms"]) / operator["parallelism"]
            for operator in summary["operators"]
        )
        run = Run(
            cpu_s=usage.ru_utime + usage.ru_stime,
            wall_s=wall_s,
            peak_mib=peak,
            # The commit at the end of the job is not among them.
            checkpoints=(summary.get("checkpoints") or {}).get("completed", 0),
            tasks_s=tasks_ms / 1000,
            output=self.log.read_text(),
            summary=summary,
        )
        say(f"  {self.name}: {run}")
        return run
