//! Scripts and what a session makes of them: steps, jobs, and problems with their places. Connectors are
//! fakes that know the names of their settings; `tests/` runs scripts with the real ones.

mod catalogs;
mod client;
mod cluster;
mod corrections;
mod dialect;
mod file_types;
mod jobs;
mod models;
mod outside;
mod pruning;
pub(crate) mod python;
mod secrets;

use std::sync::Arc;

use arrow_schema::{Field, Schema};
use expect_test::{Expect, expect};
use weir_connector_spec::call::Completion;
use weir_core::batch::change_field;
use weir_core::{
    Changes, Inserts, OrderItem, RowKeys, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem,
    Value, data_type,
};
use weir_expr::Expression;
use weir_graph::call::CalleeDescription;
use weir_graph::catalog::Role;
use weir_graph::lookup::LookupDescription;
use weir_graph::{SinkDescription, SourceDescription};

use super::*;

const SETTINGS: &str = "\
    avro_schema keep_legacy_schema max_request_bytes overwrite \
    brokers commands compression convert delimiter delivery end fields fold_updates format group header \
    headers idempotency_key item_delimiter key key_format key_in_value label metadata not_in_value null path \
    offset_reset partition_by properties recursive roll_bytes rows schema_registry split_bytes start \
    timestamp timestamps topic upsert url watch needed_rows table user time_zones unknown_fields";
const CDC_SETTINGS: &str = "database_name hostname json_geometries key_by_table ssl_mode table_name username";

pub(crate) struct FakeConnectors;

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
        let sources = ["datagen", "faker", "file_source", "jdbc_source", "kafka_source", "mysql_cdc_source"]
            .map(|kind| (kind, Role::Source));
        let sinks = ["blackhole", "file_sink", "http_sink", "jdbc_sink", "kafka_sink", "print", "redis_sink"];
        sources.into_iter().chain(sinks.map(|kind| (kind, Role::Sink))).collect()
    }

    fn descriptions(&self) -> weir_connector_spec::Connectors {
        weir_connectors::registry().connectors().clone()
    }

    fn source(&self, kind: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        SETTINGS.split(' ').for_each(|name| settings.allow(name));
        settings.integer("rate", 0..=1000);
        settings.internal(crate::tables::NEEDED_PARTITIONS);
        let field = |column: &Settings<'_>| {
            let of = data_type::parse(column.required_text("type").trim_end_matches(" NOT NULL"));
            Field::new(column.required_text("name"), of.expect("a type"), true)
        };
        let mut fields: Vec<Field> = settings.nested_list("schema").iter().map(field).collect();
        let is_cdc = kind == "mysql_cdc_source";
        CDC_SETTINGS.split(' ').filter(|_| is_cdc).for_each(|name| settings.allow(name));
        let metadata_type = if is_cdc { "STRING" } else { "TIMESTAMP" };
        for name in settings.get("metadata").and_then(Value::as_map).into_iter().flat_map(|map| map.keys()) {
            fields.push(Field::new(name, data_type::parse(metadata_type).expect("a type"), true));
        }
        let mut schema = Arc::new(Schema::new(fields.clone()));
        if is_cdc || settings.boolean("upsert") == Some(true) {
            fields.push(change_field());
            let keys = RowKeys::one(&settings.required_texts("key"));
            schema = Changes::Upsert { keys, inserts: Inserts::MayReplace }.annotate(&Schema::new(fields));
        }
        Some(SourceDescription {
            schema,
            is_bounded: true,
            can_project: false,
            parallelism_max: None,
            takes_store_keys: false,
        })
    }

    fn lookup_table(&self, kind: &str, settings: &Settings<'_>, _: &[String]) -> Option<LookupDescription> {
        ["reload", "value"].into_iter().for_each(|name| settings.allow(name));
        Some(LookupDescription { schema: self.source(kind, settings)?.schema, is_constant: kind == "file" })
    }

    fn callee(&self, kind: &str, settings: &Settings<'_>, given: &Schema) -> Option<CalleeDescription> {
        if kind == "onnx" {
            Some(models::describe(settings, given))
        } else {
            python::describe(settings, given)
        }
    }

    fn complete_callee(
        &self,
        function: &BTreeMap<String, Value>,
        _: &BTreeMap<String, Value>,
    ) -> Result<Completion, String> {
        match weir_graph::call::provider_of(function) {
            "onnx" => Ok(Completion { settings: function.clone(), signature: None }),
            _ => python::complete(function),
        }
    }

    fn sink(&self, kind: &str, settings: &Settings<'_>, _: &Schema) -> Option<SinkDescription> {
        SETTINGS.split(' ').for_each(|name| settings.allow(name));
        settings.internal("slots");
        if kind == "jdbc_sink" {
            let connectors = self.descriptions();
            let kinds = connectors.iter().flat_map(|connector| connector.kinds());
            for (_, described) in kinds.filter(|(_, described)| described.name == kind) {
                described.settings.iter().copied().flatten().for_each(|setting| settings.allow(setting.name));
            }
        }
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
        let is_of_table = ["source", "sink", "datagen", "faker", "watermark", "upsert_by_key"]
            .iter()
            .any(|end| operator.kind.ends_with(end));
        lines.push(format!("  {}", operator.kind));
        let settings = operator.settings.iter().filter(|_| is_of_table);
        lines.extend(
            settings
                .map(|(name, value)| format!("    {name}: {}", value.to_string().replace(['"', '\\'], ""))),
        );
    }
    lines.join("\n")
}

