//! The rows of `datagen` follow its settings, and depend neither on parallelism nor on restores.

use weir_core::{Settings, Value};
use weir_testkit::TestSource;
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, check};

use super::DatagenSource;

fn settings(fields: Value) -> SettingsMap {
    let schema = ["id INT", "n TINYINT", "d DECIMAL(4,2)", "s STRING", "t TIMESTAMP"].map(Value::from);
    let all = [
        ("schema", Value::List(schema.into())),
        ("fields", fields),
        ("rate", 0.into()),
        ("start", "2026-01-01T00:00:00Z".into()),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[tokio::test]
async fn rows_are_the_same_at_any_parallelism_and_over_restores() {
    let settings = settings(Value::from([
        ("id", Value::from([("kind", "sequence".into()), ("start", 101.into()), ("end", 160.into())])),
        ("n", Value::from([("min", (-1).into()), ("max", 1.into())])),
        ("s", Value::from([("length", 3.into()), ("null_rate", "0.3".into())])),
    ]));
    let attempts = [(2, 7, 3), (1, 1, 5)].map(|(parallelism, batch_rows, events)| ReadAttempt {
        parallelism,
        batch_rows,
        events,
    });
    let mut found = Vec::new();
    for parallelism in [1, 3] {
        let splits = DatagenSource.configured(&settings).enumerate(parallelism).await.expect("splits");
        let output = check(&DatagenSource, &settings, splits, None, &attempts).await;
        let mut rows: Vec<String> = output.rows.into_values().flatten().collect();
        rows.sort();
        found.push(rows);
    }
    assert_eq!(found[0], found[1]);
    assert_eq!(found[0].len(), 60);
    expect_test::expect![[r#"
        101,0,15.25,b8d,2026-01-01T00:00:00Z
        111,-1,21.03,,2026-01-01T00:00:00.001Z
        121,-1,67.90,,2026-01-01T00:00:00.002Z
        131,-1,71.37,a5b,2026-01-01T00:00:00.003Z
        141,0,66.87,6fe,2026-01-01T00:00:00.004Z
        151,0,66.88,,2026-01-01T00:00:00.005Z"#]]
    .assert_eq(&found[0].chunks(10).map(|rows| &*rows[0]).collect::<Vec<_>>().join("\n"));
}

#[test]
fn settings_that_do_not_fit_their_column_are_refused() {
    let fields = settings(Value::from([
        ("id", Value::from([("kind", "sequence".into()), ("start", 1.into())])),
        ("n", Value::from([("max", 300.into())])),
        ("s", Value::from([("min", 1.into())])),
        ("tt", Value::from([("max_past", "1 s".into())])),
    ]));
    let settings = Settings::new("rows", &fields);
    DatagenSource.describe(&settings);
    let problems: String = settings.finish().iter().map(|problem| format!("{problem}\n")).collect();
    expect_test::expect![[r#"
        operator 'rows', fields.tt: there is no column 'tt'; did you mean 't'?
        operator 'rows', fields.id.end: a sequence needs a 'start', and an 'end' that is not below it
        operator 'rows', fields.n.max: expected a whole number from -128 to 127, found a whole number: 300
        operator 'rows', fields.s.min: unknown field; known here: kind, length, null_rate, var_len; did you mean 'kind'?
    "#]].assert_eq(&problems);
}
