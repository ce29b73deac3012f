-- Parameters: region, and the URLs kinesis, dynamodb and pagerduty. The credentials are those of the cluster.
SET 'pipeline.name' = 'trucks-on-aws';
SET 'parallelism.default' = '2';
SET 'execution.checkpointing.interval' = '1 s';
SET 'table.exec.state.ttl' = '7 d';

CREATE TABLE reports (
  truck_id STRING NOT NULL, shipment_id STRING NOT NULL, region STRING NOT NULL, status STRING,
  lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, remaining_m BIGINT, cruise_kmh BIGINT,
  planned_arrival TIMESTAMP_LTZ(3), event_time TIMESTAMP_LTZ(3) NOT NULL, received_at TIMESTAMP_LTZ(3),
  read_at AS PROCTIME()
) WITH (
  'connector' = 'kinesis', 'stream' = 'truck-positions', 'source.init.position' = 'TRIM_HORIZON',
  'format' = 'json', 'json.timestamp-format.standard' = 'ISO-8601',
  'aws.region' = '${region}', 'aws.endpoint' = '${kinesis}');

CREATE TABLE trucks (
  truck_id STRING, lat DOUBLE, lon DOUBLE, speed_kmh DOUBLE, status STRING, event_time TIMESTAMP_LTZ(3),
  PRIMARY KEY (truck_id) NOT ENFORCED
) WITH ('connector' = 'dynamodb', 'table-name' = 'trucks',
  'aws.region' = '${region}', 'aws.endpoint' = '${dynamodb}');

CREATE TABLE regions (region STRING, reports BIGINT) PARTITIONED BY (region)
WITH ('connector' = 'dynamodb', 'table-name' = 'regions',
  'aws.region' = '${region}', 'aws.endpoint' = '${dynamodb}');

-- An event can be sent twice. Its dedup_key makes one incident of both.
CREATE TABLE pages (shipment_id STRING, truck_id STRING, delay_min BIGINT, PRIMARY KEY (shipment_id) NOT ENFORCED)
WITH ('connector' = 'http', 'url' = '${pagerduty}', 'body' = '{
  routing_key: "${env:PAGERDUTY_ROUTING_KEY}", event_action: trigger, dedup_key: "late-{shipment_id}",
  payload: {summary: "Shipment {shipment_id} will be {delay_min} min late", source: "{truck_id}", severity: warning}}');

-- When a truck would arrive at cruising speed. Reports that it has stored in a dead zone are too old for that.
CREATE VIEW estimates AS
SELECT *, TIMESTAMPADD(SECOND, CAST(remaining_m * 36 / (cruise_kmh * 10) AS INT), event_time) AS arrival
FROM reports
WHERE status <> 'delivered' AND received_at <= event_time + INTERVAL '30' SECOND;

EXECUTE STATEMENT SET BEGIN
  -- Reports arrive out of order, so the newest is not always the last.
  INSERT INTO trucks
  SELECT truck_id, lat, lon, speed_kmh, status, event_time
  FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY truck_id ORDER BY event_time DESC) AS place FROM reports)
  WHERE place = 1;

  INSERT INTO regions SELECT region, COUNT(*) FROM reports GROUP BY region;

  INSERT INTO pages
  SELECT shipment_id, truck_id, TIMESTAMPDIFF(MINUTE, planned_arrival, arrival)
  FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY shipment_id ORDER BY read_at) AS place
        FROM estimates WHERE arrival > planned_arrival + INTERVAL '15' MINUTE)
  WHERE place = 1;
END;
