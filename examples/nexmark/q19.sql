-- The ten highest bids of each auction.
-- Prints its rows inserted, its rows taken back and its hash; testdata/nexmark/golden-1M.txt has Flink's.
SET 'pipeline.name' = 'q19';
CREATE TABLE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING,
  WATERMARK FOR `dateTime` AS `dateTime` - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'table' = 'bid', 'events' = '1000000', 'rate' = '100000');
CREATE TABLE `result` (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3),
  extra STRING, rn BIGINT
) WITH ('connector' = 'hash');

INSERT INTO `result`
SELECT * FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS rn FROM bid)
WHERE rn <= 10;
