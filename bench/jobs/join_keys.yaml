# An outer join that keeps a row for each key, of which few get a partner; the keys come in no useful order.
name: outer join of many keys
parameters: {events: null, keys: 3000000}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}"}
  - {uid: all, kind: project, input: auctions, columns: ["(id * 7654321) % ${keys} AS k", "(id * 7919) % 1000003 AS v"]}
  - {uid: few, kind: filter, input: all, predicate: "k % 1000 = 1"}
  - {uid: partners, kind: project, input: few, columns: ["k AS partner"]}
  - {uid: pairs, kind: join, join: left, inputs: [all, partners], left_key: [k], right_key: [partner]}
  # Few enough for a sink that holds them.
  - {uid: some, kind: filter, input: pairs, predicate: "k % 500 = 1"}
  - {uid: out, kind: blackhole, input: some}
