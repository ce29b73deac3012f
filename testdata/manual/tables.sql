-- The tables that SQL blocks of the manual use without declaring them, one a line.
CREATE TABLE orders (id BIGINT, customer STRING, status STRING, amount INT, price INT, quantity INT) WITH ('connector' = 'datagen');
CREATE TABLE totals (name STRING, total BIGINT) WITH ('connector' = 'blackhole');
CREATE TABLE archive (id BIGINT, customer STRING, status STRING, amount INT, price INT, quantity INT) WITH ('connector' = 'blackhole');
CREATE TABLE txns (txn_id BIGINT, card_id STRING, merchant_id STRING, amount DOUBLE, event_time TIMESTAMP(3), proc_time AS PROCTIME(), WATERMARK FOR event_time AS event_time) WITH ('connector' = 'datagen');
CREATE TABLE cards (card_id STRING, holder STRING) WITH ('connector' = 'datagen');
CREATE TABLE spent (card_id STRING, window_end TIMESTAMP(3), amount DOUBLE) WITH ('connector' = 'blackhole');
CREATE TABLE too_late (txn_id BIGINT, card_id STRING, merchant_id STRING, amount DOUBLE, event_time TIMESTAMP(3), proc_time TIMESTAMP_LTZ(3)) WITH ('connector' = 'blackhole');
CREATE TABLE events (order_id BIGINT, kind STRING, event_time TIMESTAMP(3), WATERMARK FOR event_time AS event_time) WITH ('connector' = 'datagen');
CREATE TABLE daily (shop STRING, sold_on DATE, total DOUBLE) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
CREATE TABLE positions (truck STRING, route STRING, lat DOUBLE, lon DOUBLE) WITH ('connector' = 'datagen');
CREATE TABLE reports (truck STRING, lat DOUBLE, lon DOUBLE, t TIMESTAMP(3), WATERMARK FOR t AS t) WITH ('connector' = 'datagen');
CREATE TABLE pager (truck STRING, km DOUBLE) WITH ('connector' = 'blackhole');
CREATE TABLE trips (id BIGINT, route STRING, km INT, speed INT, distance FLOAT, stop_count FLOAT) WITH ('connector' = 'datagen');
