-- Each bid of category 10 with its auction.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q20';
CREATE TABLE auction (
  id BIGINT, itemName STRING, description STRING, initialBid BIGINT, reserve BIGINT,
  `dateTime` TIMESTAMP(3), expires TIMESTAMP(3), seller BIGINT, category BIGINT, extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'auction', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, bts TIMESTAMP(3), bextra STRING,
  itemName STRING, description STRING, initialBid BIGINT, reserve BIGINT, ats TIMESTAMP(3),
  expires TIMESTAMP(3), seller BIGINT, category BIGINT, aextra STRING
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT B.auction, B.bidder, B.price, B.channel, B.url, B.`dateTime`, B.extra,
  A.itemName, A.description, A.initialBid, A.reserve, A.`dateTime`, A.expires, A.seller, A.category, A.extra
FROM bid AS B INNER JOIN auction AS A ON B.auction = A.id WHERE A.category = 10;
