# Writes a fleet's reports as JSON lines, with times that are scattered over one day.
name: write unsorted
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
      - 1700000000000 + CAST(abs(lat * lon) * 1e11 AS BIGINT) % 86400000 AS event_time_ms
  - {uid: out, kind: file_sink, input: rows, path: "${output}"}
