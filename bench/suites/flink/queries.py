"""What is measured: the scripts of both engines, their inputs, and the floors and goals."""

import re
from dataclasses import dataclass, replace

from bench.harness.report import Targets
from bench.harness.sql import Properties, create, example, generator, kafka

# How many times the input of the plain form the production form has.
PRODUCTION_SIZE = 5
# Of each 50 events of NEXMark.
SHARES = {"person": 1, "auction": 3, "bid": 46}

# q10 writes files. The result of q12 depends on the clock. q13 looks rows up in a file, which Flink cannot.
NEXMARK = [f"q{number}" for number in range(23) if number not in (10, 12, 13)]
# The queries whose results update, with their keys.
KEYS = {
    "q4": "id",
    "q6": "seller",
    "q9": "id",
    "q15": "d",
    "q16": "channel, d",
    "q17": "auction, d",
    "q18": "auction, bidder",
    "q19": "auction, rn",
}
# Among rows that tie in a ranking an engine may choose any, so they agree only in these columns.
RANKED = {"q18": ("auction", "bidder", "dateTime"), "q19": ("auction", "rn", "price")}
# Flink is faster with mini-batches in these.
MINI_BATCHED = {"q15", "q17"}
# Flink's Kafka client is faster with these than with its defaults. Weir runs with its defaults.
FLINK_CONSUMER = {
    "properties.max.poll.records": "2000",
    "properties.fetch.min.bytes": "262144",
    "properties.fetch.max.wait.ms": "50",
}
FLINK_PRODUCER = {
    "properties.batch.size": "262144",
    "properties.linger.ms": "50",
    # The connector's default is more than brokers allow.
    "properties.transaction.timeout.ms": "900000",
}
# Folds the updates of a key before they are written, as Weir's operators do.
FLINK_UPSERTS = {"sink.buffer-flush.max-rows": "10000", "sink.buffer-flush.interval": "1 s"}


@dataclass(frozen=True)
class Topics:
    # The properties with which the engine connects.
    client: Properties
    # By table.
    inputs: dict[str, str]
    # Without one, results are dropped.
    output: str | None


@dataclass(frozen=True)
class Query:
    group: str
    query: str
    # Events of NEXMark, or reports of trucks.
    size: int
    # The columns of each input table, and those of the result.
    inputs: dict[str, str]
    result: str
    select: str
    writes_kafka: bool
    # Floor and goal of the ratio of rates, if the query has its own.
    targets: Targets | None = None
    # With TLS, a login, compressed topics and several checkpoints.
    is_production: bool = False

    @property
    def name(self) -> str:
        return f"{self.group}/{self.query}"

    @property
    def reads_kafka(self) -> bool:
        return self.group != "generator"

    @property
    def records(self) -> int:
        return sum(map(self.records_of, self.inputs))

    def records_of(self, table: str) -> int:
        return self.size * SHARES.get(table, 50) // 50

    def scaled(self, factor: float) -> Query:
        return replace(self, size=max(1, round(self.size * factor / 1000)) * 1000)

    def in_production(self) -> Query:
        """Queries without Kafka have only one form."""
        return replace(self.scaled(PRODUCTION_SIZE), is_production=True) if self.reads_kafka else self

    @property
    def compression(self) -> Properties:
        return {"compression.type": "lz4"} if self.is_production else {}

    def script(self, is_flink: bool, topics: Topics, interval_ms: int) -> str:
        """The same for both engines, but for Flink's tuning."""
        key = KEYS.get(self.query)
        output = topics.output
        lines = [f"SET 'execution.checkpointing.interval' = '{interval_ms} ms';"]
        if is_flink and not interval_ms:
            lines = []
        if is_flink and self.query in MINI_BATCHED:
            lines.append("SET 'table.exec.mini-batch.enabled' = 'true';")
        for table, columns in self.inputs.items():
            source = generator(table, self.size)
            if self.reads_kafka:
                source = kafka(topics.client, topics.inputs[table]) | (FLINK_CONSUMER if is_flink else {})
                source |= {"scan.startup.mode": "earliest-offset", "scan.bounded.mode": "latest-offset"}
                if not is_flink and "WATERMARK" in columns:
                    # The topic stands for a stream. Weir would hold the windows until its end.
                    source |= {"scan.watermark.emit.strategy": "on-event"}
            lines.append(create(table, columns, source))
        sink, columns = {"connector": "blackhole"}, self.result
        if output:
            sink = kafka(topics.client | self.compression, output) | (FLINK_PRODUCER if is_flink else {})
            sink |= {"sink.delivery-guarantee": "exactly-once", "sink.transactional-id-prefix": output}
        if output and key:
            sink |= {"connector": "upsert-kafka", "key.format": "json"} | (FLINK_UPSERTS if is_flink else {})
            columns += f", PRIMARY KEY ({key}) NOT ENFORCED"
        return "\n".join([*lines, create("result", columns, sink), f"INSERT INTO `result`\n{self.select};\n"])


