# Each report once, from Kafka to Kafka and to files. Every report is a key.
name: reports from Kafka, each once
parameters: {brokers: null, topic: null, output_topic: null, files: null}
operators:
  - uid: reports
    kind: kafka_source
    brokers: ${brokers}
    topic: ${topic}
    end: latest
    schema: [truck_id STRING, speed_kmh DOUBLE, event_time BIGINT]
  - {uid: times, kind: watermark, input: reports, column: time, time: from_epoch_millis(event_time), max_out_of_orderness: 1 d}
  - {uid: first, kind: first_by_key, input: times, key: [truck_id, event_time], processing_time: true}
  - {uid: out, kind: kafka_sink, input: first, brokers: "${brokers}", topic: "${output_topic}", key: truck_id}
  - {uid: files, kind: file_sink, input: first, path: "${files}", format: json}
