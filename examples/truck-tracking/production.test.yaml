# Tests of production.yaml. They need no Kafka, Redis, S3 or routing key: weir test examples/truck-tracking
job: production.yaml
parameters: {brokers: "kafka:9092", redis: "redis://redis:6379/0", archive: "s3://archive/trucks"}
defaults:
  positions: {truck_id: t1, shipment_id: s1, region: north, status: en_route, lat: 52.5, lon: 13.4, speed_kmh: 80}
tests:
  - name: a minute is reported 30 s after its end, and a later report is set aside
    steps:
      - give:
          positions:
            - {truck_id: t1, speed_kmh: 80, event_time: 2026-03-02T08:00:10Z}
            - {truck_id: t2, speed_kmh: 60, event_time: 2026-03-02T08:00:40Z}
            - {truck_id: t1, speed_kmh: 90, event_time: 2026-03-02T08:01:29Z}
            - {truck_id: t1, speed_kmh: 70, event_time: 2026-03-02T08:00:50Z}
      - expect:
          region_traffic: []
      - give:
          positions:
            - {truck_id: t2, event_time: 2026-03-02T08:01:30Z}
            - {truck_id: t3, event_time: 2026-03-02T08:00:55Z}
      - expect:
          region_traffic:
            - {region: north, window_start: 2026-03-02T08:00:00Z, trucks: 2, reports: 3, mean_speed_kmh: 70}
          late_reports:
            - {truck_id: t3}

  - name: a late shipment pages once
    defaults:
      positions: {cruise_kmh: 80, remaining_m: 80000, planned_arrival: 2026-03-02T09:00:00Z}
    steps:
      - give:
          positions:
            - {event_time: 2026-03-02T08:15:00Z}    # 15 minutes late, which is allowed
      - expect:
          pages: []
      - give:
          positions:
            - {event_time: 2026-03-02T08:20:00Z}
            - {event_time: 2026-03-02T08:30:00Z}
      - expect:
          pages:
            - {shipment_id: s1, delay_min: 20}

  - name: the map gets neither a wrong clock nor a report without a fix
    steps:
      - give:
          positions:
            - {truck_id: fast, event_time: 2027-01-01T00:00:00Z, received_at: 2026-03-02T08:00:00Z}
            - {truck_id: rolled-over, event_time: 2006-07-17T08:00:00Z, received_at: 2026-03-02T08:00:01Z}
            - {truck_id: no-fix, lat: 0, lon: 0, event_time: 2026-03-02T08:00:02Z}
      - expect:
          latest:
            - {truck_id: fast, event_time: 2026-03-02T08:00:00Z}
            - {truck_id: rolled-over, event_time: 2026-03-02T08:00:00Z}
