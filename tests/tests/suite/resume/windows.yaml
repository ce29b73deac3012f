  - uid: tumble
    kind: window
    input: rows
    key: [k]
    window: {type: tumble, size: 1 min}
    aggregates: ["count(*) AS n", "sum(v) AS total", "avg(v) AS mean", "min(v) AS low", "max(v) AS high"]
  - uid: one_phase
    kind: window
    input: rows
    key: [k]
    window: {type: tumble, size: 2 min}
    aggregates: ["count(DISTINCT v) AS n", "first(v) AS oldest", "last(v) AS newest", "collect(v) AS list"]
  - uid: hop
    kind: window
    input: rows
    key: [k]
    window: {type: hop, size: 3 min, slide: 1 min}
    aggregates: ["sum(v) AS total"]
  - uid: cumulate
    kind: window
    input: rows
    window: {type: cumulate, size: 4 min, step: 1 min}
    aggregates: ["sum(v) AS total"]
  - uid: session
    kind: window
    input: rows
    key: [k]
    window: {type: session, gap: 20 s}
    aggregates: ["sum(v) AS total"]

  # Rows come behind this watermark, and all within the allowed lateness.
  - uid: hasty
    kind: watermark
    input: drawn
    column: t
    time: from_epoch_millis((id + delay * 10) * 1000)
  - uid: tumble_with_lateness
    kind: window
    input: hasty
    key: [k]
    window: {type: tumble, size: 1 min}
    allowed_lateness: 5 min
    aggregates: ["sum(v) AS total"]
  - uid: session_with_lateness
    kind: window
    input: hasty
    key: [k]
    window: {type: session, gap: 20 s}
    allowed_lateness: 5 min
    aggregates: ["sum(v) AS total"]

  - {uid: shifted, kind: shift_time, input: rows, column: local_time, to_zone: "+08:00", by: 10 s}
  - {uid: assigned, kind: window_assign, input: shifted, window: {type: hop, size: 2 min, slide: 1 min}}
  - {uid: window_top, kind: window_top_n, input: assigned, order_by: [v DESC, id], limit: 3, rank_column: n}

  - uid: frames
    kind: over
    input: rows
    partition: [k]
    calls:
      - {call: "sum(v) AS in_range", range: 2 min}
      - {call: "max(v) AS in_rows", rows: 4}
      - {call: "count(DISTINCT v) AS so_far", rows: unbounded}
      - {call: "lag(v) AS previous"}
  - uid: numbered
    kind: over
    input: rows
    partition: [k]
    emit: on_arrival
    calls: [{call: "count(*) AS n", rows: unbounded}]
  - {uid: over_on_arrival, kind: project, input: numbered, columns: [k, n]}

  - uid: pattern
    kind: pattern
    input: rows
    partition: [k]
    pattern: "Low+ High"
    within: 1 min
    emit_timeout: true
    define: {Low: Low.v < 70, High: High.v >= 70}
    measures: ["first(Low.id) AS first_id", "sum(Low.v) AS total", "High.id AS last_id"]

  # `frames` puts the rows of a key in order. The rule of the second input arrives at any time, so it is a
  # shadow, which changes only `revision`.
  - {uid: shadows, kind: file_source, path: "${files}/rules.txt", format: raw, schema: [rule STRING],
     parallelism: 1}
  - uid: decided
    kind: rules
    inputs: [frames, shadows]
    partition: [k]
    history: 3 min
    max_time_per_row: 1 s
    rules:
      - id: busy
        aggregates: [{call: "sum(v) AS total", window: 3 min}, {call: "count(*) AS same", key: [k, v], window: 1 min}]
        when: total > 300 OR same > 1
      - {id: large, when: "in_range > 600", action: review, score: 1}
      - {id: rise, pattern: "L{2,} H", within: 2 min, define: {L: v < 60, H: v >= 60}, action: block}
  - {uid: rules, kind: project, input: decided, columns: [id, in_range, in_rows, so_far, previous, fired]}

  # Whether a key dwells after its last row depends on the last watermark, so only early dwelling is compared.
  - {uid: fences, kind: file_source, path: "${files}/fences.txt", format: raw, schema: [fence STRING],
     parallelism: 1}
  - {uid: fenced, kind: geofence, inputs: [rows, fences], key: [k], lat: k, lon: v, dwell: 20 s}
  - {uid: geofence, kind: filter, input: fenced, predicate: "event <> 'dwell' OR epoch_millis(event_time) < 200000"}

  - uid: quality
    kind: quality
    input: rows
    window: {type: tumble, size: 1 min}
    alert_when: {share: 10%, rows_min: 5}
    rules:
      - {name: small, accepted_range: {column: v, max: 90}, on_failure: flag}
      - {name: volume, row_count: {change_max: 3%, last: 3}}
  - {uid: flagged, kind: filter, input: quality, predicate: failed_rules IS NOT NULL}
  - {uid: quality_results, kind: project, input: quality.results, columns: ["*"]}
  - uid: unique
    kind: quality
    input: rows
    rules: [{name: once, unique: {key: [j], within: 1 h}, on_failure: divert}]
  - {uid: unique_keys, kind: project, input: unique, columns: [j]}
