-- Statistics of the bids of each auction and day.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q17';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, d STRING, total BIGINT, r1 BIGINT, r2 BIGINT, r3 BIGINT, mn BIGINT, mx BIGINT, av BIGINT,
  sm BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT auction, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS d,
  COUNT(*), COUNT(*) FILTER (WHERE price < 10000),
  COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(*) FILTER (WHERE price >= 1000000),
  MIN(price), MAX(price), AVG(price), SUM(price)
FROM bid GROUP BY auction, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd');
