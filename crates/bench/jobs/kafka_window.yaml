# Reports and mean speed per truck and minute.
name: kafka-window
parameters: {brokers: null, topic: null, patience: 5 s}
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
  - {uid: out, kind: blackhole, input: minutes}
