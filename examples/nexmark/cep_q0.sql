-- A bidder's prices for an auction fall, and then one rises above the last but one of them.
-- The question of q0 of NEXMark's pattern queries. Prints its rows inserted, its rows taken back and its hash.
SET 'pipeline.name' = 'cep_q0';
-- The benchmark was written for Flink, whose greedy loops never give a row back.
SET 'pattern.preference' = 'flink';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, began_at TIMESTAMP(3), lowest_at TIMESTAMP(3), rose_at TIMESTAMP(3)
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT * FROM bid MATCH_RECOGNIZE (
  PARTITION BY auction, bidder
  ORDER BY `dateTime`
  MEASURES Opening.`dateTime` AS began_at, LAST(Falling.`dateTime`) AS lowest_at, Rising.`dateTime` AS rose_at
  AFTER MATCH SKIP TO LAST Rising
  PATTERN (Opening Falling+ Rising)
  DEFINE
    Falling AS Falling.price < COALESCE(LAST(Falling.price, 1), Opening.price),
    Rising AS Rising.price > LAST(Falling.price, 1));
