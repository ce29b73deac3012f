# The greatest row per key; the keys come in no useful order. Three of fifty events are auctions. With more
# auctions than keys, keys come again, every other time with a smaller row.
name: greatest row of each key
parameters: {events: null, keys: 3000000}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - uid: keys
    kind: project
    input: auctions
    columns: ["(id * 7654321) % ${keys} AS k", "(id * 7919) % 1000003 AS v", "dateTime"]
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 4 s}
  - {uid: greatest, kind: last_by_key, input: times, key: [k], order_by: [v]}
  # Few enough for a sink that holds them.
  - {uid: some, kind: filter, input: greatest, predicate: "k % 50 = 0"}
  - {uid: out, kind: blackhole, input: some}
