-- The native form of keyed state: SST files with rows, timers and large keys, and layers of memory. The last
-- events read from each of them.
SET 'pipeline.name' = 'native';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (id BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '3' SECOND)
  WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '${rate}');
CREATE TABLE bulk (id BIGINT, t AS TO_TIMESTAMP_LTZ(id / 4, 3), WATERMARK FOR t AS t - INTERVAL '1' SECOND)
  WITH ('connector' = 'datagen', 'rows-per-second' = '10000', 'scan.parallelism' = '1',
        'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '20000');
CREATE VIEW probes AS SELECT (id - 1399) * 20 AS id, CAST(MOD(id, 5) + 1 AS INT) AS cut, t FROM events WHERE id >= 1400;
CREATE VIEW wide AS SELECT id, REPEAT(CAST(id + 10000 AS STRING), 5000) AS pad, t FROM bulk WHERE MOD(id, 20) = 0;
CREATE VIEW counts AS SELECT id, COUNT(*) AS n FROM (SELECT id FROM wide UNION ALL SELECT id FROM probes) GROUP BY id;

CREATE TABLE `layers` (id BIGINT, total BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/layers.csv', 'format' = 'csv');
CREATE TABLE `timers` (id BIGINT, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/timers.csv', 'format' = 'csv');
CREATE TABLE `shelves` (id BIGINT, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/shelves.csv', 'format' = 'csv');
CREATE TABLE `tails` (id BIGINT, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/tails.csv', 'format' = 'csv');

EXECUTE STATEMENT SET BEGIN
INSERT INTO `layers` SELECT id, SUM(ms) FROM (SELECT id, id AS ms FROM bulk UNION ALL SELECT MOD(id, 50), ms FROM events)
  GROUP BY id HAVING COUNT(*) > 1;
-- Only its timer emits a row without a partner.
INSERT INTO `timers` SELECT w.id, SUBSTR(w.pad, COALESCE(p.cut, 1), 5)
  FROM wide w LEFT JOIN probes p ON w.id = p.id AND p.t BETWEEN w.t AND w.t + INTERVAL '155' SECOND(3);
INSERT INTO `shelves` SELECT w.id, SUBSTR(w.pad, p.cut, 5)
  FROM (SELECT id, cut FROM probes WHERE id <= 60) p LEFT JOIN (SELECT id, pad FROM wide) w ON MOD(w.id, 7) = MOD(p.id, 7);
INSERT INTO `tails` SELECT id, SUBSTR(pad, CAST(place AS INT), 5) FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY MOD(id, 3) ORDER BY n, id) AS place
  FROM (SELECT id, n, REPEAT(CAST(id + 10000 AS STRING), 5000) AS pad FROM counts)) WHERE place <= 2;
END;
