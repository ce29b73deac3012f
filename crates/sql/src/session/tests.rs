//! Scripts and what a session makes of them: steps, jobs, and problems with their places. Connectors are
//! fakes that know the names of their settings; `tests/` runs scripts with the real ones.

use std::sync::Arc;

use arrow_schema::{Field, Schema};
use expect_test::{Expect, expect};
use weir_core::batch::change_field;
use weir_core::{
    Changes, Inserts, OrderItem, RowKeys, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem,
    Value, data_type,
};
use weir_expr::Expression;
use weir_graph::catalog::Role;
use weir_graph::{SinkDescription, SourceDescription};

use super::*;

const SETTINGS: &str = "\
    brokers commands convert delimiter delivery end fields fold_updates format group header \
    headers idempotency_key item_delimiter key key_format key_in_value label metadata not_in_value null path \
    properties roll_bytes rows schema_registry start timestamp timestamps topic upsert url watch";

struct FakeConnectors;

impl Catalog for FakeConnectors {
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String> {
        let compiled = Expression::compile(sql, &schema.clone().into());
        compiled.map(|expression| expression.typed().clone()).map_err(|error| error.to_string())
    }

    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String> {
        let items = weir_expr::select_item(sql, &schema.clone().into()).map_err(|error| error.to_string())?;
        Ok(items.iter().map(|item| item.typed()).collect())
    }

    fn aggregate(&self, sql: &str, schema: &Schema) -> Result<TypedAggregate, String> {
        let call = weir_expr::aggregate_call(sql, &schema.clone().into());
        call.map(|call| call.typed()).map_err(|error| error.to_string())
    }

    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String> {
        weir_expr::order_item(sql, &schema.clone().into()).map_err(|error| error.to_string())
    }

    fn connectors(&self) -> Vec<(&'static str, Role)> {
        let sources = ["datagen", "file_source", "kafka_source"].map(|kind| (kind, Role::Source));
        let sinks = ["blackhole", "file_sink", "http_sink", "kafka_sink", "print", "redis_sink"];
        sources.into_iter().chain(sinks.map(|kind| (kind, Role::Sink))).collect()
    }

    fn source(&self, _: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        SETTINGS.split(' ').for_each(|name| settings.allow(name));
        settings.integer("rate", 0..=1000);
        let field = |column: &Settings<'_>| {
            let of = data_type::parse(column.required_text("type").trim_end_matches(" NOT NULL"));
            Field::new(column.required_text("name"), of.expect("a type"), true)
        };
        let mut fields: Vec<Field> = settings.nested_list("schema").iter().map(field).collect();
        for name in settings.get("metadata").and_then(Value::as_map).into_iter().flat_map(|map| map.keys()) {
            fields.push(Field::new(name, data_type::parse("TIMESTAMP").expect("a type"), true));
        }
        let mut schema = Arc::new(Schema::new(fields.clone()));
        if settings.boolean("upsert") == Some(true) {
            fields.push(change_field());
            let keys = RowKeys::one(&settings.required_texts("key"));
            schema = Changes::Upsert { keys, inserts: Inserts::MayReplace }.annotate(&Schema::new(fields));
        }
        Some(SourceDescription { schema, is_bounded: true, can_project: false, parallelism_max: None })
    }

    fn sink(&self, kind: &str, settings: &Settings<'_>, _: &Schema) -> Option<SinkDescription> {
        SETTINGS.split(' ').for_each(|name| settings.allow(name));
        let takes = if kind == "file_sink" { SinkInput::NewRows } else { SinkInput::AnyChanges };
        Some(SinkDescription { takes, ..SinkDescription::default() })
    }
}

/// Tables that the scripts of these tests use.
const TABLES: &str = "
    CREATE TABLE clicks (id INT, page STRING, t TIMESTAMP(3), WATERMARK FOR t AS t - INTERVAL '5' SECOND)
    WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
    CREATE TABLE counts (page STRING, n BIGINT)
    WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');";

fn prepare(session: &mut Session, script: &str) -> Checked<Vec<Step>> {
    let parameters = [("data", "/data"), ("pipeline.max-parallelism", "64")];
    let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
    session.prepare(script, &parameters.into(), &FakeConnectors)
}

/// A job as its name, its configuration, and its operators. Only those of tables show their settings.
fn job_text(job: &SubmittedJob) -> String {
    let mut lines = vec![format!("job '{}' {}", job.name, Value::Map(job.config.clone()))];
    for operator in &job.operators {
        let is_of_table = ["source", "sink", "datagen", "watermark", "upsert_by_key"]
            .iter()
            .any(|end| operator.kind.ends_with(end));
        lines.push(format!("  {}", operator.kind));
        let settings = operator.settings.iter().filter(|_| is_of_table);
        lines.extend(
            settings.map(|(name, value)| format!("    {name}: {}", value.to_string().replace('"', ""))),
        );
    }
    lines.join("\n")
}

