"""A cluster, a steady load and a slow Redis, all on loopback."""

import itertools
import json
import os
import re
import socket
import socketserver
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import IO, Any

from confluent_kafka import Producer  # type: ignore[import-not-found]
from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]
from engines import free_port
from topics import Broker

HOST = "127.0.0.1"
PARTITIONS = 24
PATIENCE_S = 600
JOB = "measured"


def until(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_so():
        if time.monotonic() > deadline:
            sys.exit(f"Not within {PATIENCE_S} s: {what}")
        time.sleep(0.2)


@contextmanager
def running(command: list[str], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


class Cluster:
    """A coordinator and a worker for one job. They end with `stack`."""

    def __init__(self, binary: Path, directory: Path, stack: ExitStack, memory: str | None = None) -> None:
        self.binary, self.directory = str(binary), directory
        self.address, self.http, self.worker_http = (f"{HOST}:{free_port()}" for _ in range(3))
        # When each id was first printed.
        self.printed: dict[bytes, float] = {}
        self.process_ids: list[int] = []
        limit = ["--memory", memory] if memory else []
        log = stack.enter_context((directory / "cluster.log").open("wb"))
        for role, options in (
            ("coordinator", ["--listen", self.address, "--http", self.http]),
            ("worker", ["--coordinator", self.address, "--http", self.worker_http, "--slots", str(PARTITIONS), *limit]),
        ):
            command = [self.binary, role, *options, "--allow-python", "--data-dir", str(directory / role)]
            process = stack.enter_context(running(command, stdout=subprocess.PIPE, stderr=log))
            self.process_ids.append(process.pid)
            Thread(target=self.listen, args=[process.stdout], daemon=True).start()
        until("the worker registers", lambda: self.metric("weir_coordinator_taskSlotsTotal") > 0)

    def listen(self, output: IO[bytes]) -> None:
        with suppress(ValueError):
            for line in output:
                if row := re.search(rb"\+[IU]\[(\d+)", line):
                    self.printed.setdefault(row[1], time.monotonic())

    def cpu_s(self) -> float:
        """The CPU time of both processes so far."""
        records = (Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.process_ids)
        return sum(int(fields[11]) + int(fields[12]) for fields in records) / os.sysconf("SC_CLK_TCK")

    def weir(self, verb: str, *arguments: str) -> str:
        command = [self.binary, verb, "-m", self.address, *arguments]
        done = subprocess.run(
            command, cwd=self.directory, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        if done.returncode:
            sys.exit(f"{' '.join(command)} has failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def apply(self, script: str, *flags: str) -> None:
        (self.directory / "job.sql").write_text(script)
        self.weir("apply", "-f", "job.sql", "--name", JOB, "--probation", "0s", *flags)

    def metric(self, name: str) -> float:
        """The sum of its series."""
        address = self.worker_http if name.startswith("weir_task") else self.http
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), direct.open(f"http://{address}/metrics", timeout=10) as answer:
            return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", answer.read().decode(), re.MULTILINE)))
        return 0


def pause_s(cluster: Cluster, change: Callable[[], object]) -> float:
    """The longest time without a new result, from the order until five seconds of results after its end."""
    first = len(cluster.printed) - 1
    change()
    ended = time.monotonic()
    until("results come again", lambda: list(cluster.printed.values())[-1] > ended + 5)
    times = list(cluster.printed.values())[first:]
    return round(max(later - earlier for earlier, later in itertools.pairwise(times)), 3)


class Feed:
    """A new topic, into which `rate` records a second are written until `stack` ends."""

    def __init__(self, broker: Broker, topic: str, stack: ExitStack) -> None:
        self.broker = broker
        self.create_topic(topic, PARTITIONS)
        self.table = f"""
            SET 'execution.checkpointing.interval' = '5 s';
            CREATE TABLE events (id BIGINT, pad STRING, seen AS PROCTIME()) WITH ('connector' = 'kafka',
              'topic' = '{topic}', 'properties.bootstrap.servers' = '{broker.address}',
              'scan.startup.mode' = 'earliest-offset', 'format' = 'json');"""
        self.topic, self.rate, self.ids, self.ended = topic, 0.0, itertools.count(), Event()
        self.producer = Producer({"bootstrap.servers": broker.address, "log_level": 2})
        thread = Thread(target=self.run)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self.ended.set)

    def create_topic(self, topic: str, partitions: int) -> str:
        self.broker.admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()
        return topic

    def write(self, turn: int, pad: str = "") -> None:
        self.producer.produce(self.topic, json.dumps({"id": next(self.ids), "pad": pad}), partition=turn % PARTITIONS)
        self.producer.poll(0)

    def run(self) -> None:
        due, turn, before = 0.0, 0, time.monotonic()
        while not self.ended.wait(0.02):
            now = time.monotonic()
            count, due = divmod(due + self.rate * (now - before), 1)
            # One partition at a time, since each costs the broker a request.
            before, turn = now, turn + 1
            for _ in range(int(count)):
                self.write(turn)
        self.producer.flush(10)


def slow_redis(delay_s: float, directory: Path, stack: ExitStack) -> str:
    """The URL of an empty Redis, each of whose answers takes so long."""
    port = free_port()
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    stack.enter_context(running(command, cwd=directory, stdout=subprocess.DEVNULL))

    def copy(source: socket.socket, target: socket.socket, pause_s: float) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                time.sleep(pause_s)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    class Delay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection((HOST, port)) as redis:
                Thread(target=copy, args=[self.request, redis, 0], daemon=True).start()
                copy(redis, self.request, delay_s)

    proxy = stack.enter_context(socketserver.ThreadingTCPServer((HOST, 0), Delay))
    proxy.daemon_threads = True
    Thread(target=proxy.serve_forever, daemon=True).start()
    stack.callback(proxy.shutdown)
    return f"redis://{HOST}:{proxy.server_address[1]}"
