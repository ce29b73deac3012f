# No window, one exchange by key, paced: how long a row takes from source to sink.
name: latency
parameters: {events: null, pace: 1000000}
operators:
  - {uid: bids, kind: nexmark, table: bid, events: "${events}", pace: "${pace}"}
  - {uid: spread, kind: key_by, input: bids, key: [auction]}
  - {uid: price, kind: project, input: spread, columns: [auction, bidder, "0.908 * price AS price", dateTime]}
  - {uid: out, kind: blackhole, input: price}
