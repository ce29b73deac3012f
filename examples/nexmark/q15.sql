-- Bids, bidders and auctions of each day, by ranges of prices.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q15';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  d STRING, total BIGINT, r1 BIGINT, r2 BIGINT, r3 BIGINT, tb BIGINT, b1 BIGINT, b2 BIGINT, b3 BIGINT,
  ta BIGINT, a1 BIGINT, a2 BIGINT, a3 BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS d,
  COUNT(*), COUNT(*) FILTER (WHERE price < 10000),
  COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(*) FILTER (WHERE price >= 1000000),
  COUNT(DISTINCT bidder), COUNT(DISTINCT bidder) FILTER (WHERE price < 10000),
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000),
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 1000000),
  COUNT(DISTINCT auction), COUNT(DISTINCT auction) FILTER (WHERE price < 10000),
  COUNT(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000),
  COUNT(DISTINCT auction) FILTER (WHERE price >= 1000000)
FROM bid GROUP BY DATE_FORMAT(`dateTime`, 'yyyy-MM-dd');
