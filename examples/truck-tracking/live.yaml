# A generated fleet in the web UI: trucks and depots on a map, with late shipments, silent trucks and arrivals beside it.
# Its trackers go offline, have wrong clocks and lose their fix. `weir demo` runs it.
# The same alerts go to files, exactly once, where they can be compared with the fleet's truth.
name: truck-tracking-live
parameters:
  trucks: 2000
  duration: 30 d        # of event time
  speedup: 180          # event time per wall time
  truth: ''             # directory for the fleet's truth
  output: null          # directory for the results
config:
  execution.checkpointing.interval: 2 s
operators:
  - uid: fleet
    kind: fleet
    trucks: ${trucks}
    duration: ${duration}
    speedup: ${speedup}
    report_interval: 30 s
    offline: 0.01
    offline_duration: 30 min
    newest_first: 0.5
    repeated_uploads: 0.2
    fast_clocks: 0.02
    slow_clocks: 0.02
    rolled_over_clocks: 0.01
    clock_error_max: 30 min
    no_fix: 0.002
    truth_directory: ${truth}
  # No report is measured after it is received, and a receiver that has missed the rollover of GPS is 1,024 weeks behind.
  - uid: dated
    kind: project
    input: fleet
    columns:
      - "*"
      - CASE WHEN event_time > received_at THEN received_at
             WHEN event_time < received_at - INTERVAL '3650 days' THEN event_time + INTERVAL '7168 days'
             ELSE event_time END AS measured_at
  # The delay is that of the way that is left at cruising speed. Whole seconds, so that every run decides alike.
  - uid: estimates
    kind: project
    input: dated
    columns:
      - "*"
      - epoch_millis(measured_at) + (remaining_m * 36 / (cruise_kmh * 10)) * 1000 - epoch_millis(planned_arrival) AS delay_ms
  - {uid: reports, kind: watermark, input: estimates, column: measured_at, max_out_of_orderness: 30 s}

  - uid: positions
    kind: project
    input: reports
    columns:
      - truck_id
      - CASE WHEN status <> 'delivered' AND delay_ms > 900000 THEN 'late' ELSE status END AS status
      - shipment_id
      - region
      - CAST(speed_kmh AS INT) AS speed_kmh
      - CAST(remaining_km AS INT) AS remaining_km
      - CAST(lat AS DECIMAL(9,5)) AS lat
      - CAST(lon AS DECIMAL(9,5)) AS lon
      - measured_at
  - {uid: trucks, kind: live, input: positions, key: [truck_id], latitude: lat, longitude: lon, status: status}

  # Alerts go by the time of arrival, which no tracker can get wrong.
  - {uid: news, kind: project, input: estimates, columns: [shipment_id, delay_ms, truck_id, region, status, received_at]}
  - {uid: heard, kind: watermark, input: news, column: received_at}

  # One alert for each shipment that will be more than 15 minutes late.
  - {uid: late, kind: filter, input: heard, predicate: "status <> 'delivered' AND delay_ms > 900000"}
  - {uid: first_late, kind: first_by_key, input: late, key: [shipment_id]}
  - uid: alert_rows
    kind: project
    input: first_late
    columns: [shipment_id, truck_id, epoch_millis(received_at) AS known_at, delay_ms / 1000 AS estimated_delay_s]
  - {uid: alert_file, kind: file_sink, input: alert_rows, path: "${output}/alerts.csv", format: csv}
  - uid: shown_alerts
    kind: project
    input: first_late
    columns: [truck_id, shipment_id, delay_ms / 60000 AS minutes_late, region]
  - {uid: late_shipments, kind: live, input: shown_alerts, key: [shipment_id]}

  # Trucks from which nothing was heard for ten minutes.
  - {uid: silences, kind: absence, input: heard, key: [truck_id], timeout: 10 min}
  - {uid: silent_rows, kind: project, input: silences, columns: [truck_id, epoch_millis(received_at) AS last_heard]}
  - {uid: silent_file, kind: file_sink, input: silent_rows, path: "${output}/silent.csv", format: csv}
  - {uid: shown_silences, kind: project, input: silences, columns: [truck_id, received_at AS last_heard, region]}
  # A truck stays in this table when it reports again.
  - {uid: last_silences, kind: live, input: shown_silences, key: [truck_id]}

  # Reports that arrived broken.
  - {uid: broken, kind: append_sink, input: fleet.dead_letter, path: "${output}/broken.jsonl", format: json}

  # The last depot that each truck has entered. The map draws the fences.
  - {uid: entries, kind: filter, input: visits, predicate: "event = 'enter'"}
  - {uid: shown_entries, kind: project, input: entries, columns: [truck_id, fence AS depot]}
  - {uid: arrivals, kind: live, input: shown_entries, key: [truck_id]}
  - uid: visits
    kind: geofence
    input: reports
    key: [truck_id]
    margin_m: 50
    fences:             # those of depots.jsonl, so that the job needs no other file
      - {id: lisbon, geometry: "POLYGON ((-9.147 38.717, -9.131 38.717, -9.131 38.727, -9.147 38.727, -9.147 38.717))"}
      - {id: porto, geometry: "POLYGON ((-8.637 41.153, -8.621 41.153, -8.621 41.163, -8.637 41.163, -8.637 41.153))"}
      - {id: madrid, geometry: "POLYGON ((-3.712 40.412, -3.696 40.412, -3.696 40.422, -3.712 40.422, -3.712 40.412))"}
      - {id: seville, geometry: "POLYGON ((-5.992 37.384, -5.976 37.384, -5.976 37.394, -5.992 37.394, -5.992 37.384))"}
      - {id: valencia, geometry: "POLYGON ((-0.384 39.465, -0.368 39.465, -0.368 39.475, -0.384 39.475, -0.384 39.465))"}
      - {id: barcelona, geometry: "POLYGON ((2.161 41.382, 2.177 41.382, 2.177 41.392, 2.161 41.392, 2.161 41.382))"}
      - {id: zaragoza, geometry: "POLYGON ((-0.897 41.644, -0.881 41.644, -0.881 41.654, -0.897 41.654, -0.897 41.644))"}
      - {id: bilbao, geometry: "POLYGON ((-2.943 43.258, -2.927 43.258, -2.927 43.268, -2.943 43.268, -2.943 43.258))"}
      - {id: paris, geometry: "POLYGON ((2.344 48.852, 2.36 48.852, 2.36 48.862, 2.344 48.862, 2.344 48.852))"}
      - {id: lyon, geometry: "POLYGON ((4.828 45.759, 4.844 45.759, 4.844 45.769, 4.828 45.769, 4.828 45.759))"}
      - {id: marseille, geometry: "POLYGON ((5.362 43.291, 5.378 43.291, 5.378 43.302, 5.362 43.302, 5.362 43.291))"}
      - {id: toulouse, geometry: "POLYGON ((1.436 43.6, 1.452 43.6, 1.452 43.61, 1.436 43.61, 1.436 43.6))"}
      - {id: bordeaux, geometry: "POLYGON ((-0.587 44.833, -0.571 44.833, -0.571 44.843, -0.587 44.843, -0.587 44.833))"}
      - {id: nantes, geometry: "POLYGON ((-1.562 47.213, -1.546 47.213, -1.546 47.223, -1.562 47.223, -1.562 47.213))"}
      - {id: lille, geometry: "POLYGON ((3.049 50.624, 3.065 50.624, 3.065 50.634, 3.049 50.634, 3.049 50.624))"}
      - {id: strasbourg, geometry: "POLYGON ((7.744 48.568, 7.76 48.568, 7.76 48.578, 7.744 48.578, 7.744 48.568))"}
      - {id: london, geometry: "POLYGON ((-0.136 51.502, -0.12 51.502, -0.12 51.512, -0.136 51.512, -0.136 51.502))"}
      - {id: birmingham, geometry: "POLYGON ((-1.898 52.481, -1.882 52.481, -1.882 52.491, -1.898 52.491, -1.898 52.481))"}
      - {id: manchester, geometry: "POLYGON ((-2.251 53.476, -2.235 53.476, -2.235 53.486, -2.251 53.486, -2.251 53.476))"}
      - {id: leeds, geometry: "POLYGON ((-1.557 53.796, -1.541 53.796, -1.541 53.806, -1.557 53.806, -1.557 53.796))"}
      - {id: glasgow, geometry: "POLYGON ((-4.26 55.859, -4.244 55.859, -4.244 55.869, -4.26 55.869, -4.26 55.859))"}
      - {id: bristol, geometry: "POLYGON ((-2.596 51.45, -2.58 51.45, -2.58 51.46, -2.596 51.46, -2.596 51.45))"}
      - {id: newcastle, geometry: "POLYGON ((-1.626 54.973, -1.61 54.973, -1.61 54.983, -1.626 54.983, -1.626 54.973))"}
      - {id: norwich, geometry: "POLYGON ((1.289 52.626, 1.305 52.626, 1.305 52.636, 1.289 52.636, 1.289 52.626))"}
      - {id: berlin, geometry: "POLYGON ((13.397 52.515, 13.413 52.515, 13.413 52.525, 13.397 52.525, 13.397 52.515))"}
      - {id: hamburg, geometry: "POLYGON ((9.986 53.546, 10.002 53.546, 10.002 53.556, 9.986 53.556, 9.986 53.546))"}
      - {id: munich, geometry: "POLYGON ((11.574 48.13, 11.59 48.13, 11.59 48.14, 11.574 48.14, 11.574 48.13))"}
      - {id: cologne, geometry: "POLYGON ((6.952 50.932, 6.968 50.932, 6.968 50.943, 6.952 50.943, 6.952 50.932))"}
      - {id: frankfurt, geometry: "POLYGON ((8.674 50.106, 8.69 50.106, 8.69 50.116, 8.674 50.116, 8.674 50.106))"}
      - {id: stuttgart, geometry: "POLYGON ((9.175 48.771, 9.191 48.771, 9.191 48.781, 9.175 48.781, 9.175 48.771))"}
      - {id: leipzig, geometry: "POLYGON ((12.365 51.335, 12.381 51.335, 12.381 51.345, 12.365 51.345, 12.365 51.335))"}
      - {id: hanover, geometry: "POLYGON ((9.724 52.371, 9.74 52.371, 9.74 52.381, 9.724 52.381, 9.724 52.371))"}
      - {id: milan, geometry: "POLYGON ((9.182 45.459, 9.198 45.459, 9.198 45.469, 9.182 45.469, 9.182 45.459))"}
      - {id: rome, geometry: "POLYGON ((12.488 41.898, 12.504 41.898, 12.504 41.908, 12.488 41.908, 12.488 41.898))"}
      - {id: naples, geometry: "POLYGON ((14.26 40.847, 14.276 40.847, 14.276 40.857, 14.26 40.857, 14.26 40.847))"}
      - {id: turin, geometry: "POLYGON ((7.679 45.065, 7.695 45.065, 7.695 45.075, 7.679 45.075, 7.679 45.065))"}
      - {id: bologna, geometry: "POLYGON ((11.335 44.49, 11.351 44.49, 11.351 44.5, 11.335 44.5, 11.335 44.49))"}
      - {id: venice, geometry: "POLYGON ((12.308 45.436, 12.323 45.436, 12.323 45.446, 12.308 45.446, 12.308 45.436))"}
      - {id: bari, geometry: "POLYGON ((16.864 41.112, 16.88 41.112, 16.88 41.122, 16.864 41.122, 16.864 41.112))"}
      - {id: genoa, geometry: "POLYGON ((8.938 44.401, 8.954 44.401, 8.954 44.411, 8.938 44.411, 8.938 44.401))"}
      - {id: copenhagen, geometry: "POLYGON ((12.56 55.671, 12.576 55.671, 12.576 55.681, 12.56 55.681, 12.56 55.671))"}
      - {id: malmo, geometry: "POLYGON ((12.996 55.6, 13.012 55.6, 13.012 55.61, 12.996 55.61, 12.996 55.6))"}
      - {id: gothenburg, geometry: "POLYGON ((11.967 57.704, 11.983 57.704, 11.983 57.714, 11.967 57.714, 11.967 57.704))"}
      - {id: stockholm, geometry: "POLYGON ((18.061 59.324, 18.077 59.324, 18.077 59.334, 18.061 59.334, 18.061 59.324))"}
      - {id: oslo, geometry: "POLYGON ((10.744 59.909, 10.76 59.909, 10.76 59.919, 10.744 59.919, 10.744 59.909))"}
      - {id: bergen, geometry: "POLYGON ((5.314 60.386, 5.33 60.386, 5.33 60.396, 5.314 60.396, 5.314 60.386))"}
      - {id: linkoping, geometry: "POLYGON ((15.613 58.406, 15.629 58.406, 15.629 58.416, 15.613 58.416, 15.613 58.406))"}
      - {id: aarhus, geometry: "POLYGON ((10.196 56.158, 10.212 56.158, 10.212 56.168, 10.196 56.168, 10.196 56.158))"}
      - {id: warsaw, geometry: "POLYGON ((21.004 52.225, 21.02 52.225, 21.02 52.235, 21.004 52.235, 21.004 52.225))"}
      - {id: krakow, geometry: "POLYGON ((19.937 50.06, 19.953 50.06, 19.953 50.07, 19.937 50.07, 19.937 50.06))"}
      - {id: gdansk, geometry: "POLYGON ((18.639 54.347, 18.655 54.347, 18.655 54.357, 18.639 54.357, 18.639 54.347))"}
      - {id: wroclaw, geometry: "POLYGON ((17.03 51.103, 17.046 51.103, 17.046 51.113, 17.03 51.113, 17.03 51.103))"}
      - {id: prague, geometry: "POLYGON ((14.43 50.07, 14.446 50.07, 14.446 50.081, 14.43 50.081, 14.43 50.07))"}
      - {id: brno, geometry: "POLYGON ((16.599 49.19, 16.615 49.19, 16.615 49.2, 16.599 49.2, 16.599 49.19))"}
      - {id: poznan, geometry: "POLYGON ((16.917 52.401, 16.933 52.401, 16.933 52.411, 16.917 52.411, 16.917 52.401))"}
      - {id: katowice, geometry: "POLYGON ((19.016 50.26, 19.032 50.26, 19.032 50.27, 19.016 50.27, 19.016 50.26))"}
      - {id: vienna, geometry: "POLYGON ((16.366 48.203, 16.382 48.203, 16.382 48.213, 16.366 48.213, 16.366 48.203))"}
      - {id: budapest, geometry: "POLYGON ((19.032 47.493, 19.048 47.493, 19.048 47.503, 19.032 47.503, 19.032 47.493))"}
      - {id: zagreb, geometry: "POLYGON ((15.974 45.81, 15.99 45.81, 15.99 45.82, 15.974 45.82, 15.974 45.81))"}
      - {id: belgrade, geometry: "POLYGON ((20.441 44.782, 20.457 44.782, 20.457 44.792, 20.441 44.792, 20.441 44.782))"}
      - {id: bucharest, geometry: "POLYGON ((26.095 44.422, 26.11 44.422, 26.11 44.432, 26.095 44.432, 26.095 44.422))"}
      - {id: sofia, geometry: "POLYGON ((23.314 42.693, 23.33 42.693, 23.33 42.703, 23.314 42.703, 23.314 42.693))"}
      - {id: cluj-napoca, geometry: "POLYGON ((23.616 46.766, 23.632 46.766, 23.632 46.776, 23.616 46.776, 23.616 46.766))"}
      - {id: thessaloniki, geometry: "POLYGON ((22.936 40.635, 22.952 40.635, 22.952 40.645, 22.936 40.645, 22.936 40.635))"}
