# The histories of each step that late rows correct, and the state of append_only.
# Each seventh row is half a minute late, so after a restore it runs its key again from a block that was stored.
name: corrections
parameters: {out: null, rate: null}
config: {pipeline.auto-watermark-interval: 0, dead-letters.budget.share: 100%}
operators:
  - {uid: csv, kind: file_source, path: ../input/others.csv.gz, rate: "${rate}", header: false, parallelism: 1, schema: [id BIGINT, k STRING, v BIGINT, ms BIGINT]}
  - {uid: placed, kind: project, input: csv, parallelism: 1, columns: [id, k, v, CAST(v AS DOUBLE) / 100 AS lat, CAST(0.5 AS DOUBLE) AS lon]}
  - {uid: timed, kind: watermark, input: placed, column: t, time: from_epoch_millis(id * 100 + CASE WHEN id % 7 = 0 THEN 50 ELSE 30000 END), parallelism: 1}

  - {uid: steps, kind: over, input: timed, partition: [k], allowed_lateness: 40 s, calls: [{call: "lag(v) AS v_before"}, {call: "sum(v) AS total", range: 10 s}]}
  - {uid: step_rows, kind: project, input: steps, columns: [id, v_before, total]}
  - {uid: sums, kind: window, input: steps, key: [k], window: {type: tumble, size: 10 s}, aggregates: [count(*) AS n, max(total) AS greatest]}
  - {uid: final_sums, kind: append_only, input: sums, results: final}
  - {uid: firsts, kind: first_by_key, input: timed, key: [v], allowed_lateness: 40 s}
  - {uid: first_seen, kind: append_only, input: firsts, results: first}
  # Which version of a result leaves first depends on timing, but its key does not.
  - {uid: first_keys, kind: project, input: first_seen, columns: [v]}
  - uid: rises
    kind: pattern
    input: timed
    partition: [k]
    pattern: A B*? C
    within: 15 s
    allowed_lateness: 40 s
    define: {A: A.v < 40, C: C.v > 180}
    measures: [A.id AS low, C.id AS high]
  - uid: visits
    kind: geofence
    input: timed
    key: [k]
    dwell: 3 s
    allowed_lateness: 40 s
    fences: [{id: square, geometry: "POLYGON ((0 0.005, 1 0.005, 1 1.505, 0 1.505, 0 0.005))"}]

  - {uid: out_steps, kind: file_sink, input: step_rows, path: "${out}/steps.csv", upsert_key: [id]}
  - {uid: out_sums, kind: file_sink, input: final_sums, path: "${out}/sums.csv"}
  - {uid: out_firsts, kind: file_sink, input: firsts, path: "${out}/firsts.csv", upsert_key: [v]}
  - {uid: out_first_keys, kind: file_sink, input: first_keys, path: "${out}/first_keys.csv"}
  - {uid: out_rises, kind: file_sink, input: rises, path: "${out}/rises.csv", upsert_key: [low]}
  - {uid: out_visits, kind: file_sink, input: visits, path: "${out}/visits.csv", upsert_key: [k, event, event_time]}
