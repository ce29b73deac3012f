# A test of the job behind HTTP. It needs no gateway: weir test examples/fraud
job: [http.yaml, detection.yaml]
parameters: {data: /unused}
clock: 2026-01-05T10:00:00Z
defaults:
  payments: {card_id: c1, amount: 20}
tests:
  - name: the sixth payment in five minutes is reviewed, and a retry does not count
    steps:
      - give:
          payments: [{txn_id: 1}, {txn_id: 2}, {txn_id: 3}, {txn_id: 3}, {txn_id: 4}, {txn_id: 5}, {txn_id: 6}]
      - wait: 301 s
      - give:
          payments: [{txn_id: 7}]
      - expect:
          replies:
            - {txn_id: 1, action: allow}
            - {txn_id: 2, action: allow}
            - {txn_id: 3, action: allow}
            - {txn_id: 4, action: allow}
            - {txn_id: 5, action: allow}
            - {txn_id: 6, action: review, rule: velocity}
            - {txn_id: 7, action: allow}
