-- Windows and a temporal join over updating input, and frames that end before their row. The watermark of the windows
-- is an hour behind, because it would otherwise depend on timing which retractions are late.
SET 'pipeline.name' = 'updating';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (
  id BIGINT, k STRING, v BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '1' HOUR
) WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '${rate}');
CREATE TABLE others (
  id BIGINT, k STRING, v BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '3' SECOND
) WITH ('connector' = 'filesystem', 'path' = '../input/others.csv.gz', 'format' = 'csv', 'weir.rate' = '${rate}');
CREATE VIEW latest AS SELECT id, k, v, t FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY k, MOD(v, 40) ORDER BY t DESC) AS place FROM events) WHERE place = 1;
CREATE VIEW orders AS SELECT id, k, t FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY v ORDER BY t DESC) AS place FROM others) WHERE place = 1;
CREATE VIEW versions AS SELECT k, id, t FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) AS place FROM others WHERE v < 50) WHERE place = 1;

CREATE TABLE `sessions` (k STRING, window_start TIMESTAMP(3), n BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/sessions.csv', 'format' = 'csv');
CREATE TABLE `windows` (k STRING, window_end TIMESTAMP(3), last_id BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/windows.csv', 'format' = 'csv');
CREATE TABLE `versioned` (id BIGINT, other BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/versioned.csv', 'format' = 'csv');
CREATE TABLE `earlier` (id BIGINT, total BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/earlier.csv', 'format' = 'csv');

EXECUTE STATEMENT SET BEGIN
INSERT INTO `sessions` SELECT k, window_start, COUNT(*)
  FROM TABLE(SESSION(TABLE latest PARTITION BY k, DESCRIPTOR(t), INTERVAL '3' SECOND)) GROUP BY k, window_start, window_end;
INSERT INTO `windows` SELECT k, window_end, LAST_VALUE(id)
  FROM TABLE(TUMBLE(TABLE latest, DESCRIPTOR(t), INTERVAL '20' SECOND)) GROUP BY k, window_start, window_end;
INSERT INTO `versioned` SELECT e.id, o.id FROM orders e JOIN versions FOR SYSTEM_TIME AS OF e.t AS o ON e.k = o.k;
INSERT INTO `earlier` SELECT id, SUM(v) OVER (
  PARTITION BY k ORDER BY t RANGE BETWEEN INTERVAL '30' SECOND PRECEDING AND INTERVAL '5' SECOND PRECEDING) FROM others;
END;
