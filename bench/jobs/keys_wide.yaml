# Four aggregates per key in one window. Three of fifty events are auctions; with more auctions than keys, keys come again.
name: four aggregates per key
parameters: {events: null, keys: 30000000}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - {uid: keys, kind: project, input: auctions, columns: ["(id * 7919) % ${keys} AS k", "(id * 104729) % 1000003 * 9000000000000 AS r", "dateTime"]}
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 4 s}
  - uid: state
    kind: window
    input: times
    key: [k]
    window: {type: tumble, size: 10000 d}
    aggregates: ["count(*) AS n", "max(r) AS greatest", "min(r) AS least", "max(0 - r) AS opposite"]
  - {uid: out, kind: blackhole, input: state}
