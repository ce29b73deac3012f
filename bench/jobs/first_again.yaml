# The first row per key; the keys come in no useful order. Three of fifty events are auctions. With more
# auctions than keys, keys come again.
name: first row of each key
parameters: {events: null, keys: 3000000}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - {uid: keys, kind: project, input: auctions, columns: ["(id * 7654321) % ${keys} AS k", "dateTime"]}
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 4 s}
  - {uid: first, kind: first_by_key, input: times, key: [k]}
  - {uid: out, kind: blackhole, input: first}
