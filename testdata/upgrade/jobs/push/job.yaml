# Remembered ids and replies, which must outlast the archive, and a TTL that counts running time.
# Checkpoints are taken on request, which decides what each one holds.
name: shop
config: {execution.checkpointing.interval: 1 h}
operators:
  - {uid: payments, kind: push_source, id: id, id_ttl: 36500 d, schema: [id BIGINT, amount BIGINT]}
  - {uid: timed, kind: processing_time, input: payments, column: arrived, parallelism: 1}
  - {uid: counted, kind: over, input: timed, emit: on_arrival, calls: [{call: "count(*) AS place", rows: unbounded}]}
  - {uid: decisions, kind: project, input: counted, columns: [id, amount, place], parallelism: 1}
  - {uid: replies, kind: reply_sink, input: decisions, id: id}
  - {uid: out_decisions, kind: file_sink, input: decisions, path: /proc/self/cwd/out/decisions, format: csv, header: false}

  - {uid: receipts, kind: push_source, schema: [payment BIGINT]}
  - {uid: joined, kind: join, inputs: [payments, receipts], left_key: [id], right_key: [payment], left_state_ttl: 10 min, right_state_ttl: 10 min}
  - {uid: out_joined, kind: file_sink, input: joined, path: /proc/self/cwd/out/joined, format: csv, header: false}
