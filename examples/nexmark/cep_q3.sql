-- A bidder's price for an auction drops by more than 50 within five seconds.
-- The question of q3 of NEXMark's pattern queries. Prints its rows inserted, its rows taken back and its hash.
SET 'pipeline.name' = 'cep_q3';
-- The benchmark was written for Flink, whose greedy loops never give a row back.
SET 'pattern.preference' = 'flink';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, dropped_at TIMESTAMP(3), dropped_by BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT * FROM bid MATCH_RECOGNIZE (
  PARTITION BY auction, bidder
  ORDER BY `dateTime`
  MEASURES Cheaper.`dateTime` AS dropped_at, Opening.price - Cheaper.price AS dropped_by
  AFTER MATCH SKIP PAST LAST ROW
  PATTERN (Opening Holding* Cheaper) WITHIN INTERVAL '5' SECOND
  DEFINE Holding AS Holding.price > Opening.price - 50, Cheaper AS Cheaper.price < Opening.price - 50);
