# Reports and mean speed per truck and minute, written to Kafka exactly once.
name: kafka-to-kafka
parameters: {brokers: null, topic: null, output_topic: null, patience: 5 s}
operators:
  - uid: reports
    kind: kafka_source
    brokers: ${brokers}
    topic: ${topic}
    end: latest
    schema: [truck_id STRING, speed_kmh DOUBLE, event_time BIGINT]
  - {uid: times, kind: watermark, input: reports, column: time, time: from_epoch_millis(event_time), max_out_of_orderness: "${patience}"}
  - uid: minutes
    kind: window
    input: times
    key: [truck_id]
    window: {type: tumble, size: 1 min}
    aggregates: [count(*) AS reports, avg(speed_kmh) AS avg_speed]
  - {uid: rows, kind: project, input: minutes, columns: [truck_id, window_start, reports, avg_speed]}
  - {uid: out, kind: kafka_sink, input: rows, brokers: "${brokers}", topic: "${output_topic}", key: truck_id, slots: 2}
