"""Kafka's sources and sinks of both generations, as Weir's `kafka_source` and `kafka_sink`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from copy import copy
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import Any

from pyflink import _unbuilt
from pyflink._job import graph
from pyflink._job.graph import TIME, Node, Operator, Stream, quoted
from pyflink._runtime import program
from pyflink.common.serialization import DeserializationSchema, RowFieldExtractorSchema, SerializationSchema
from pyflink.common.typeinfo import CompositeTypeInfo, TypeInformation
from pyflink.datastream.connectors import _kafka_properties
from pyflink.datastream.connectors.base import DeliveryGuarantee, Sink, Source, in_type_of, read_with
from pyflink.datastream.formats import _big_numbers

_ONE_TOPIC = "Use `filter` or side outputs, and a sink for each topic."
# The output of a timer may have a time that no record can have. Kafka then takes the present.
_RECORD_TIME = f"CASE WHEN epoch_millis({TIME}) BETWEEN 0 AND 253370764800000 THEN {TIME} END AS {TIME}"


class KafkaOffsetResetStrategy(Enum):
    LATEST = 0
    EARLIEST = 1
    NONE = 2


@dataclass(frozen=True)
class KafkaTopicPartition:
    topic: str
    partition: int


class KafkaOffsetsInitializer:
    def __init__(self, position: Any, offset_reset: str | None = None, topics: Iterable[str] = ()) -> None:
        self._position = position
        self._offset_reset = offset_reset
        self._topics = set(topics)

    @staticmethod
    def earliest() -> KafkaOffsetsInitializer:
        return KafkaOffsetsInitializer("earliest")

    @staticmethod
    def latest() -> KafkaOffsetsInitializer:
        return KafkaOffsetsInitializer("latest")

    @staticmethod
    def committed_offsets(
        offset_reset_strategy: KafkaOffsetResetStrategy = KafkaOffsetResetStrategy.NONE,
    ) -> KafkaOffsetsInitializer:
        return KafkaOffsetsInitializer("group", offset_reset_strategy.name.lower())

    @staticmethod
    def timestamp(timestamp: int) -> KafkaOffsetsInitializer:
        time = datetime(1970, 1, 1) + timedelta(milliseconds=timestamp)
        return KafkaOffsetsInitializer(time.isoformat(timespec="milliseconds") + "Z")

    @staticmethod
    def offsets(
        offsets: Mapping[KafkaTopicPartition, int],
        offset_reset_strategy: KafkaOffsetResetStrategy = KafkaOffsetResetStrategy.EARLIEST,
    ) -> KafkaOffsetsInitializer:
        by_partition = {str(place.partition): offset for place, offset in offsets.items()}
        return KafkaOffsetsInitializer(by_partition, topics=(place.topic for place in offsets))


class KafkaSource(Source):
    def __init__(self) -> None:
        self._properties: dict[str, str] = {}
        self._topics: dict[str, Any] = {}
        self._start = KafkaOffsetsInitializer.earliest()
        self._end: KafkaOffsetsInitializer | None = None
        self._format: DeserializationSchema | None = None

    @staticmethod
    def builder() -> KafkaSourceBuilder:
        return KafkaSourceBuilder()

    def _read(self) -> Stream:
        if not self._topics or self._format is None:
            raise ValueError("A KafkaSource needs its topics and `set_value_only_deserializer`.")
        for position in filter(None, [self._start, self._end]):
            if position._topics and (len(position._topics) > 1 or position._topics != set(self._topics["topic"])):
                _unbuilt.refuse("offsets for several topics", "Use a source for each topic, and `union`.")
        given = self._properties
        settings = {**_kafka_properties.connection(given), **self._topics, "start": self._start._position}
        settings["metadata"] = {TIME: "timestamp"}
        settings["isolation"] = given.get("isolation.level", "read_uncommitted").lower()
        if self._start._offset_reset:
            settings["offset_reset"] = {"none": "fail"}.get(self._start._offset_reset, self._start._offset_reset)
        if "group.id" in given:
            settings["group"] = given["group.id"]
            settings["commit_offsets"] = given.get("commit.offsets.on.checkpoint", "true") == "true"
        if self._end:
            settings["end"] = self._end._position
        elif int(given.get("partition.discovery.interval.ms", 0)) > 0:
            settings["discovery_interval"] = f"{given['partition.discovery.interval.ms']} ms"
        return read_with("kafka_source", settings, self._format, is_bounded=self._end is not None)


@_unbuilt.lacks("Read the whole topic with `set_topics`.", "set_partitions")
class KafkaSourceBuilder:
    def __init__(self) -> None:
        self._source = KafkaSource()

    def build(self) -> KafkaSource:
        return copy(self._source)

    def set_properties(self, props: Mapping[str, Any]) -> KafkaSourceBuilder:
        self._source._properties = self._source._properties | _kafka_properties.texts(props)
        return self

    def set_property(self, key: str, value: str) -> KafkaSourceBuilder:
        return self.set_properties({key: value})

    def set_bootstrap_servers(self, bootstrap_servers: str) -> KafkaSourceBuilder:
        return self.set_property("bootstrap.servers", bootstrap_servers)

    def set_group_id(self, group_id: str) -> KafkaSourceBuilder:
        return self.set_property("group.id", group_id)

    def set_client_id_prefix(self, prefix: str) -> KafkaSourceBuilder:
        return self.set_property("client.id.prefix", prefix)

    def set_topics(self, *topics: str) -> KafkaSourceBuilder:
        self._source._topics = {"topic": list(topics)}
        return self

    def set_topic_pattern(self, topic_pattern: str) -> KafkaSourceBuilder:
        self._source._topics = {"topic": ["*"], "topic_regex": topic_pattern}
        return self

    def set_starting_offsets(self, starting_offsets_initializer: KafkaOffsetsInitializer) -> KafkaSourceBuilder:
        self._source._start = starting_offsets_initializer
        return self

    def set_bounded(self, stopping_offsets_initializer: KafkaOffsetsInitializer) -> KafkaSourceBuilder:
        self._source._end = stopping_offsets_initializer
        return self

    set_unbounded = set_bounded

    def set_value_only_deserializer(self, deserialization_schema: DeserializationSchema) -> KafkaSourceBuilder:
        self._source._format = deserialization_schema
        return self


class FlinkKafkaConsumerBase(KafkaSource):
    def _start_at(self, start: KafkaOffsetsInitializer) -> FlinkKafkaConsumerBase:
        self._start = start
        return self

    def set_start_from_earliest(self) -> FlinkKafkaConsumerBase:
        return self._start_at(KafkaOffsetsInitializer.earliest())

    def set_start_from_latest(self) -> FlinkKafkaConsumerBase:
        return self._start_at(KafkaOffsetsInitializer.latest())

    def set_start_from_timestamp(self, startup_offsets_timestamp: int) -> FlinkKafkaConsumerBase:
        return self._start_at(KafkaOffsetsInitializer.timestamp(startup_offsets_timestamp))

    def set_start_from_group_offsets(self) -> FlinkKafkaConsumerBase:
        reset = self._properties.get("auto.offset.reset", "latest").lower()
        has_group = "group.id" in self._properties
        return self._start_at(KafkaOffsetsInitializer("group", reset) if has_group else KafkaOffsetsInitializer(reset))

    def set_commit_offsets_on_checkpoints(self, commit_on_checkpoints: bool) -> FlinkKafkaConsumerBase:
        self._properties |= _kafka_properties.texts({"commit.offsets.on.checkpoint": commit_on_checkpoints})
        return self

    def disable_filter_restored_partitions_with_subscribed_topics(self) -> FlinkKafkaConsumerBase:
        """A restored source of Weir always keeps the topics in its state."""
        return self

    def get_produced_type(self) -> TypeInformation | None:
        return self._format._type_info if self._format else None


class FlinkKafkaConsumer(FlinkKafkaConsumerBase):
    def __init__(
        self, topics: str | list[str], deserialization_schema: DeserializationSchema, properties: Mapping[str, Any]
    ) -> None:
        super().__init__()
        self._topics = {"topic": [topics] if isinstance(topics, str) else list(topics)}
        self._format = deserialization_schema
        self._properties = _kafka_properties.texts(properties)
        self.set_start_from_group_offsets()


@dataclass
class KafkaRecordSerializationSchema(SerializationSchema):
    _topic: str | None = None
    _key: SerializationSchema | None = None
    _value: SerializationSchema | None = None

    @staticmethod
    def builder() -> KafkaRecordSerializationSchemaBuilder:
        return KafkaRecordSerializationSchemaBuilder()


@_unbuilt.lacks(_ONE_TOPIC, "set_topic_selector")
class KafkaRecordSerializationSchemaBuilder:
    def __init__(self) -> None:
        self._schema = KafkaRecordSerializationSchema()

    def build(self) -> KafkaRecordSerializationSchema:
        return copy(self._schema)

    def set_topic(self, topic: str) -> KafkaRecordSerializationSchemaBuilder:
        self._schema._topic = topic
        return self

    def set_key_serialization_schema(
        self, key_serialization_schema: SerializationSchema
    ) -> KafkaRecordSerializationSchemaBuilder:
        self._schema._key = key_serialization_schema
        return self

    def set_value_serialization_schema(
        self, value_serialization_schema: SerializationSchema
    ) -> KafkaRecordSerializationSchemaBuilder:
        self._schema._value = value_serialization_schema
        return self


class KafkaSink(Sink):
    def __init__(self) -> None:
        self._properties: dict[str, str] = {}
        self._record = KafkaRecordSerializationSchema()
        self._settings: dict[str, Any] = {"delivery": "at_least_once"}
        self._writes_timestamps = True

    @staticmethod
    def builder() -> KafkaSinkBuilder:
        return KafkaSinkBuilder()

    def _write(self, stream: Stream) -> Node:
        key = self._record._key
        value = self._record._value
        if self._record._topic is None or value is None:
            raise ValueError("A KafkaSink needs `set_record_serializer`, with a topic and a schema for the values.")
        settings = {**_kafka_properties.connection(self._properties), **self._settings, "topic": self._record._topic}
        if settings["delivery"] != "exactly_once":
            settings.pop("transactional_id_prefix", None)
        if "max.request.size" in self._properties:
            settings["max_record_bytes"] = int(self._properties["max.request.size"])
        row_type = value._type_info or stream.type_info
        is_json = (value._settings or {}).get("format") == "json"
        if is_json and isinstance(row_type, CompositeTypeInfo) and _big_numbers.needs_json(row_type):
            stream = _big_numbers.with_json(stream, row_type)
            value = RowFieldExtractorSchema(-1)
        else:
            stream = in_type_of(value, stream)
        names = stream.value_names()
        if isinstance(value, RowFieldExtractorSchema):
            columns = [quoted(names[value._field_index])]
            settings["format"] = "raw"
        else:
            columns = [quoted(name) for name in names]
            settings |= value._format_settings()
        beside_value = []
        if key is not None:
            if key._other_charset != value._other_charset:
                _unbuilt.refuse("keys in another charset than the values", "Give both schemas the same charset.")
            columns.append(f"{quoted(_key_column(key, names))} AS {program.KEY}")
            beside_value.append(program.KEY)
            settings["key"] = [program.KEY]
        if stream.has_event_time and self._writes_timestamps:
            columns.append(_RECORD_TIME)
            beside_value.append(TIME)
            settings["timestamp"] = TIME
        if beside_value:
            settings["not_in_value"] = beside_value
        return Operator("kafka_sink", [Stream(graph.project(stream, columns))], settings=settings)


def _key_column(key: SerializationSchema, names: list[str]) -> str:
    if isinstance(key, RowFieldExtractorSchema):
        return names[key._field_index]
    if key._format_settings()["format"] != "raw" or len(names) > 1:
        _unbuilt.refuse("keys in this format", "Use RowFieldExtractorSchema, or a SQL table with 'key.fields'.")
    return names[0]


class KafkaSinkBuilder:
    def __init__(self) -> None:
        self._sink = KafkaSink()

    def build(self) -> KafkaSink:
        return copy(self._sink)

    def set_property(self, key: str, value: str) -> KafkaSinkBuilder:
        self._sink._properties = self._sink._properties | _kafka_properties.texts({key: value})
        return self

    def set_bootstrap_servers(self, bootstrap_servers: str) -> KafkaSinkBuilder:
        return self.set_property("bootstrap.servers", bootstrap_servers)

    def set_delivery_guarantee(self, delivery_guarantee: DeliveryGuarantee) -> KafkaSinkBuilder:
        self._sink._settings = self._sink._settings | _delivery(delivery_guarantee)
        return self

    def set_transactional_id_prefix(self, transactional_id_prefix: str) -> KafkaSinkBuilder:
        self._sink._settings = self._sink._settings | {"transactional_id_prefix": transactional_id_prefix}
        return self

    def set_record_serializer(self, record_serializer: KafkaRecordSerializationSchema) -> KafkaSinkBuilder:
        self._sink._record = record_serializer
        return self


class Semantic(Enum):
    EXACTLY_ONCE = 0
    AT_LEAST_ONCE = 1
    NONE = 2


def _delivery(guarantee: DeliveryGuarantee | Semantic) -> dict[str, str]:
    return {"delivery": "exactly_once" if guarantee.name == "EXACTLY_ONCE" else "at_least_once"}


class FlinkKafkaProducerBase(KafkaSink):
    def set_write_timestamp_to_kafka(self, write_timestamp_to_kafka: bool) -> FlinkKafkaProducerBase:
        self._writes_timestamps = write_timestamp_to_kafka
        return self

    def _lose_nothing(self, *args: Any, **kwargs: Any) -> FlinkKafkaProducerBase:
        """These allow Flink to lose records, which Weir's sink never does."""
        return self

    set_log_failures_only = set_flush_on_checkpoint = ignore_failures_after_transaction_timeout = _lose_nothing


class FlinkKafkaProducer(FlinkKafkaProducerBase):
    def __init__(
        self,
        topic: str,
        serialization_schema: SerializationSchema,
        producer_config: Mapping[str, Any],
        kafka_producer_pool_size: int = 5,
        semantic: Semantic = Semantic.AT_LEAST_ONCE,
    ) -> None:
        super().__init__()
        self._properties = _kafka_properties.texts(producer_config)
        self._record = KafkaRecordSerializationSchema(topic, None, serialization_schema)
        self._settings = {**_delivery(semantic), "fixed_partitions": True}
        self._writes_timestamps = False


KafkaTopicSelector = _unbuilt.stand_in(__name__, "KafkaTopicSelector", _ONE_TOPIC)
