# How good the reports are: for each rule and ten minutes, how many reports break it, and whether that is an alert.
# Gives exactly testdata/positions/expected/quality_10m.csv, in any order of rows.
name: quality_10m
parameters:
  input: null           # positions.jsonl.gz, or a directory or pattern of files cut from it
  output: null          # a file that ends in .csv
  rate: 0               # records per second; 0 = as fast as possible
  lateness: 590 s       # the greatest disorder of the file: with it no report is late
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
      - arrival_time_ms BIGINT
      - speed_kt DOUBLE
      - altitude_ft DOUBLE
  - uid: times
    kind: watermark
    input: reports
    column: event_time
    time: from_epoch_millis(event_time_ms)
    max_out_of_orderness: ${lateness}
  - uid: checked
    kind: quality
    input: times
    window: {type: tumble, size: 10 min}
    alert_when: {share: 5%, rows_min: 100}
    rules:
      - name: speed
        accepted_range: {column: speed_kt, min: 150, max: 500}
        severity: warning
        on_failure: flag
      - name: fast_only_high    # any condition
        check: altitude_ft > 31000 OR speed_kt < 450
        on_failure: divert
      - name: on_time
        freshness: {arrived_at: from_epoch_millis(arrival_time_ms), max_age: 10 s}
        severity: warning
      - name: once
        unique: {key: [vehicle_id, event_time_ms], within: 1 h}
        on_failure: divert
      - name: volume
        row_count: {min: 600, change_max: 30%, last: 6}
  - uid: results
    kind: project
    input: checked.results
    columns: [rule, severity, epoch_millis(window_start) AS window_start_ms, rows, failures, is_alert]
  - uid: output
    kind: file_sink
    input: results
    path: ${output}
    format: csv
  - uid: good               # reports that were not diverted, with a column failed_rules
    kind: blackhole
    input: checked
  - uid: diverted           # if nothing took them, the first would fail the job
    kind: blackhole
    input: checked.dead_letter
