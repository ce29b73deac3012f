# The state of geofences, and the unpublished files and markers of Delta sinks.
name: fences-and-delta
parameters: {out: null, rate: null}
config: {dead-letters.budget.share: 100%}
operators:
  - {uid: json, kind: file_source, path: ../input/events.jsonl, rate: "${rate}", parallelism: 1, schema: [id BIGINT, k STRING, v BIGINT, ms BIGINT]}
  - {uid: placed, kind: project, input: json, parallelism: 1, columns: [id, k, CAST(v AS DOUBLE) / 100 AS lat, CAST(0.5 AS DOUBLE) AS lon]}
  - {uid: timed, kind: watermark, input: placed, column: t, time: from_epoch_millis(id * 100), parallelism: 1}
  - uid: visits
    kind: geofence
    input: timed
    key: [k]
    dwell: 3 s
    fences: [{id: square, geometry: "POLYGON ((0 0.005, 1 0.005, 1 1.505, 0 1.505, 0 0.005))"}]
  - {uid: out_visits, kind: file_sink, input: visits, path: "${out}/visits.csv"}
  - {uid: appended, kind: delta_sink, input: json, table_path: "${out}/appended", partition_by: [k]}
  - {uid: counts, kind: group_aggregate, input: json, key: [v], aggregates: [count(*) AS n]}
  - {uid: upserted, kind: delta_sink, input: counts, table_path: "${out}/upserted", upsert_key: [v]}
