# As recovery.yaml, with the rows of an outer join as state. Each 5000th result of that operator
# is printed, so none comes before it has its state.
name: recovery
parameters: {events: null, keys: null, pace: null, since_ms: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}", rate: "${pace}", pace: "${pace}", live_since_ms: "${since_ms}"}
  - {uid: keys, kind: project, input: auctions, columns: ["(id * 7919) % ${keys} AS k", "(id * 104729) % 1000003 * 9000000000000 AS r", "dateTime"]}
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 0 s}
  - {uid: all, kind: project, input: times, columns: [k, r, "dateTime AS came"]}
  - {uid: few, kind: filter, input: all, predicate: "k % 1000 = 1"}
  - {uid: partners, kind: project, input: few, columns: ["k AS partner"]}
  - {uid: state, kind: join, join: left, inputs: [all, partners], left_key: [k], right_key: [partner]}
  - {uid: some, kind: filter, input: state, predicate: "k % 5000 = 0"}
  - {uid: shown, kind: project, input: some, columns: ["epoch_millis(came) AS moment", k]}
  - {uid: out, kind: print, input: shown}
