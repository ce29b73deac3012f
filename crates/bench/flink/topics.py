"""A Kafka broker of the benchmark's own, and its topics."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from compare import Record
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec  # type: ignore[import-not-found]
from engines import ROOT, free_port

PARTITIONS = 4
PATIENCE_S = 60


class Broker:
    def __init__(self, address: str) -> None:
        self.address = address
        self.admin = AdminClient({"bootstrap.servers": address, "log_level": 2})

    def create(self, topic: str) -> None:
        # Flink stamps records with their event time, which is years ago.
        new = NewTopic(topic, PARTITIONS, 1, config={"retention.ms": "-1"})
        self.admin.create_topics([new], operation_timeout=PATIENCE_S)[topic].result()

    def delete(self, topic: str) -> None:
        self.admin.delete_topics([topic], operation_timeout=PATIENCE_S)[topic].result()

    def committed(self, topic: str) -> Iterator[Record]:
        """What a reader of committed records sees of a topic that nobody writes any more."""
        settings = {"isolation.level": "read_committed", "enable.partition.eof": True, "fetch.queue.backoff.ms": 5}
        settings |= {"group.id": "compare", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        consumer = Consumer({"bootstrap.servers": self.address, **settings})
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
                        yield message.key(), message.value()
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
def kafka_broker(directory: Path) -> Iterator[Broker]:
    """Installs and starts a broker on loopback. Its topics go with it."""
    port, services = free_port(), ROOT / "scripts/services"
    environment = os.environ | {"KAFKA_PORT": str(port), "WEIR_SERVICES": str(directory)}
    try:
        subprocess.run([services, "up", "kafka"], env=environment, stdout=sys.stderr, check=True)
        yield Broker(f"127.0.0.1:{port}")
    finally:
        subprocess.run([services, "down", "kafka"], env=environment, stdout=subprocess.DEVNULL)
        shutil.rmtree(directory / "kafka/data", ignore_errors=True)
