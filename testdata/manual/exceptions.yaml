# The SQL and YAML blocks of the manual that cannot be planned as they are. README.md explains the fields.

# Parts of a script, and scripts that need other tables than those of tables.sql.
- page: docs/concepts/time.md
  begins: WATERMARK FOR
  within: CREATE TABLE t (event_time TIMESTAMP(3), $BLOCK) WITH ('connector' = 'datagen');
- page: docs/connectors/README.md
  begins: "'password'"
  within: |
    CREATE TABLE t (id INT) WITH ($BLOCK
      , 'connector' = 'jdbc', 'url' = 'jdbc:postgresql://db/shop', 'table-name' = 't', 'username' = 'weir');
- page: docs/connectors/iceberg.md
  begins: SELECT * FROM orders
  within: |
    CREATE TABLE orders (id BIGINT) WITH ('connector' = 'iceberg', 'uri' = 'http://catalog:8181');
    $BLOCK
- page: docs/errors/bad-record-csv.md
  begins: "'weir.header'"
  within: CREATE TABLE t (id INT) WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'csv', $BLOCK);
- page: docs/jobs/backfill.md
  begins: INSERT OVERWRITE
  within: |
    CREATE TABLE trips (id BIGINT, `day` STRING, km INT) WITH ('connector' = 'delta', 'table-path' = 'trips');
    CREATE TABLE costs (id BIGINT, `day` STRING, cost DECIMAL(10, 2)) PARTITIONED BY (`day`)
    WITH ('connector' = 'delta', 'table-path' = 'costs');
    CREATE TABLE staged WITH ('table-path' = 'staged') LIKE costs;
    $BLOCK
- page: docs/sql/geofence.md
  begins: CREATE VIEW places
  within: |
    CREATE TABLE reports (truck STRING, lat DOUBLE, lon DOUBLE, reported_at TIMESTAMP(3),
      WATERMARK FOR reported_at AS reported_at) WITH ('connector' = 'datagen');
    $BLOCK
- page: docs/concepts/late-rows.md
  begins: INSERT INTO pager
  within: |
    SET 'table.exec.emit.allow-lateness' = '6 h';
    CREATE VIEW steps AS SELECT truck, lat - LAG(lat) OVER (PARTITION BY truck ORDER BY t) AS km FROM reports;
    $BLOCK

# Parts of a job file, and operators that need other inputs than those of operators.yaml.
- page: docs/concepts/late-rows.md
  begins: "- uid: steps"
  within: &timed_reports |
    - {uid: raw, kind: datagen, schema: [truck STRING, truck_id STRING, lat DOUBLE, lon DOUBLE, km DOUBLE, t TIMESTAMP]}
    - {uid: reports, kind: watermark, input: raw, column: t}
    $BLOCK
- {page: docs/jobs/operators/geofence.md, begins: "- uid: visits", within: *timed_reports}
- page: docs/jobs/operators/watermark.md
  begins: "- {uid: times, kind: watermark, input: reports"
  within: |
    - {uid: reports, kind: datagen, schema: [event_time TIMESTAMP, received_at TIMESTAMP]}
    $BLOCK
- page: docs/connectors/formats/README.md
  begins: "timestamps: {at"
  within: |
    - {uid: trips, kind: file_source, path: trips.jsonl, schema: [at TIMESTAMP, "trip ROW<end TIMESTAMP>"]}
    - uid: t
      kind: file_sink
      input: trips
      path: t
      format: json
      $BLOCK
- page: docs/connectors/formats/README.md
  begins: "timestamps: {event_time"
  within: |
    - uid: t
      kind: file_source
      path: t.jsonl
      schema: [event_time TIMESTAMP, due DATE]
      $BLOCK
- page: docs/errors/bad-record-json.md
  begins: "timestamps:"
  within: |
    - uid: t
      kind: file_source
      path: t.jsonl
      schema: [day DATE]
      $BLOCK
- page: docs/connectors/formats/avro.md
  begins: "format: avro"
  within: &topic |
    - uid: t
      kind: kafka_source
      brokers: broker:9092
      topic: t
      schema: [truck_id STRING, at TIMESTAMP]
      $BLOCK
