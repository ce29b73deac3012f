"""Runs a script on a cluster of Flink, and measures its TaskManager."""

import json
import select
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.harness.process import ROOT, BenchError, cpu_s, free_port, peak_mib, running, say, script
from bench.harness.weir import RUN_PATIENCE_S, Run

HERE = ROOT / "bench/flink"
YOUNG_MIB = 256
# For the buffers of window aggregates, when state is on the heap.
MANAGED_MIB = 128
OPENED = "lang net io nio lang.reflect text time util util.concurrent util.concurrent.atomic util.concurrent.locks"


class Java:
    """A process of Harness.java."""

    def __init__(self, role: str, options: list[str], directory: Path, stack: ExitStack) -> None:
        self.log = directory / f"{role}.log"
        opens = [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in OPENED.split()]
        opens += ["--add-opens=java.base/sun.nio.ch=ALL-UNNAMED"]
        logging = [f"-Dlog4j.configurationFile={HERE / 'log4j2.properties'}"]
        command = ["java", *options, *opens, *logging, "Harness", role, str(directory)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.process = stack.enter_context(running(command, self.log, **pipes))

    def ask(self, request: str) -> int:
        assert self.process.stdin and self.process.stdout
        with suppress(BrokenPipeError):
            self.process.stdin.write(f"{request}\n".encode())
        deadline = time.monotonic() + RUN_PATIENCE_S
        while select.select([self.process.stdout], [], [], max(0, deadline - time.monotonic()))[0]:
            if not (line := self.process.stdout.readline()):
                break
            if line.startswith(b"answer "):
                return int(line.split()[1])
        causes = [line for line in self.log.read_text().splitlines() if line.startswith("Caused by")]
        raise BenchError("\n".join([f"Flink has failed or does not answer: see {self.log}", *causes[-1:]]))


@dataclass
class Flink:
    job_manager: Java
    task_manager: Java
    directory: Path

    def run(self, sql: str) -> Run:
        """Counts only the TaskManager, while the job runs."""
        path, pid = self.directory / "flink.sql", self.task_manager.process.pid
        path.write_text(sql)
        self.task_manager.ask("reset")
        # Sets the peak back to the present size.
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = self.cpu_times()
        logged = {java: java.log.stat().st_size for java in (self.job_manager, self.task_manager)}
        wall_s = self.job_manager.ask(str(path)) / 1000
        total_s, compiler_s = (now - then for now, then in zip(self.cpu_times(), before, strict=True))
        # The whole heap is resident from the start. What the job has left untouched does not count.
        peak = peak_mib(pid) - self.task_manager.ask("unused") / 2**20
        events, output = (java.log.read_bytes()[size:].decode() for java, size in logged.items())
        # The last one ends the job.
        checkpoints = max(events.count("Completed checkpoint") - 1, 0)
        run = Run(total_s - compiler_s, wall_s, peak, checkpoints, wall_s, compiler_s, output=output)
        say(f"  Flink: {run}")
        return run

    def cpu_times(self) -> tuple[float, float]:
        """Of the TaskManager, and of its JIT compiler."""
        process, compiler = Path(f"/proc/{self.task_manager.process.pid}"), 0.0
        for thread in (process / "task").iterdir():
            # Other threads may end meanwhile.
            with suppress(OSError):
                compiler += cpu_s(thread) if "CompilerThre" in (thread / "comm").read_text() else 0
        return cpu_s(process), compiler


@contextmanager
def flink_cluster(directory: Path, heap_mib: int, rocksdb_mib: int | None) -> Iterator[Flink]:
    """Installs and starts Flink. State is on its heap, or in RocksDB with so much memory."""
    class_path = ["-cp", script("services", "install", "flink-cluster")]
    scratch = directory / "flink"
    scratch.mkdir()
    settings = {
        "jobmanager.rpc.port": free_port(),
        "rest.port": free_port(),
        "io.tmp.dirs": scratch,
        "web.tmpdir": scratch,
        "execution.checkpointing.dir": scratch.as_uri(),
        "execution.checkpointing.incremental": bool(rocksdb_mib),
        "state.backend.type": "rocksdb" if rocksdb_mib else "hashmap",
        "taskmanager.memory.managed.size": f"{rocksdb_mib or MANAGED_MIB}m",
        "taskmanager.memory.task.heap.size": f"{heap_mib - 128}m",
    }
    added = "".join(f"{key}: {json.dumps(str(value))}\n" for key, value in settings.items())
    (directory / "config.yaml").write_text((HERE / "config.yaml").read_text() + added)
    heap = [f"-Xms{heap_mib}m", f"-Xmx{heap_mib}m", f"-Xmn{YOUNG_MIB}m", "-XX:+AlwaysPreTouch"]
    # The compiler's threads must stay, for their times to be read.
    tuning = ["-XX:+UseParallelGC", "-XX:+UseTransparentHugePages", "-XX:-UseDynamicNumberOfCompilerThreads"]
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, scratch, ignore_errors=True)
        small = ["-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
        job_manager = Java("jobmanager", [*class_path, *small], directory, stack)
        task_manager = Java("taskmanager", [*class_path, *heap, *tuning], directory, stack)
        flink = Flink(job_manager, task_manager, directory)
        # Returns when the TaskManager has registered, so that no measured job pays for its start.
        flink.run("CREATE TABLE t (n INT) WITH ('connector' = 'blackhole');\nINSERT INTO t VALUES (1);")
        yield flink
