# The source of Kafka without decoding: the upper limit of the library.
name: kafka-raw
parameters: {brokers: null, topic: null}
operators:
  - {uid: reports, kind: kafka_source, brokers: "${brokers}", topic: "${topic}", end: latest, format: raw, schema: [record BYTES]}
  - {uid: out, kind: blackhole, input: reports}
