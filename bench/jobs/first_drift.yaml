# As first_again.yaml, with two sources that drift apart: in a batch of one, twice as much time passes as in one of
# the other. Its rows wait for the watermark, and cannot go to disk.
name: first rows of sources that drift apart
parameters: {events: null, half_events: null}
operators:
  - {uid: dense, kind: nexmark, table: auction, events: "${events}", rate: 100000}
  - {uid: even, kind: project, input: dense, columns: ["id * 2 AS k", "dateTime"]}
  - {uid: behind, kind: watermark, input: even, column: dateTime, max_out_of_orderness: 4 s}
  - {uid: sparse, kind: nexmark, table: auction, events: "${half_events}", rate: 50000}
  - {uid: odd, kind: project, input: sparse, columns: ["id * 2 + 1 AS k", "dateTime"]}
  - {uid: ahead, kind: watermark, input: odd, column: dateTime, max_out_of_orderness: 4 s}
  - {uid: both, kind: union, inputs: [behind, ahead]}
  - {uid: first, kind: first_by_key, input: both, key: [k]}
  - {uid: out, kind: blackhole, input: first}
