-- The state of SQL: groups, retractions, each kind of join, rankings, OVER, patterns and windows.
SET 'pipeline.name' = 'queries';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (
  id BIGINT, k STRING, v BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '3' SECOND
) WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '${rate}');
CREATE TABLE others (
  id BIGINT, k STRING, v BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '3' SECOND
) WITH ('connector' = 'filesystem', 'path' = '../input/others.csv.gz', 'format' = 'csv', 'weir.rate' = '${rate}');
CREATE VIEW versions AS SELECT k, id, t FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) AS place FROM others) WHERE place = 1;

CREATE TABLE `groups` (k STRING, n BIGINT, kinds BIGINT, total BIGINT, least BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/groups.csv', 'format' = 'csv');
CREATE TABLE `sizes` (n BIGINT, how_many BIGINT, greatest BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/sizes.csv', 'format' = 'csv');
CREATE TABLE `joined` (id BIGINT, other BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/joined.csv', 'format' = 'csv');
CREATE TABLE `best` (k STRING, id BIGINT, place BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/best.csv', 'format' = 'csv');
CREATE TABLE `latest` (v BIGINT, id BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/latest.csv', 'format' = 'csv');
CREATE TABLE `nearby` (id BIGINT, other BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/nearby', 'format' = 'csv');
CREATE TABLE `versioned` (id BIGINT, other BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/versioned.csv', 'format' = 'csv');
CREATE TABLE `running` (id BIGINT, total BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/running.csv', 'format' = 'csv');
CREATE TABLE `rises` (k STRING, low BIGINT, high BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/rises.csv', 'format' = 'csv');
CREATE TABLE `windows` (k STRING, window_end TIMESTAMP(3), n BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/windows', 'format' = 'csv');

EXECUTE STATEMENT SET BEGIN
INSERT INTO `groups` SELECT k, COUNT(*), COUNT(DISTINCT v), SUM(v), MIN(v) FROM events GROUP BY k;
INSERT INTO `sizes` SELECT n, COUNT(*), MAX(v) FROM (SELECT v, COUNT(*) AS n FROM events GROUP BY v) GROUP BY n;
INSERT INTO `joined` SELECT e.id, o.id FROM (SELECT * FROM events WHERE v < 40) e
  LEFT JOIN (SELECT * FROM others WHERE v < 40) o ON e.k = o.k AND e.v = o.v;
INSERT INTO `best` SELECT k, id, place FROM (
  SELECT k, id, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC, id) AS place FROM events) WHERE place <= 3;
INSERT INTO `latest` SELECT v, id FROM (
  SELECT v, id, ROW_NUMBER() OVER (PARTITION BY v ORDER BY t DESC) AS place FROM events) WHERE place = 1;
INSERT INTO `nearby` SELECT e.id, o.id FROM events e JOIN others o
  ON e.v = o.v AND o.t BETWEEN e.t - INTERVAL '5' SECOND AND e.t + INTERVAL '5' SECOND;
INSERT INTO `versioned` SELECT e.id, o.id FROM events e JOIN versions FOR SYSTEM_TIME AS OF e.t AS o
  ON e.k = o.k WHERE e.v < 40;
INSERT INTO `running` SELECT * FROM (
  SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY t RANGE INTERVAL '30' SECOND PRECEDING) FROM events)
  WHERE MOD(id, 5) = 0;
INSERT INTO `rises` SELECT * FROM events MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY t MEASURES A.id AS low, C.id AS high
  PATTERN (A B*? C) WITHIN INTERVAL '1' MINUTE DEFINE A AS v < 20, C AS v > 180);
INSERT INTO `windows` SELECT k, window_end, COUNT(*)
  FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '20' SECOND)) GROUP BY k, window_start, window_end;
END;
