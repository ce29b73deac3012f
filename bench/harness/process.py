"""Processes and servers on loopback: starting them, waiting for them, and what the system counts of them."""

import os
import random
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from socketserver import BaseServer
from threading import Thread
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
JOBS = ROOT / "bench/jobs"
HOST = "127.0.0.1"
PATIENCE_S = 600
# Linux gives higher ports to outgoing connections, which could take one before its server has started.
SERVER_PORTS = range(20_000, 32_000)
BEGAN = time.monotonic()

type Process = subprocess.Popen[bytes]

# As in the tests, the UDP port of the same number is the lock of a port whose server has yet to start.
port_locks = ExitStack()


class BenchError(Exception):
    """A case has no figure: its result is wrong, or a process has failed."""


def say(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - BEGAN), 60)
    print(f"{minutes:2}:{seconds:02} {text}", file=sys.stderr, flush=True)


def until(what: str, is_so: Callable[[], object], interval_s: float = 0.05) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_so():
        if time.monotonic() > deadline:
            raise BenchError(f"Not within {PATIENCE_S} s: {what}")
        time.sleep(interval_s)


def free_port() -> int:
    """A port of the loopback interface that is free, as is the next one. Both stay reserved for this process."""
    while True:
        port = random.choice(SERVER_PORTS)
        with ExitStack() as locks, suppress(OSError):
            for number in (port, port + 1):
                locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, number))
                with socket.socket() as probe:
                    probe.bind((HOST, number))
            port_locks.push(locks.pop_all())
            return port


@contextmanager
def running(command: Sequence[str | Path], log: Path, **options: Any) -> Iterator[Process]:
    """A process that is killed at the end. It prints into a new `log`, unless the options say otherwise."""
    with log.open("wb") as output:
        streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        process = subprocess.Popen(command, **(streams | options))
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextmanager
def serving[Server: BaseServer](server: Server) -> Iterator[Server]:
    with server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def script(name: str, *arguments: str, environment: Mapping[str, str] | None = None) -> str:
    """Runs one of the repository's scripts, and returns what it prints."""
    command: list[str | Path] = [ROOT / "scripts" / name, *arguments]
    variables = {**os.environ, **(environment or {})}
    ended = subprocess.run(command, cwd=ROOT, env=variables, stdout=subprocess.PIPE, text=True, check=False)
    if ended.returncode:
        raise BenchError(f"scripts/{name} {' '.join(arguments)} has failed.")
    return ended.stdout.strip()


@contextmanager
def service(name: str, directory: Path, port: int, **variables: str) -> Iterator[int]:
    """Installs and starts a server of scripts/services, with its data below `directory`."""
    environment = {f"{name.upper()}_PORT": str(port), "WEIR_SERVICES": str(directory), **variables}
    try:
        script("services", "up", name, environment=environment)
        yield port
    finally:
        script("services", "down", name, environment=environment)


def ask(port: int, method: str, path: str, body: bytes | None = None) -> bytes:
    connection = HTTPConnection(HOST, port, timeout=PATIENCE_S)
    try:
        connection.request(method, path, body, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        if answer.status != 200:
            raise BenchError(f"{method} {path} has the answer {answer.status}: {answer.read().decode()}")
        return answer.read()
    finally:
        connection.close()


def cpu_s(process: int | Path) -> float:
    """The CPU time so far of a process, or of a directory of /proc."""
    fields = Path("/proc", str(process), "stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mib(pid: int) -> float:
    """The most resident memory that a running process has held."""
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
