-- The faulty revision leaves out some shops.
SET 'pipeline.name' = 'totals';
SET 'execution.checkpointing.interval' = '1 s';
CREATE TABLE orders (shop INT, amount BIGINT) WITH (
  'connector' = 'filesystem', 'path' = '/proc/self/cwd/orders', 'format' = 'csv', 'source.monitor-interval' = '200 ms');
CREATE TABLE totals (shop INT, total BIGINT, PRIMARY KEY (shop) NOT ENFORCED)
  WITH ('connector' = 'delta', 'table-path' = '/proc/self/cwd/out');
INSERT INTO totals SELECT shop, SUM(amount) FROM orders WHERE shop >= ${first_shop} GROUP BY shop;
