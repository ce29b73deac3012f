"""One PyFlink fraud detector from Kafka to Kafka, on Weir and on Flink in thread mode."""

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness.kafka import PARTITIONS, Broker, kafka_broker
from bench.harness.process import JOBS, PATIENCE_S, ROOT, BenchError, Process, cpu_s, running, script
from bench.harness.report import Targets
from bench.harness.session import PEAK, RATE, Session

CARDS = 10_000
# Each card pays twice in a wave.
WAVE_SIZE = 2 * CARDS
WARM_UP_WAVES = 5
MEASURED_WAVES = 20
MEMORY_INTERVAL_S = 0.25
TARGETS = {RATE: Targets(2, 6), PEAK: Targets(0.5, 0.2), "Time to the first result, s": Targets(0.3, 0.1)}


@dataclass
class Engine:
    name: str
    python: Path
    environment: dict[str, str]


class Job:
    """The program, and all processes that it has started."""

    def __init__(self, process: Process, log: Path) -> None:
        self.process = process
        self.log = log
        self.peak_mib = 0.0
        self.sampled_at = 0.0

    def processes(self) -> list[Path]:
        found = [Path(f"/proc/{self.process.pid}")]
        for process in found:
            for children in process.glob("task/*/children"):
                # Threads may end meanwhile.
                with suppress(OSError):
                    found += [Path("/proc", child) for child in children.read_text().split()]
        return found

    def cpu_s(self) -> float:
        return sum(cpu_s(process) for process in self.processes())

    def watch(self) -> None:
        if self.process.poll() is not None:
            raise BenchError(f"The program has ended:\n{self.log.read_text()}")
        if time.monotonic() < self.sampled_at + MEMORY_INTERVAL_S:
            return
        self.sampled_at = time.monotonic()
        # The proportional size counts a page that two of the processes share only once.
        with suppress(OSError, IndexError):
            sizes = [(process / "smaps_rollup").read_text().split("\nPss:")[1] for process in self.processes()]
            self.peak_mib = max(self.peak_mib, sum(int(size.split()[0]) for size in sizes) / 1024)


@contextmanager
def detector(engine: Engine, arguments: list[str], directory: Path) -> Iterator[Job]:
    log = directory / f"{engine.name}.log"
    path = f"{engine.python.parent}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "PYTHONPATH": "", "TMPDIR": str(directory)} | engine.environment
    with running([engine.python, JOBS / "detector.py", *arguments], log, env=environment, cwd=directory) as program:
        job = Job(program, log)
        try:
            yield job
        finally:
            for process in job.processes():
                with suppress(ProcessLookupError):
                    os.kill(int(process.name), signal.SIGKILL)


def send_payments(broker: Broker, topic: str, waves: range, job: Job | None = None) -> set[int]:
    """Returns the ids of the frauds. Each partition ends with one, so the last alert marks the end of the work."""
    producer = broker.producer({"enable.idempotence": True, "linger.ms": 20})
    frauds = set()
    for number in range(waves.start * WAVE_SIZE, waves.stop * WAVE_SIZE):
        card = number % CARDS
        if number % WAVE_SIZE < CARDS:
            amount = 0.5 if card % 100 >= 90 else 20.0
        elif card % 100 >= 100 - PARTITIONS:
            amount = 900.0
            frauds.add(number)
        else:
            # A large payment that follows no small one is no fraud.
            amount = 900.0 if card % 100 == 0 else 30.0
        payment = f'{{"id":{number},"card":"card-{card}","amount":{amount},"shop":"shop-{number % 997}"}}'
        producer.produce(topic, payment, partition=card % PARTITIONS)
        # A fast engine does most of its work meanwhile, so its memory is sampled here too.
        if job is not None and card == 0:
            job.watch()
        # Its queue holds five times as many.
        if number % WAVE_SIZE == WAVE_SIZE - 1:
            producer.flush(PATIENCE_S)
    return frauds


def wait_for_alerts(consumer: Any, job: Job, frauds: set[int]) -> float:
    """Fails unless each fraud is reported once, and nothing else. Returns when the first alert came."""
    deadline = time.monotonic() + PATIENCE_S
    missing = set(frauds)
    first_at = 0.0
    while missing:
        job.watch()
        if time.monotonic() > deadline:
            raise BenchError(f"{len(missing):,} alerts are missing after {PATIENCE_S} s:\n{job.log.read_text()}")
        for message in consumer.consume(1000, 0.02):
            first_at = first_at or time.monotonic()
            if message.error() or (number := json.loads(message.value())["id"]) not in missing:
                raise BenchError(f"An alert is wrong or doubled: {message.error() or message.value()}")
            missing.remove(number)
    return first_at


def run(session: Session, engine: Engine, jar: str) -> dict[str, float]:
    broker = session.shared(kafka_broker)
    waves = session.scaled(MEASURED_WAVES)
    payments, alerts = broker.new_topic("payments"), broker.new_topic("alerts")
    frauds = send_payments(broker, payments, range(WARM_UP_WAVES))
    with closing(broker.consumer(alerts, {})) as consumer:
        began = time.monotonic()
        with detector(engine, [broker.address, payments, alerts, jar], session.directory) as job:
            first_result_s = wait_for_alerts(consumer, job, frauds) - began
            cpu_before_s = job.cpu_s()
            frauds = send_payments(broker, payments, range(WARM_UP_WAVES, WARM_UP_WAVES + waves), job)
            wait_for_alerts(consumer, job, frauds)
            rate = waves * WAVE_SIZE / (job.cpu_s() - cpu_before_s)
    broker.delete(payments)
    return dict(zip(TARGETS, [rate, job.peak_mib, first_result_s], strict=True))


def weir_engine(session: Session) -> Engine:
    packages = os.pathsep.join([str(ROOT / "python"), str(ROOT / "python/compat")])
    environment = {"WEIR_BINARY": str(session.options.weir), "PYTHONPATH": packages}
    return Engine("Weir", Path(script("python-readers")), environment)


def measure(session: Session) -> None:
    class_path = script("services", "install", "flink-cluster").split(":")
    jar = next(entry for entry in class_path if "flink-sql-connector-kafka" in entry)
    flink = Engine("Flink", Path(script("install-pyflink"), "bin/python"), {})
    pairs = session.pairs(partial(run, session, weir_engine(session), jar), partial(run, session, flink, jar))
    for name, targets in TARGETS.items():
        session.compare(name, [(own[name], other[name]) for own, other in pairs], "Flink", targets)


CASES = {"detector": measure}
