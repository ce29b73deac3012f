"""A Kafka broker of the benchmark's own, and its topics."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cases import Case, Options, filling
from compare import Record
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
from engines import ROOT, Weir, free_port
from security import USER, Security
from segments import census

PARTITIONS = 4
PATIENCE_S = 60
# Kafka's default.
SCRAM_ITERATIONS = 4096


class Broker:
    def __init__(self, address: str, data: Path, security: Security | None) -> None:
        self.address, self.data, self.security = address, data, security
        self.plain = {"bootstrap.servers": address}
        self.admin = AdminClient({**self.plain, "log_level": 2})
        if security:
            hashing = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, SCRAM_ITERATIONS)
            user = UserScramCredentialUpsertion(USER, hashing, security.password.encode())
            self.admin.alter_user_scram_credentials([user], request_timeout=PATIENCE_S)[USER].result()

    def client(self, engine: str) -> Options:
        """The properties with which an engine connects."""
        return self.security.client_properties(engine) if self.security else self.plain

    def create(self, topic: str) -> None:
        # Flink stamps records with their event time, which is years ago.
        new = NewTopic(topic, PARTITIONS, 1, config={"retention.ms": "-1"})
        self.admin.create_topics([new], operation_timeout=PATIENCE_S)[topic].result()

    def fill(self, weir: Weir, case: Case, table: str) -> None:
        """Makes the topic from which a case reads a table of NEXMark."""
        topic = case.topic(table)
        self.create(topic)
        # With one subtask, each partition is in the order of time.
        weir.run(filling(table, case.size, self.plain | case.compression, topic), parallelism=1)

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
                sys.exit(f"The topic {topic} has an open transaction.")
            time.sleep(0.05)
        if is_compressed and found.without_lz4:
            sys.exit(f"{found.without_lz4:,} records of the topic {topic} are not compressed with lz4.")
        return found.committed

    def move(self, old: str, new: str, properties: Options) -> None:
        """Writes a topic anew, by a producer with these properties. Partitions keep their records and their order."""
        self.create(new)
        batching = {"enable.idempotence": True, "linger.ms": 100, "batch.size": 131072}
        producer = Producer({**self.plain, **batching, "delivery.report.only.error": True, **properties})
        for number, message in enumerate(self.messages(old), 1):
            producer.produce(new, message.value(), message.key(), message.partition(), timestamp=message.timestamp()[1])
            # Its queue holds twice as many.
            if number % 50_000 == 0:
                producer.flush(PATIENCE_S)
        producer.flush(PATIENCE_S)
        self.delete(old)

    def committed(self, topic: str) -> Iterator[Record]:
        return ((message.key(), message.value()) for message in self.messages(topic))

    def messages(self, topic: str) -> Iterator[Any]:
        """What a reader of committed records sees of a topic that nobody writes any more."""
        settings = {"isolation.level": "read_committed", "enable.partition.eof": True, "fetch.queue.backoff.ms": 5}
        settings |= {"group.id": "compare", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        consumer = Consumer({**self.plain, **settings})
        try:
            consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
            # A commit returns before its markers are written, and until then a partition seems to end early.
            ends = {number: self.end(topic, number) for number in range(PARTITIONS)}
            deadline = time.monotonic() + PATIENCE_S
            while ends:
                messages = consumer.consume(10_000, 0.05)
                if messages:
                    deadline = time.monotonic() + PATIENCE_S
                elif time.monotonic() > deadline:
                    sys.exit(f"The topic {topic} has an open transaction, or the broker does not answer.")
                for message in messages:
                    if not (error := message.error()):
                        yield message
                    elif error.code() != KafkaError._PARTITION_EOF:
                        sys.exit(f"Cannot read the topic {topic}: {error}")
                    elif message.offset() >= ends.get(message.partition(), 0):
                        ends.pop(message.partition(), None)
        finally:
            consumer.close()

    def end(self, topic: str, number: int) -> int:
        """The offset after the last record of a partition, committed or not."""
        partition = TopicPartition(topic, number)
        asked = self.admin.list_offsets({partition: OffsetSpec.latest()}, request_timeout=PATIENCE_S)
        return int(asked[partition].result().offset)


@contextmanager
def kafka_broker(directory: Path, is_secured: bool = False, relay_port: int | None = None) -> Iterator[Broker]:
    """Installs and starts a broker on loopback. Its topics go with it. A secured one has a plain listener too."""
    port, services = free_port(), ROOT / "scripts/services"
    environment = os.environ | {"KAFKA_PORT": str(port), "WEIR_SERVICES": str(directory)}
    security = None
    if is_secured:
        secure_port = next(other for other in iter(free_port, None) if other not in (port, port + 1))
        security = Security(directory / "security", secure_port, relay_port)
        environment["KAFKA_PROPERTIES"] = security.broker_properties(port)
    try:
        subprocess.run([services, "up", "kafka"], env=environment, stdout=sys.stderr, check=True)
        yield Broker(f"127.0.0.1:{port}", directory / "kafka/data", security)
    finally:
        subprocess.run([services, "down", "kafka"], env=environment, stdout=subprocess.DEVNULL, check=False)
        shutil.rmtree(directory / "kafka/data", ignore_errors=True)
