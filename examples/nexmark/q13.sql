-- Each bid with a value that is looked up in a file of 100 keys (NEXMark has 10,000). Run it in the root of the checkout.
SET 'pipeline.name' = 'q13';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE VIEW timed_bid AS SELECT *, PROCTIME() AS p_time FROM bid;
CREATE TABLE side_input (`key` BIGINT, `value` STRING)
WITH ('connector' = 'filesystem', 'path' = 'examples/nexmark/side_input.csv', 'format' = 'csv');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, price BIGINT, `dateTime` TIMESTAMP(3), `value` STRING
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT B.auction, B.bidder, B.price, B.`dateTime`, S.`value`
FROM timed_bid AS B JOIN side_input FOR SYSTEM_TIME AS OF B.p_time AS S ON MOD(B.auction, 100) = S.`key`;
