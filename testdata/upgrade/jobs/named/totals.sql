-- Results that are published at each checkpoint, and totals that only the state holds until the end.
SET 'execution.checkpointing.interval' = '1 s';
SET 'dead-letters.budget.share' = '100%';
CREATE TABLE events (
  id BIGINT, k STRING, v BIGINT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t - INTERVAL '3' SECOND
) WITH ('connector' = 'filesystem', 'path' = '../input/events.jsonl', 'format' = 'json', 'weir.rate' = '${rate}');
CREATE TABLE `windows` (k STRING, window_end TIMESTAMP(3), n BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/windows', 'format' = 'csv');
CREATE TABLE `totals` (k STRING, total BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${out}/totals', 'format' = 'csv');

EXECUTE STATEMENT SET BEGIN
INSERT INTO `windows` SELECT k, window_end, COUNT(*)
  FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '10' SECOND)) GROUP BY k, window_start, window_end;
INSERT INTO `totals` SELECT k, SUM(v)
  FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '1' HOUR)) GROUP BY k, window_start, window_end;
END;
