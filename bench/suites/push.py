"""HTTP push against a file, and replies against Kafka."""

import asyncio
import json
import time
from contextlib import AbstractContextManager

from bench.harness.cluster import JOB, Cluster, Layout, new_cluster
from bench.harness.kafka import kafka_broker
from bench.harness.payments import at_steady_rate, latencies_ms, payment, through_kafka_ms
from bench.harness.process import HOST, BenchError
from bench.harness.report import Targets, percentile
from bench.harness.session import RATE, Session

REQUEST_ROWS = 1000
REQUESTS = 10_000
CONNECTIONS = 100
# The first fifth does not count.
PAYMENTS = 25_000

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
    async def open(cluster: Cluster) -> Connection:
        return Connection(await asyncio.open_connection(HOST, cluster.coordinators[0].http_port))

    async def push(self, table: str, body: bytes) -> tuple[int, bytes]:
        request = f"POST /api/named-jobs/{JOB}/tables/{table} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        self.writer.write(f"{request}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        head = (await self.reader.readuntil(b"\r\n\r\n")).lower()
        length = head.split(b"content-length:")[1].split()[0]
        return int(head.split()[1]), await self.reader.readexactly(int(length))


def small_cluster(session: Session) -> AbstractContextManager[Cluster]:
    return new_cluster(session.weir(1024), Layout())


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
                raise BenchError(f"A request has failed: {answer}")

    await asyncio.gather(*(send() for _ in range(CONNECTIONS)))


def rows_per_cpu_s(session: Session, bodies: list[bytes], is_pushed: bool) -> float:
    count = len(bodies) * REQUEST_ROWS
    with small_cluster(session) as cluster:
        source = "'connector' = 'push'"
        if not is_pushed:
            file = cluster.data / "reports.jsonl"
            file.write_bytes(b"".join(bodies))
            source = f"'connector' = 'filesystem', 'path' = '{file}', 'format' = 'json'"
        began_s = cluster.cpu_s()
        cluster.apply(REPORTS.format(source=source, count=count))
        if is_pushed:
            asyncio.run(push_all(cluster, bodies))
        total = count * (count - 1) // 2
        cluster.wait("the right sum is printed", lambda: any(row.first_number == total for row in cluster.printed))
        return count / (cluster.cpu_s() - began_s)


async def replies_ms(cluster: Cluster, count: int) -> list[float]:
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
            raise BenchError(f"Payment {number} has the answer {status}: {body.decode()}")
        answered_at[number] = time.monotonic()

    async with asyncio.TaskGroup() as requests:
        sent_at = await at_steady_rate(count, lambda number: requests.create_task(ask(number)))
    return latencies_ms(sent_at, answered_at)


def throughput(session: Session) -> None:
    starts = range(0, session.scaled(REQUESTS) * REQUEST_ROWS, REQUEST_ROWS)
    bodies = ["".join(map(report, range(start, start + REQUEST_ROWS))).encode() for start in starts]
    pairs = session.pairs(lambda: rows_per_cpu_s(session, bodies, True), lambda: rows_per_cpu_s(session, bodies, False))
    session.compare(RATE, pairs, "a file", Targets(0.3, 0.7))


def latency(session: Session) -> None:
    broker = session.shared(kafka_broker)
    count = session.scaled(PAYMENTS)

    def p99_ms(latencies: list[float]) -> float:
        return percentile(latencies[count // 5 :], 99)

    def by_replies() -> float:
        source, sink = (f"'connector' = '{connector}', 'id' = 'txn'" for connector in ("push", "reply"))
        with small_cluster(session) as cluster:
            cluster.apply(DECISIONS.format(source=source, sink=sink))
            return p99_ms(asyncio.run(replies_ms(cluster, count)))

    def by_kafka() -> float:
        payments, decisions = broker.new_topic("payments", 1), broker.new_topic("decisions", 1)
        kafka = f"'connector' = 'kafka', 'properties.bootstrap.servers' = '{broker.address}', 'format' = 'json'"
        source = f"{kafka}, 'topic' = '{payments}', 'scan.startup.mode' = 'earliest-offset'"
        source += ", 'properties.fetch.min.bytes' = '1'"
        sink = f"{kafka}, 'topic' = '{decisions}', 'sink.delivery-guarantee' = 'at-least-once'"
        sink += ", 'properties.linger.ms' = '0'"
        with small_cluster(session) as cluster:
            cluster.apply(DECISIONS.format(source=source, sink=sink))
            return p99_ms(through_kafka_ms(broker, payments, decisions, count))

    # The broker warms up.
    by_kafka()
    session.compare("p99, ms", session.pairs(by_replies, by_kafka), "Kafka", Targets(1.5, 0.5))


CASES = {"throughput": throughput, "latency": latency}