- {page: docs/connectors/kafka-security.md, begins: "properties:", within: *topic}
- page: docs/connectors/kafka-security.md
  begins: "sasl.oauthbearer"
  within: |
    - uid: t
      kind: kafka_source
      brokers: broker:9092
      topic: t
      schema: [id INT]
      properties:
        security.protocol: sasl_ssl
        sasl.mechanism: OAUTHBEARER
        $BLOCK
- page: docs/connectors/kafka-security.md
  begins: "brokers:"
  within: |
    - uid: t
      kind: kafka_source
      topic: t
      schema: [id INT]
      $BLOCK
- page: docs/connectors/kafka.md
  begins: "key:"
  within: |
    - {uid: totals, kind: datagen, schema: [k_id INT, total DOUBLE]}
    - uid: t
      kind: kafka_sink
      input: totals
      brokers: broker:9092
      topic: t
      $BLOCK
- page: docs/connectors/redis.md
  begins: "url:"
  within: |
    - uid: t
      kind: redis_sink
      input: positions
      commands: ["HSET truck:{truck_id} lat {lat}"]
      $BLOCK
- page: docs/jobs/dead-letters.md
  begins: "dead_letters:"
  within: &job |
    name: t
    operators: [{uid: t, kind: datagen, schema: [id INT]}, {uid: out, kind: blackhole, input: t}]
    $BLOCK
- {page: docs/reference/configuration.md, begins: "config:", within: *job}
- page: docs/jobs/rules.md
  begins: "id: pair-volume"
  within: |
    - {uid: transfers, kind: datagen, schema: [payer STRING, payee STRING, amount DOUBLE, at TIMESTAMP]}
    - {uid: dated, kind: watermark, input: transfers, column: at}
    - uid: decide
      kind: rules
      input: dated
      partition: payer
      history: 7 d
      rules:
        - $BLOCK
- page: docs/jobs/rules.md
  begins: "id: card-testing"
  within: |
    - uid: decide
      kind: rules
      input: features
      partition: card_id
      rules:
        - $BLOCK

# Complete, but planned only until they need a server, code or a model.
- {page: docs/connectors/iceberg-catalogs.md, begins: CREATE CATALOG, stops_at: the test has no server}
- {page: docs/sql/outside-catalogs.md, begins: CREATE CATALOG, stops_at: the test has no server}
- page: docs/sql/outside-catalogs.md
  begins: CREATE TEMPORARY TABLE
  within: CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'rest', 'uri' = 'http://catalog:8181'); $BLOCK
  stops_at: the test has no server
- {page: docs/sql/aggregates.md, begins: SET 'python.files', stops_at: must be loaded}
- {page: docs/sql/calls.md, begins: SET 'python.files', stops_at: must be loaded}
- {page: docs/sql/calls.md, begins: SELECT CASE, stops_at: TRIP_HOURS}
- {page: docs/sql/calls.md, begins: "SELECT id, city", stops_at: "'stops'"}
- {page: docs/sql/python.md, begins: SET 'python.files', stops_at: must be loaded}
- {page: docs/sql/models.md, begins: CREATE MODEL, stops_at: "[model-file]"}
- page: docs/sql/models.md
  begins: "function:"
  within: |
    - uid: t
      kind: call
      input: reports
      arguments: [km, amount]
      $BLOCK
  stops_at: "[model-file]"
- {page: docs/jobs/operators/call.md, begins: "- uid: timed", stops_at: must be loaded}
- {page: docs/jobs/operators/process.md, begins: "- {uid: trips", stops_at: "process function 'trips'"}

# No script and no job.
- {page: docs/errors/bad-record-time.md, begins: event_time AS, fragment: a wrong column beside the right one}
- {page: docs/internals/design/chaos.md, begins: "about:", fragment: a scenario of make chaos}
- {page: docs/jobs/testing.md, begins: "job:", fragment: a file of weir test}
- {page: docs/operating/lineage.md, begins: "lineage:", fragment: values of the Helm chart}
- {page: docs/reference/flink-clients.md, begins: "# ~/.dbt", fragment: a profile of dbt}
- {page: docs/reference/flink-clients.md, begins: "-- models/", fragment: a template of dbt}
- {page: docs/sql/jobs.md, begins: SHOW JOBS, fragment: a query is left out}
- {page: docs/sql/models.md, begins: ML_PREDICT(, fragment: syntax}
- {page: docs/sql/windows.md, begins: TUMBLE(, fragment: syntax}
