-- Stretches in which the mean of a bidder's prices for an auction stays below 10,000; one from each bid on.
-- The question of q2 of NEXMark's pattern queries. Prints its rows inserted, its rows taken back and its hash.
SET 'pipeline.name' = 'cep_q2';
-- The benchmark was written for Flink, whose greedy loops never give a row back.
SET 'pattern.preference' = 'flink';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, began_at TIMESTAMP(3), ended_at TIMESTAMP(3), mean BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT * FROM bid MATCH_RECOGNIZE (
  PARTITION BY auction, bidder
  ORDER BY `dateTime`
  MEASURES FIRST(Low.`dateTime`) AS began_at, LAST(Low.`dateTime`) AS ended_at, AVG(Low.price) AS mean
  AFTER MATCH SKIP TO NEXT ROW
  PATTERN (Low+ Ending)
  DEFINE Low AS AVG(Low.price) < 10000);
