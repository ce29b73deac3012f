"""A coordinator and one worker that can be replaced. Their named jobs keep checkpoints in a slow bucket."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from typing import IO, Any

from bucket import HOST, Bucket, running, slow_bucket
from engines import Weir, free_port
from increments import PATIENCE_S, Local
from workloads import PRINTED

CORES = len(os.sched_getaffinity(0))


class Cluster(Local):
    def __init__(self, weir: Weir, interval_s: int, stack: ExitStack) -> None:
        self.memory_mib, self.interval_s = weir.memory_mib, interval_s
        self.bucket: Bucket = stack.enter_context(slow_bucket(weir.directory))
        self.scratch = Path(stack.enter_context(TemporaryDirectory(dir=weir.directory)))
        # The rows that the workers have printed, each with the time at which it came.
        self.printed: list[tuple[float, str]] = []
        port, log = free_port(), weir.directory / "cluster.log"
        self.output = stack.enter_context(log.open("wb"))
        options = [f"--listen={HOST}:{port}", f"--http={HOST}:{port + 1}", f"--data-dir={self.scratch}/coordinator"]
        # A busy worker must not count as lost.
        command = [str(weir.binary), "coordinator", *options, "--lease=30 s"]
        process = stack.enter_context(running(command, stdout=self.output, stderr=self.output))
        super().__init__(weir.binary, process, port, log)
        self.wait("an answer", lambda: self.get("/jobs"))
        self.worker_stack = stack.enter_context(ExitStack())
        self.start_worker()

    def start_worker(self) -> None:
        disk = self.worker_stack.enter_context(TemporaryDirectory(dir=self.scratch))
        self.worker_port = free_port()
        command = [str(self.binary), "worker", "-m", f"{HOST}:{self.port}", f"--http={HOST}:{self.worker_port}"]
        command += [f"--slots={max(8, CORES + 1)}", f"--memory={self.memory_mib}MiB", f"--data-dir={disk}"]
        self.worker = self.worker_stack.enter_context(running(command, stdout=subprocess.PIPE, stderr=self.output))
        Thread(target=self.listen, args=[self.worker.stdout], daemon=True).start()
        self.wait("a worker", lambda: self.worker.poll() is not None or self.get("/overview")["taskmanagers"] == 1)
        self.check_worker()

    def listen(self, output: IO[bytes]) -> None:
        with output:
            for line in map(bytes.decode, output):
                if PRINTED.search(line):
                    self.printed.append((time.monotonic(), line))

    def replace_worker(self) -> None:
        """The new one has an empty disk."""
        self.worker.terminate()
        self.wait("notice of the worker's end", lambda: self.get("/overview")["taskmanagers"] == 0)
        self.worker_stack.close()
        self.start_worker()

    def worker_metric(self, name: str) -> float:
        """The sum of its series."""
        connection = HTTPConnection(HOST, self.worker_port, timeout=PATIENCE_S)
        try:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        finally:
            connection.close()
        return sum(map(float, re.findall(rf"^weir_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))

    def apply(self, job: str, script: str, parallelism: int, settings: dict[str, str] | None = None) -> None:
        """Returns after the first checkpoint of the new revision."""
        usual = {"execution.checkpointing.interval": f"{self.interval_s} s", "restart-strategy.type": "none"}
        lines = [
            f"SET '{key}' = '{value}';" for key, value in (self.bucket.settings() | usual | (settings or {})).items()
        ]
        path = self.log.with_name(f"{job}.sql")
        path.write_text("\n".join([*lines, script]))
        self.client("apply", "-f", str(path), "-p", str(parallelism), "--probation=0 s")

    def checkpoints(self, job: str) -> Any:
        return self.get(f"/jobs/{job}/checkpoints")

    def check_worker(self) -> None:
        if self.worker.poll() is not None:
            sys.exit(f"The worker has ended: see {self.log}")

    def check_health(self, job: str) -> None:
        self.check_worker()
        if self.get(f"/jobs/{job}/status")["status"] in ("FAILING", "FAILED"):
            sys.exit(f"The job {job} has failed: see {self.log}")

    def wait_on(self, job: str, what: str, is_there: Callable[[], object]) -> None:
        def is_healthy_and_there() -> object:
            self.check_health(job)
            return is_there()

        self.wait(what, is_healthy_and_there)

    def pass_checkpoints(self, job: str, count: int) -> None:
        goal = self.checkpoints(job)["counts"]["completed"] + count
        self.wait_on(job, f"{count} checkpoints", lambda: self.checkpoints(job)["counts"]["completed"] >= goal)


@contextmanager
def cluster_on_s3(weir: Weir, interval_s: int) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(weir, interval_s, stack)
