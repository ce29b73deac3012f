# Tests of trips.sql: weir test examples/truck-tracking
job: trips.sql
parameters: {trucks: 1, speedup: 0, output: /unused}
defaults:
  reports: {truck_id: t1, lon: 13, speed_kmh: 60, received_at: 2024-01-01T15:00:00Z}
tests:
  - name: an upload joins the two parts of a trip
    steps:
      # A hundredth of a degree is 1,112 m.
      - give:
          reports:
            - {lat: 52.00, event_time: 2024-01-01T14:00:00Z}
            - {lat: 52.01, event_time: 2024-01-01T14:01:00Z}
            - {lat: 52.03, event_time: 2024-01-01T14:09:00Z}
      - watermark: 2024-01-01T14:30:00Z
      - expect:
          shown_trips:
            - {started_at: 2024-01-01T14:00:00Z, ended_at: 2024-01-01T14:01:00Z, km: 1}
            - {started_at: 2024-01-01T14:09:00Z, ended_at: 2024-01-01T14:09:00Z, km: 2}
      - give:
          reports:
            - {lat: 52.02, event_time: 2024-01-01T14:05:00Z}
      - expect:
          shown_trips:
            - {started_at: 2024-01-01T14:00:00Z, ended_at: 2024-01-01T14:09:00Z, km: 3}
      # The files get their corrected rows at the end of the input.
      - end
      - expect:
          mileage:
            - {truck_id: t1, hour_start: 2024-01-01T14:00:00Z, metres: 3336}
          trips:
            - {started_at: 2024-01-01T14:00:00Z, ended_at: 2024-01-01T14:09:00Z, metres: 3336}
