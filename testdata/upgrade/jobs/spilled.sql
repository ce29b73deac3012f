-- State on disk: runs, cold keys and unindexed join rows. The last events ask for keys from all over it.
SET 'pipeline.name' = 'spilled';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (id BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '${rate}');
CREATE TABLE bulk (id BIGINT)
  WITH ('connector' = 'datagen', 'rows-per-second' = '10000', 'scan.parallelism' = '1',
        'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '120000');
CREATE VIEW probes AS SELECT (id - 1399) * 1190 AS id FROM events WHERE id >= 1400;
CREATE VIEW wide AS SELECT id, REPEAT(CAST(id / 13000 AS STRING), 150) AS pad FROM bulk;
CREATE VIEW together AS SELECT * FROM wide UNION ALL SELECT id, '' FROM probes;

CREATE TABLE `cold` (id BIGINT, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/cold.csv', 'format' = 'csv');
CREATE TABLE `runs` (k STRING, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/runs.csv', 'format' = 'csv');
CREATE TABLE `unindexed` (id BIGINT, pad STRING)
  WITH ('connector' = 'filesystem', 'path' = '${out}/unindexed.csv', 'format' = 'csv');

EXECUTE STATEMENT SET BEGIN
INSERT INTO `cold` SELECT id, MAX(pad) FROM together GROUP BY id HAVING COUNT(*) = 2;
-- These fill the memory only when most keys above are cold.
INSERT INTO `runs` SELECT CAST(id AS STRING), MAX(REPEAT(pad, 120)) FROM together WHERE id > 105000 AND MOD(id, 5) = 0
  GROUP BY CAST(id AS STRING) HAVING COUNT(*) = 2;
INSERT INTO `unindexed` SELECT p.id, w.pad
  FROM (SELECT id, REPEAT(pad, 120) AS pad FROM wide WHERE id > 105000 AND MOD(id, 5) = 0) w JOIN probes p ON w.id = p.id;
END;
