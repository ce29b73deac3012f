# As recovery_group_aggregate.yaml, with all of the last auction of each key as state: some 500 bytes.
# When all keys have come, one record in 53 is of any key, and the others are of 100,000.
name: recovery
parameters: {events: null, keys: null, pace: null, since_ms: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}", rate: "${pace}", pace: "${pace}", live_since_ms: "${since_ms}"}
  - uid: keys
    kind: project
    input: auctions
    columns: ["(id * 7919) % CASE WHEN id < ${keys} + 1000 OR id % 53 = 0 THEN ${keys} ELSE 100000 END AS k",
              itemName, description, reserve, seller, extra, dateTime]
  - {uid: times, kind: watermark, input: keys, column: dateTime, max_out_of_orderness: 0 s}
  - uid: state
    kind: group_aggregate
    input: times
    key: [k]
    aggregates: ["count(*) AS n", "max(dateTime) AS newest", "last(itemName) AS item", "last(description) AS description",
                 "last(reserve) AS reserve", "last(seller) AS seller", "last(extra) AS extra"]
  - {uid: some, kind: filter, input: state, predicate: "k % 5000 = 0"}
  - {uid: shown, kind: project, input: some, columns: ["epoch_millis(newest) AS moment", k, n, item, description, reserve, seller, extra]}
  - {uid: out, kind: print, input: shown}
