# A live stream with much keyed state beside a small window whose results are printed at once: how long no result comes
# when a worker is lost.
name: recovery
parameters: {events: null, keys: null, pace: null, since_ms: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}", rate: "${pace}", pace: "${pace}", live_since_ms: "${since_ms}"}
  - {uid: keys, kind: project, input: auctions, columns: ["(id * 7919) % ${keys} AS k", "(id * 104729) % 1000003 * 9000000000000 AS r", "dateTime"]}
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 0 s}
  - uid: state
    kind: window
    input: times
    key: [k]
    window: {type: tumble, size: 10000 d}
    # Values that a checkpoint cannot write in fewer bytes: some 28 per key.
    aggregates: ["count(*) AS n", "max(r) AS greatest", "min(r) AS least", "max(0 - r) AS opposite"]
  - {uid: kept, kind: blackhole, input: state}
  - uid: moments
    kind: window
    input: times
    window: {type: tumble, size: 50 ms}
    aggregates: ["count(*) AS n"]
  - {uid: shown, kind: project, input: moments, columns: ["epoch_millis(window_end) AS moment", n]}
  - {uid: out, kind: print, input: shown}
