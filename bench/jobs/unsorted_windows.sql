-- Windows for each truck over an unsorted file. The sum of their counts shows that no report is missing.
CREATE TABLE reports (
  truck_id STRING, speed_kmh DOUBLE, event_time_ms BIGINT,
  event_time AS TO_TIMESTAMP_LTZ(event_time_ms, 3),
  WATERMARK FOR event_time AS event_time - INTERVAL '10' SECOND
) WITH ('connector' = 'filesystem', 'path' = '${input}', 'format' = 'json');
CREATE TABLE totals (reports BIGINT, windows BIGINT, top_speed_kmh DOUBLE) WITH ('connector' = 'print');

INSERT INTO totals
SELECT SUM(reports), COUNT(*), MAX(mean_speed_kmh)
FROM (
  SELECT COUNT(*) AS reports, AVG(speed_kmh) AS mean_speed_kmh
  FROM TABLE(${windows})
  GROUP BY truck_id, window_start, window_end
);
