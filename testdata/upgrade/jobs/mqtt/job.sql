-- The session's id is drawn at submission, so only the state has it. The session must outlast the archive.
-- Checkpoints are taken on request, which decides what each one holds.
SET 'pipeline.name' = 'reports';
SET 'execution.checkpointing.interval' = '1 h';
CREATE TABLE reports (n INT) WITH (
  'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:11883', 'topic' = 'trucks/+', 'format' = 'json',
  'session-expiry' = '36500 d');
CREATE TABLE copies (n INT) WITH ('connector' = 'filesystem', 'path' = '/proc/self/cwd/out', 'format' = 'csv');
INSERT INTO copies SELECT n FROM reports;
