# Reports, trucks and mean speed per region and minute from JSON lines, written as CSV.
name: trucks
parameters: {input: null, output: null}
operators:
  - uid: reports
    kind: file_source
    path: ${input}
    format: json
    schema: [truck_id STRING, region STRING, lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, status STRING, event_time_ms BIGINT]
  - {uid: times, kind: watermark, input: reports, column: event_time, time: from_epoch_millis(event_time_ms), max_out_of_orderness: 10 min}
  - uid: region_minutes
    kind: window
    input: times
    key: [region]
    window: {type: tumble, size: 1 min}
    aggregates: [count(DISTINCT truck_id) AS trucks, count(*) AS reports, avg(speed_kmh) AS mean_speed_kmh]
  - uid: rows
    kind: project
    input: region_minutes
    columns:
      - epoch_millis(window_start) AS window_start_ms
      - region
      - trucks
      - reports
      - CAST(mean_speed_kmh AS DECIMAL(18,3)) AS mean_speed_kmh
  - {uid: out, kind: file_sink, input: rows, path: "${output}"}
