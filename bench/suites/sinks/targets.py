"""The systems that the sinks write to. Each starts its server on loopback, and is read by its own client."""

import json
import subprocess
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import boto3  # type: ignore[import-not-found]
from deltalake import DeltaTable, QueryBuilder  # type: ignore[import-not-found]
from pyiceberg.table import StaticTable  # type: ignore[import-not-found]

from bench.harness.kafka import Broker, kafka_broker
from bench.harness.process import HOST, ask, free_port, script, service, serving
from bench.harness.weir import AWS_KEY, AWS_SECRET, DATABASE_PASSWORD

type Settings = dict[str, object]
REGION = "us-east-1"
KEY = ["id"]


class Totals(NamedTuple):
    """The number of rows in a table, and the sum of their column `amount`."""

    row_count: int
    amount: int


@dataclass
class Target:
    # Makes an empty table of this name, and returns the kind and settings of its sink.
    create: Callable[[str], Settings]
    # None for a target that keeps nothing.
    read: Callable[[str], Totals] | None


def totals(amounts: Iterable[int]) -> Totals:
    listed = list(amounts)
    return Totals(len(listed), sum(listed))


def json_totals(records: Iterable[bytes]) -> Totals:
    return totals(json.loads(record)["amount"] for record in records)


def start_service(name: str, directory: Path, stack: ExitStack) -> int:
    """Returns its port."""
    return stack.enter_context(service(name, directory, free_port()))


def beside_server(name: str, program: str) -> Path:
    return Path(script("services", "install", name)).with_name(program)


def aws_emulator(name: str, directory: Path, stack: ExitStack) -> tuple[Any, Settings]:
    """A client, and the settings by which a sink reaches the same server."""
    endpoint = f"http://{HOST}:{start_service(name, directory, stack)}"
    keys = {"aws_access_key_id": AWS_KEY, "aws_secret_access_key": AWS_SECRET}
    client = boto3.client(name, endpoint_url=endpoint, region_name=REGION, **keys)
    return client, {
        "kind": f"{name}_sink",
        "endpoint": endpoint,
        "region": REGION,
        "access_key_id": AWS_KEY,
        "secret_key": "${env:BENCH_SECRET_KEY}",
    }


def blackhole(directory: Path, stack: ExitStack) -> Target:
    return Target(lambda table: {"kind": "blackhole"}, None)


def create_topic(broker: Broker, topic: str) -> Settings:
    broker.create(topic)
    address = {"brokers": broker.address, "topic": topic}
    return {"kind": "kafka_sink", **address, "format": "json", "delivery": "exactly_once"}


def upsert_kafka(directory: Path, stack: ExitStack) -> Target:
    broker = stack.enter_context(kafka_broker(directory))

    def read(table: str) -> Totals:
        last_values = dict(broker.committed(table)).values()
        return json_totals(value for value in last_values if value)

    return Target(lambda table: {**create_topic(broker, table), "upsert": True, "key": KEY}, read)


def kafka(directory: Path, stack: ExitStack) -> Target:
    broker = stack.enter_context(kafka_broker(directory))

    def read(table: str) -> Totals:
        return json_totals(value for _, value in broker.committed(table) if value)

    return Target(lambda table: create_topic(broker, table), read)


def postgres(directory: Path, stack: ExitStack) -> Target:
    address = f"{HOST}:{start_service('postgres', directory, stack)}"
    url = f"postgresql://weir:{DATABASE_PASSWORD}@{address}/weir"
    client = [str(beside_server("postgres", "psql")), "-XAt", url, "-c"]

    def create(table: str) -> Settings:
        columns = "id bigint PRIMARY KEY, amount bigint, status text, note text"
        subprocess.check_output([*client, f"CREATE TABLE {table} ({columns})"])
        login = {"user": "weir", "password": "${env:BENCH_PASSWORD}"}
        return {"kind": "jdbc_sink", "url": f"jdbc:postgresql://{address}/weir", "table": table, "key": KEY, **login}

    def read(table: str) -> Totals:
        answer = subprocess.check_output([*client, f"SELECT count(*), coalesce(sum(amount), 0) FROM {table}"])
        return Totals(*map(int, answer.split(b"|")))

    return Target(create, read)


def dynamodb(directory: Path, stack: ExitStack) -> Target:
    client, access = aws_emulator("dynamodb", directory, stack)

    def create(table: str) -> Settings:
        client.create_table(
            TableName=table,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "N"}],
            BillingMode="PAY_PER_REQUEST",
        )
        client.get_waiter("table_exists").wait(TableName=table, WaiterConfig={"Delay": 0.1})
        return {**access, "table": table, "key": KEY, "tombstones": False}

    def read(table: str) -> Totals:
        pages = client.get_paginator("scan").paginate(TableName=table, ProjectionExpression="amount")
        return totals(int(item["amount"]["N"]) for page in pages for item in page["Items"])

    return Target(create, read)