def filling(table: str, events: int, client: Properties, topic: str) -> str:
    """The script that writes all columns of a table of NEXMark into a topic."""
    declared = (example("q3")[0] | example("q0")[0])[table]
    columns = ", ".join(column for column in declared if not column.startswith("WATERMARK"))
    tables = (create("made", columns, generator(table, events)), create("topic", columns, kafka(client, topic)))
    return "\n".join([*tables, "INSERT INTO `topic` SELECT * FROM `made`;"])


def nexmark(group: str, query: str, events: int, targets: Targets | None = None) -> Query:
    tables, select = example(query)
    # In NEXMark's own harness, this is a function in Java.
    select = select.replace("COUNT_CHAR(extra, 'c')", "CHAR_LENGTH(extra) - CHAR_LENGTH(REPLACE(extra, 'c', ''))")
    result = ", ".join(tables.pop("result"))
    # Flink decodes every declared column, so a table declares only those that the query or its result names.
    named = set(re.findall(r"\w+", f"{select} {result}"))
    inputs = {
        table: ", ".join(c for c in columns if c.removeprefix("WATERMARK FOR ").split()[0].strip("`") in named)
        for table, columns in tables.items()
    }
    # People and auctions are only 8 % of the events.
    size = events if "bid" in inputs else events * 8
    return Query(group, query, size, inputs, result, select, group == "nexmark", targets)


def trucks(reports: int) -> list[Query]:
    six = "truck_id STRING, region STRING, lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, event_time BIGINT"
    timed = (
        "truck_id STRING, speed_kmh DOUBLE, event_time BIGINT, ts AS TO_TIMESTAMP_LTZ(event_time, 3), "
        "WATERMARK FOR ts AS ts - INTERVAL '5' SECOND"
    )
    minutes = "truck_id STRING, window_start TIMESTAMP(3), reports BIGINT, avg_speed DOUBLE"
    window = (
        "SELECT truck_id, window_start, COUNT(*), AVG(speed_kmh)\n"
        "FROM TABLE(TUMBLE(TABLE trucks, DESCRIPTOR(ts), INTERVAL '1' MINUTE))\n"
        "GROUP BY truck_id, window_start, window_end"
    )
    return [
        Query("trucks", "read", reports, {"trucks": six}, six, "SELECT * FROM trucks", False, Targets(3, 6)),
        Query("trucks", "window", reports, {"trucks": timed}, minutes, window, False, Targets(5, 10)),
        Query("trucks", "to-kafka", reports, {"trucks": timed}, minutes, window, True, Targets(5, 10)),
    ]


QUERIES = [
    *(nexmark("nexmark", query, 1_000_000) for query in NEXMARK),
    *trucks(2_000_000),
    *(nexmark("generator", query, 4_000_000, Targets(15, 30)) for query in ("q4", "q5", "q11", "q20")),
    *(nexmark("generator", query, 4_000_000, Targets(8, 20)) for query in ("q16", "q19")),
]