/// Compares what a script gives: its problems, or its steps without those that only say what was done.
fn check(script: &str, expected: Expect) {
    let mut session = Session::new();
    prepare(&mut session, TABLES).expect("the tables are right");
    let text = |step: &Step| match step {
        Step::Done(_, warnings) => warning_lines(warnings),
        Step::Text(text) => Some(text.clone()),
        Step::Rows { columns, rows } => {
            let lines = std::iter::once(columns).chain(rows).map(|row| row.join(" | "));
            Some(
                lines.map(|line| line.trim_end_matches([' ', '|']).to_owned()).collect::<Vec<_>>().join("\n"),
            )
        }
        Step::Insert(prepared) | Step::Select(prepared, _) => Some(job_text(&prepared.job)),
        Step::Command(command, _) => Some(format!("{command:?}")),
    };
    let lines: Vec<String> = match prepare(&mut session, script) {
        Ok(steps) => steps.iter().filter_map(text).collect(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    };
    expected.assert_eq(&(lines.join("\n") + "\n"));
}

/// `None` if there are no warnings.
fn warning_lines(warnings: &[crate::SqlProblem]) -> Option<String> {
    let lines = Vec::from_iter(warnings.iter().map(|warning| format!("warning: {warning}")));
    (!lines.is_empty()).then(|| lines.join("\n"))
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
        expect![[r#"
            line 1, column 23: expected ',' or ')', found 'y'
            line 4, column 58: table 'b', 'pth': the connector 'filesystem' has no such option; `weir connectors` lists them (did you mean 'path'?)
            line 5, column 3: table 'b', 'csv.nul-literal': the connector 'filesystem' has no such option; `weir connectors` lists them (did you mean 'csv.null-literal'?)
            line 7, column 8: there is no column 'xx' (did you mean 'x'?)
            line 8, column 24: the column 'x' is named twice
            line 8, column 36: there is no physical or metadata column 'y' (did you mean 'x'?)
            line 8, column 52: there is no physical column 'k' (did you mean 'x'?)
            line 8, column 75: table 'c', 'connector': expected one of blackhole, datagen, delta, dynamodb, elasticsearch-7, elasticsearch-8, faker, filesystem, fleet, hash, http, iceberg, jdbc, kafka, kinesis, kinesis-legacy, mqtt, mysql-cdc, nexmark, opensearch, opensearch-2, postgres-cdc, print, redis, upsert-kafka (did you mean 'kafka'?)
            line 9, column 38: an event time is TIMESTAMP or TIMESTAMP_LTZ, and 'x' is INT: compute one by TO_TIMESTAMP_LTZ
            line 9, column 77: table 'd', 'fields.x.mni': the connector 'datagen' has no such option; `weir connectors` lists them (did you mean 'fields.x.min'?)
            line 10, column 34: expected NOT ENFORCED (nobody checks a key, and the declaration has to say so), found ')'
            line 11, column 67: the parameter 'date' has no value: give it with -D date=value (did you mean 'data'?)
            line 12, column 5: there is no key 'table.local-time-zon'; docs/sql/tables.md lists them (did you mean 'table.local-time-zone'?)
            line 12, column 41: 'parallelism.default': expected a whole number from 1 to 1024, found text: "many"
            line 12, column 77: 'table.local-time-zone': expected a zone like 'Europe/Berlin', or an offset like 'GMT+08:00'
            line 13, column 1: expected SELECT, WITH, VALUES, TABLE, INSERT, CREATE, ALTER, DROP, USE, EXECUTE, BEGIN, EXPLAIN, DESCRIBE, SHOW, SET or RESET, found 'SELEKT' (did you mean 'SELECT'?)
            line 13, column 22: there is no table 'click' (did you mean 'clicks'?)
            line 13, column 39: 'clicks' is not a view
            line 13, column 60: 'clicks' exists already: DROP it first, or write IF NOT EXISTS
            line 13, column 94: expected ADD, MODIFY, DROP, RENAME, SET or RESET, found the end of the statement
            line 15, column 13: there is no table 'count' (did you mean 'counts'?)
            line 16, column 27: there is no writable column 'm' (did you mean 'n'?)
            line 17, column 27: there is no column 'pag' (did you mean 'page'?)
            line 19, column 22: expected ',' or ')', found the end of the statement
        "#]],
    );
}

#[test]
fn all_misspelled_names_of_one_query_come_at_once() {
    check(
        "SELECT UPER(pag), c.idd + 'x' FROM click c WHERE tt IS NULL",
        expect![[r#"
        line 1, column 8: there is no function UPER (did you mean 'UPPER'?)
        line 1, column 13: there is no column 'pag' (did you mean 'page'?)
        line 1, column 21: 'c' has no column 'idd' (did you mean 'id'?)
        line 1, column 36: there is no table or view 'click' (did you mean 'clicks'?)
        line 1, column 50: there is no column 'tt' (did you mean 't'?)
    "#]],
    );
}

#[test]
fn one_file_reaches_a_window_through_one_subtask_unless_its_table_says_otherwise() {
    let shape = |options: &str| {
        let script = format!(
            "{TABLES} SELECT COUNT(*) FROM (SELECT * FROM clicks /*+ OPTIONS({options}) */ WHERE id > 0)
            GROUP BY TUMBLE(t, INTERVAL '1' HOUR)"
        );
        let steps = prepare(&mut Session::new(), &script).expect("a job");
        let Some(Step::Select(prepared, _)) = steps.last() else { panic!("a query") };
        let operators = &prepared.job.operators;
        let single = operators.iter().take_while(|operator| operator.parallelism == Some(1));
        let window = operators.iter().position(|operator| operator.kind == "window").expect("a window");
        (single.count() == window, operators[window].settings.contains_key("two_phase"))
    };
    assert_eq!(shape("'path' = 'in.json.gz'"), (true, true));
    for options in [
        "'path' = 'in'",
        "'path' = '*.json'",
        "'scan.parallelism' = '2'",
        "'scan.watermark.emit.strategy' = 'on-periodic'",
    ] {
        assert_eq!(shape(options), (false, false), "{options}");
    }
}

#[test]
fn one_subtask_goes_as_far_as_the_operator_that_finds_rows_late_and_only_by_the_time_of_the_file() {
    let single = |query: &str| {
        let script = format!(
            "CREATE TABLE f (id INT, t TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR t AS t)
            WITH ('connector' = 'filesystem', 'path' = 'f.json', 'format' = 'json'); {query}"
        );
        let steps = prepare(&mut Session::new(), &script).expect("a job");
        let Some(Step::Select(prepared, _)) = steps.last() else { panic!("a query") };
        let single = prepared.job.operators.iter().filter(|operator| operator.parallelism == Some(1));
        single.map(|operator| operator.kind.clone()).filter(|kind| kind != "project").collect::<Vec<_>>()
    };
    let assigned = "SELECT id FROM TUMBLE(TABLE f, DESCRIPTOR(t), INTERVAL '1' HOUR)";
    let ranked =
        format!("{assigned} QUALIFY RANK() OVER (PARTITION BY window_start, window_end ORDER BY id) < 3");
    let by_clock = "SELECT COUNT(*) FROM f GROUP BY id, TUMBLE(p, INTERVAL '1' HOUR)";
    let found = [ranked.as_str(), assigned, by_clock].map(|query| single(query).join(" "));
    assert_eq!(found, ["file_source watermark window_assign", "", ""]);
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
           'properties.sasl.oauthbearer.assertion.private.key.passphrase' = 'plain',
           'sink.partitioner' = 'fixed');
         DESCRIBE `my orders`; SHOW CREATE TABLE `my orders`;
         CREATE TABLE copy (more INT) WITH ('path' = 'other') LIKE clicks (EXCLUDING WATERMARKS);
         SHOW CREATE TABLE copy;
         CREATE VIEW v (p, one) AS SELECT page, -- the page
           'it''s' FROM clicks;
         SHOW CREATE VIEW v; SHOW COLUMNS FROM v LIKE 'o%'; SHOW TABLES NOT LIKE 'c_%s';
         CREATE TABLE bid WITH ('connector' = 'nexmark', 'events' = '50'); SHOW COLUMNS IN bid LIKE '%time';",
        expect![[r#"
            warning: line 8, column 12: table 'my orders', 'properties.sasl.oauthbearer.assertion.private.key.passphrase': whoever reads the script has this secret: prefer a reference such as '${env:NAME}' or '${file:/run/secrets/name}'
            warning: line 7, column 12: table 'my orders', 'properties.sasl.password': whoever reads the script has this secret: prefer a reference such as '${env:NAME}' or '${file:/run/secrets/name}'
            name | type | null | key | extras | watermark | comment
            id | BIGINT | FALSE | PRI(id) |  |  | it's unique
            tags | ARRAY<ROW<a INT>> | FALSE
            at | TIMESTAMP_LTZ(3) *ROWTIME* | TRUE |  | METADATA FROM 'timestamp' VIRTUAL | at
            twice | BIGINT | FALSE |  | AS id * 2
            now | TIMESTAMP_LTZ(3) *PROCTIME* | FALSE |  | AS PROCTIME()
            CREATE TEMPORARY TABLE `my orders` (
              `id` BIGINT COMMENT 'it''s unique',
              `tags` ARRAY<ROW<a INT>> NOT NULL,
              `at` TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL,
              `twice` AS id * 2,
              `now` AS PROCTIME(),
              WATERMARK FOR `at` AS at,
              PRIMARY KEY (`id`) NOT ENFORCED
            )
            COMMENT 'orders'
            WITH (
              'connector' = 'kafka',
              'format' = 'json',
              'properties.bootstrap.servers' = 'b:1',
              'properties.sasl.oauthbearer.assertion.private.key.passphrase' = '******',
              'properties.sasl.password' = '******',
              'properties.ssl.key.password' = '${env:KEY}',
              'sink.partitioner' = 'fixed',
              'topic' = 'o'
            )
            CREATE TABLE `copy` (
              `id` INT,
              `page` STRING,
              `t` TIMESTAMP(3),
              `more` INT
            )
            WITH (
              'connector' = 'filesystem',
              'format' = 'json',
              'path' = 'other'
            )
            CREATE VIEW `v` (`p`, `one`) AS
            SELECT page, 'it''s' FROM clicks
            name | type | null | key | extras | watermark
            one | STRING | FALSE
            table name
            copy
            my orders
            v
            name | type | null | key | extras | watermark
            dateTime | TIMESTAMP(3) *ROWTIME* | FALSE |  |  | `dateTime` - INTERVAL '4' SECOND
        "#]],
    );
}

#[test]
fn keys_of_flink_become_the_configuration_of_jobs() {
    check(
        "SET 'execution.checkpointing.interval' = '5000'; SET state.checkpoints.dir = file:///c;
         SET 'table.local-time-zone' = 'GMT+08:00'; SET 'state.backend.type' = 'rocksdb';
         SET 'pipeline.name' = 'pages'; SET 'table.exec.source.idle-timeout' = 'PT1M';
         SET 'pipeline.max-parallelism' = '2'; SET 'parallelism.default' = '3';
         RESET 'parallelism.default'; SET;
         TABLE clicks",
        expect![[r#"
            warning: line 2, column 57: 'state.backend.type' has no effect: state is kept in memory and goes to disk by itself
            key | value
            execution.checkpointing.dir | file:///c
            execution.checkpointing.interval | 5000 ms
            pipeline.max-parallelism | 64
            pipeline.name | pages
            state.backend.type | rocksdb
            table.exec.source.idle-timeout | 1m
            table.local-time-zone | Etc/GMT-8
            job 'pages' {"execution.checkpointing.dir": "file:///c", "execution.checkpointing.interval": "5000 ms", "pipeline.max-parallelism": "64"}
              file_source
                convert: flink
                format: json
                path: in.json
                recursive: true
                schema: [{name: id, type: INT}, {name: page, type: STRING}, {name: t, type: TIMESTAMP}]
              project
              watermark
                column: t
                idle_timeout: 1 min
                max_out_of_orderness: 5 s
              project
        "#]],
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
        expect![[r#"
            job 'insert into counts' {"pipeline.max-parallelism": "64"}
              file_source
                convert: flink
                format: json
                path: in.json
                recursive: true
                schema: [{name: page, type: STRING}, {name: t, type: TIMESTAMP}]
              project
              watermark
                column: t
                max_out_of_orderness: 5 s
              project
              group_aggregate
              project
              project
              project
              union
              final_rows
              file_sink
                format: csv
                header: false
                item_delimiter: ;
                path: out
              project
              file_sink
                format: json
                path: /data/bad/
                roll_bytes: 2097152
                timestamps: {failed_at: yyyy-MM-ddTHH:mm:ss.SSSZ}
        "#]],
    );
}

#[test]
fn time_to_live_bounds_what_is_kept_before_a_sink_with_another_key() {
    let unbounded = |inserts: &str| {
        let script = format!(
            "{TABLES} SET 'table.exec.state.ttl' = '1 d';
             CREATE TABLE by_n (page STRING, n BIGINT PRIMARY KEY NOT ENFORCED)
             WITH ('connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'a:1',
               'key.format' = 'json', 'value.format' = 'json');
             CREATE VIEW counted AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page;
             EXPLAIN STATEMENT SET BEGIN {inserts}; END;"
        );
        let steps = prepare(&mut Session::new(), &script).expect("the script is right");
        let Some(Step::Text(text)) = steps.last() else { panic!("no plan") };
        assert!(text.contains("upsert_by_key"), "{text}");
        text.matches("until they are taken back").count()
    };
    let counts = "INSERT INTO by_n SELECT * FROM counted WHERE n > 1";
    assert_eq!(unbounded(counts), 0);
    assert_eq!(
        unbounded("INSERT INTO by_n SELECT a.page, b.id FROM clicks a LEFT JOIN clicks b USING (id)"),
        0
    );
    // The input ends, so no further time to live is derived.
    let leaders = "INSERT INTO by_n SELECT page, id FROM (SELECT page, id, ROW_NUMBER() OVER \
                   (PARTITION BY page ORDER BY id DESC) AS place FROM clicks) WHERE place = 1";
    assert_eq!(unbounded(leaders), 2);
    // With another reader each branch keeps its changelog, which takes rows back after any time.
    assert_eq!(unbounded(&format!("{counts}; INSERT INTO counts SELECT * FROM counted")), 3);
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
        expect![[r#"
            job 'insert into owners, kept' {"pipeline.max-parallelism": "64"}
              kafka_source
                brokers: [a:1, b:2]
                convert: flink
                format: json
                key: [id]
                key_format: json
                key_in_value: true
                metadata: {at: timestamp}
                properties: {client.id: me}
                schema: [{name: id, type: INT NOT NULL}, {name: owner, type: STRING}]
                start: 1970-01-01T00:00:01.500Z
                topic: [cards]
                upsert: true
              project
              watermark
                column: at
                max_out_of_orderness: 0 d
              project
              group_aggregate
              project
              project
              upsert_by_key
                every_change: true
                key: [owner]
                on_conflict: error
              kafka_sink
                brokers: [a:1, b:2]
                fold_updates: true
                format: json
                key: [owner]
                key_format: json
                not_in_value: [owner]
                topic: owners
                upsert: true
              redis_sink
                commands: [HSET n:{owner} owner {owner} n {n}, EXPIRE n:{owner} 3600]
                url: redis://r
        "#]],
    );
}

#[test]
fn changes_of_schemas_are_accepted_by_options_of_the_format() {
    let script = "
        CREATE TABLE t (page STRING, n BIGINT, unread INT)
        WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'a:1',
          'format' = 'avro-confluent', 'avro-confluent.url' = 'http://r',
          'scan.startup.mode' = 'earliest-offset', 'avro-confluent.removed-columns' = 'n;unread',
          'avro-confluent.accepted-versions' = '{t-value: 4}');
        INSERT INTO t SELECT page, n, 1 FROM t;";
    let steps = prepare(&mut Session::new(), script).expect("it is right");
    let Some(Step::Insert(prepared)) = steps.last() else { panic!("{steps:?}") };
    let text = job_text(&prepared.job);
    let registries: Vec<&str> = text.lines().filter(|line| line.contains("schema_registry")).collect();
    let read =
        "    schema_registry: {accepted_versions: {t-value: 4}, removed_columns: [n], url: [http://r]}";
    assert_eq!(registries, [read, "    schema_registry: {url: [http://r]}"]);
}

#[test]
fn options_of_faker_reach_into_rows_and_columns_with_dots() {
    check(
        "CREATE TABLE rows (`a.b` INT, a ROW<c INT>, unread INT) WITH ('connector' = 'faker',
           'fields.a.b.expression' = '1', 'fields.a.c.expression' = '2', 'fields.a.null-rate' = '0.5',
           'fields.unread.expression' = '3', 'fields.gone.expression' = '4');
         CREATE TABLE shown WITH ('connector' = 'print') AS SELECT `a.b` + a.c AS m FROM rows",
        expect![[r#"
            job 'insert into shown' {"pipeline.max-parallelism": "64"}
              faker
                fields: {a: {c: {expression: 2}, null_rate: 0.5}, a.b: {expression: 1}}
                schema: [{name: a.b, type: INT}, {name: a, type: ROW<c INT>}]
              project
              print
        "#]],
    );
}

#[test]
fn a_table_has_no_bitmap_and_no_variant() {
    check(
        "CREATE TABLE t (v ARRAY<VARIANT>) WITH ('connector' = 'datagen'); SELECT * FROM t",
        expect![[r#"
            line 1, column 14: table 't': the column 'v' is ARRAY<VARIANT>, which only queries and views can have; store a BITMAP as BITMAP_TO_BYTES, and a VARIANT as JSON_STRING
        "#]],
    );
}

#[test]
fn a_table_can_be_made_of_a_query() {
    check(
        "CREATE TABLE rows (n INT, s STRING, t AS LOCALTIMESTAMP, WATERMARK FOR t AS t)
         WITH ('connector' = 'datagen', 'fields.n.max' = '9', 'fields.s.length' = '1', 'weir.rows' = '5');
         CREATE TABLE shown WITH ('connector' = 'print') AS SELECT n + 1 AS m FROM rows; DESC shown",
        expect![[r#"
            job 'insert into shown' {"pipeline.max-parallelism": "64"}
              datagen
                fields: {n: {max: 9}}
                rows: 5
                schema: [{name: n, type: INT}]
              processing_time
              project
              watermark
                column: t
                max_out_of_orderness: 0 d
              project
              print
            name | type | null | key | extras | watermark
            m | INT | TRUE
        "#]],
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
        expect![[r#"
            line 2, column 13: the query updates its rows, but its input has no end, and files can only get the final rows: write 'counts' with 'delta' or 'dynamodb' or 'elasticsearch-7' or 'elasticsearch-8' or 'iceberg' or 'jdbc' or 'opensearch' or 'opensearch-2' or 'redis' or 'upsert-kafka' and a PRIMARY KEY, or group by a window, whose results are final
            line 3, column 13: 'endless' is a table of 'datagen', which can only be read
            line 5, column 3: table 'fast', 'rows-per-second': expected a whole number from 0 to 1000, found text: "all"
            line 5, column 30: table 'fast', 'weir.rowz': unknown field; known here: avro_schema, brokers, commands, compression, convert, delimiter, delivery, end, fields, fold_updates, format, group, header, headers, idempotency_key, item_delimiter, keep_legacy_schema, key, key_format, key_in_value, label, max_request_bytes, metadata, needed_rows, not_in_value, null, offset_reset, overwrite, partition_by, path, properties, rate, recursive, roll_bytes, rows, schema, schema_registry, split_bytes, start, table, time_zones, timestamp, timestamps, topic, unknown_fields, upsert, url, user, watch (did you mean 'rows'?)
            line 8, column 13: the query updates its rows, but a table of 'http' takes only new rows: write 'hook' with 'delta' or 'dynamodb' or 'elasticsearch-7' or 'elasticsearch-8' or 'iceberg' or 'jdbc' or 'opensearch' or 'opensearch-2' or 'redis' or 'upsert-kafka' and a PRIMARY KEY, or group by a window, whose results are final
            line 9, column 15: 'hook' is a table of 'http', which can only be written
            line 10, column 20: table 'counts', 'pat': the connector 'filesystem' has no such option; `weir connectors` lists them (did you mean 'path'?)
        "#]],
    );
}

#[test]
fn what_scripts_of_flink_begin_with_is_accepted_or_has_its_cure() {
    check(
        "USE CATALOG default_catalog; USE default_database; ADD JAR '/lib/kafka.jar';
         CREATE TEMPORARY FUNCTION count_char AS 'com.acme.CountChar' LANGUAGE JAVA;
         SET 'pipeline.jars' = 'a.jar'; CREATE TABLE template (n INT);
         CREATE TABLE old WITH ('connector.type' = 'filesystem', 'connector.path' = 'a',
           'format.type' = 'csv', 'csv.field-delimiter' = U&'\\003B', 'csv.ignore-parse-errors' = 'TRUE')
         LIKE template;
         ALTER TABLE old SET ('connector.path' = 'b', 'csv.null-literal' = '-');
         ALTER TABLE old RESET ('csv.null-literal'); TABLE old",
        expect![[r#"
            warning: line 1, column 52: jars have no effect: connectors and functions are built in
            warning: line 2, column 36: 'count_char' is the function that is built in: no code is loaded
            warning: line 3, column 14: 'pipeline.jars' has no effect: connectors and functions are built in
            job 'query' {"pipeline.max-parallelism": "64"}
              file_source
                convert: flink_or_null
                delimiter: ;
                format: csv
                header: false
                path: b
                recursive: true
                schema: [{name: n, type: INT}]
              project
        "#]],
    );
    check(
        "USE CATALOG hive; CREATE FUNCTION mine AS 'Mine'; ALTER TABLE clicks SET ('pth' = 'b'); TABLE clicks;
SET 'table.exec.legacy-cast-behaviour' = 'enabled'; SET 'table.exec.emit.allowed-lateness' = '1 h';
CREATE TABLE template (n INT); TABLE template;
CREATE TABLE one (n INT) WITH ('connector' = 'filesystem', 'path' = 'one.csv', 'format' = 'csv');
INSERT INTO one VALUES (1); INSERT INTO one VALUES (2); INSERT INTO one PARTITION (n = 1) VALUES (2);
CREATE TABLE keyed (n INT) WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:1',
  'format' = 'json', 'key.format' = 'raw', 'key.fields' = 'n', 'scan.startup.mode' = 'GROUP-OFFSETS');
INSERT INTO keyed VALUES (1); TABLE keyed;",
        expect![[r#"
            line 1, column 13: there is no catalog 'hive'
            line 1, column 75: table 'clicks', 'pth': the connector 'filesystem' has no such option; `weir connectors` lists them (did you mean 'path'?)
            line 2, column 5: 'table.exec.legacy-cast-behaviour': expected disabled
            line 2, column 57: 'table.exec.emit.allowed-lateness': it is not supported: the keys are allow-lateness, early-fire.* and late-fire.*
            line 3, column 14: table 'template', 'connector': expected one of blackhole, datagen, delta, dynamodb, elasticsearch-7, elasticsearch-8, faker, filesystem, fleet, hash, http, iceberg, jdbc, kafka, kinesis, kinesis-legacy, mqtt, mysql-cdc, nexmark, opensearch, opensearch-2, postgres-cdc, print, redis, upsert-kafka
            line 5, column 29: this would replace the file 'one.csv' of an earlier INSERT: put both into a STATEMENT SET, or end the path with / for a directory
            line 5, column 84: there is no column of partitions 'n'
            line 7, column 22: table 'keyed', 'key.format': a raw key is STRING or BYTES: take 'json', or CAST the key to a text
            line 7, column 64: table 'keyed', 'scan.startup.mode': name the group in 'properties.group.id'
        "#]],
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
    expect![[r#"
        vertex 0, parallelism 1
          clicks-file_source: file_source of id, page, t
            -> clicks-file_source-precision-project: append (+I)
          clicks-file_source-precision-project: project
            -> clicks-watermark: append (+I)
          clicks-watermark: watermark
            -> counts-project: append (+I)
          counts-project: project
            -> counts-group_aggregate: append (+I)
          counts-group_aggregate: group_aggregate
            -> counts-project-2: upsert by (page) (+I +U -D)
          counts-project-2: project
            -> counts-project-2~changelog: upsert by (page) (+I +U -D)
          counts-project-2~changelog: changelog
            -> counts-final_rows: full changes (+I -U +U -D)
          counts-final_rows: final_rows
            -> counts-file_sink: append (+I)
          counts-file_sink: file_sink

        == State ==
        clicks-file_source: a position for each split
        clicks-watermark: a watermark for each split
        counts-group_aggregate: the aggregates and distinct values of each key [page], until 1 h of event time after its last change (TTL)
        counts-project-2~changelog: the rows of each key [page], until they are taken back
        counts-final_rows: all rows of the result, until the input ends
        counts-file_sink: output that is not delivered yet
        A TTL counts event time, as watermarks tell it; Flink's counts the wall clock."#]].assert_eq(&lines.collect::<Vec<_>>().join("\n"));
}
