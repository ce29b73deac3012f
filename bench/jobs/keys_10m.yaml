# Ten million keys in one window: three of 50 events are auctions, each with an id of its own.
name: ten million keys
parameters: {events: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - {uid: times, kind: watermark, input: auctions, column: dateTime, max_out_of_orderness: 4 s}
  - uid: counts
    kind: window
    input: times
    key: [id]
    window: {type: tumble, size: 1 d}
    aggregates: ["count(*) AS n"]
  - {uid: out, kind: blackhole, input: counts}
