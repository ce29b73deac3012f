-- A secret that the cluster seals. The warehouse is a directory, so no server is needed.
SET 'execution.checkpointing.interval' = '1 s';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (id BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '1');
CREATE TABLE ids (id BIGINT) WITH (
  'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'file:///proc/self/cwd/lake',
  's3.endpoint' = 'http://127.0.0.1:1', 's3.access-key-id' = 'weir', 's3.secret-access-key' = '${secret}');
INSERT INTO ids SELECT id FROM events;
