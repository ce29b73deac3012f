"""Runs a query on Weir and on another engine in turn, and compares the rows that they write."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from bench.harness.flink import Flink
from bench.harness.kafka import PARTITIONS, PATIENCE_S, Broker, kafka_broker
from bench.harness.pace import Pace
from bench.harness.process import BenchError, say
from bench.harness.rows import Output, check, table
from bench.harness.session import Session
from bench.harness.truck_reports import truck_report
from bench.harness.weir import Run, Weir
from bench.suites.flink.queries import KEYS, RANKED, Query, Topics, filling

PARALLELISM = 2
PLAIN_INTERVAL_MS = 10_000
# The part of a query's input with which the engines warm up.
WARM_UP = 0.25
# A measured run's rows are compared if there are at most so many, and otherwise counted.
FEW_ROWS = 50_000


def sized(query: Query, session: Session) -> Query:
    return (query if session.options.is_plain else query.in_production()).scaled(session.options.size)


def heap_mib(query: Query, session: Session) -> int:
    """Flink's heap, and Weir's memory unless Flink has RocksDB."""
    return session.options.heap_mib or (6144 if query.is_production else 3072)


@dataclass(frozen=True)
class WeirEngine:
    weir: Weir
    is_flink = False
    # Short, so that the compared rows have passed checkpoints.
    warm_up_interval_ms = 300

    @property
    def name(self) -> str:
        return self.weir.name

    def run(self, script: str) -> Run:
        return self.weir.sql(script, PARALLELISM)


@dataclass(frozen=True)
class FlinkEngine:
    flink: Flink
    name = "Flink"
    is_flink = True
    # Java also compiles the code for checkpoints meanwhile.
    warm_up_interval_ms = 1500

    def run(self, script: str) -> Run:
        return self.flink.run(script)


type Engine = WeirEngine | FlinkEngine


@dataclass
class Inputs:
    """A broker, and the input topics that it has so far."""

    broker: Broker
    # By table and size.
    topics: dict[tuple[str, int], str] = field(default_factory=dict)
    # That of the Flink that has warmed up with this broker. Another heap means a new cluster.
    warm_heap_mib: int | None = None

    def of(self, query: Query, weir: Weir) -> dict[str, str]:
        """The topic of each of its tables."""
        tables = query.inputs if query.reads_kafka else {}
        for name in tables:
            if (name, query.size) not in self.topics:
                self.topics[name, query.size] = self.fill(query, name, weir)
        return {name: self.topics[name, query.size] for name in tables}

    def fill(self, query: Query, name: str, weir: Weir) -> str:
        say(f"  Writing {query.records_of(name):,} records of {name}")
        topic = self.broker.new_topic(name)
        if name == "trucks":
            self.write_trucks(query, topic)
        else:
            # With one subtask, each partition is in the order of time.
            weir.sql(filling(name, query.size, self.broker.plain | query.compression, topic), parallelism=1)
        if (found := self.broker.count(topic, query.is_production)) != query.records_of(name):
            raise BenchError(f"The topic {topic} has {found:,} records instead of {query.records_of(name):,}.")
        self.broker.sync()
        return topic

    def write_trucks(self, query: Query, topic: str) -> None:
        batching = {"enable.idempotence": True, "linger.ms": 100, "batch.size": 131072}
        producer = self.broker.producer({**batching, "delivery.report.only.error": True, **query.compression})
        for number in range(query.size):
            report = truck_report(number)
            producer.produce(topic, report.json, report.key, report.truck % PARTITIONS, timestamp=report.event_time_ms)
            # Its queue holds twice as many.
            if number % 50_000 == 0:
                producer.flush(PATIENCE_S)
        producer.flush(PATIENCE_S)


@contextmanager
def kafka_inputs(directory: Path, is_secured: bool) -> Iterator[Inputs]:
    with kafka_broker(directory, is_secured) as broker:
        yield Inputs(broker)


class Comparison:
    def __init__(self, session: Session, query: Query) -> None:
        self.session = session
        self.query = query
        self.inputs = session.shared(kafka_inputs, not session.options.is_plain)
        self.broker = self.inputs.broker
        self.own = WeirEngine(session.weir(session.options.rocksdb_mib or heap_mib(query, session)))
        # Of runs that are not compared yet, by the name of their engine.
        self.outputs: dict[str, Output] = {}

    def output(self, topic: str, is_read: bool) -> Output:
        written = self.broker.count(topic, self.query.is_production)
        is_updating = self.query.query in KEYS
        if not (is_read or is_updating or written <= FEW_ROWS):
            return Output(written)
        rows = table(self.broker.committed(topic), is_updating)
        if not is_updating and rows.total() != written:
            raise BenchError(f"A consumer finds {rows.total():,} records in {topic}, and its files have {written:,}.")
        return Output(rows.total(), rows if is_read or len(rows) <= FEW_ROWS else None)

    def run(self, engine: Engine, query: Query, interval_ms: int, is_read: bool = False) -> Run:
        """With `is_read` all its rows are kept, even if the query drops them."""
        topic = self.broker.new_topic("result") if query.writes_kafka or is_read else None
        if not (topic or query.reads_kafka):
            interval_ms = 0
        topics = Topics(self.broker.client(engine.is_flink), self.inputs.of(query, self.own.weir), topic)
        run = engine.run(query.script(engine.is_flink, topics, interval_ms))
        self.outputs[engine.name] = self.output(topic, is_read) if topic else Output(0)
        if topic:
            self.broker.delete(topic)
        return replace(run, interval_ms=interval_ms)

    def compare_outputs(self, other: Engine) -> None:
        """Compares the latest runs of both engines, once both have run."""
        if len(self.outputs) == 2:
            own = self.outputs.pop(self.own.name)
            check(own, self.outputs.pop(other.name), RANKED.get(self.query.query), other.name)
            if own.count:
                say(f"  The {'results' if own.rows else 'counts'} are equal: {own.count:,} rows")

    def pairs(self, other: Engine) -> list[tuple[Run, Run]]:
        if self.inputs.warm_heap_mib != heap_mib(self.query, self.session):
            say("  The servers warm up")
            self.run(other, self.query, PLAIN_INTERVAL_MS)
            self.inputs.warm_heap_mib = heap_mib(self.query, self.session)
            self.outputs.clear()
        paces = {}
        for engine in other, self.own:
            interval_ms = engine.warm_up_interval_ms if self.query.is_production else PLAIN_INTERVAL_MS
            paces[engine.name] = Pace.after(self.run(engine, self.query.scaled(WARM_UP), interval_ms, is_read=True))
        self.compare_outputs(other)

        def measured(engine: Engine) -> Run:
            attempt = partial(self.run, engine, self.query)
            run = paces[engine.name].run(attempt) if self.query.is_production else attempt(PLAIN_INTERVAL_MS)
            self.compare_outputs(other)
            return run

        return self.session.pairs(lambda: measured(self.own), lambda: measured(other))
