# Groups whose keys count up and spill. After `keys` of them, rows go to old keys all over, as in a backfill.
name: groups that are left behind, and then met again
parameters: {events: null, keys: null}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: "${events}", rate: 100000, parallelism: 1}
  - uid: keyed
    kind: project
    input: auctions
    parallelism: 1
    columns: ["CASE WHEN id < ${keys} THEN id ELSE id * 104729 % ${keys} END AS k", "reserve"]
  - {uid: groups, kind: group_aggregate, input: keyed, key: [k], aggregates: ["count(*) AS n", "max(reserve) AS most"]}
  - {uid: out, kind: blackhole, input: groups}
