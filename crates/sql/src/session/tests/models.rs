//! Statements about models, and `ML_PREDICT`. The provider is a fake that reads no file.

use super::*;

const MODEL: &str = "CREATE MODEL m INPUT (x FLOAT, y STRING) OUTPUT (id BIGINT, p ARRAY<FLOAT>) \
                     WITH ('provider' = 'onnx', 'path' = 'm.onnx');\n";

pub(super) fn describe(settings: &Settings<'_>, given: &Schema) -> CalleeDescription {
    ["kind", "name", "path", "inputs"].into_iter().for_each(|name| settings.allow(name));
    let field = |column: &Settings<'_>| {
        Field::new(
            column.required_text("name"),
            data_type::parse(&column.required_text("type")).expect("a type"),
            true,
        )
    };
    let results = Arc::new(Schema::new(Vec::from_iter(settings.nested_list("outputs").iter().map(field))));
    CalleeDescription {
        arguments: Arc::new(given.clone()),
        results,
        is_table: false,
        is_deterministic: false,
    }
}

#[test]
fn models_are_declared_shown_and_dropped() {
    check(
        &format!(
            "{MODEL} CREATE MODEL IF NOT EXISTS m INPUT (z INT) OUTPUT (z INT) WITH ();
             CREATE TEMPORARY MODEL m INPUT (`a b` INT NOT NULL COMMENT 'it''s') OUTPUT (c STRING) COMMENT 'new'
             WITH ('provider' = 'onnx', 'path' = 'n.onnx');
             CREATE MODEL clicks INPUT (x INT) OUTPUT (y INT) WITH ('provider' = 'onnx', 'path' = 'c.onnx');
             SHOW MODELS; SHOW MODELS NOT LIKE 'm%'; DESCRIBE MODEL m; SHOW CREATE MODEL m;
             DROP TEMPORARY MODEL m; DROP TEMPORARY MODEL IF EXISTS m; DESC MODEL m;
             DROP MODEL m; DROP MODEL IF EXISTS m; SHOW MODELS;
             CREATE DATABASE d; USE d; {MODEL} USE default_database; SHOW MODELS IN d; SHOW CREATE MODEL d.m;
             DROP DATABASE d CASCADE; CREATE DATABASE d; SHOW MODELS IN d;
             CREATE VIEW model AS SELECT 1 AS one; DESCRIBE model"
        ),
        expect![[r#"
            model name
            clicks
            m
            model name
            clicks
            name | type | null | is input | comment
            a b | INT | FALSE | TRUE | it's
            c | STRING | TRUE | FALSE
            CREATE TEMPORARY MODEL `m`
            INPUT (`a b` INT NOT NULL COMMENT 'it''s')
            OUTPUT (`c` STRING)
            COMMENT 'new'
            WITH (
              'provider' = 'onnx',
              'path' = 'n.onnx'
            )
            name | type | null | is input
            x | FLOAT | TRUE | TRUE
            y | STRING | TRUE | TRUE
            id | BIGINT | TRUE | FALSE
            p | ARRAY<FLOAT> | TRUE | FALSE
            model name
            clicks
            model name
            m
            CREATE MODEL `default_catalog`.`d`.`m`
            INPUT (`x` FLOAT, `y` STRING)
            OUTPUT (`id` BIGINT, `p` ARRAY<FLOAT>)
            WITH (
              'provider' = 'onnx',
              'path' = 'm.onnx'
            )
            model name
            name | type | null | key | extras | watermark
            one | INT | FALSE
        "#]],
    );
}

#[test]
fn predictions_follow_the_columns_of_their_input() {
    check(
        &format!(
            "{MODEL} CREATE VIEW a AS SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DESCRIPTOR(id, page));
             DESCRIBE a;
             SELECT window_end, MAX(p[1]) FROM TUMBLE(TABLE a, DESCRIPTOR(t), INTERVAL '1' MINUTE)
             GROUP BY window_start, window_end;
             CREATE VIEW b AS SELECT s.id0 FROM TABLE(ML_PREDICT(ARGS => DESCRIPTOR(d, page), MODEL => MODEL m,
               CONFIG => MAP['async', 'true'], INPUT => (SELECT *, 1e0 AS d FROM clicks))) AS s;
             DESCRIBE b;
             SET 'execution.runtime-mode' = 'batch';
             SELECT * FROM ML_PREDICT((SELECT page, COUNT(*) n FROM clicks GROUP BY page), MODEL m,
               DESCRIPTOR(n, page))"
        ),
        expect![[r#"
            name | type | null | key | extras | watermark
            id | INT | TRUE
            page | STRING | TRUE
            t | TIMESTAMP(3) | TRUE
            id0 | BIGINT | TRUE
            p | ARRAY<FLOAT> | TRUE
            job 'query' {"pipeline.max-parallelism": "64"}
              file_source
                convert: flink
                format: json
                path: in.json
                recursive: true
                schema: [{name: id, type: INT}, {name: page, type: STRING}, {name: t, type: TIMESTAMP}]
                split_bytes: 9223372036854775807
              project
              watermark
                column: t
                max_out_of_orderness: 5 s
              project
              call
              project
              window
              project
            name | type | null | key | extras | watermark
            id0 | BIGINT | TRUE
            job 'query' {"pipeline.max-parallelism": "64"}
              file_source
                convert: flink
                format: json
                path: in.json
                recursive: true
                schema: [{name: page, type: STRING}, {name: t, type: TIMESTAMP}]
              project
              watermark
                column: t
                max_out_of_orderness: unbounded
              project
              group_aggregate
              final_rows
              call
              project
        "#]],
    );
}

#[test]
fn mistakes_with_models_have_their_places() {
    check(
        &format!(
            "{MODEL}{MODEL}\
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL n, DESCRIPTOR(id, page));
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DESCRIPTOR(id));
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DESCRIPTOR(page, page));
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DESCRIPTOR(id, pag));
SELECT * FROM ML_PREDICT(TABLE clicks, m, DESCRIPTOR(id, page));
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m);
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DATA => DESCRIPTOR(id, page));
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL m, DESCRIPTOR(id, page), MAP['async']);
SELECT * FROM ML_PREDICT((SELECT page, COUNT(*) c FROM clicks GROUP BY page), MODEL m, DESCRIPTOR(c, page));
CREATE MODEL a INPUT (x INT) OUTPUT (y INT) WITH ('provider' = 'openai');
SELECT * FROM ML_PREDICT(TABLE clicks, MODEL a, DESCRIPTOR(id));
CREATE MODEL b INPUT (x AS 1) OUTPUT (y INT) WITH ('provider' = 'onnx');
CREATE MODEL e WITH ('provider' = 'onnx');
CREATE MODEL f INPUT (x INT) OUTPUT (y INT) WITH ('provider' = 'onnx') AS SELECT 1;
ALTER MODEL m RENAME TO g; DROP MODEL clicks;
CREATE DATABASE d; USE d; {MODEL} USE default_database; DROP DATABASE d;"
        ),
        expect![[r#"
            line 2, column 14: the model 'm' exists already: DROP it first, or write IF NOT EXISTS
            line 3, column 46: there is no model 'n' (did you mean 'm'?)
            line 4, column 60: DESCRIPTOR has 1 columns, and the model 'm' takes 2: x, y
            line 5, column 60: 'page' as the model's input 'x': a value of type STRING does not fit the type FLOAT; write CAST(... AS FLOAT)
            line 6, column 64: there is no column 'pag' (did you mean 'page'?)
            line 7, column 40: expected MODEL, found m
            line 8, column 15: write ML_PREDICT(TABLE name, MODEL name, DESCRIPTOR(column, ...))
            line 9, column 49: ML_PREDICT has no argument DATA; it has INPUT, MODEL, ARGS, CONFIG
            line 10, column 82: expected ',', found ]
            line 11, column 15: the input of ML_PREDICT updates its rows, and only new rows can be scored: aggregate by windows or OVER, or for tables that end SET 'execution.runtime-mode' = 'batch'
            line 12, column 51: a model needs 'provider' = 'onnx', the only provider
            line 14, column 23: INPUT has only names with their types
            line 15, column 16: expected INPUT, found 'WITH'
            line 16, column 72: a query cannot train a model: train it with its library, and export it to ONNX
            line 17, column 1: ALTER MODEL is not supported: DROP the model and CREATE it again
            line 17, column 39: there is no model 'clicks'
            line 19, column 38: the database 'd' still has 'm': drop that first, or write CASCADE
        "#]],
    );
}

#[test]
fn session_holds_a_limited_number_of_models() {
    let script: String =
        (0..101).map(|number| MODEL.replace("MODEL m", &format!("MODEL m{number}"))).collect();
    check(
        &script,
        expect![[r#"
            line 101, column 14: a session has at most 100 models: DROP one first
        "#]],
    );
}
