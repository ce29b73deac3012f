"""Each sink against that of the baseline, by the CPU time of the whole process.

Keyed sinks get inserts, updates and deletes from a file of Debezium events, and the others get new rows.
"""

import itertools
import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from pathlib import Path

from bench.harness.process import BenchError
from bench.harness.session import NO_COSTLIER, Session
from bench.harness.weir import Run, Weir
from bench.suites.sinks import targets
from bench.suites.sinks.targets import KEY, Settings, Target, Totals, totals

MEMORY_MIB = 2048
# One subtask reads the events. With more, an exchange would add its cost to that of the sink.
PARALLELISM = 1
# Sinks merge the changes of a key within a checkpoint. A paced input gives both binaries the same to merge.
INPUT_S = 5
CHECKPOINT_INTERVAL = "1 s"
STATUSES = ("placed", "packed", "shipped")
DELETED_EVERY = 10
SCHEMA = ["id BIGINT", "amount BIGINT", "status STRING", "note STRING"]


class Changes(Enum):
    APPENDS = auto()
    # An update is one row.
    UPSERTS = auto()
    # An update is two rows, -U and +U.
    FULL = auto()


@dataclass
class Sink:
    start: Callable[[Path, ExitStack], Target]
    changes: Changes
    id_count: int


SINKS = {
    "blackhole": Sink(targets.blackhole, Changes.FULL, 300_000),
    "upsert-kafka": Sink(targets.upsert_kafka, Changes.FULL, 100_000),
    "postgres": Sink(targets.postgres, Changes.FULL, 50_000),
    "dynamodb": Sink(targets.dynamodb, Changes.FULL, 1_500),
    "opensearch": Sink(targets.opensearch, Changes.FULL, 8_000),
    "delta": Sink(targets.delta, Changes.FULL, 100_000),
    "iceberg": Sink(targets.iceberg, Changes.FULL, 90_000),
    "redis": Sink(targets.redis, Changes.UPSERTS, 70_000),
    "kafka": Sink(targets.kafka, Changes.APPENDS, 600_000),
    "files": Sink(targets.files, Changes.APPENDS, 1_200_000),
    "kinesis": Sink(targets.kinesis, Changes.APPENDS, 30_000),
    "http": Sink(targets.http, Changes.APPENDS, 6_000),
}


@dataclass
class Input:
    source: Settings
    row_count: int
    expected: Totals


def amount(order_id: int, version: int) -> int:
    return order_id * len(STATUSES) + version


def row(order_id: int, version: int) -> str:
    """As JSON. Serialising a dictionary would take longer than the runs."""
    numbers = f'"id":{order_id},"amount":{amount(order_id, version)}'
    return f'{{{numbers},"status":"{STATUSES[version]}","note":"order {order_id} of the shop in the harbour"}}'


def events(ids: range) -> Iterator[str]:
    """All rows are inserted, then all are updated once for each later status, and then some are deleted."""
    for order_id in ids:
        yield f'{{"op":"c","after":{row(order_id, 0)}}}\n'
    for version in range(1, len(STATUSES)):
        for order_id in ids:
            yield f'{{"op":"u","before":{row(order_id, version - 1)},"after":{row(order_id, version)}}}\n'
    for order_id in ids[::DELETED_EVERY]:
        yield f'{{"op":"d","before":{row(order_id, len(STATUSES) - 1)}}}\n'


def job_file(source: Settings, sink: Settings) -> str:
    """SQL would turn the changes into upserts, and no sink would have to pair the halves of an update."""
    operators = [{"uid": "orders", **source}, {"uid": "written", "input": "orders", **sink}]
    config = {"execution.checkpointing.interval": CHECKPOINT_INTERVAL}
    return json.dumps({"name": "sinks", "config": config, "operators": operators}, indent=2)


def write_input(path: Path, changes: Changes, ids: range) -> Input:
    is_keyed = changes != Changes.APPENDS
    with path.open("w") as file:
        file.writelines(events(ids) if is_keyed else (f"{row(order_id, 0)}\n" for order_id in ids))
    if is_keyed:
        update_count = len(ids) * (len(STATUSES) - 1)
        rows_per_update = 2 if changes == Changes.FULL else 1
        row_count = len(ids) + rows_per_update * update_count + len(ids[::DELETED_EVERY])
        expected = totals(amount(order_id, len(STATUSES) - 1) for order_id in ids if order_id % DELETED_EVERY)
    else:
        row_count = len(ids)
        expected = totals(amount(order_id, 0) for order_id in ids)
    source: Settings = {
        "kind": "file_source",
        "path": str(path),
        "format": "debezium-json" if is_keyed else "json",
        "schema": SCHEMA,
        "rate": max(row_count // INPUT_S, 1),
    }
    if changes == Changes.UPSERTS:
        source["key"] = KEY
    return Input(source, row_count, expected)


def measure(sink: Sink, session: Session) -> None:
    given = write_input(session.directory / "input.json", sink.changes, range(session.scaled(sink.id_count)))
    target = sink.start(session.directory, session.stack)
    tables = (f"orders_{number}" for number in itertools.count())

    def run(weir: Weir) -> Run:
        table = next(tables)
        path = session.directory / "job.yaml"
        path.write_text(job_file(given.source, target.create(table)))
        measured = weir.job(path, PARALLELISM, {})
        if target.read and (found := target.read(table)) != given.expected:
            raise BenchError(f"{weir.name} has written {found}, and not {given.expected}.")
        return measured

    own, other = (partial(run, weir) for weir in (session.weir(MEMORY_MIB), session.baseline(MEMORY_MIB)))
    # A new server is slow, which would count against the side that begins.
    own()
    pairs = session.pairs(own, other)
    session.compare("CPU-seconds", [(a.cpu_s, b.cpu_s) for a, b in pairs], "baseline", NO_COSTLIER)
    session.compare_runs(pairs, given.row_count, "baseline", None)


CASES = {name: partial(measure, sink) for name, sink in SINKS.items()}
