# As tumble_1m_by_vehicle, but the watermark waits for 10 s only: reports whose minute is over leave by the late output.
# The reports counted in the result and those in the late output add up to the whole file.
name: tumble_1m_by_vehicle_late
parameters:
  input: null           # positions.jsonl.gz, or a directory or pattern of files cut from it
  output: null          # a file that ends in .csv
  late_output: null     # another file that ends in .csv
  rate: 0               # records per second; 0 = as fast as possible
operators:
  - uid: reports
    kind: file_source
    path: ${input}
    format: json
    compression: auto
    rate: ${rate}
    schema:
      - vehicle_id STRING
      - event_time_ms BIGINT
      - lat DOUBLE
      - lon DOUBLE
      - speed_kt DOUBLE
      - altitude_ft DOUBLE
  - uid: times
    kind: watermark
    input: reports
    column: event_time
    time: from_epoch_millis(event_time_ms)
    max_out_of_orderness: 10 s
    per_row: true       # replays the file as a stream; otherwise no report is late
  - uid: per_minute
    kind: window
    input: times
    key: [vehicle_id]
    window: {type: tumble, size: 1 min}
    aggregates:
      - count(*) AS reports
      - avg(speed_kt) AS avg_speed_kt
      - max(altitude_ft) AS max_altitude_ft
  - uid: rows
    kind: project
    input: per_minute
    columns:
      - epoch_millis(window_start) AS window_start_ms
      - vehicle_id
      - reports
      - CAST(avg_speed_kt AS DECIMAL(18,6)) AS avg_speed_kt
      - CAST(max_altitude_ft AS DECIMAL(18,1)) AS max_altitude_ft
  - uid: output
    kind: file_sink
    input: rows
    path: ${output}
    format: csv
  - uid: late_rows
    kind: project
    input: per_minute.late
    columns: [vehicle_id, event_time_ms, speed_kt, altitude_ft]
  - uid: late_output
    kind: file_sink
    input: late_rows
    path: ${late_output}
    format: csv
