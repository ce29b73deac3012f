"""Measures exactly-once output to slow targets.

quota: a job has ten times as much to write as a Kafka quota allows. The figure is the rate of committed bytes, as a
share of the quota; at least 0.7.
commits: an Iceberg catalog takes 2 s for each commit, and the job takes a checkpoint every second. The figure is the
median age of the table's newest row in the last tenth of the run; at most 10 s.
"""

import argparse
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median
from threading import Thread

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition  # type: ignore[import-not-found]
from engines import free_port
from rig import HOST, JOB, Cluster, Feed
from topics import PARTITIONS, Broker, kafka_broker

QUOTA_BYTES_PER_S = 500_000
RECORD_BYTES = 10_000
CLIENT = "throttled"
COMMIT_S = 2
ROWS_PER_S = 20


def set_quota(broker: Broker) -> None:
    jars = subprocess.check_output(["scripts/services", "install", "kafka"], text=True).strip()
    tool = ["java", "-cp", f"{jars}/*", "kafka.admin.ConfigCommand", "--bootstrap-server", broker.address]
    change = ["--alter", "--add-config", f"producer_byte_rate={QUOTA_BYTES_PER_S}"]
    subprocess.run([*tool, *change, "--client", CLIENT], check=True, capture_output=True)


def quota(cluster: Cluster, broker: Broker, seconds: float, stack: ExitStack) -> float:
    broker.create("limited")
    set_quota(broker)
    cluster.apply(f"""
        SET 'execution.checkpointing.interval' = '5 s';
        CREATE TABLE events (id BIGINT, pad STRING) WITH ('connector' = 'datagen',
          'rows-per-second' = '{10 * QUOTA_BYTES_PER_S // RECORD_BYTES}', 'fields.pad.length' = '{RECORD_BYTES}');
        CREATE TABLE limited (id BIGINT, pad STRING) WITH ('connector' = 'kafka', 'topic' = 'limited',
          'properties.bootstrap.servers' = '{broker.address}', 'properties.client.id' = '{CLIENT}',
          'properties.compression.type' = 'none', 'format' = 'json', 'sink.delivery-guarantee' = 'exactly-once');
        INSERT INTO limited SELECT * FROM events;""")
    reader = Consumer({**broker.plain, "group.id": "reader", "isolation.level": "read_committed", "log_level": 2})
    stack.callback(reader.close)
    reader.assign([TopicPartition("limited", number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
    # Records come transaction by transaction, so the time runs from the end of one to the end of another.
    commits: list[tuple[float, int]] = []
    committed_bytes = 0
    began = time.monotonic()
    while time.monotonic() < began + seconds:
        messages = reader.consume(1000, 0.5)
        committed_bytes += sum(len(message.value()) for message in messages if not message.error())
        is_new = committed_bytes > (commits[-1][1] if commits else 0)
        if is_new and not messages:
            commits.append((time.monotonic(), committed_bytes))
    # Brokers let the first seconds' worth through at once.
    steady = [commit for commit in commits if commit[0] > began + seconds / 6]
    if len(steady) < 2:
        return 0
    (first_at, first_bytes), (last_at, last_bytes) = steady[0], steady[-1]
    return (last_bytes - first_bytes) / (last_at - first_at) / QUOTA_BYTES_PER_S


def ask(port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(HOST, port, timeout=60)
    try:
        connection.request(method, path, body, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def slow_catalog(directory: Path, stack: ExitStack) -> tuple[int, int]:
    """The port of an Iceberg catalog, and that of a proxy which delays its commits."""
    port = free_port()
    environment = {**os.environ, "ICEBERG_PORT": str(port), "WEIR_SERVICES": str(directory / "catalog")}
    stack.callback(subprocess.run, ["scripts/services", "down", "iceberg"], env=environment, capture_output=True)
    subprocess.run(["scripts/services", "up", "iceberg"], env=environment, check=True, capture_output=True)

    class Delay(BaseHTTPRequestHandler):
        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            time.sleep(COMMIT_S if self.command == "POST" else 0)
            try:
                status, answer = ask(port, self.command, self.path, body or None)
            except ConnectionError:
                # The catalog is stopped before the job.
                status, answer = 503, b""
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        do_GET = do_HEAD = do_POST = forward

    proxy = stack.enter_context(ThreadingHTTPServer((HOST, 0), Delay))
    Thread(target=proxy.serve_forever, daemon=True).start()
    stack.callback(proxy.shutdown)
    return port, proxy.server_port


def rows_in_table(port: int) -> int:
    _, table = ask(port, "GET", "/v1/namespaces/bench/tables/slow")
    snapshots = json.loads(table)["metadata"].get("snapshots", [])
    return max((int(snapshot["summary"]["total-records"]) for snapshot in snapshots), default=0)


def commits(cluster: Cluster, broker: Broker, seconds: float, stack: ExitStack) -> float:
    port, slow_port = slow_catalog(cluster.directory, stack)
    feed = Feed(broker, "events", stack)
    cluster.apply(f"""{feed.table}
        SET 'execution.checkpointing.interval' = '1 s';
        CREATE TABLE slow (id BIGINT) WITH ('connector' = 'iceberg', 'catalog-type' = 'rest',
          'uri' = 'http://{HOST}:{slow_port}', 'catalog-database' = 'bench');
        INSERT INTO slow SELECT id FROM events;""")
    feed.rate = ROWS_PER_S
    began = time.monotonic()
    time.sleep(0.9 * seconds)
    ages = []
    while time.monotonic() < began + seconds:
        visible_s = rows_in_table(port) / ROWS_PER_S
        ages.append(time.monotonic() - began - visible_s)
        time.sleep(0.3)
    return median(ages)


def main() -> None:
    cases = {case.__name__: case for case in (quota, commits)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--out", type=Path, required=True, help="directory for slow-targets.json")
    parser.add_argument("--only", choices=cases, action="append", help="only this case; repeatable")
    parser.add_argument("--seconds", type=float, default=300, help="length of each case")
    options = parser.parse_args()
    if options.seconds <= 0:
        parser.error("--seconds is above 0")
    options.out.mkdir(parents=True, exist_ok=True)
    figures = {}
    for name in options.only or cases:
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.out))).resolve()
            broker = stack.enter_context(kafka_broker(directory))
            cluster = Cluster(options.weir.resolve(), directory, stack)
            figures[name] = round(cases[name](cluster, broker, options.seconds, stack), 2)
            print(cluster.weir("info", JOB), f"{name}: {figures[name]}", sep="\n", flush=True)
    (options.out / "slow-targets.json").write_text(json.dumps(figures) + "\n")
    if figures.get("quota", 1) < 0.7 or figures.get("commits", 0) > 10:
        sys.exit("Less than 0.7 of the quota is used, or the table is more than 10 s behind.")


if __name__ == "__main__":
    main()
