# Sinks with an upsert_key of which the planner cannot prove that it identifies a row.
# Event time starts over again and again, so late rows merge sessions that were emitted before any checkpoint.
name: computed-keys
parameters: {out: null, rate: null}
config: {dead-letters.budget.share: 100%}
operators:
  - {uid: csv, kind: file_source, path: ../input/others.csv.gz, rate: "${rate}", header: false, parallelism: 1, schema: [id BIGINT, k STRING, v BIGINT, ms BIGINT]}
  - {uid: early, kind: watermark, input: csv, column: t, time: from_epoch_millis(ms % 40000), parallelism: 1}
  - {uid: tumble, kind: window, input: early, key: [k], allowed_lateness: 1 h, window: {type: tumble, size: 5 s}, aggregates: [count(*) AS n]}
  - {uid: session, kind: window, input: early, key: [k], allowed_lateness: 1 h, window: {type: session, gap: 300 ms}, aggregates: [count(*) AS n]}
  - {uid: tumble_rows, kind: project, input: tumble, columns: [k, epoch_millis(window_start) AS start_ms, n]}
  - {uid: session_rows, kind: project, input: session, columns: [k, epoch_millis(window_start) AS start_ms, epoch_millis(window_end) AS end_ms, n]}
  - {uid: out_tumble, kind: file_sink, input: tumble_rows, path: "${out}/tumble.csv", upsert_key: [k, start_ms]}
  - {uid: out_session, kind: file_sink, input: session_rows, path: "${out}/session.csv", upsert_key: [k, start_ms, end_ms]}