/// Compares what a script gives: its problems, or its steps without those that only say what was done.
fn check(script: &str, expected: Expect) {
    let mut session = Session::new();
    prepare(&mut session, TABLES).expect("the tables are right");
    let text = |step: &Step| match step {
        Step::Done(text) => text.split_once('\n').map(|(_, warnings)| warnings.to_owned()),
        Step::Text(text) => Some(text.clone()),
        Step::Rows { columns, rows } => {
            let lines = std::iter::once(columns).chain(rows).map(|row| row.join(" | "));
            Some(
                lines.map(|line| line.trim_end_matches([' ', '|']).to_owned()).collect::<Vec<_>>().join("\n"),
            )
        }
        Step::Insert(prepared) | Step::Select(prepared, _) => Some(job_text(&prepared.job)),
    };
    let lines: Vec<String> = match prepare(&mut session, script) {
        Ok(steps) => steps.iter().filter_map(text).collect(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    };
    expected.assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn all_problems_come_at_once_and_a_failed_declaration_brings_no_others() {
    check(
        "CREATE TABLE a (x INT y INT) WITH ('connector' = 'print');
CREATE VIEW over_a AS SELECT x FROM a;
INSERT INTO counts SELECT * FROM over_a;
CREATE TABLE b (x INT) WITH ('connector' = 'filesystem', 'pth' = 'b', 'format' = 'csv',
  'csv.nul-literal' = '');
SELECT x FROM b;
SELECT xx FROM b;
CREATE TABLE c (x INT, x INT, z AS y, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'kafak');
CREATE TABLE d (x INT, WATERMARK FOR x AS x) WITH ('connector' = 'datagen', 'fields.x.mni' = '1');
CREATE TABLE e (x INT PRIMARY KEY) WITH ('connector' = 'print');
CREATE TABLE f (x INT) WITH ('connector' = 'filesystem', 'path' = '${date}', 'format' = 'csv');
SET 'table.local-time-zon' = 'UTC'; SET 'parallelism.default' = 'many'; SET 'table.local-time-zone' = 'Mars';
SELEKT 1; DROP TABLE click; DROP VIEW clicks; CREATE TABLE clicks (x INT); ALTER TABLE clicks;
BEGIN STATEMENT SET;
INSERT INTO count SELECT page, 1 FROM clicks;
INSERT INTO counts (page, m) SELECT page, 1 FROM clicks;
INSERT INTO counts SELECT pag, 1 FROM clicks;
END;
CREATE TABLE g (x INT",
        expect![[r#""#]],
    );
}

#[test]
fn a_script_with_a_problem_changes_nothing() {
    let mut session = Session::new();
    assert!(prepare(&mut session, &format!("{TABLES} SET 'pipeline.name' = 'x'; DROP VIEW v")).is_err());
    assert_eq!((session.names(), session.settings().get("pipeline.name")), (Vec::new(), None));
    prepare(&mut session, &format!("{TABLES} DROP TABLE clicks; DROP VIEW IF EXISTS v"))
        .expect("it is right");
    assert_eq!(session.names(), ["counts", "n", "page"]);
}

#[test]
fn declarations_are_shown_without_their_secrets() {
    check(
        "CREATE TEMPORARY TABLE IF NOT EXISTS `my orders` (
           id BIGINT PRIMARY KEY NOT ENFORCED COMMENT 'it''s unique', tags ARRAY<ROW<a INT>> NOT NULL,
           at TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, twice AS id * 2, now AS PROCTIME(),
           WATERMARK FOR at AS at
         ) COMMENT 'orders' WITH (
           'connector' = 'kafka', 'topic' = 'o', 'format' = 'json', 'properties.bootstrap.servers' = 'b:1',
           'properties.sasl.password' = 'plain', 'properties.ssl.key.password' = '${env:KEY}',
           'sink.partitioner' = 'fixed');
         DESCRIBE `my orders`; SHOW CREATE TABLE `my orders`;
         CREATE TABLE copy (more INT) WITH ('path' = 'other') LIKE clicks (EXCLUDING WATERMARKS);
         SHOW CREATE TABLE copy;
         CREATE VIEW v (p, one) AS SELECT page, -- the page
           'it''s' FROM clicks;
         SHOW CREATE VIEW v; SHOW COLUMNS FROM v LIKE 'o%'; SHOW TABLES NOT LIKE 'c_%s';
         CREATE TABLE bid WITH ('connector' = 'nexmark', 'events' = '50'); SHOW COLUMNS IN bid LIKE '%time';",
        expect![[r#""#]],
    );
}

#[test]
fn keys_of_flink_become_the_configuration_of_jobs() {
    check(
        "SET 'execution.checkpointing.interval' = '5000'; SET state.checkpoints.dir = file:///c;
         SET 'table.local-time-zone' = 'GMT+08:00'; SET 'state.backend.type' = 'rocksdb';
         SET 'pipeline.name' = 'pages'; SET 'table.exec.source.idle-timeout' = '1 min';
         SET 'pipeline.max-parallelism' = '2'; SET 'parallelism.default' = '3';
         RESET 'parallelism.default'; SET;
         TABLE clicks",
        expect![[r#""#]],
    );
}

#[test]
fn files_get_the_final_rows_of_a_query_that_updates() {
    check(
        "CREATE TABLE letters (failed_at TIMESTAMP_LTZ(3), original STRING)
         WITH ('connector' = 'filesystem', 'path' = 'file://${data}/bad', 'format' = 'json',
           'json.timestamp-format.standard' = 'ISO-8601', 'sink.rolling-policy.file-size' = '2MB');
         SET 'dead-letters.table' = 'letters';
         EXECUTE STATEMENT SET BEGIN
           INSERT INTO counts SELECT page, COUNT(*) FROM clicks GROUP BY page;
           INSERT INTO counts (page) SELECT page FROM clicks;
         END;",
        expect![[r#""#]],
    );
}

#[test]
fn topics_are_read_and_written_by_their_keys() {
    let kafka = "'properties.bootstrap.servers' = 'a:1,b:2', 'key.format' = 'json', 'value.format' = 'json'";
    check(
        &format!(
            "CREATE TABLE cards (id INT PRIMARY KEY NOT ENFORCED, owner STRING NOT NULL, unread INT,
               at TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', WATERMARK FOR at AS at)
             WITH ('connector' = 'upsert-kafka', 'topic' = 'cards', {kafka}, 'properties.client.id' = 'me',
               'scan.startup.mode' = 'timestamp', 'scan.startup.timestamp-millis' = '1500');
             CREATE TABLE owners (owner STRING PRIMARY KEY NOT ENFORCED, n BIGINT)
             WITH ('connector' = 'upsert-kafka', 'topic' = 'owners', {kafka},
               'value.fields-include' = 'EXCEPT_KEY');
             CREATE TABLE kept WITH ('connector' = 'redis', 'url' = 'redis://r', 'ttl' = '1 h')
             LIKE owners (EXCLUDING OPTIONS);
             BEGIN STATEMENT SET;
             INSERT INTO owners SELECT owner, id FROM cards ON CONFLICT DO ERROR;
             INSERT INTO kept /*+ OPTIONS('key-prefix' = 'n:') */
             SELECT owner, COUNT(*) FROM cards GROUP BY owner;
             END;"
        ),
        expect![[r#""#]],
    );
}

#[test]
fn a_table_can_be_made_of_a_query() {
    check(
        "CREATE TABLE rows (n INT, s STRING, t AS LOCALTIMESTAMP, WATERMARK FOR t AS t)
         WITH ('connector' = 'datagen', 'fields.n.max' = '9', 'fields.s.length' = '1', 'weir.rows' = '5');
         CREATE TABLE shown WITH ('connector' = 'print') AS SELECT n + 1 AS m FROM rows; DESC shown",
        expect![[r#""#]],
    );
}

#[test]
fn what_a_table_cannot_take_is_refused_at_its_place_with_the_cure() {
    check(
        "CREATE TABLE endless (page STRING) WITH ('connector' = 'datagen');
INSERT INTO counts SELECT page, COUNT(*) FROM endless GROUP BY page;
INSERT INTO endless SELECT page FROM clicks;
CREATE TABLE fast (page STRING) WITH ('connector' = 'datagen',
  'rows-per-second' = 'all', 'weir.rowz' = '1');
SELECT * FROM fast; SELECT page FROM fast;
CREATE TABLE hook (page STRING, n BIGINT) WITH ('connector' = 'http', 'url' = 'https://h');
INSERT INTO hook SELECT page, COUNT(*) FROM clicks GROUP BY page;
SELECT * FROM hook;
INSERT INTO counts /*+ OPTIONS('pat' = 'x') */ SELECT page, 1 FROM clicks;",
        expect![[r#""#]],
    );
}

#[test]
fn explain_says_which_changes_flow_and_what_bounds_state() {
    let mut session = Session::new();
    let script = "SET 'table.exec.state.ttl' = '1 h';
        EXPLAIN CHANGELOG_MODE INSERT INTO counts SELECT page, COUNT(DISTINCT id) FROM clicks GROUP BY page";
    let steps = prepare(&mut session, &format!("{TABLES} {script}")).expect("it is right");
    let Some(Step::Text(text)) = steps.last() else { panic!("{steps:?}") };
    // The logical plan, and the settings of operators, are the planner's.
    let physical = text.split_once("== Physical plan ==\n").expect("it has one").1;
    let lines = physical.lines().map(|line| line.split(" {").next().unwrap_or(line));
    expect![[r#""#]].assert_eq(&lines.collect::<Vec<_>>().join("\n"));
}
