  # How fraud is found: the part that all shapes of the job share. It continues files.yaml, kafka.yaml or http.yaml,
  # which give it `with_risk` (transactions, those of a card in their order), `card_versions` and `rule_changes`:
  #
  #   cat kafka.yaml detection.yaml > job.yaml
  #
  # No decision waits for the watermark. Only the pattern and the alerts do, and state is forgotten by it.
  - {uid: versions, kind: watermark, input: card_versions, column: valid_from, parallelism: 1}

  # Terminals send again what they think was lost. What is an hour behind may be a copy, and leaves by `once.late`.
  # One subtask: spread by txn_id, the transactions of a card would overtake each other.
  - {uid: once, kind: first_by_key, input: with_risk, key: [txn_id], processing_time: true, state_ttl: 1 h, parallelism: 1}

  # Features: what rules need to know of the past. Every frame ends with the transaction itself.
  - uid: by_card
    kind: over
    input: once
    partition: [card_id]
    emit: on_arrival
    calls:
      - {call: "count(*) AS txns_5m", range: 5 min}
      - {call: "count(*) FILTER (WHERE amount < 2.00) AS tiny_amounts_10m", range: 10 min}
      - {call: "count(*) AS txns_7d", range: 7 d}
      - {call: "sum(CAST(amount * 100 AS BIGINT)) AS cents_7d", range: 7 d}

  # The status and the limit that the card had at the time of the transaction. Unknown cards have nulls.
  - uid: with_status
    kind: temporal_join
    inputs: [by_card, versions]
    join: left
    left_key: [card_id]
    right_key: [card]
    emit: on_arrival

  # Purchases online have no place, and must not hide the shop before them. Neither does 0/0 say where a card was, nor a
  # place that is not on the globe, nor one without a believable time.
  - uid: placed
    kind: project
    input: with_status
    columns:
      - "*"
      - coalesce((lat <> 0 OR lon <> 0) AND abs(lat) <= 90 AND abs(lon) <= 180, false) AND NOT is_misdated AS has_place
  - uid: by_place
    kind: over
    input: placed
    partition: [card_id, has_place]
    emit: on_arrival
    state_ttl: 1 d             # in a day one gets anywhere
    calls:
      - {call: "lag(lat) AS lat_before"}
      - {call: "lag(lon) AS lon_before"}
      - {call: "lag(event_time) AS time_before"}
  - uid: by_merchant
    kind: over
    input: by_place
    partition: [merchant_id]
    emit: on_arrival
    date_back_after: 7 d       # a merchant's rows come from all partitions, which a replay reads at different speeds
    calls:
      - {call: "count(DISTINCT card_id) FILTER (WHERE response = 'declined') AS declined_cards_10m", range: 10 min}

  # All that a rule can read, also one that is written next year.
  - uid: features
    kind: project
    input: by_merchant
    columns:
      - txn_id
      - card_id
      - merchant_id
      - amount
      - response
      - event_time
      - status
      - limit_amount
      - valid_from AS status_since
      - merchant_risk
      - declined_cards_10m
      - txns_5m
      - tiny_amounts_10m
      - txns_7d - 1 AS earlier_txns_7d
      - CAST(cents_7d - amount * 100 AS DOUBLE) / 100 / NULLIF(txns_7d - 1, 0) AS usual_amount
      - CASE WHEN has_place THEN geo_distance_km(lat_before, lon_before, lat, lon) END AS km
      - CAST(epoch_millis(event_time) - epoch_millis(time_before) AS DOUBLE) / 3600000 AS hours

  # These versions count from the first transaction on. `weir rules put` brings later ones.
  - uid: decide
    kind: rules
    inputs: [features, rule_changes]
    actions: [allow, review, block]
    max_time_per_row: 1 ms     # the demos share their cores with everything around them
    rules:
      - {id: velocity, action: review, score: 50, when: "txns_5m >= :txns", parameters: {txns: 6}}
      - id: impossible_travel
        action: block
        score: 70
        when: km > 100 AND km / hours > :kmh
        parameters: {kmh: 500}     # too strict: see travel-by-air.yaml
      - id: unusual_spend
        action: review
        score: 40
        when: earlier_txns_7d >= 10 AND amount >= 300 AND amount > :times * usual_amount
        parameters: {times: 8}
      - id: merchant_burst
        action: review
        score: 60
        when: response = 'declined' AND declined_cards_10m >= CASE WHEN merchant_risk = 'high' THEN :risky ELSE :others END
        parameters: {risky: 5, others: 8}
      - {id: large_after_tiny, action: review, score: 80, when: tiny_amounts_10m >= 3 AND amount > 500}
      - {id: blocked_card, action: block, score: 100, when: "status = 'blocked'"}
      - {id: over_limit, action: review, score: 30, when: amount > limit_amount}
  - uid: decisions
    kind: project
    input: decide
    columns: [txn_id, card_id, merchant_id, event_time, status_since, action, rule, score, fired, skipped, revision]

  # Card testing: tiny amounts, one after the other, show that a stolen number works, and a large one follows. The rule
  # large_after_tiny holds that purchase at once. The pattern knows the order of events 30 s later, and blocks the card.
  - uid: card_tests
    kind: pattern
    input: once
    partition: [card_id]
    pattern: "Tiny{3,} Large"
    within: 10 min
    define:
      Tiny: Tiny.amount < 2.00
      Large: Large.amount > 500
    measures: [Large.txn_id AS txn_id, match_rowtime() AS event_time]

  # What rules and the pattern have found.
  - {uid: suspicious, kind: filter, input: decide, predicate: "action <> 'allow'"}
  - uid: rule_hits
    kind: project
    input: suspicious
    columns:
      - CASE WHEN rule = 'merchant_burst' THEN merchant_id ELSE card_id END AS subject
      - rule
      - action
      - txn_id
      - event_time
  - uid: pattern_hits
    kind: project
    input: card_tests
    columns: [card_id AS subject, "'card_testing' AS rule", "'block' AS action", txn_id, event_time]
  - {uid: hits, kind: union, inputs: [rule_hits, pattern_hits]}
  - {uid: blocked, kind: filter, input: hits, predicate: "action = 'block' AND rule <> 'merchant_burst'"}

  # Alerts for people. After one, the same rule is silent about the same card or merchant until an hour has passed without
  # a hit. By event time, so that a replay gives the same alerts with the same keys; a late hit is an alert too.
  - {uid: first_hits, kind: first_by_key, input: hits, key: [subject, rule], state_ttl: 1 h}
  - {uid: news, kind: union, inputs: [first_hits, first_hits.late], parallelism: 1}
  - uid: alerts
    kind: http_sink
    input: news
    url: ${webhook}
    parallelism: 1
    idempotency_key: [rule, txn_id]
    body:
      routing_key: ${env:PAGERDUTY_ROUTING_KEY}
      event_action: trigger
      dedup_key: fraud-{rule} {subject} {txn_id}
      payload:
        summary: "{rule} says {action} about {subject}, transaction {txn_id}"
        source: "{subject}"
        severity: warning
        timestamp: "{event_time}"
