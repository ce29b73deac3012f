"""Measures HTTP push against a file, and replies against Kafka. crates/bench/README.md has the method."""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, quantiles
from threading import Thread

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition  # type: ignore[import-not-found]
from confluent_kafka.admin import NewTopic  # type: ignore[import-not-found]
from rig import JOB, PATIENCE_S, Cluster, until
from topics import Broker, kafka_broker

PAIRS = 3
REQUEST_ROWS = 1000
REQUESTS = 10_000
CONNECTIONS = 100
PAYMENTS_PER_S = 1000
WARM_UP_PAYMENTS = 5000
PAYMENTS = 25_000
CARDS = 10_000

REPORTS = """
    SET 'execution.checkpointing.interval' = '100 ms';
    SET 'parallelism.default' = '1';
    CREATE TABLE reports (n BIGINT, truck STRING, lat DOUBLE, lon DOUBLE, speed DOUBLE) WITH ({source});
    CREATE TABLE shown (total BIGINT, truck STRING, fastest DOUBLE) WITH ('connector' = 'print');
    INSERT INTO shown SELECT SUM(n), MAX(truck), MAX(lat + lon + speed) FROM reports HAVING COUNT(*) >= {count};"""

DECISIONS = """
    SET 'execution.checkpointing.interval' = '1 s';
    SET 'execution.buffer-timeout.interval' = '0 ms';
    SET 'parallelism.default' = '1';
    CREATE TABLE payments (txn BIGINT, card BIGINT, amount BIGINT, seen AS PROCTIME()) WITH ({source});
    CREATE TABLE decisions (txn BIGINT, is_blocked BOOLEAN) WITH ({sink});
    INSERT INTO decisions SELECT txn, SUM(amount) OVER (PARTITION BY card ORDER BY seen
      ROWS BETWEEN 9 PRECEDING AND CURRENT ROW) > 1000 FROM payments;"""


