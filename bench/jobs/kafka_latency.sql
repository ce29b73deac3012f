-- From one topic to another without any setting, for the time until a reader sees a committed record.
CREATE TABLE payments (txn BIGINT) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '${brokers}', 'topic' = '${input}', 'format' = 'json');
CREATE TABLE answers (txn BIGINT) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '${brokers}', 'topic' = '${output}', 'format' = 'json');
INSERT INTO answers SELECT txn FROM payments;
