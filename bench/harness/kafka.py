"""A Kafka broker of the benchmark's own, and its topics."""

import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import (  # type: ignore[import-not-found]
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (  # type: ignore[import-not-found]
    AdminClient,
    NewTopic,
    OffsetSpec,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from bench.harness.process import HOST, BenchError, free_port, service
from bench.harness.security import USER, Security
from bench.harness.segments import census
from bench.harness.sql import Properties

PARTITIONS = 4
PATIENCE_S = 60
# Kafka's default.
SCRAM_ITERATIONS = 4096


class Broker:
    def __init__(self, address: str, data: Path, security: Security | None) -> None:
        self.address, self.data, self.security = address, data, security
        self.plain = {"bootstrap.servers": address}
        self.admin = AdminClient({**self.plain, "log_level": 2})
        # Of each topic that was made, also if it is deleted.
        self.partition_counts: dict[str, int] = {}
        if security:
            hashing = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, SCRAM_ITERATIONS)
            user = UserScramCredentialUpsertion(USER, hashing, security.password.encode())
            self.admin.alter_user_scram_credentials([user], request_timeout=PATIENCE_S)[USER].result()

    def client(self, is_flink: bool = False) -> Properties:
        """The properties with which an engine connects."""
        return self.security.client_properties(is_flink) if self.security else self.plain

    def create(self, topic: str, partition_count: int = PARTITIONS) -> None:
        # Flink stamps records with their event time, which is years ago.
        new = NewTopic(topic, partition_count, 1, config={"retention.ms": "-1"})
        self.admin.create_topics([new], operation_timeout=PATIENCE_S)[topic].result()
        self.partition_counts[topic] = partition_count

    def new_topic(self, prefix: str, partition_count: int = PARTITIONS) -> str:
        """Makes a topic whose name no earlier one has had."""
        topic = f"{prefix}-{len(self.partition_counts)}"
        self.create(topic, partition_count)
        return topic

    def producer(self, properties: Mapping[str, object]) -> Any:
        return Producer({**self.plain, "log_level": 2, **properties})

    def consumer(self, topic: str, properties: Mapping[str, object]) -> Any:
        """It reads the committed records of a topic from the start."""
        usual = {"group.id": "bench", "enable.auto.commit": False, "isolation.level": "read_committed"}
        consumer = Consumer({**self.plain, **usual, **properties})
        partitions = range(self.partition_counts[topic])
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in partitions])
        return consumer

    def sync(self) -> None:
        """Writes the topics to the disk, which the system would otherwise do during a measurement."""
        subprocess.run(["sync", "--file-system", self.data], check=True)

    def delete(self, topic: str) -> None:
        self.admin.delete_topics([topic], operation_timeout=PATIENCE_S)[topic].result()

    def count(self, topic: str, is_compressed: bool) -> int:
        """The number of committed records in a topic that nobody writes any more."""
        deadline = time.monotonic() + PATIENCE_S
        while (found := census(self.data, topic)).undecided:
            if time.monotonic() > deadline:
                raise BenchError(f"The topic {topic} has an open transaction.")
            time.sleep(0.05)
        if is_compressed and found.without_lz4:
            raise BenchError(f"{found.without_lz4:,} records of the topic {topic} are not compressed with lz4.")
        return found.committed

    def committed(self, topic: str) -> Iterator[tuple[bytes | None, bytes | None]]:
        """The key and the value of each committed record of a topic that nobody writes any more."""
        settings = {"enable.partition.eof": True, "fetch.queue.backoff.ms": 5, "fetch.wait.max.ms": 10}
        with closing(self.consumer(topic, settings)) as consumer:
            # A commit returns before its markers are written, and until then a partition seems to end early.
            ends = {number: self.end(topic, number) for number in range(self.partition_counts[topic])}
            deadline = time.monotonic() + PATIENCE_S
            while ends:
                messages = consumer.consume(10_000, 0.05)
                if messages:
                    deadline = time.monotonic() + PATIENCE_S
                elif time.monotonic() > deadline:
                    raise BenchError(f"The topic {topic} has an open transaction, or the broker does not answer.")
                for message in messages:
                    if not (error := message.error()):
                        yield message.key(), message.value()
                    elif error.code() != KafkaError._PARTITION_EOF:
                        raise BenchError(f"Cannot read the topic {topic}: {error}")
                    elif message.offset() >= ends.get(message.partition(), 0):
                        ends.pop(message.partition(), None)

    def end(self, topic: str, number: int) -> int:
        """The offset after the last record of a partition, committed or not."""
        partition = TopicPartition(topic, number)
        asked = self.admin.list_offsets({partition: OffsetSpec.latest()}, request_timeout=PATIENCE_S)
        return int(asked[partition].result().offset)


@contextmanager
def kafka_broker(directory: Path, is_secured: bool = False) -> Iterator[Broker]:
    """Installs and starts a broker on loopback. Its topics go with it. A secured one has a plain listener too."""
    port = free_port()
    security = Security(directory / "security", free_port()) if is_secured else None
    variables = {"KAFKA_PROPERTIES": security.broker_properties(port)} if security else {}
    try:
        with service("kafka", directory, port, **variables):
            yield Broker(f"{HOST}:{port}", directory / "kafka/data", security)
    finally:
        shutil.rmtree(directory / "kafka/data", ignore_errors=True)