class Connection:
    """Speaks HTTP itself, since a library would take much of the cores that Weir needs."""

    def __init__(self, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> None:
        self.reader, self.writer = streams

    @staticmethod
    async def open(cluster: Cluster) -> "Connection":
        host, port = cluster.http.split(":")
        return Connection(await asyncio.open_connection(host, int(port)))

    async def push(self, table: str, body: bytes) -> tuple[int, bytes]:
        request = f"POST /api/named-jobs/{JOB}/tables/{table} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        self.writer.write(f"{request}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        head = (await self.reader.readuntil(b"\r\n\r\n")).lower()
        length = head.split(b"content-length:")[1].split()[0]
        return int(head.split()[1]), await self.reader.readexactly(int(length))


@contextmanager
def new_cluster(options: argparse.Namespace) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(dir=options.out) as directory, ExitStack() as stack:
        yield Cluster(options.weir.resolve(), Path(directory).resolve(), stack, memory="1GiB")


def report(number: int) -> str:
    place = f'"lat":52.{number % 99_991},"lon":13.{number % 99_989}'
    return f'{{"n":{number},"truck":"truck-{number % 10_000}",{place},"speed":{number % 90}.5}}\n'


async def push_all(cluster: Cluster, bodies: list[bytes]) -> None:
    unsent = iter(bodies)

    async def send() -> None:
        connection = await Connection.open(cluster)
        for body in unsent:
            while (answer := await connection.push("reports", body))[0] == 429:
                await asyncio.sleep(0.01)
            if answer[0] != 200:
                sys.exit(f"A request has failed: {answer}")

    await asyncio.gather(*(send() for _ in range(CONNECTIONS)))


def rows_per_cpu_s(options: argparse.Namespace, bodies: list[bytes], is_pushed: bool) -> float:
    count = len(bodies) * REQUEST_ROWS
    with new_cluster(options) as cluster:
        source = "'connector' = 'push'"
        if not is_pushed:
            file = cluster.directory / "reports.jsonl"
            file.write_bytes(b"".join(bodies))
            source = f"'connector' = 'filesystem', 'path' = '{file}', 'format' = 'json'"
        began_s = cluster.cpu_s()
        cluster.apply(REPORTS.format(source=source, count=count))
        if is_pushed:
            asyncio.run(push_all(cluster, bodies))
        total = str(count * (count - 1) // 2).encode()
        until("the right sum is printed", lambda: total in cluster.printed)
        return count / (cluster.cpu_s() - began_s)


def payment(number: int) -> bytes:
    return f'{{"txn":{number},"card":{number * 7919 % CARDS},"amount":{number % 700}}}'.encode()


async def at_steady_rate(send: Callable[[int], object]) -> list[float]:
    """Sends each payment when it is due, whether or not earlier ones have answers. Returns those times."""
    began = time.monotonic()
    sent_at = []
    for number in range(PAYMENTS):
        await asyncio.sleep(began + number / PAYMENTS_PER_S - time.monotonic())
        sent_at.append(time.monotonic())
        send(number)
    return sent_at


def p99_ms(sent_at: list[float], answered_at: dict[int, float]) -> float:
    if len(answered_at) != PAYMENTS:
        sys.exit(f"Only {len(answered_at)} of {PAYMENTS} payments have decisions.")
    latencies = [answered_at[number] - sent_at[number] for number in range(WARM_UP_PAYMENTS, PAYMENTS)]
    return quantiles(latencies, n=100)[98] * 1000


async def p99_of_replies_ms(cluster: Cluster) -> float:
    cluster.apply(DECISIONS.format(source="'connector' = 'push', 'id' = 'txn'", sink="'connector' = 'reply', 'id' = 'txn'"))
    idle: list[Connection] = []
    places = asyncio.Semaphore(CONNECTIONS)
    answered_at: dict[int, float] = {}

    async def ask(number: int) -> None:
        async with places:
            # The gateway closes connections that have been idle for long.
            while idle and idle[-1].reader.at_eof():
                idle.pop()
            connection = idle.pop() if idle else await Connection.open(cluster)
            status, body = await connection.push("payments?wait=reply&deadline_ms=10000", payment(number))
            idle.append(connection)
        if status != 200 or json.loads(body)["reply"]["txn"] != number:
            sys.exit(f"Payment {number} has the answer {status}: {body.decode()}")
        answered_at[number] = time.monotonic()

    async with asyncio.TaskGroup() as requests:
        sent_at = await at_steady_rate(lambda number: requests.create_task(ask(number)))
    return p99_ms(sent_at, answered_at)


async def p99_through_kafka_ms(cluster: Cluster, broker: Broker, pair: int) -> float:
    payments, decisions = f"payments-{pair}", f"decisions-{pair}"
    for created in broker.admin.create_topics([NewTopic(topic, 1, 1) for topic in (payments, decisions)]).values():
        created.result()
    kafka = f"'connector' = 'kafka', 'properties.bootstrap.servers' = '{broker.address}', 'format' = 'json'"
    source = f"{kafka}, 'topic' = '{payments}', 'scan.startup.mode' = 'earliest-offset', 'properties.fetch.min.bytes' = '1'"
    sink = f"{kafka}, 'topic' = '{decisions}', 'sink.delivery-guarantee' = 'at-least-once', 'properties.linger.ms' = '0'"
    cluster.apply(DECISIONS.format(source=source, sink=sink))
    producer = Producer({**broker.plain, "linger.ms": 0, "socket.nagle.disable": True})
    consumer = Consumer({**broker.plain, "group.id": "measured", "enable.auto.commit": False, "socket.nagle.disable": True})
    consumer.assign([TopicPartition(decisions, 0, OFFSET_BEGINNING)])
    answered_at: dict[int, float] = {}

    def listen() -> None:
        while len(answered_at) < PAYMENTS and (message := consumer.poll(PATIENCE_S)):
            answered_at.setdefault(json.loads(message.value())["txn"], time.monotonic())
        consumer.close()

    listener = Thread(target=listen)
    listener.start()
    sent_at = await at_steady_rate(lambda number: producer.produce(payments, payment(number)))
    producer.flush(PATIENCE_S)
    listener.join()
    return p99_ms(sent_at, answered_at)


def throughput(options: argparse.Namespace) -> list[tuple[float, float]]:
    starts = range(0, options.requests * REQUEST_ROWS, REQUEST_ROWS)
    bodies = ["".join(map(report, range(start, start + REQUEST_ROWS))).encode() for start in starts]
    return [(rows_per_cpu_s(options, bodies, True), rows_per_cpu_s(options, bodies, False)) for _ in range(options.runs)]


def latency(options: argparse.Namespace) -> list[tuple[float, float]]:
    pairs = []
    with tempfile.TemporaryDirectory(dir=options.out) as directory, kafka_broker(Path(directory).resolve()) as broker:
        # The first pair warms the broker up.
        for pair in range(options.runs + 1):
            with new_cluster(options) as cluster:
                through_kafka = asyncio.run(p99_through_kafka_ms(cluster, broker, pair))
            if pair > 0:
                with new_cluster(options) as cluster:
                    pairs.append((asyncio.run(p99_of_replies_ms(cluster)), through_kafka))
    return pairs


def main() -> None:
    cases = {
        "throughput": (throughput, "rows per CPU-second, pushed and from a file; floor 0.3, goal 0.7"),
        "latency": (latency, "p99 in ms, of replies and through Kafka; floor 1.5, goal 0.5"),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--out", type=Path, required=True, help="directory for push.json")
    parser.add_argument("--only", choices=cases, action="append", help="only this case")
    parser.add_argument("--runs", type=int, default=PAIRS, help="pairs of runs")
    parser.add_argument("--requests", type=int, default=REQUESTS, help="requests in a run of 'throughput'")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    figures = {}
    for name in options.only or cases:
        measure, meaning = cases[name]
        pairs = measure(options)
        ratio = median(pushed / baseline for pushed, baseline in pairs)
        print(f"{name}: {ratio:.2f} ({meaning})", *(f"  {own:,.2f}  {other:,.2f}" for own, other in pairs), sep="\n", flush=True)
        figures[name] = {"ratio": ratio, "pairs": pairs}
    (options.out / "push.json").write_text(json.dumps(figures) + "\n")


if __name__ == "__main__":
    main()
