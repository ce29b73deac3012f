-- Selection: the bids of some auctions.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q2';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, price BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0;
