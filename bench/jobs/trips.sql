-- The mileage and the trips of examples/truck-tracking/trips.sql, into hashes. The suite `lateness` adds options to the fleet.
CREATE TABLE reports (
  truck_id STRING, lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, event_time TIMESTAMP_LTZ(3),
  WATERMARK FOR event_time AS event_time - INTERVAL '30' SECOND
) WITH ('connector' = 'fleet', 'stored-and-forwarded' = '0', 'malformed' = '0', 'silent' = '0', FLEET);

CREATE VIEW fixes AS
SELECT truck_id, event_time, speed_kmh,
       COALESCE(CAST(ROUND(1000 * GEO_DISTANCE_KM(LAG(lat) OVER way, LAG(lon) OVER way, lat, lon)) AS BIGINT), 0) AS metres
FROM reports
WINDOW way AS (PARTITION BY truck_id ORDER BY event_time);

CREATE VIEW moving AS SELECT * FROM fixes WHERE speed_kmh >= 5;

CREATE TABLE mileage (truck_id STRING, hour_start TIMESTAMP(3), metres BIGINT) WITH ('connector' = 'hash');
CREATE TABLE trips (truck_id STRING, started_at TIMESTAMP_LTZ(3), ended_at TIMESTAMP_LTZ(3), metres BIGINT)
WITH ('connector' = 'hash');

EXECUTE STATEMENT SET BEGIN
  INSERT INTO mileage
  SELECT truck_id, window_start, SUM(metres)
  FROM TUMBLE(TABLE fixes, DESCRIPTOR(event_time), INTERVAL '1' HOUR)
  GROUP BY truck_id, window_start, window_end;

  INSERT INTO trips
  SELECT truck_id, MIN(event_time), MAX(event_time), SUM(metres)
  FROM SESSION(TABLE moving PARTITION BY truck_id, DESCRIPTOR(event_time), INTERVAL '5' MINUTE)
  GROUP BY truck_id, window_start, window_end;
END;
