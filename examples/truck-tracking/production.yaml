# Truck tracking as it runs in production: reports from Kafka; latest positions and counters in Redis, traffic per region and
# late shipments back to Kafka, alerts to a webhook, everything as files in S3, and what cannot be read to a topic of its own.
# `make demo-kafka` runs it on up to 100,000 reports per second and compares all of it with the truth.
name: truck-tracking
parameters:
  brokers: null          # host:port of Kafka
  redis: null            # redis://host:port/database
  webhook: https://events.pagerduty.com/v2/enqueue
  archive: null          # s3://bucket/directory
  s3: ''                 # address of the S3 server, if it is not Amazon's
config:
  execution.checkpointing.interval: 3 s     # counters, topics and files follow this often; a failure repeats this much
  execution.buffer-timeout.interval: 50 ms  # larger batches for less work; nobody sees these milliseconds on a map
  restart-strategy.exponential-delay.initial-backoff: 100 ms
  s3.endpoint: ${s3}
  s3.path-style-access: true
  s3.allow-http: true
dead_letters:
  kind: kafka_sink
  brokers: ${brokers}
  topic: truck-dead-letters
  slots: 1
  budget: {share: 5%, window: 10 min, then: alarm}
operators:
  - uid: positions
    kind: kafka_source
    brokers: ${brokers}
    topic: truck-positions
    properties: {fetch.min.bytes: 262144, fetch.wait.max.ms: 100}   # fewer and larger answers of the broker
    schema:
      - truck_id STRING NOT NULL
      - shipment_id STRING NOT NULL
      - region STRING NOT NULL
      - status STRING
      - lat DOUBLE
      - lon DOUBLE
      - speed_kmh DOUBLE
      - remaining_m BIGINT
      - cruise_kmh BIGINT
      - planned_arrival TIMESTAMP
      - event_time TIMESTAMP NOT NULL
      - received_at TIMESTAMP
  # No report is measured after it is received, and a receiver that has missed the rollover of GPS is 1,024 weeks behind.
  # Without this repair, Redis would keep a position from the future, and ignore those from the past.
  - uid: reports
    kind: watermark
    input: positions
    column: event_time
    time: >-
      CASE WHEN event_time > received_at THEN received_at
           WHEN event_time < received_at - INTERVAL '3650 days' THEN event_time + INTERVAL '7168 days'
           ELSE event_time END
    max_out_of_orderness: 30 s
    max_future_skew: 1 min
    idle_timeout: 10 s

  # Where every truck is, for the map: at once.
  - {uid: fixes, kind: filter, input: reports, predicate: lat <> 0 OR lon <> 0}
  - uid: map
    kind: project        # the sink keeps its rows whole, for the day when Redis is empty: give it what it needs
    input: fixes
    columns: [truck_id, lat, lon, speed_kmh, status, event_time]
  - uid: latest
    kind: redis_sink
    input: map
    url: ${redis}
    commands:
      - HSET truck:{truck_id} lat {lat} lon {lon} speed {speed_kmh} status {status} updated {event_time:ms}

  # How many reports came from each region: exact, with each checkpoint.
  - uid: regions
    kind: project        # all of these rows travel to one subtask
    input: reports
    columns: [region]
  - uid: counters
    kind: redis_sink
    input: regions
    url: ${redis}
    commands:
      - HINCRBY region:{region} reports 1

  # Traffic per region and minute. Reports that come more than 30 s late go to a topic of their own, where they are not lost.
  - uid: region_minutes
    kind: window
    input: reports
    key: [region]
    window: {type: tumble, size: 1 min}
    aggregates:
      - count(DISTINCT truck_id) AS trucks
      - count(*) AS reports
      - avg(speed_kmh) AS mean_speed_kmh
  - uid: region_traffic
    kind: kafka_sink
    input: region_minutes
    brokers: ${brokers}
    topic: region-traffic
    key: region
    slots: 4             # the most subtasks that it may ever have; each costs a transaction per checkpoint
  - uid: late_reports
    kind: kafka_sink
    input: region_minutes.late
    brokers: ${brokers}
    topic: late-reports
    key: truck_id
    slots: 4

  # One alert for each shipment that will be more than 15 minutes late, as soon as a report says so: the way that is left at
  # cruising speed ends that much after the plan. An old report, or one with a slow clock, can only understate the delay.
  - {uid: underway, kind: filter, input: reports, predicate: "status <> 'delivered'"}
  - uid: estimates
    kind: project
    input: underway
    columns:
      - shipment_id
      - truck_id
      - region
      - event_time
      - epoch_millis(event_time) + (remaining_m * 36 / (cruise_kmh * 10)) * 1000 - epoch_millis(planned_arrival) AS delay_ms
  - uid: late
    kind: filter
    input: estimates
    predicate: delay_ms > 900000
  - uid: first_late
    kind: first_by_key
    input: late
    key: [shipment_id]
    processing_time: true
    state_ttl: 2 d
  - uid: alerts
    kind: project
    input: first_late
    columns: [shipment_id, truck_id, region, event_time, delay_ms / 60000 AS delay_min]
  - uid: late_shipments
    kind: kafka_sink
    input: alerts
    brokers: ${brokers}
    topic: late-shipments
    key: shipment_id
    slots: 4
  - uid: pages
    kind: http_sink
    input: alerts
    url: ${webhook}
    idempotency_key: [shipment_id]
    body:
      routing_key: ${env:PAGERDUTY_ROUTING_KEY}
      event_action: trigger
      dedup_key: late-{shipment_id}
      payload:
        summary: Shipment {shipment_id} will be {delay_min} min late
        source: "{truck_id}"
        severity: warning
        timestamp: "{event_time}"
        custom_details: {delay_min: "{delay_min}", region: "{region}"}

  # Everything, for those who ask later.
  - uid: archive
    kind: file_sink
    input: reports
    path: ${archive}
    format: parquet
