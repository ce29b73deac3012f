# Positions into Redis as fast as it takes them. Each is later than the one before it, so each is written.
name: positions to Redis
parameters: {redis: null}
operators:
  - uid: fleet
    kind: fleet
    trucks: 200000
    reports: 3000000
    disorder_max: 0 s
    duplicates: 0
    stored_and_forwarded: 0
    malformed: 0
  - {uid: reports, kind: watermark, input: fleet, column: event_time, max_out_of_orderness: 0 s}
  - {uid: map, kind: project, input: reports, columns: [truck_id, lat, lon, speed_kmh, status, event_time]}
  - uid: latest
    kind: redis_sink
    input: map
    url: ${redis}
    commands:
      - HSET truck:{truck_id} lat {lat} lon {lon} speed {speed_kmh} status {status} updated {event_time:ms}
