//! Passwords and keys that a script writes out.

use weir_connector_spec::written_secret::CARRIED;

use super::*;
use crate::syntax::without_secrets;

const KAFKA: &str = "'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'h:1', \
                     'format' = 'avro-confluent', 'avro-confluent.url' = 'http://h'";
const OF_KAFKA: &str = "properties.sasl.password properties.ssl.key.password properties.ssl.key.pem \
    properties.sasl.oauthbearer.client.secret properties.sasl.aws.secret.access.key \
    properties.sasl.aws.session.token properties.ssl.keystore.password properties.sasl.jaas.config \
    properties.sasl.oauthbearer.assertion.private.key.passphrase avro-confluent.basic-auth.user-info \
    avro-confluent.bearer-auth.token";

/// All that a session says to a script, and the texts of its jobs as the cluster keeps them.
fn said(session: &mut Session, script: &str) -> String {
    let shown = |step: Step| match step {
        Step::Insert(job) => {
            let (text, mut parameters) = job.script().unwrap();
            format!("{:?} {} {parameters:?}", job.warnings, without_secrets(&text, &mut parameters))
        }
        other => format!("{other:?}"),
    };
    let text = match session.prepare(script, &[("p".into(), "planted".into())].into(), &FakeConnectors) {
        Ok(steps) => steps.into_iter().map(shown).collect(),
        Err(problems) => format!("{problems:?}"),
    };
    assert!(!text.contains("planted") && !text.contains(CARRIED), "{script}: {text}");
    text
}

#[test]
fn every_secret_option_becomes_a_reference_and_is_never_shown() {
    let others = [
        ("'jdbc'", "password"),
        ("'postgres-cdc'", "password"),
        ("'redis'", "password sentinel-password"),
        ("'iceberg'", "token credential s3.secret-access-key"),
        ("'http', 'url' = 'http://h'", "headers.Authorization headers.X-Api-Key"),
    ];
    for (connector, keys) in others.into_iter().chain([(KAFKA, OF_KAFKA)]) {
        for (key, secret) in keys.split(' ').flat_map(|key| [(key, "planted"), (key, "${p}")]) {
            let value = match key.contains("jaas") {
                true => format!("PlainLoginModule required username=\"me\" password=\"{secret}\";"),
                false => format!("me:{secret}"),
            };
            let (mut session, option) = (Session::new(), format!("'{key}' = '{value}'"));
            let create = format!("CREATE TABLE t (n INT) WITH ('connector' = {connector}, {option})");
            assert!(said(&mut session, &create).contains("prefer a reference"), "{create}");
            assert!(!format!("{:?}", session.catalog.tables["t"].options).contains("planted"), "{create}");
            for script in [
                "SHOW CREATE TABLE t; CREATE TABLE u LIKE t; SHOW CREATE TABLE u",
                &format!("ALTER TABLE t SET ({option}); SHOW CREATE TABLE t"),
                &format!("EXPLAIN SELECT * FROM t /*+ OPTIONS({option}) */"),
                &format!("CREATE VIEW v AS SELECT * FROM t /*+ OPTIONS({option}) */; SHOW CREATE VIEW v"),
                &format!("INSERT INTO t /*+ OPTIONS({option}) */ SELECT * FROM t"),
            ] {
                said(&mut session, script);
            }
        }
    }
}

#[test]
fn wrongly_quoted_secret_is_not_echoed() {
    for rest in ["=planted", "=\"planted\"", "=`planted`", " planted", "='a'planted'b'"] {
        let script = format!("CREATE TABLE t (n INT) WITH ('password'{rest})");
        assert!(said(&mut Session::new(), &script).contains("expected"));
    }
}

#[test]
fn id_of_a_key_for_kafka_is_shown() {
    let options = format!("'connector' = {KAFKA}, 'properties.sasl.aws.access.key.id' = 'AKID'");
    let script = format!("CREATE TABLE t (n INT) WITH ({options}); SHOW CREATE TABLE t");
    assert_eq!(without_secrets(&script, &mut [].into()), script);
    assert!(said(&mut Session::new(), &script).contains("AKID"));
}

#[test]
fn what_was_shown_of_a_secret_cannot_be_submitted() {
    for (key, value, reason) in [
        ("password", "******", "the stars hide"),
        ("aws.access.key.id", "******", "the stars hide"),
        ("password", "${env:WEIR_SEALED_00}", "serves only the job"),
    ] {
        let options = format!("'connector' = {KAFKA}, 'properties.sasl.{key}' = '{value}'");
        let problems = Session::new()
            .prepare(
                &format!("CREATE TABLE t (n INT) WITH ({options}); TABLE t"),
                &[].into(),
                &FakeConnectors,
            )
            .unwrap_err();
        assert!(problems[0].reason.contains(reason), "{problems:?}");
    }
}
