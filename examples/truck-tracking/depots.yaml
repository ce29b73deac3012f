# Watches a generated fleet at its depots: every arrival, long stay and departure, and the finished visits per depot.
name: truck-depots
parameters:
  seed: 1
  trucks: 500
  duration: 6 h         # of event time
  speedup: 0            # event time per wall time; 0 = as fast as possible
  depots: null          # a file or directory with one fence per line, such as depots.jsonl
  output: null          # directory for the results
# Without a sink for the malformed reports, the first of them would fail the job.
dead_letters: {kind: file_sink, path: "${output}/broken.csv", format: csv}
operators:
  - {uid: fleet, kind: fleet, seed: "${seed}", trucks: "${trucks}", duration: "${duration}", speedup: "${speedup}"}
  # Reports from dead zones come less than ten minutes late.
  - {uid: reports, kind: watermark, input: fleet, column: event_time, max_out_of_orderness: 10 min}
  - {uid: depots, kind: file_source, path: "${depots}", format: raw, schema: [fence STRING], parallelism: 1}

  - uid: events
    kind: geofence
    inputs: [reports, depots]
    key: [truck_id]
    margin_m: 50
    dwell: 20 min
  - {uid: event_output, kind: file_sink, input: events, path: "${output}/depot-events.csv", format: csv}

  - {uid: departures, kind: filter, input: events, predicate: "event = 'leave'"}
  - uid: visits
    kind: group_aggregate
    input: departures
    key: [fence]
    aggregates:
      - count(*) AS visits
      - max((epoch_millis(event_time) - epoch_millis(entered_at)) / 60000) AS longest_min
  - {uid: visit_output, kind: file_sink, input: visits, path: "${output}/depots.csv", format: csv, upsert_key: [fence]}

  - {uid: refused_output, kind: file_sink, input: events.dead_letter, path: "${output}/refused.csv", format: csv}
