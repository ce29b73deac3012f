# Ten million keys in one window, each counted again and again: every key changes between two checkpoints.
name: ten million keys again and again
parameters: {events: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - {uid: keys, kind: project, input: auctions, columns: ["(id * 7919) % 10000000 AS k", "dateTime"]}
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 4 s}
  - uid: counts
    kind: window
    input: times
    key: [k]
    window: {type: tumble, size: 10 d}
    aggregates: ["count(*) AS n"]
  - {uid: out, kind: blackhole, input: counts}
