# Fraud detection behind HTTP: each payment is a request, and its decision is the response. The sources and sinks. The job is
# this file followed by detection.yaml.
name: fraud
parameters:
  data: null             # a directory, by its absolute path, with a directory `rules` in it
  webhook: https://events.pagerduty.com/v2/enqueue
config:
  execution.checkpointing.interval: 1 s     # a crash can forget the decisions of about so long
  execution.buffer-timeout.interval: 0 ms   # no payment waits for others
dead_letters: {kind: append_sink, path: "${data}/dead-letters.jsonl"}
operators:
  - uid: payments
    kind: push_source
    id: txn_id           # a payment that is sent again counts once, and gets the same decision
    schema: [txn_id BIGINT NOT NULL, card_id STRING NOT NULL, merchant_id STRING, merchant_risk STRING,
             "amount DECIMAL(12,2) NOT NULL", response STRING, lat DOUBLE, lon DOUBLE]
  - uid: card_versions
    kind: push_source
    schema: [card STRING NOT NULL, status STRING, "limit_amount DECIMAL(12,2)", valid_from TIMESTAMP NOT NULL]
  - {uid: rule_changes, kind: file_source, path: "${data}/rules", watch: 200 ms, format: raw, schema: [rule STRING], parallelism: 1}
  # A payment that waits for its decision happens now, whatever the clock of its terminal says.
  - {uid: timed, kind: processing_time, input: payments, column: event_time, parallelism: 1}
  - {uid: with_risk, kind: project, input: timed, columns: ["*", false AS is_misdated], parallelism: 1}

  - {uid: answers, kind: project, input: decisions, columns: [txn_id, action, rule, score]}
  - {uid: replies, kind: reply_sink, input: answers, id: txn_id}
  - {uid: decisions_out, kind: append_sink, input: decisions, path: "${data}/decisions.jsonl"}
  - {uid: shadow_out, kind: append_sink, input: decide.shadow, path: "${data}/shadow.jsonl"}
  - {uid: blocked_out, kind: append_sink, input: blocked, path: "${data}/blocked.jsonl"}

