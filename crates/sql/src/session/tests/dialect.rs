//! What scripts of Flink say in other ways than the usual ones, and what is answered to their slips.

use expect_test::expect;

use super::{Session, Step, check, job_text, prepare};

#[test]
fn only_options_that_exist_are_suggested() {
    check(
        "SELECT * FROM clicks /*+ OPTIONS('source.path.regex-pattern' = 'a') */;
SELECT * FROM clicks /*+ OPTIONS('json.trim-spaces' = 'true') */;
SELECT * FROM clicks /*+ OPTIONS('lokup.anything' = 'a') */;
CREATE TABLE d (x INT) WITH ('connector' = 'datagen', 'field.y.min' = '1'); TABLE d;",
        expect![[r#"
            line 1, column 15: table 'clicks', 'source.path.regex-pattern': it is not supported: write * in 'path', or filter by the metadata 'file.path'
            line 2, column 15: table 'clicks', 'json.trim-spaces': the connector 'filesystem' has no such option; `weir connectors` lists them
            line 3, column 15: table 'clicks', 'lokup.anything': the connector 'filesystem' has no such option; `weir connectors` lists them (did you mean 'lookup.*'?)
            line 4, column 55: table 'd', 'field.y.min': the connector 'datagen' has no such option; `weir connectors` lists them (did you mean 'fields.x.min'?)
        "#]],
    );
}

/// A table of Kafka on the first line, with more options on the second.
fn topic(name: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} (k_id STRING, id INT) WITH ('connector' = 'kafka', 'topic' = 't', \
         'format' = 'json', 'properties.bootstrap.servers' = 'b:1',\n{options});\n"
    )
}

fn login(module: &str, password: &str) -> String {
    format!("'properties.sasl.jaas.config' = '{module} required username=\"me\" password=\"{password}\";'")
}

#[test]
fn kafka_sink_has_a_slot_for_each_subtask_of_its_table() {
    let script = topic("k", "'sink.parallelism' = '12'") + "INSERT INTO k SELECT * FROM k";
    let steps = prepare(&mut Session::new(), &script).expect("it is right");
    let Some(Step::Insert(prepared)) = steps.last() else { panic!("the last step is the job") };
    let text = job_text(&prepared.job);
    assert!(text.contains("slots: 12"), "{text}");
}

