"""Coordinators and workers on loopback. It knows what a user knows: commands, REST, metrics and printed rows."""

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event, Thread
from typing import IO, Any, NamedTuple

from bench.harness.process import HOST, PATIENCE_S, BenchError, Process, ask, cpu_s, free_port, peak_mib, until
from bench.harness.sql import PRINTED, set_statements
from bench.harness.weir import Weir

# The name of a case's job, unless it has several.
JOB = "measured"


@dataclass(frozen=True)
class Layout:
    coordinators: int = 1
    workers: int = 1
    # Of each worker.
    slots: int = 8
    lease: str | None = None


@dataclass
class Server:
    process: Process
    http_port: int
    log: Path


class PrintedRow(NamedTuple):
    # By `time.monotonic`.
    came_at: float
    line: str

    @property
    def first_number(self) -> int:
        return int(re.split(r"[\[,\]]", self.line)[1])


class Cluster:
    def __init__(self, weir: Weir, layout: Layout, stack: ExitStack) -> None:
        """The processes and their data go with `stack`. Their logs stay."""
        self.weir = weir
        self.layout = layout
        self.stack = stack
        self.data = Path(stack.enter_context(TemporaryDirectory(dir=weir.directory)))
        self.addresses = [f"{HOST}:{free_port()}" for _ in range(layout.coordinators)]
        # What the `print` sinks of all workers have written.
        self.printed: list[PrintedRow] = []
        # Of each script that is applied.
        self.settings = {"restart-strategy.type": "none"}
        self.started: list[Server] = []
        self.lost: list[Server] = []
        self.coordinators = [self.start_coordinator(index) for index in range(layout.coordinators)]
        self.workers = [self.start_worker() for _ in range(layout.workers)]

    def start_coordinator(self, index: int) -> Server:
        options = [f"--listen={self.addresses[index]}", f"--checkpoint-dir={self.data / 'checkpoints'}"]
        if self.layout.lease:
            options.append(f"--lease={self.layout.lease}")
        if self.layout.coordinators > 1:
            peers = ",".join(f"{number}={address}" for number, address in enumerate(self.addresses, 1))
            options += [f"--id={index + 1}", f"--peers={peers}"]
        return self.start_server("coordinator", options)

    def start_worker(self) -> Server:
        options = [f"--coordinator={','.join(self.addresses)}", f"--slots={self.layout.slots}"]
        return self.start_server("worker", [*options, *self.weir.memory_option])

    def start_server(self, role: str, options: list[str]) -> Server:
        """Returns after its first line, with which a coordinator listens and a worker has registered."""
        name = f"{role}-{len(self.started) + 1}"
        port = free_port()
        log = self.weir.directory / f"{name}.log"
        arguments = [role, *options, f"--http={HOST}:{port}", f"--data-dir={self.data / name}"]
        process = self.stack.enter_context(self.weir.start(arguments, log, stdout=subprocess.PIPE))
        self.started.append(Server(process, port, log))
        ready = Event()
        Thread(target=self.listen, args=[process.stdout, ready], daemon=True).start()
        self.wait(f"{name} starts", ready.is_set)
        return self.started[-1]

    def listen(self, output: IO[bytes], ready: Event) -> None:
        with output:
            for line in map(bytes.decode, output):
                if PRINTED.search(line):
                    self.printed.append(PrintedRow(time.monotonic(), line))
                ready.set()

    def signal(self, server: Server, number: int) -> None:
        """From now on, the end of this server is no error."""
        self.lost.append(server)
        server.process.send_signal(number)

    def leader(self) -> Server:
        lines = self.client("coordinators").splitlines()
        for server, address in zip(self.coordinators, self.addresses, strict=True):
            if any(address in line and "leader" in line for line in lines):
                return server
        raise BenchError("\n".join(["No coordinator leads:", *lines]))

    def client(self, verb: str, *arguments: str) -> str:
        command = [str(self.weir.binary), verb, "-m", ",".join(self.addresses), *arguments]
        ended = subprocess.run(
            command, env=self.weir.environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        if ended.returncode:
            raise BenchError(f"`weir {verb}` has failed:\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def apply(self, script: str, *flags: str, job: str = JOB, settings: Mapping[str, str] | None = None) -> None:
        """Runs a script as a named job, and returns after the first checkpoint of the new revision."""
        path = self.weir.directory / f"{job}.sql"
        path.write_text("\n".join([*set_statements({**self.settings, **(settings or {})}), script]))
        self.client("apply", "-f", str(path), f"--name={job}", "--probation=0 s", *flags)

    def get(self, path: str) -> Any:
        return json.loads(ask(self.coordinators[0].http_port, "GET", path))

    def checkpoints(self, job: str = JOB) -> Any:
        return self.get(f"/jobs/{job}/checkpoints")

    def metric(self, server: Server, name: str) -> float:
        """The sum of its series."""
        text = ask(server.http_port, "GET", "/metrics").decode()
        return sum(map(float, re.findall(rf"^weir_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))

    def cpu_s(self) -> float:
        """The CPU time of all its processes so far."""
        return sum(cpu_s(server.process.pid) for server in self.started if server not in self.lost)

    def peak_mib(self) -> float:
        """That of its largest process."""
        return max(peak_mib(server.process.pid) for server in self.started if server not in self.lost)

    def check_health(self, job: str | None) -> None:
        for server in self.started:
            if server not in self.lost and server.process.poll() is not None:
                raise BenchError(f"A server has ended:\n{server.log.read_text()[-2000:]}")
        if job and self.get(f"/jobs/{job}/status")["status"] in ("FAILING", "FAILED"):
            raise BenchError(f"The job {job} has failed:\n{self.client('info', job)}")

    def wait(self, what: str, is_so: Callable[[], object], job: str | None = None) -> None:
        """Fails as soon as a server ends, or `job` fails."""

        def is_healthy_and_so() -> object:
            self.check_health(job)
            return is_so()

        until(what, is_healthy_and_so)

    def pass_checkpoints(self, count: int, job: str = JOB) -> None:
        goal = self.checkpoints(job)["counts"]["completed"] + count
        self.wait(f"{count} checkpoints", lambda: self.checkpoints(job)["counts"]["completed"] >= goal, job)


@contextmanager
def new_cluster(weir: Weir, layout: Layout) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(weir, layout, stack)
