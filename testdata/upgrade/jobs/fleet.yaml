# The truck generator, the watermarks of its splits, and each operator that orders rows by time or takes late ones.
# A watermark follows each row, so the same rows are late in every run.
name: fleet
parameters: {out: null, rate: null}
config: {pipeline.auto-watermark-interval: 0, dead-letters.budget.share: 100%}
operators:
  - {uid: fleet, kind: fleet, trucks: 8, duration: 4 h, report_interval: 1 min, silent: 0.2, malformed: 0.01, duplicates: 0.05, stored_and_forwarded: 0.05, pace: "${rate}"}
  - {uid: reports, kind: watermark, input: fleet, column: event_time, max_out_of_orderness: 11 min}
  - {uid: unique, kind: first_by_key, input: reports, key: [truck_id, event_time], state_ttl: 20 min}
  - {uid: positions, kind: project, input: unique, columns: [truck_id, event_time, status, lat, lon, CAST(speed_kmh AS INT) AS speed]}
  - uid: steps
    kind: over
    input: positions
    partition: [truck_id]
    calls:
      - {call: "lag(speed) AS speed_before"}
      - {call: "sum(speed) AS last_five", rows: 4}
      - {call: "count(DISTINCT speed) AS speeds", range: 30 min}
      - {call: "count(*) AS so_far", rows: unbounded}
  - {uid: moving, kind: filter, input: positions, predicate: speed > 75}
  - {uid: trips, kind: window, input: moving, key: [truck_id], window: {type: session, gap: 150 s}, aggregates: [count(*) AS n, max(speed) AS fastest]}
  - {uid: hours, kind: window, input: positions, key: [truck_id], window: {type: tumble, size: 1 h}, aggregates: [sum(speed) AS total]}
  - {uid: map, kind: live, input: positions, key: [truck_id], latitude: lat, longitude: lon, status: status}
  - {uid: table, kind: live, input: positions, key: [truck_id]}
  - {uid: broken, kind: project, input: fleet.dead_letter, columns: [original]}

  - {uid: csv, kind: file_source, path: ../input/others.csv.gz, rate: "${rate}", header: false, parallelism: 1, schema: [id BIGINT, k STRING, v BIGINT, ms BIGINT]}
  - {uid: placed, kind: project, input: csv, parallelism: 1, columns: [id, k, v, ms, CAST(v AS DOUBLE) / 100 AS lat, CAST(0.5 AS DOUBLE) AS lon]}
  - {uid: strict, kind: watermark, input: placed, column: t, time: from_epoch_millis(ms), max_out_of_orderness: 1 s, parallelism: 1}
  - {uid: tumble, kind: window, input: strict, key: [k], allowed_lateness: 500 ms, window: {type: tumble, size: 4 s}, aggregates: [count(*) AS n]}
  - {uid: hop, kind: window, input: strict, key: [k], allowed_lateness: 1 min, window: {type: hop, size: 20 s, slide: 10 s}, aggregates: [sum(v) AS total]}
  - {uid: session, kind: window, input: strict, key: [k], allowed_lateness: 1 min, window: {type: session, gap: 1500 ms}, aggregates: [count(*) AS n]}
  - {uid: firsts, kind: first_by_key, input: strict, key: [v], state_ttl: 30 s}
  - {uid: arrivals, kind: first_by_key, input: strict, key: [v], processing_time: true}
  - {uid: sums, kind: over, input: strict, partition: [k], calls: [{call: "sum(v) AS total", range: 20 s}]}
  - {uid: counts, kind: over, input: strict, partition: [k], emit: on_arrival, calls: [{call: "sum(v) AS total", rows: 5}]}
  - uid: rises
    kind: pattern
    input: strict
    partition: [k]
    pattern: A B*? C
    within: 15 s
    emit_timeout: true
    define: {A: A.v < 40, C: C.v > 180}
    measures: [A.id AS low, C.id AS high]
  - uid: early_rises
    kind: pattern
    input: strict
    partition: [k]
    pattern: A B*? C
    within: 1 min
    emit_early: true
    define: {A: A.v < 40, C: C.v > 180}
    measures: [A.id AS low, C.id AS high]
  - uid: visits
    kind: geofence
    input: strict
    key: [k]
    margin_m: 5000
    dwell: 3 s
    fences:
      - {id: south, geometry: "POLYGON ((0 0.005, 1 0.005, 1 1.505, 0 1.505, 0 0.005))"}
      - {id: north, geometry: "POLYGON ((0 0.405, 1 0.405, 1 1.905, 0 1.905, 0 0.405))"}
  - {uid: late, kind: union, inputs: [tumble.late, firsts.late, sums.late, rises.late, visits.late]}
  - {uid: late_ids, kind: project, input: late, columns: [id]}

  - {uid: out_steps, kind: file_sink, input: steps, path: "${out}/steps.csv"}
  - {uid: out_trips, kind: file_sink, input: trips, path: "${out}/trips.csv"}
  - {uid: out_hours, kind: file_sink, input: hours, path: "${out}/hours.csv"}
  - {uid: out_broken, kind: file_sink, input: broken, path: "${out}/broken.csv"}
  - {uid: out_tumble, kind: file_sink, input: tumble, path: "${out}/tumble.csv", upsert_key: [k, window_start]}
  - {uid: out_hop, kind: file_sink, input: hop, path: "${out}/hop.csv", upsert_key: [k, window_start]}
  - {uid: out_session, kind: file_sink, input: session, path: "${out}/session.csv", upsert_key: [k, window_start]}
  - {uid: out_firsts, kind: file_sink, input: firsts, path: "${out}/firsts.csv"}
  - {uid: out_arrivals, kind: file_sink, input: arrivals, path: "${out}/arrivals.csv"}
  - {uid: out_sums, kind: file_sink, input: sums, path: "${out}/sums.csv"}
  - {uid: out_counts, kind: file_sink, input: counts, path: "${out}/counts.csv"}
  - {uid: out_rises, kind: file_sink, input: rises, path: "${out}/rises.csv"}
  - {uid: out_early_rises, kind: file_sink, input: early_rises, path: "${out}/early_rises.csv", upsert_key: [match_id]}
  - {uid: out_visits, kind: file_sink, input: visits, path: "${out}/visits.csv"}
  - {uid: out_late, kind: file_sink, input: late_ids, path: "${out}/late.csv"}
