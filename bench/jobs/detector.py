"""detector.py BROKERS INPUT OUTPUT JAR: reports each large payment that directly follows a small one of its card.

`make bench ARGS=--pyflink` runs this file unchanged on Flink and on Weir.
"""

import json
import sys

from pyflink.common import Configuration, SimpleStringSchema, Types, WatermarkStrategy
from pyflink.datastream import KeyedProcessFunction, StreamExecutionEnvironment
from pyflink.datastream.connectors.base import DeliveryGuarantee
from pyflink.datastream.connectors.kafka import (
    KafkaOffsetsInitializer,
    KafkaRecordSerializationSchema,
    KafkaSink,
    KafkaSource,
)
from pyflink.datastream.state import ValueStateDescriptor


class Detector(KeyedProcessFunction):
    def open(self, runtime_context):
        self.last_amount = runtime_context.get_state(ValueStateDescriptor("last_amount", Types.DOUBLE()))

    def process_element(self, payment, ctx):
        last_amount = self.last_amount.value()
        if last_amount is not None and last_amount < 1 and payment["amount"] > 500:
            yield json.dumps({"id": payment["id"], "card": payment["card"]})
        self.last_amount.update(payment["amount"])


brokers, input_topic, output_topic, jar = sys.argv[1:]
configuration = Configuration()
configuration.set_string("python.execution-mode", "thread")
env = StreamExecutionEnvironment.get_execution_environment(configuration)
env.add_jars(f"file://{jar}")
env.set_parallelism(1)
env.enable_checkpointing(10_000)

source = (
    KafkaSource.builder()
    .set_bootstrap_servers(brokers)
    .set_topics(input_topic)
    .set_starting_offsets(KafkaOffsetsInitializer.earliest())
    .set_value_only_deserializer(SimpleStringSchema())
    .build()
)
records = KafkaRecordSerializationSchema.builder().set_topic(output_topic)
sink = (
    KafkaSink.builder()
    .set_bootstrap_servers(brokers)
    .set_record_serializer(records.set_value_serialization_schema(SimpleStringSchema()).build())
    .set_delivery_guarantee(DeliveryGuarantee.AT_LEAST_ONCE)
    .build()
)
payments = env.from_source(source, WatermarkStrategy.no_watermarks(), "payments").map(lambda line: json.loads(line))
payments.key_by(lambda payment: payment["card"], Types.STRING()).process(Detector(), Types.STRING()).sink_to(sink)
env.execute("detector")