def kinesis(directory: Path, stack: ExitStack) -> Target:
    client, access = aws_emulator("kinesis", directory, stack)

    def create(table: str) -> Settings:
        client.create_stream(StreamName=table, ShardCount=1)
        client.get_waiter("stream_exists").wait(StreamName=table, WaiterConfig={"Delay": 0.1})
        return {**access, "stream": table, "format": "json"}

    def read(table: str) -> Totals:
        [shard] = client.list_shards(StreamName=table)["Shards"]
        start = client.get_shard_iterator(StreamName=table, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        page = client.get_records(ShardIterator=start["ShardIterator"])
        records: list[bytes] = []
        while page["Records"]:
            records.extend(record["Data"] for record in page["Records"])
            page = client.get_records(ShardIterator=page["NextShardIterator"])
        client.delete_stream(StreamName=table)
        return json_totals(records)

    return Target(create, read)


def opensearch(directory: Path, stack: ExitStack) -> Target:
    port = start_service("opensearch", directory, stack)

    def read(table: str) -> Totals:
        ask(port, "POST", f"/{table}/_refresh")
        query = {"size": 0, "track_total_hits": True, "aggs": {"amount": {"sum": {"field": "amount"}}}}
        body = ask(port, "POST", f"/{table}/_search", json.dumps(query).encode())
        answer = json.loads(body)
        ask(port, "DELETE", f"/{table}")
        return Totals(answer["hits"]["total"]["value"], int(answer["aggregations"]["amount"]["value"]))

    sink = {"kind": "elasticsearch_sink", "hosts": [f"http://{HOST}:{port}"], "key": KEY}
    return Target(lambda table: {**sink, "index": table}, read)


def redis(directory: Path, stack: ExitStack) -> Target:
    url = f"redis://{HOST}:{start_service('redis', directory, stack)}"
    client = [str(beside_server("redis", "redis-cli")), "-u", url]
    # The sink keeps keys of other types beside the rows.
    counting = """
        local keys = redis.call('SCAN', 0, 'MATCH', 'order:*', 'TYPE', 'hash', 'COUNT', 1000000000)[2]
        local sum = 0
        for _, key in ipairs(keys) do sum = sum + redis.call('HGET', key, 'amount') end
        return {#keys, sum}"""

    def read(table: str) -> Totals:
        answer = subprocess.check_output([*client, "EVAL", counting, "0"])
        subprocess.check_output([*client, "FLUSHALL"])
        return Totals(*map(int, answer.split()))

    commands = ["HSET order:{id} amount {amount} status {status} note {note}"]
    return Target(lambda table: {"kind": "redis_sink", "url": url, "commands": commands}, read)


def delta(directory: Path, stack: ExitStack) -> Target:
    def read(table: str) -> Totals:
        query = QueryBuilder().register("written", DeltaTable(directory / table))
        return totals(query.execute("SELECT amount FROM written").read_all()["amount"].to_pylist())

    sink = {"kind": "delta_sink", "upsert_key": KEY}
    return Target(lambda table: {**sink, "table_path": str(directory / table)}, read)


def iceberg(directory: Path, stack: ExitStack) -> Target:
    def create(table: str) -> Settings:
        catalog = {"catalog_type": "hadoop", "warehouse": (directory / table).as_uri()}
        return {"kind": "iceberg_sink", **catalog, "database": "bench", "table": table, "primary_key": KEY}

    def read(table: str) -> Totals:
        [hint] = (directory / table).rglob("version-hint.text")
        metadata = hint.with_name(f"v{hint.read_text().strip()}.metadata.json")
        rows = StaticTable.from_metadata(str(metadata)).scan(selected_fields=("amount",)).to_arrow()
        return totals(rows["amount"].to_pylist())

    return Target(create, read)


def files(directory: Path, stack: ExitStack) -> Target:
    def read(table: str) -> Totals:
        parts = (directory / table).glob("[!._]*")
        return json_totals(line for part in parts for line in part.read_bytes().splitlines())

    return Target(lambda table: {"kind": "file_sink", "path": str(directory / table), "format": "json"}, read)


def http(directory: Path, stack: ExitStack) -> Target:
    bodies: dict[str, list[bytes]] = {}

    class Webhook(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            bodies[self.path.lstrip("/")].append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response_only(204)
            self.end_headers()

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    server = stack.enter_context(serving(Server((HOST, 0), Webhook)))

    def create(table: str) -> Settings:
        bodies[table] = []
        return {"kind": "http_sink", "url": f"http://{HOST}:{server.server_port}/{table}"}

    return Target(create, lambda table: json_totals(bodies.pop(table)))
