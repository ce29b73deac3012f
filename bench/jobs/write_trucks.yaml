# Writes a fleet's reports as JSON lines: the input of the trucks scenario.
name: write trucks
parameters: {reports: null, output: null}
operators:
  - {uid: fleet, kind: fleet, trucks: 20000, reports: "${reports}", malformed: 0}
  - uid: rows
    kind: project
    input: fleet
    columns:
      - truck_id
      - region
      - lat
      - lon
      - speed_kmh
      - status
      - epoch_millis(event_time) AS event_time_ms
      - epoch_millis(received_at) AS received_at_ms
  - {uid: out, kind: file_sink, input: rows, path: "${output}"}
