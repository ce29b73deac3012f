-- Currency conversion: bids in euros.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q1';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, price DECIMAL(23,3), `dateTime` TIMESTAMP(3), extra STRING
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT auction, bidder, 0.908 * price AS price, `dateTime`, extra FROM bid;
