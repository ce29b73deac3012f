//! Tests of the document reader: valid documents, and everything that can be wrong with one.

use expect_test::{Expect, expect};

use super::*;

fn given(values: &[(&str, &str)]) -> BTreeMap<String, String> {
    values.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

fn job(text: &str, values: &[(&str, &str)]) -> SubmittedJob {
    read(text, &given(values), "job.yaml").expect("a valid document").job
}

/// Reads an invalid document and compares its problems.
fn check(text: &str, values: &[(&str, &str)], expected: Expect) {
    let problems = read(text, &given(values), "job.yaml").expect_err("an invalid document");
    expected.assert_eq(&problems.iter().map(|problem| format!("{problem}\n")).collect::<String>());
}

const VALID: &str = r#"
name: reports ${which}
parameters: {which: all, input: null, rows: 100}
config: {parallelism.default: 2, execution.batch.target-rows: "${rows}"}
operators:
  - {uid: in, kind: file_source, path: "${input}", rate: "${rate}", note: "$${input} in ${input}", parallelism: 1}
  - {uid: f, kind: filter, input: in, predicate: "speed > ${rows}"}
  - {uid: u, kind: union, inputs: [f, in.dead_letter]}
  - {uid: out, kind: print, inputs: u, columns: [a, {b: "${which}"}], none: ~, share: 0.5, big: 18446744073709551615}
"#;

#[test]
fn a_document_becomes_a_job() {
    let job = job(VALID, &[("input", "a.json"), ("rate", "10"), ("parallelism.default", "4")]);
    assert_eq!(job.name, "reports all");
    assert_eq!(job.config["parallelism.default"], Value::from("4"), "-D replaces the document's");
    assert_eq!(job.config["execution.batch.target-rows"], Value::Integer(100));
    let [source, filter, union, out] = &job.operators[..] else { panic!("four operators") };
    assert_eq!(
        (source.uid.as_str(), source.kind.as_str(), source.parallelism),
        ("in", "file_source", Some(1))
    );
    assert_eq!(source.inputs, Vec::<String>::new());
    assert_eq!(source.settings["path"], Value::from("a.json"));
    assert_eq!(source.settings["rate"], Value::Integer(10), "exactly ${{name}} keeps the type");
    assert_eq!(source.settings["note"], Value::from("${input} in a.json"));
    assert_eq!(source.settings.len(), 3, "uid, kind, parallelism are no settings");
    assert_eq!(filter.inputs, ["in"]);
    assert_eq!(filter.settings["predicate"], Value::from("speed > 100"));
    assert_eq!(union.inputs, ["f", "in.dead_letter"]);
    assert_eq!(out.inputs, ["u"]);
    assert_eq!(out.settings["columns"], Value::from(vec!["a".into(), Value::from([("b", "all".into())])]));
    assert_eq!(out.settings["none"], Value::Null);
    assert_eq!(out.settings["share"], Value::Float(0.5));
    assert_eq!(out.settings["big"], Value::from("18446744073709551615"), "beyond i64 numbers are text");
}

#[test]
fn json_documents_are_read_too() {
    let json =
        r#"{"name": "j", "operators": [{"uid": "in", "kind": "fleet", "trucks": 3, "seed": "${seed}"}]}"#;
    let yaml = "name: j\noperators:\n  - uid: in\n    kind: fleet\n    trucks: 3\n    seed: ${seed}\n";
    assert_eq!(job(json, &[("seed", "7")]), job(yaml, &[("seed", "7")]));
}

#[test]
fn command_line_values_stay_text_unless_they_are_usual_numbers_or_booleans() {
    for (text, value) in [
        ("10", Value::Integer(10)),
        ("-3", Value::Integer(-3)),
        ("0.5", Value::Float(0.5)),
        ("true", Value::Bool(true)),
        ("1.10", "1.10".into()),
        ("0x1f", "0x1f".into()),
        ("007", "007".into()),
        ("", "".into()),
        ("null", "null".into()),
        ("# no comment", "# no comment".into()),
        ("[a", "[a".into()),
        ("a: b", "a: b".into()),
    ] {
        let read = job("{name: j, operators: [{uid: a, kind: b, x: '${x}'}]}", &[("x", text)]);
        assert_eq!(read.operators[0].settings["x"], value, "{text}");
    }
}

#[test]
fn secrets_stay_references_where_connectors_look_them_up() {
    let text = "{name: j, operators: [{uid: a, kind: http_sink, url: '${env:URL}/${name}', \
                headers: {Authorization: 'Token ${file:/run/t}'}, body: {k: ['${file:/run/k}']}}]}";
    let settings = format!("{:?}", job(text, &[("name", "x")]).operators[0].settings);
    for reference in ["${env:URL}/x", "Token ${file:/run/t}", "${file:/run/k}"] {
        assert!(settings.contains(reference), "{settings}");
    }
}

#[test]
fn source_that_asks_for_no_conversion_is_refused() {
    let problems = |setting: &str| {
        let text = format!("name: a\noperators:\n  - {{uid: in, kind: file_source{setting}}}\n");
        let problems = read(&text, &BTreeMap::new(), "job.yaml").err().unwrap_or_default();
        Vec::from_iter(problems.into_iter().map(|problem| problem.field))
    };
    assert_eq!(problems(", convert: none"), ["convert"]);
    assert_eq!(problems(", convert: text"), ["convert"]);
    assert!(problems(", convert: flink_or_null").is_empty() && problems("").is_empty());
}

#[test]
fn all_problems_are_reported_at_once() {
    check(
        r#"
naem: x
parameters: {input: null, mode: fast, parallelism.default: 3}
config: {parallelism: {default: 2}}
operators:
  - {uid: in, kind: file_source, path: "${inptu}/x", mode: "${mode}", mode: slow}
  - {kind: filter, parallelism: 0}
  - {uid: f, input: in, inputs: [in], text: "${open", other: "a ${b c}"}
  - just text
"#,
        &[("mdoe", "slow"), ("paralelism.default", "3")],
        expect![[r#"
            operators[0].mode: is given twice; remove one
            naem: unknown field; known here: name, parameters, config, operators, dead_letters; did you mean 'name'?
            parameters.input: has no default: give it with -D input=value
            parameters.parallelism.default: is a configuration key; set it in config, or rename the parameter
            operators[0].path: '${inptu}' has no value: give it with -D inptu=value; did you mean 'input'?
            operators[2].other: 'a ${b c}' has a '${' without 'name}' after it; write '$${' for a literal '${'
            operators[2].text: '${open' has a '${' without 'name}' after it; write '$${' for a literal '${'
            -D mdoe: is neither a parameter of this job nor a configuration key; did you mean 'mode'?
            -D paralelism.default: is neither a parameter of this job nor a configuration key; did you mean 'parallelism.default'?
            name: is missing: expected text
            config.parallelism: expected one value, found a map; write keys with dots, in one piece
            operators[1].uid: is missing: expected text
            operators[1].parallelism: expected a whole number from 1 to 1024, found a whole number: 0
            operator 'f', kind: is missing: expected text
            operator 'f', input: give either input or inputs
            operators[3]: expected a map with uid and kind, found text
        "#]],
    );
}

#[test]
fn syntax_errors_have_line_and_column() {
    check(
        "name: x\noperators: [a, b\n",
        &[],
        expect![[r#"
        job.yaml:3:1: cannot be read as YAML: did not find expected ',' or ']', while parsing a flow sequence at line 2 column 12
    "#]],
    );
    check(
        "name: x\n\tbad: y\n",
        &[],
        expect![[r#"
        job.yaml:2:1: cannot be read as YAML: found a tab character that violates indentation, while scanning a plain scalar at line 1 column 7
    "#]],
    );
    check(
        "name: !secret x\n",
        &[],
        expect![[r#"
        job.yaml:1:7: cannot be read as YAML: name: YAML tags (!name) are not supported
    "#]],
    );
    check(
        "",
        &[],
        expect![[r#"
        job.yaml: is empty; docs/jobs/job-file.md has an example
    "#]],
    );
    check(
        "- a\n- b\n",
        &[],
        expect![[r#"
            job.yaml: expected a map with name, parameters, config, operators, dead_letters, found a list
        "#]],
    );
    check(
        "name: a\n---\nname: b\n",
        &[],
        expect![[r#"
        job.yaml: cannot be read as YAML: deserializing from YAML containing more than one document is not supported
    "#]],
    );
}

#[test]
fn an_alias_bomb_is_refused() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..9 {
        let items = vec![format!("*a{}", level - 1); 10].join(", ");
        bomb += &format!("a{level}: &a{level} [{items}]\n");
    }
    let problems = read(&bomb, &given(&[]), "job.yaml").expect_err("too large");
    let reason = &problems.last().expect("one").reason;
    assert!(reason.contains("grows beyond") || reason.contains("repetition limit"), "{reason}");
}

#[test]
fn deep_and_long_documents_are_refused() {
    let nested = |levels: usize| {
        let value = format!("{}1{}", "[".repeat(levels - 1), "]".repeat(levels - 1));
        format!("{{name: j, operators: [{{uid: a, kind: b, x: {value}}}]}}")
    };
    use crate::limits::{GRAPH_BYTES_MAX, SETTINGS_DEPTH_MAX};
    assert_eq!(job(&nested(SETTINGS_DEPTH_MAX), &[]).operators[0].settings["x"].depth(), SETTINGS_DEPTH_MAX);
    let problems = read(&nested(SETTINGS_DEPTH_MAX + 1), &given(&[]), "job.yaml").expect_err("too deep");
    assert!(problems[0].to_string().contains("operators[0].x[0]"), "{}", problems[0]);
    let problems = read(&nested(10_000), &given(&[]), "job.yaml").expect_err("far too deep");
    assert_eq!(problems.len(), 1);
    let long = format!("name: {}", "x".repeat(GRAPH_BYTES_MAX));
    assert!(read(&long, &given(&[]), "job.yaml").expect_err("too long")[0].reason.contains("bytes"));
}

#[test]
fn parameters_cannot_grow_the_document_without_bound() {
    let uses = "${x}".repeat(3_000);
    let text = format!("{{name: j, operators: [{{uid: a, kind: b, x: '{uses}'}}]}}");
    let problems = read(&text, &given(&[("x", &"y".repeat(2_000))]), "job.yaml").expect_err("too large");
    assert!(problems[0].reason.contains("grows beyond"), "{}", problems[0]);
}

proptest::proptest! {
    #[test]
    fn no_text_makes_the_reader_panic(text in "[\\[\\]{}:,&*!|>'\"%@`a-c$ \n\t-]{0,60}") {
        let _ = read(&text, &given(&[("a", "1")]), "job.yaml");
    }
}

#[test]
fn dead_letters_become_a_sink_and_a_budget_becomes_configuration() {
    let text = r#"
name: j
parameters: {topic: trucks}
dead_letters:
  kind: kafka_sink
  topic: "${topic}.dlq"
  budget: {share: 1%, then: fail, min_bad_records: 3}
operators: [{uid: in, kind: fleet}]
"#;
    let read = job(text, &[("dead-letters.budget.then", "alarm")]);
    let [_, letters] = &read.operators[..] else { panic!("two operators") };
    assert_eq!((letters.uid.as_str(), letters.kind.as_str()), ("dead_letters", "kafka_sink"));
    assert_eq!((letters.parallelism, &letters.inputs[..]), (Some(1), &["*.dead_letter".to_owned()][..]));
    assert_eq!(letters.settings, BTreeMap::from([("topic".to_owned(), "trucks.dlq".into())]));
    let config: Vec<String> = read.config.iter().map(|(key, value)| format!("{key}={value}")).collect();
    expect![[r#"
        dead-letters.budget.min-bad-records=3
        dead-letters.budget.share="1%"
        dead-letters.budget.then="alarm""#]]
    .assert_eq(&config.join("\n"));
    let only_budget = "name: j\ndead_letters: {budget: {share: 2 %}}\noperators: [{uid: in, kind: fleet}]";
    assert_eq!(job(only_budget, &[]).operators.len(), 1);
}

#[test]
fn wrong_dead_letters_are_reported_with_their_field() {
    let text = r#"
name: j
config: {dead-letters.budget.share: 2 %}
dead_letters:
  input: in
  parallelism: many
  budget: {share: 1%, windw: 1 min}
operators: [{uid: in, kind: fleet}]
"#;
    check(
        text,
        &[],
        expect![[r#"
        dead_letters.budget.share: config has 'dead-letters.budget.share' too; give one of them
        dead_letters.budget.windw: unknown field; known here: share, window, then, min_bad_records
        dead_letters.input: it takes the dead letters of all operators that nobody else reads
        dead_letters.kind: is missing: expected text
        dead_letters.parallelism: expected a whole number from 1 to 1024, found text: "many"
    "#]],
    );
    check(
        "name: j\ndead_letters: kafka\noperators: [{uid: in, kind: fleet}]",
        &[],
        expect![[r#"
        dead_letters: expected a map of settings, found text: "kafka"
    "#]],
    );
}

/// Connectors look them up where they run; a job graph must not contain secrets.
#[test]
fn references_to_secrets_stay_as_they_are() {
    let text = r#"
name: secrets
operators:
  - uid: in
    kind: kafka_source
    properties: {sasl.password: "${file:/run/secrets/kafka}"}
    schema_registry: {url: "https://registry", password: "${env:REGISTRY_PASSWORD}"}
  - {uid: out, kind: redis_sink, input: in, password: "${env:REDIS_PASSWORD}"}
  - {uid: index, kind: elasticsearch_sink, input: in, api_key: "${env:SEARCH_KEY}"}
"#;
    let settings = job(text, &[]).operators[0].settings.clone();
    let inner = |map: &str, name: &str| settings[map].as_map().expect("a map")[name].clone();
    assert_eq!(inner("properties", "sasl.password"), Value::from("${file:/run/secrets/kafka}"));
    assert_eq!(inner("schema_registry", "password"), Value::from("${env:REGISTRY_PASSWORD}"));
    assert_eq!(job(text, &[]).operators[1].settings["password"], Value::from("${env:REDIS_PASSWORD}"));
    for setting in ["sentinel_password", "token", "credential"] {
        let renamed = job(&text.replace("api_key", setting), &[]);
        assert_eq!(renamed.operators[2].settings[setting], Value::from("${env:SEARCH_KEY}"));
    }
}

#[test]
fn values_that_yaml_cuts_at_a_comma_get_a_hint_of_quotes() {
    let text = "
name: j
operators:
  - uid: in
    kind: kafka_source
    schema: [id BIGINT, total DECIMAL(12,2), tags MAP<STRING, INT>, {name: tax, type: DECIMAL(4, 2)}]
  - {uid: p, kind: project, input: in, columns: [id, concat(')', id) AS label]}
  - {uid: out, kind: iceberg_sink, input: p, partition_by: [bucket(16, id)]}
";
    check(
        text,
        &[],
        expect![[r#"
            operators[0].schema[1]: inside [ ] or { }, YAML ends a value at each comma: put it in quotes, as "total DECIMAL(12,2)"
            operators[0].schema[3]: inside [ ] or { }, YAML ends a value at each comma: put it in quotes, as "tags MAP<STRING, INT>"
            operators[0].schema[5].type: inside [ ] or { }, YAML ends a value at each comma: put it in quotes, as "DECIMAL(4, 2)"
            operators[1].columns[1]: inside [ ] or { }, YAML ends a value at each comma: put it in quotes, as "concat(')', id) AS label"
            operators[2].partition_by[0]: inside [ ] or { }, YAML ends a value at each comma: put it in quotes, as "bucket(16, id)"
        "#]],
    );
}

#[test]
fn brackets_that_are_meant_get_no_hint_of_quotes() {
    let text = r#"
name: j
operators:
  - {uid: in, kind: file_source, nulls: ["(", ")", it's, that's], user: a(b, password: c)d}
  - {uid: p, kind: project, input: in, columns: [arrow<b, c>d, "f(a, b)"]}
  - {uid: more, kind: file_source, path: [x(1.json, y).json]}
  - {uid: named, kind: project, input: more, columns: [a AS "size (w", b AS "h)", a AS `(`, b AS `)`]}
  - uid: f
    kind: filter
    predicate: f(a, b)
"#;
    assert_eq!(job(text, &[]).operators.len(), 5);
}
