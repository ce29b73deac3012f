# From one topic to another, for the time until a reader sees a record.
name: latency
parameters: {brokers: null, input: null, output: null}
config:
  execution.checkpointing.interval: 1 s
operators:
  - {uid: in, kind: kafka_source, brokers: "${brokers}", topic: "${input}", schema: [txn BIGINT]}
  - {uid: out, kind: kafka_sink, input: in, brokers: "${brokers}", topic: "${output}", delivery: at_least_once}