#[test]
fn request_size_of_java_raises_the_longest_record() {
    let sizes = "'properties.max.request.size' = '7000000', 'properties.batch.size' = '2000000'";
    check(
        &(topic("k", sizes) + "INSERT INTO k SELECT * FROM k"),
        expect![[r#"
        job 'insert into k' {"pipeline.max-parallelism": "64"}
          kafka_source
            brokers: [b:1]
            convert: flink
            format: json
            properties: {batch.size: 2000000}
            schema: [{name: k_id, type: STRING}, {name: id, type: INT}]
            topic: [t]
          project
          kafka_sink
            brokers: [b:1]
            format: json
            max_request_bytes: 7000000
            properties: {batch.size: 1000000}
            topic: t
    "#]],
    );
}

#[test]
fn a_login_for_java_becomes_user_and_password() {
    let module = "org.apache.flink.kafka.shaded.org.apache.kafka.common.security.scram.ScramLoginModule";
    let trust = ", 'properties.ssl.truststore.type' = 'PEM', 'properties.ssl.truststore.location' = '/ca'";
    let table = topic("k", &(login(module, "${env:KAFKA_PASSWORD}") + trust));
    check(
        &(table + "INSERT INTO k SELECT * FROM k"),
        expect![[r#"
        job 'insert into k' {"pipeline.max-parallelism": "64"}
          kafka_source
            brokers: [b:1]
            convert: flink
            format: json
            properties: {sasl.password: ${env:KAFKA_PASSWORD}, sasl.username: me, ssl.ca.location: /ca}
            schema: [{name: k_id, type: STRING}, {name: id, type: INT}]
            topic: [t]
          project
          kafka_sink
            brokers: [b:1]
            format: json
            properties: {sasl.password: ${env:KAFKA_PASSWORD}, sasl.username: me, ssl.ca.location: /ca}
            topic: t
    "#]],
    );
}

#[test]
fn properties_of_java_get_the_names_of_librdkafka() {
    let options = "'properties.ssl.endpoint.identification.algorithm' = '', \
                   'properties.client.id.prefix' = 'c', \
                   'properties.ssl.keystore.type' = 'PEM', 'properties.ssl.keystore.location' = '/me.pem', \
                   'properties.ssl.truststore.certificates' = '${file:/ca}'";
    check(
        &(topic("k", options) + "INSERT INTO k SELECT * FROM k"),
        expect![[r#"
        job 'insert into k' {"pipeline.max-parallelism": "64"}
          kafka_source
            brokers: [b:1]
            convert: flink
            format: json
            properties: {client.id: c, ssl.ca.pem: ${file:/ca}, ssl.certificate.location: /me.pem, ssl.endpoint.identification.algorithm: none, ssl.key.location: /me.pem}
            schema: [{name: k_id, type: STRING}, {name: id, type: INT}]
            topic: [t]
          project
          kafka_sink
            brokers: [b:1]
            format: json
            properties: {client.id: c, ssl.ca.pem: ${file:/ca}, ssl.certificate.location: /me.pem, ssl.endpoint.identification.algorithm: none, ssl.key.location: /me.pem}
            topic: t
    "#]],
    );
    let only_newest = topic("k", "'properties.ssl.enabled.protocols' = 'TLSv1.3'");
    check(
        &(only_newest + "TABLE k"),
        expect![[r#"
        line 2, column 1: table 'k', 'properties.ssl.enabled.protocols': the client cannot rule out TLS 1.2: add 'TLSv1.2', and let the brokers demand more
    "#]],
    );
}

#[test]
fn a_login_that_is_refused_is_not_shown() {
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let tables = [
        topic("a", &login(plain, "hunter2")),
        topic("b", &login("com.sun.security.auth.module.Krb5LoginModule", "hunter2")),
        topic("c", &(login(plain, "${file:/p}") + ", 'properties.sasl.username' = 'you'")),
        topic("d", "'properties.sasl.jaas.config' = '${env:JAAS}'"),
        topic("e", "'properties.ssl.truststore.location' = '/ca.jks'"),
    ];
    check(
        &(tables.concat() + "TABLE a; TABLE b; TABLE c; TABLE d; TABLE e"),
        expect![[r#"
        line 4, column 1: table 'b', 'properties.sasl.jaas.config': Kerberos is not supported
        line 6, column 1: table 'c', 'properties.sasl.jaas.config': leave out either this or 'properties.sasl.username'
        line 8, column 1: table 'd', 'properties.sasl.jaas.config': expected PlainLoginModule, ScramLoginModule, OAuthBearerLoginModule or IAMLoginModule, followed by required name="value" ...;
        line 10, column 1: table 'e', 'properties.ssl.truststore.location': JKS is not read: name a file in PEM, and set 'properties.ssl.truststore.type' = 'PEM'
    "#]],
    );
}

#[test]
fn keys_have_a_format_and_a_prefix_of_their_own() {
    let table = |format: &str| {
        let key = "'key.fields' = 'k_id', 'value.fields-include' = 'EXCEPT_KEY'";
        topic("k", &format!("'key.fields-prefix' = 'k_', 'key.format' = '{format}', {key}"))
    };
    check(
        &(table("raw") + "INSERT INTO k SELECT * FROM k"),
        expect![[r#"
        job 'insert into k' {"pipeline.max-parallelism": "64"}
          kafka_source
            brokers: [b:1]
            convert: flink
            format: json
            key: [k_id]
            key_format: text
            key_in_value: false
            schema: [{name: k_id, type: STRING}, {name: id, type: INT}]
            topic: [t]
            upsert: false
          project
          kafka_sink
            brokers: [b:1]
            format: json
            key: [k_id]
            key_format: text
            not_in_value: [k_id]
            topic: t
    "#]],
    );
    check(
        &(table("csv").replace("'key.fields' ", "'key.csv.field-delimiter' = '|', 'key.fields' ")
            + "INSERT INTO k SELECT * FROM k"),
        expect![[r#"
            job 'insert into k' {"pipeline.max-parallelism": "64"}
              kafka_source
                brokers: [b:1]
                convert: flink
                format: json
                key: [k_id]
                key_format: {convert: flink, delimiter: |, format: csv, prefix: k_}
                key_in_value: false
                schema: [{name: k_id, type: STRING}, {name: id, type: INT}]
                topic: [t]
                upsert: false
              project
              kafka_sink
                brokers: [b:1]
                format: json
                key: [k_id]
                key_format: {delimiter: |, format: csv, item_delimiter: ;, prefix: k_}
                not_in_value: [k_id]
                topic: t
        "#]],
    );
    check(
        &(table("avro-confluent") + "SELECT * FROM k"),
        expect![[r#"
            line 1, column 14: table 'k', 'key.avro-confluent.url': the option is missing
        "#]],
    );
}

/// A script that copies a table of upserts with a key of this type. `KEYS` and `VALUES` name a registry.
fn upserts(of_key: &str, options: &str) -> String {
    let registry = |part: &str| format!("'{part}.avro-confluent.url' = 'http://r'");
    let options = options.replace("KEYS", &registry("key")).replace("VALUES", &registry("value"));
    format!(
        "CREATE TABLE u (k {of_key}, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'upsert-kafka', \
         'topic' = 't', 'properties.bootstrap.servers' = 'b:1',\n{options});\nINSERT INTO u SELECT * FROM u"
    )
}

/// The bytes of a key say where it goes. Neither the query nor the format of the values has a say in them.
#[test]
fn keys_are_written_as_their_table_declares_them() {
    let in_avro = "'key.format' = 'avro-confluent', KEYS, 'value.format' = 'json'";
    let accepted = format!("{in_avro}, 'key.avro-confluent.accepted-versions' = '{{t-key: 2}}'");
    check(
        &upserts("INT", &accepted),
        expect![[r#"
        job 'insert into u' {"pipeline.max-parallelism": "64"}
          kafka_source
            brokers: [b:1]
            convert: flink
            format: json
            key: [k]
            key_format: {format: avro, schema_registry: {accepted_versions: {t-key: 2}, url: [http://r]}}
            key_in_value: true
            schema: [{name: k, type: INT NOT NULL}]
            topic: [t]
            upsert: true
          project
          kafka_sink
            brokers: [b:1]
            fold_updates: true
            format: json
            key: [k]
            key_format: {avro_schema: {type:record,name:org.apache.flink.avro.generated.record,fields:[{name:k,type:int}]}, format: avro, keep_legacy_schema: true, not_null: [k], schema_registry: {url: [http://r]}}
            topic: t
            upsert: true
    "#]],
    );
    check(
        &upserts("TIMESTAMP(0)", "'key.format' = 'json', 'value.format' = 'avro-confluent', VALUES"),
        expect![[r#"
            job 'insert into u' {"pipeline.max-parallelism": "64"}
              kafka_source
                brokers: [b:1]
                format: avro
                key: [k]
                key_format: {convert: flink, format: json}
                key_in_value: true
                schema: [{name: k, type: TIMESTAMP NOT NULL}]
                schema_registry: {url: [http://r]}
                topic: [t]
                upsert: true
              project
              kafka_sink
                avro_schema: {type:record,name:org.apache.flink.avro.generated.record,fields:[{name:k,type:{type:long,logicalType:timestamp-millis}}]}
                brokers: [b:1]
                fold_updates: true
                format: avro
                keep_legacy_schema: true
                key: [k]
                key_format: {format: json, timestamps: {k: yyyy-MM-dd HH:mm:ss}}
                schema_registry: {url: [http://r]}
                topic: t
                upsert: true
        "#]],
    );
    check(
        &upserts("INT", "'key.format' = 'orc', 'value.format' = 'json'"),
        expect![[r#"
        line 2, column 1: table 'u', 'key.format': 'orc' is not supported; expected 'json' or 'csv' or 'avro' or 'avro-confluent' or 'raw'
    "#]],
    );
    check(
        &upserts("BYTES", in_avro),
        expect![[r#"
        line 2, column 1: table 'u', 'key.format': 'k' is BYTES, which keys and values in these formats spell differently: set 'value.fields-include' = 'EXCEPT_KEY', or give both one format
    "#]],
    );
}

#[test]
fn the_codec_snappy_reaches_the_sink() {
    let script = "
        CREATE TABLE f (b INT)
        WITH ('connector' = 'filesystem', 'path' = '/f', 'format' = 'avro', 'avro.codec' = 'snappy');
        INSERT INTO f VALUES (1);";
    let steps = prepare(&mut Session::new(), script).expect("it is right");
    let Some(Step::Insert(prepared)) = steps.last() else { panic!("{steps:?}") };
    assert!(job_text(&prepared.job).contains("compression: snappy"));
}

/// Plain records have all fields of their part, also those that a job does not read.
#[test]
fn schemas_of_avro_have_the_fields_of_their_part() {
    let script = "
        CREATE TABLE k (k_id INT, a STRING, b INT) WITH ('connector' = 'kafka', 'topic' = 't',
          'properties.bootstrap.servers' = 'b:1', 'format' = 'avro', 'key.format' = 'avro',
          'key.fields' = 'k_id', 'key.fields-prefix' = 'k_', 'value.fields-include' = 'EXCEPT_KEY');
        CREATE TABLE f (b INT, k_id INT) PARTITIONED BY (k_id)
        WITH ('connector' = 'filesystem', 'path' = '/f', 'format' = 'avro');
        INSERT INTO f SELECT b, k_id FROM k;";
    let steps = prepare(&mut Session::new(), script).expect("it is right");
    let Some(Step::Insert(prepared)) = steps.last() else { panic!("{steps:?}") };
    let names = |line: &str| {
        let fields = line.split("{name:").skip(1);
        fields.filter_map(|field| field.split(',').next()).collect::<Vec<_>>().join(" ")
    };
    let text = job_text(&prepared.job);
    let schemas: Vec<String> = text.lines().filter(|line| line.contains("avro_schema")).map(names).collect();
    assert_eq!(schemas, ["a b", "id", "b"]);
}

#[test]
fn misspelled_keywords_and_units_get_their_nearest() {
    check(
        "SELECT id FORM clicks;
SELECT * FORM clicks;
SELECT id FROM clicks WERE id > 1;
SELECT id FROM clicks c GRUOP BY id;
SELECT id FROM clicks c orders;
SELECT t + INTERVAL '1' MINUT FROM clicks;
SELECT t + INTERVAL '1' FROM clicks;",
        expect![[r#"
            line 1, column 11: expected the end of the query, found FORM (did you mean 'FROM'?)
            line 2, column 10: expected the end of the query, found FORM (did you mean 'FROM'?)
            line 3, column 23: expected the end of the query, found WERE (did you mean 'WHERE'?)
            line 4, column 25: expected the end of the query, found GRUOP (did you mean 'GROUP'?)
            line 5, column 25: expected the end of the query, found orders
            line 6, column 25: MINUT is no unit of an interval (did you mean 'MINUTE'?)
            line 7, column 25: INTERVAL requires a unit after the literal value
        "#]],
    );
}

#[test]
fn a_constant_that_fails_is_reported_where_it_stands() {
    check(
        "SELECT CAST('x' AS INT);
SELECT id FROM (SELECT * FROM clicks WHERE id > 1 + 1 / 0);
INSERT INTO counts SELECT page, CAST('y' AS BIGINT) FROM clicks;
CREATE VIEW v AS SELECT CAST('z' AS INT) AS z FROM clicks;
SELECT z FROM v;
SELECT CASE WHEN id > 1 THEN CAST('guarded' AS INT) END FROM clicks;",
        expect![[r#"
            line 1, column 13: a constant fails for every row: cannot cast 'x' to INT
            line 2, column 53: a constant fails for every row: division by zero
            line 3, column 38: a constant fails for every row: cannot cast 'y' to BIGINT
            line 4, column 18: a constant fails for every row: cannot cast 'z' to INT
        "#]],
    );
}

#[test]
fn the_zone_of_a_session_may_have_minutes() {
    let set = |zone: &str| format!("SET 'table.local-time-zone' = '{zone}';\n");
    // The failure shows the wall time that was computed.
    let shown = "SELECT CAST(CAST(TO_TIMESTAMP_LTZ(0, 3) AS STRING) AS INT);\n";
    let days = "CREATE TABLE z (t TIMESTAMP_LTZ(3), WATERMARK FOR t AS t) WITH ('connector' = 'datagen');
        SELECT COUNT(*) FROM z GROUP BY TUMBLE(t, INTERVAL '1' DAY);\n";
    let script = [&set("GMT+05:30"), shown, &set("-03:30"), shown, days, &set("GMT+05:75")];
    check(
        &script.concat(),
        expect![[r#"
        line 2, column 18: a constant fails for every row: cannot cast '1970-01-01 05:30:00.000' to INT
        line 4, column 18: a constant fails for every row: cannot cast '1969-12-31 20:30:00.000' to INT
        line 7, column 5: 'table.local-time-zone': expected a zone like 'Europe/Berlin', or an offset like 'GMT+08:00'
    "#]],
    );
}

#[test]
fn show_and_describe_take_the_longer_forms() {
    check(
        "SHOW TABLES FROM default_database ILIKE 'CL%';
         SHOW TABLES IN default_catalog.default_database NOT ILIKE 'CL%';
         SHOW USER FUNCTIONS; DESCRIBE EXTENDED counts",
        expect![[r#"
            table name
            clicks
            table name
            counts
            function name
            name | type | null | key | extras | watermark
            page | STRING | TRUE
            n | BIGINT | TRUE
        "#]],
    );
    check(
        "SHOW TABLES FROM other; DESCRIBE extended",
        expect![[r#"
            line 1, column 18: there is no database 'other'
            line 1, column 34: there is no table or view 'extended'
        "#]],
    );
}

#[test]
fn secret_is_hidden_under_each_of_its_names() {
    for options in [
        "'connector' = 'http', 'url' = 'https://h/4711', 'weir.url' = 'https://h/4711'",
        "'connector' = 'http', 'url' = '${env:URL}', 'weir.sink.url' = 'https://h/4711'",
        "'connector' = 'redis', 'url' = 'redis://main', 'sentinels' = 'redis://:4711@h'",
        "'connector' = 'redis', 'url' = 'redis://main', 'pasword' = '4711'",
        "'connector' = 'other', 'pwd' = '4711', 'url' = 'other://h;Password=4711'",
    ] {
        let script = format!("CREATE TABLE t (a INT) WITH ({options}); SHOW CREATE TABLE t;");
        let steps = crate::Session::new().prepare(&script, &Default::default(), &super::FakeConnectors);
        let shown = format!("{:?}", steps.expect("it is right"));
        assert!(shown.contains("******") && !shown.contains("4711"), "{shown}");
    }
}

#[test]
fn overwrite_needs_a_connector_that_has_it_an_end_and_literals() {
    const TABLES: &str = "
        CREATE TABLE lake (n INT, p INT, t TIMESTAMP_LTZ(3)) PARTITIONED BY (p, t)
        WITH ('connector' = 'delta', 'table-path' = '/lake');
        CREATE TABLE shown (n INT) WITH ('connector' = 'print');
        CREATE TABLE endless (n INT) WITH ('connector' = 'datagen');";
    for (script, words) in [
        ("INSERT OVERWRITE shown VALUES (1)", "'print', which does not support INSERT OVERWRITE"),
        ("INSERT OVERWRITE TABLE lake (n) SELECT n FROM endless", "this job never does"),
        (
            "EXECUTE STATEMENT SET BEGIN
             INSERT OVERWRITE lake (n) VALUES (1); INSERT INTO shown SELECT n FROM endless; END",
            "this job never does",
        ),
        (
            "EXECUTE STATEMENT SET BEGIN
             INSERT INTO lake (n) VALUES (1); INSERT OVERWRITE lake (n) VALUES (2); END",
            "no other INSERT of the statement set",
        ),
        ("INSERT OVERWRITE lake PARTITION (p = 1 + 1) (n) VALUES (1)", "needs a literal"),
        (
            "SET 'table.local-time-zone' = 'Europe/Berlin';
             INSERT OVERWRITE lake PARTITION (t = '2026-03-01 00:00:00') (n) VALUES (1)",
            "needs the time zone UTC",
        ),
    ] {
        let problems = prepare(&mut Session::new(), &format!("{TABLES}{script}")).err().unwrap_or_default();
        assert!(problems.iter().any(|problem| problem.reason.contains(words)), "{script}: {problems:?}");
    }
}
