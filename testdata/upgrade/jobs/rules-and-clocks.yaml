# The events that rules keep, rows from the future that may yet be dated back, short absences from a fence, and parts of
# files that outlast checkpoints. Each fifth row is an hour ahead, and does not move the watermark.
name: rules-and-clocks
parameters: {out: null, rate: null}
config: {pipeline.auto-watermark-interval: 0, dead-letters.budget.share: 100%}
operators:
  - {uid: csv, kind: file_source, path: ../input/others.csv.gz, rate: "${rate}", header: false, parallelism: 1, schema: [id BIGINT, k STRING, v BIGINT, ms BIGINT]}
  - uid: leaping
    kind: watermark
    input: csv
    parallelism: 1
    column: t
    time: from_epoch_millis(id * 100 + CASE WHEN id % 5 = 0 THEN 3600000 ELSE 0 END)
    progress: from_epoch_millis(id * 100)
    max_out_of_orderness: 1 s
  - {uid: frames, kind: over, input: leaping, partition: [k], emit: on_arrival, date_back_after: 1 min, calls: [{call: "sum(v) AS total", range: 20 s}]}
  - {uid: frame_rows, kind: project, input: frames, columns: [id, total]}
  - uid: decide
    kind: rules
    inputs: [leaping]
    partition: k
    history: 1 min
    max_time_per_row: 1 s
    rules:
      - {id: total, aggregates: [{call: "sum(v) AS total", window: 1 min}], when: "total % 2 = 0", action: review, score: 1}
      - {id: again, aggregates: [{call: "count(*) AS n", key: [k, v], window: 1 min}], when: "n > 1", action: review, score: 2}
      - {id: rise, pattern: A B, within: 10 s, define: {A: "v < 60", B: "v > 140"}, action: block, score: 4}
  - {uid: decisions, kind: project, input: decide, columns: [id, action, score]}

  - {uid: placed, kind: project, input: csv, parallelism: 1, columns: [id, k, CAST(v AS DOUBLE) / 100 AS lat, CAST(0.5 AS DOUBLE) AS lon]}
  - {uid: timed, kind: watermark, input: placed, column: t, time: from_epoch_millis(id * 100), parallelism: 1}
  - {uid: visits, kind: geofence, input: timed, key: [k], leave_after: 2 s, fences: [{id: circle, geometry: "POINT (0.5 1)", radius_m: 40000}]}

  - {uid: out_frames, kind: file_sink, input: frame_rows, path: "${out}/frames.csv"}
  - {uid: out_decisions, kind: file_sink, input: decisions, path: "${out}/decisions", format: csv, header: false, roll_at_checkpoints: false}
  - {uid: out_visits, kind: file_sink, input: visits, path: "${out}/visits.csv"}
