"""Runs one PyFlink fraud detector from Kafka to Kafka on Flink in thread mode and on Weir, and compares their costs."""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition  # type: ignore[import-not-found]
from engines import ROOT, cpu_s
from topics import PARTITIONS, Broker, kafka_broker

PROGRAM = ROOT / "crates/bench/python/detector.py"
CARDS = 10_000
# Each card pays twice in a wave.
WAVE_SIZE = 2 * CARDS
WARM_UP_WAVES = 5
PATIENCE_S = 600
MEMORY_INTERVAL_S = 0.25
# The name of each figure, with the floor and the goal of Weir's figure divided by Flink's.
TARGETS = {"Records per CPU-second": (2, 6), "Peak memory, MiB": (0.5, 0.2), "Time to the first result, s": (0.3, 0.1)}


@dataclass
class Engine:
    name: str
    python: Path
    environment: dict[str, str]


class Job:
    """The program, and all processes that it has started."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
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
            sys.exit(f"The program has ended:\n{self.log.read_text()}")
        if time.monotonic() < self.sampled_at + MEMORY_INTERVAL_S:
            return
        self.sampled_at = time.monotonic()
        # The proportional size counts a page that two of the processes share only once.
        with suppress(OSError, IndexError):
            sizes = [(process / "smaps_rollup").read_text().split("\nPss:")[1] for process in self.processes()]
            self.peak_mib = max(self.peak_mib, sum(int(size.split()[0]) for size in sizes) / 1024)


@contextmanager
def running(engine: Engine, arguments: list[str], directory: Path) -> Iterator[Job]:
    log = directory / f"{engine.name}.log"
    path = f"{engine.python.parent}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "PYTHONPATH": "", "TMPDIR": str(directory)} | engine.environment
    with log.open("wb") as output:
        command = [str(engine.python), str(PROGRAM), *arguments]
        job = Job(subprocess.Popen(command, stdout=output, stderr=output, env=environment, cwd=directory), log)
    try:
        yield job
    finally:
        for process in job.processes():
            with suppress(ProcessLookupError):
                os.kill(int(process.name), signal.SIGKILL)
        job.process.wait()


def send_payments(broker: Broker, topic: str, waves: range, job: Job | None = None) -> set[int]:
    """Returns the ids of the frauds. Each partition ends with one, so the last alert marks the end of the work."""
    producer = Producer({**broker.plain, "enable.idempotence": True, "linger.ms": 20})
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


def wait_for_alerts(consumer: Consumer, job: Job, frauds: set[int]) -> float:
    """Fails unless each fraud is reported once, and nothing else. Returns when the first alert came."""
    deadline = time.monotonic() + PATIENCE_S
    missing = set(frauds)
    first_at = 0.0
    while missing:
        job.watch()
        if time.monotonic() > deadline:
            sys.exit(f"{len(missing):,} alerts are missing after {PATIENCE_S} s:\n{job.log.read_text()}")
        for message in consumer.consume(1000, 0.02):
            first_at = first_at or time.monotonic()
            if message.error() or (number := json.loads(message.value())["id"]) not in missing:
                sys.exit(f"An alert is wrong or doubled: {message.error() or message.value()}")
            missing.remove(number)
    return first_at


def measure(engine: Engine, broker: Broker, jar: Path, waves: int, directory: Path) -> dict[str, float]:
    payments = f"payments-{directory.name}"
    alerts = f"alerts-{directory.name}"
    directory.mkdir()
    broker.create(payments)
    broker.create(alerts)
    frauds = send_payments(broker, payments, range(WARM_UP_WAVES))
    with closing(Consumer({**broker.plain, "group.id": alerts, "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(alerts, number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
        began = time.monotonic()
        with running(engine, [broker.address, payments, alerts, str(jar)], directory) as job:
            first_result_s = wait_for_alerts(consumer, job, frauds) - began
            cpu_before_s = job.cpu_s()
            frauds = send_payments(broker, payments, range(WARM_UP_WAVES, WARM_UP_WAVES + waves), job)
            wait_for_alerts(consumer, job, frauds)
            rate = waves * WAVE_SIZE / (job.cpu_s() - cpu_before_s)
    broker.delete(payments)
    return dict(zip(TARGETS, [rate, job.peak_mib, first_result_s], strict=True))


def script(name: str, *arguments: str) -> str:
    return subprocess.check_output([ROOT / "scripts" / name, *arguments], text=True).strip()


def table(figures: dict[str, list[dict[str, float]]]) -> str:
    """A figure is the median of the runs, and a ratio the median of the pairs."""
    lines = ["| | Weir | Flink | Ratio | Range of the ratios | Floor | Goal |", "|---|---|---|---|---|---|---|"]
    for name, (floor, goal) in TARGETS.items():
        ours = [run[name] for run in figures["Weir"]]
        theirs = [run[name] for run in figures["Flink"]]
        ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
        medians = f"{statistics.median(ours):,.1f} | {statistics.median(theirs):,.1f} | {statistics.median(ratios):.2f}"
        lines.append(f"| {name} | {medians} | {min(ratios):.2f} to {max(ratios):.2f} | {floor} | {goal} |")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--out", type=Path, required=True, help="directory for pyflink.json")
    parser.add_argument("--rounds", type=int, default=3, help="pairs of runs; the engines take turns to go first")
    parser.add_argument("--payments", type=int, default=400_000, help=f"of each run, in steps of {WAVE_SIZE:,}")
    options = parser.parse_args()
    if options.rounds < 1 or options.payments < WAVE_SIZE:
        parser.error(f"--rounds must be at least 1, and --payments at least {WAVE_SIZE}")
    options.out.mkdir(parents=True, exist_ok=True)
    class_path = script("services", "install", "flink-cluster").split(":")
    jar = next(Path(entry) for entry in class_path if "flink-sql-connector-kafka" in entry)
    flink = Path(script("install-pyflink"), "bin/python")
    packages = os.pathsep.join([str(ROOT / "python"), str(ROOT / "python/compat")])
    of_weir = {"WEIR_BINARY": str(options.weir.resolve()), "PYTHONPATH": packages}
    engines = [Engine("Weir", Path(script("python-readers")), of_weir), Engine("Flink", flink, {})]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.out))).resolve()
        broker = stack.enter_context(kafka_broker(directory))
        figures: dict[str, list[dict[str, float]]] = {engine.name: [] for engine in engines}
        for number in range(options.rounds):
            for engine in reversed(engines) if number % 2 else engines:
                own = directory / f"{engine.name}-{number + 1}"
                figures[engine.name].append(measure(engine, broker, jar, options.payments // WAVE_SIZE, own))
                print(own.name, figures[engine.name][-1], file=sys.stderr)
    (options.out / "pyflink.json").write_text(json.dumps(figures, indent=2) + "\n")
    print(table(figures))


if __name__ == "__main__":
    main()
