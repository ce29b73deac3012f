-- Mileage, trips and stops of a fleet whose trackers have all troubles. Results come 30 s behind the reports, and are
-- corrected when stored reports arrive. Parameters: trucks, speedup (0 = as fast as possible), and the directory output.
SET 'pipeline.name' = 'truck-trips';
SET 'execution.checkpointing.interval' = '2 s';
SET 'table.exec.emit.allow-lateness' = '6 h';

CREATE TABLE reports (
  truck_id STRING, lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, event_time TIMESTAMP_LTZ(3), received_at TIMESTAMP_LTZ(3),
  -- A receiver that has missed the rollover of GPS is 1,024 weeks behind. Other wrong clocks need no repair: a fast one
  -- does not move the watermark, and the reports of a slow one are late rows.
  measured_at AS CASE WHEN event_time < received_at - INTERVAL '3650' DAY(4)
                      THEN event_time + INTERVAL '7168' DAY(4) ELSE event_time END,
  WATERMARK FOR measured_at AS measured_at - INTERVAL '30' SECOND
) WITH (
  'connector' = 'fleet', 'trucks' = '${trucks}', 'speedup' = '${speedup}', 'truth-directory' = '${output}/truth',
  'weir.watermark.arrival_time' = 'received_at',
  'start' = '2024-01-01T14:00:00Z', 'duration' = '20 h', 'night' = '4 h', 'report-interval' = '30 s',
  'offline' = '0.05', 'offline-duration' = '2 h', 'newest-first' = '0.5', 'repeated-uploads' = '0.2',
  'fast-clocks' = '0.03', 'slow-clocks' = '0.03', 'rolled-over-clocks' = '0.02', 'no-fix' = '0.002');

-- Each position with its distance from the one before. A repeated report adds 0 metres, and changes no result.
CREATE VIEW fixes AS
SELECT truck_id, measured_at, speed_kmh,
       COALESCE(CAST(ROUND(1000 * GEO_DISTANCE_KM(LAG(lat) OVER way, LAG(lon) OVER way, lat, lon)) AS BIGINT), 0) AS metres
FROM reports
WHERE lat <> 0 OR lon <> 0
WINDOW way AS (PARTITION BY truck_id ORDER BY measured_at);

CREATE VIEW moving AS SELECT * FROM fixes WHERE speed_kmh >= 5;
CREATE VIEW standing AS SELECT * FROM fixes WHERE speed_kmh < 5;

CREATE VIEW hourly_mileage AS
SELECT truck_id, CAST(window_start AS TIMESTAMP_LTZ(3)) AS hour_start, SUM(metres) AS metres
FROM TUMBLE(TABLE fixes, DESCRIPTOR(measured_at), INTERVAL '1' HOUR)
GROUP BY truck_id, window_start, window_end;

-- A trip ends when the truck has not moved for five minutes. An outage looks the same, until its upload joins the parts.
CREATE VIEW found_trips AS
SELECT truck_id, MIN(measured_at) AS started_at, MAX(measured_at) AS ended_at, SUM(metres) AS metres
FROM SESSION(TABLE moving PARTITION BY truck_id, DESCRIPTOR(measured_at), INTERVAL '5' MINUTE)
GROUP BY truck_id, window_start, window_end;

CREATE VIEW found_stops AS
SELECT truck_id, MIN(measured_at) AS started_at, MAX(measured_at) AS ended_at
FROM SESSION(TABLE standing PARTITION BY truck_id, DESCRIPTOR(measured_at), INTERVAL '5' MINUTE)
GROUP BY truck_id, window_start, window_end
HAVING MAX(measured_at) >= MIN(measured_at) + INTERVAL '5' MINUTE;

-- These files get the corrected results when the fleet has ended.
CREATE TABLE mileage (truck_id STRING, hour_start TIMESTAMP_LTZ(3), metres BIGINT)
WITH ('connector' = 'filesystem', 'path' = '${output}/mileage.csv', 'format' = 'csv');

CREATE TABLE trips (truck_id STRING, started_at TIMESTAMP_LTZ(3), ended_at TIMESTAMP_LTZ(3), metres BIGINT)
WITH ('connector' = 'filesystem', 'path' = '${output}/trips.csv', 'format' = 'csv');

CREATE TABLE stops (truck_id STRING, started_at TIMESTAMP_LTZ(3), ended_at TIMESTAMP_LTZ(3))
WITH ('connector' = 'filesystem', 'path' = '${output}/stops.csv', 'format' = 'csv');

-- What a system that takes nothing back would be told.
CREATE TABLE first_trips WITH ('path' = '${output}/first-trips.csv', 'weir.sink.results' = 'first') LIKE trips;

-- Without a table for the malformed reports, the first of them would fail the job.
CREATE TABLE broken (code STRING, message STRING, original STRING)
WITH ('connector' = 'filesystem', 'path' = '${output}/broken.csv', 'format' = 'csv');
SET 'dead-letters.table' = 'broken';

-- The web UI shows the corrections as they happen.
CREATE TABLE shown_trips (truck_id STRING, started_at TIMESTAMP_LTZ(3), ended_at TIMESTAMP_LTZ(3), km BIGINT,
                          PRIMARY KEY (truck_id, started_at) NOT ENFORCED)
WITH ('connector' = 'live');

EXECUTE STATEMENT SET BEGIN
  INSERT INTO mileage SELECT * FROM hourly_mileage;
  INSERT INTO trips SELECT * FROM found_trips;
  INSERT INTO stops SELECT * FROM found_stops;
  INSERT INTO first_trips SELECT * FROM found_trips;
  INSERT INTO shown_trips SELECT truck_id, started_at, ended_at, metres / 1000 FROM found_trips;
END;
