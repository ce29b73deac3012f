# The beginning of every job. A row is a function of the seed and its id. It happens about `id` seconds after
# the epoch, at a time that no other row has, and is never late for `rows`. The lists of operators in
# the other files go on from here, and an operator that nothing reads gets a sink.
config:
  execution.checkpointing.interval: 1 s
  execution.buffer-timeout.interval: 100 ms
  restart-strategy.type: none
  # Some operators refuse rows, such as repeats and positions without a fix.
  dead-letters.budget.share: 100%
operators:
  - uid: drawn
    kind: datagen
    seed: ${seed}
    rows: ${source_rows}
    rate: ${rate}
    schema: [id BIGINT, k BIGINT, v BIGINT, near BIGINT, delay BIGINT]
    fields:
      id: {kind: sequence, start: 0, end: 1000000000}
      k: {min: 0, max: 11}
      v: {min: 0, max: 99}
      near: {min: 0, max: 49}
      delay: {min: 0, max: 20}
  - uid: timed
    kind: watermark
    input: drawn
    column: t
    time: from_epoch_millis((id + delay) * 1000 + id % 1000)
    max_out_of_orderness: 30 s
  # The twelve keys `k` live for ever. A key `j` has about four rows, within 200 s.
  - {uid: rows, kind: project, input: timed, columns: [id, k, "id / 200 * 50 + near AS j", v, t]}
