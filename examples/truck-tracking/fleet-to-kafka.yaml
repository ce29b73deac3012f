# What the trucks do in production: their reports go into a Kafka topic as they come, broken ones among them. production.yaml
# reads it. The fleet is generated, so the truth about it is known.
name: fleet
parameters:
  brokers: null
  start: null            # first event time; now, so that the stream looks live
  trucks: 200000
  report_interval: 2 s   # 200,000 trucks / 2 s = 100,000 reports per second
  duration: 90 s
  disorder: 30 s         # how late an ordinary report may come
  truth: ''              # file for the truth about late shipments
config:
  execution.checkpointing.interval: 0 s
  execution.buffer-timeout.interval: 100 ms
operators:
  - uid: fleet
    kind: fleet
    trucks: ${trucks}
    report_interval: ${report_interval}
    start: ${start}
    duration: ${duration}
    speedup: 1
    disorder_max: ${disorder}
    malformed: 0.001
    truth_path: ${truth}
  - uid: reports
    kind: project
    input: fleet
    columns:
      - truck_id
      - shipment_id
      - region
      - status
      - lat
      - lon
      - speed_kmh
      - remaining_m
      - cruise_kmh
      - epoch_millis(planned_arrival) AS planned_arrival
      - epoch_millis(event_time) AS event_time
      - epoch_millis(received_at) AS received_at
  - uid: positions
    kind: kafka_sink
    input: reports
    brokers: ${brokers}
    topic: truck-positions
    key: truck_id
    delivery: at_least_once
    properties: {queue.buffering.max.ms: 100, compression.type: lz4}   # as gateways send: few large requests
  - uid: broken
    kind: project
    input: fleet.dead_letter
    columns: [original]
  - uid: broken_positions
    kind: kafka_sink
    input: broken
    brokers: ${brokers}
    topic: truck-positions
    format: raw
    delivery: at_least_once
    properties: {queue.buffering.max.ms: 1000}
