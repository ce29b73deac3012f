//! The rows of `faker` follow its expressions, and depend neither on parallelism nor on restores.

use std::sync::Arc;

use expect_test::expect;
use weir_connector_api::lookup::{LookupContext, LookupFactory};
use weir_core::random::SplitMix64;
use weir_core::{Settings, SubtaskIndex, Value};
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, lines};
use weir_testkit::{FakeClock, TestSource, read_rows, schema};

use super::providers::{Dice, PROVIDERS};
use super::template::{Template, names};
use super::{FakerLookup, FakerSource};

fn of(expression: &str) -> Value {
    Value::from([("expression", expression.into())])
}

fn with(expression: &str, setting: &'static str, value: &str) -> Value {
    Value::from([("expression", expression.into()), (setting, value.into())])
}

/// Each column is its declaration and its settings.
fn settings(columns: Vec<(&str, Value)>) -> SettingsMap {
    let schema = Value::List(columns.iter().map(|(column, _)| (*column).into()).collect());
    let name = |column: &str| column.split(' ').next().unwrap_or_default().to_owned();
    let fields = Value::Map(columns.into_iter().map(|(column, given)| (name(column), given)).collect());
    SettingsMap::from([("schema".to_owned(), schema), ("fields".to_owned(), fields)])
}

async fn read(mut settings: SettingsMap, rows: i64, parallelism: u32) -> SourceOutput {
    let own = [("rows", Value::Integer(rows)), ("rate", 0.into()), ("start", "2026-03-01T12:00:00Z".into())];
    settings.extend(own.map(|(name, value)| (name.to_owned(), value)));
    assert_eq!(problems(&settings), "");
    let attempts = [(2, 7, 3), (1, 1, 5)];
    let attempts =
        attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    let splits = FakerSource.configured(&settings).enumerate(parallelism).await.expect("splits");
    check(&FakerSource, &settings, splits, None, &attempts).await
}

fn problems(settings: &SettingsMap) -> String {
    let settings = Settings::new("rows", settings);
    FakerSource.describe(&settings);
    settings.finish().iter().map(|problem| format!("{problem}\n")).collect()
}

/// The distinct texts of many draws, at noon on the second day of 1970.
fn texts(expression: &str) -> Vec<String> {
    let (template, mut dice) = (Template::parse(expression).expect("it is valid"), Dice(SplitMix64::new(3)));
    let mut texts: Vec<_> = (0..200).map(|_| template.text(&mut dice, 129_600_000_000)).collect();
    texts.sort();
    texts.dedup();
    texts
}

#[tokio::test]
async fn rows_are_the_same_at_any_parallelism_and_over_restores() {
    let entries = [("key", of("#{letterify '?'}")), ("value", of("#{Bool.bool}")), ("length", 2.into())];
    let settings = settings(vec![
        ("who STRING", with("#{Name.firstName} of #{address.city}", "null_rate", "0.3")),
        ("price DECIMAL(4,1)", of("#{Number.randomDouble '2','1','150'}")),
        ("at TIMESTAMP", of("#{date.past '15','5','SECONDS'}")),
        ("born DATE", of("#{date.birthday}")),
        ("dice ARRAY<INT>", with("#{number.number_between '1','7'}", "length", "3")),
        ("flags MAP<STRING, BOOLEAN>", Value::from(entries)),
        ("bag MAP<STRING, INT>", with("same", "length", "4")),
        (
            "gate ROW<id STRING, opens TIME>",
            Value::from([("id", of("G#{Number.digits '2'}")), ("opens", of("06:30"))]),
        ),
    ]);
    let mut found = Vec::new();
    for parallelism in [1, 3] {
        let output = read(settings.clone(), 40, parallelism).await;
        let mut rows: Vec<String> = output.rows.into_values().flatten().collect();
        rows.sort();
        found.push(rows);
    }
    assert_eq!((&found[0], found[0].len()), (&found[1], 40));
    expect![[r#"
        ,1.1,2026-03-01T11:59:53.143Z,1967-10-01,[4, 2, 1],[{key: t, value: false}],[{key: same, value: 4}],{id: G58, opens: 06:30:00}
        Candice of Hettingerstad,92.7,2026-03-01T11:59:54.355Z,1970-12-28,[5, 6, 1],[{key: p, value: false}, {key: w, value: false}],[{key: same, value: 4}],{id: G77, opens: 06:30:00}
        Lavonne of Cummingsberg,134.2,2026-03-01T11:59:53.534Z,1999-04-25,[5, 6, 2],[{key: t, value: false}, {key: y, value: true}],[{key: same, value: 4}],{id: G18, opens: 06:30:00}"#]]
    .assert_eq(&found[0].chunks(14).map(|rows| &*rows[0]).collect::<Vec<_>>().join("\n"));
}

#[tokio::test]
async fn a_rare_value_that_does_not_fit_is_a_bad_record() {
    let columns = vec![("s STRING", of("a")), ("n TINYINT", of("#{Number.numberBetween '0','129'}"))];
    let output = read(settings(columns), 600, 2).await;
    assert_eq!(output.rows.values().flatten().count() + output.bad.len(), 600);
    assert_eq!(output.bad[0].message, "column 'n': the expression gives '128', which does not fit TINYINT");
}

#[test]
fn expressions_give_all_their_values_and_no_others() {
    for (expression, expected) in [
        ("#{Number.numberBetween '-1','2'}", "-1|0|1"),
        ("#{Number.numberBetween '5','5'}", "5"),
        ("#{Number.randomDouble '1','2','2.2'}", "2.0|2.1|2.2"),
        ("<#{Options.option 'a, b','}')}>", "<a, b>|<}>"),
        (r"#{regexify '(up\ \&|a\.b){1}'}", "a.b|up &"),
        ("#{regexify '^[a-b-]x?$'}", "-|-x|a|ax|b|bx"),
        ("#{regexify '(?:a|b{2,3})[^ -|]'}", "a}|a~|bbb}|bbb~|bb}|bb~"),
        ("#{numerify '?#'}", "?0|?1|?2|?3|?4|?5|?6|?7|?8|?9"),
        ("#{date.past '3','1','MILLISECONDS'}", "1970-01-02 11:59:59.997|1970-01-02 11:59:59.998"),
        ("#{time.future '2','2','HOURS'}", "14:00:00.000"),
        ("#{date.between '2026-01-01 00:00:00','2026-01-01 00:00:00.001'}", "2026-01-01 00:00:00.000"),
    ] {
        assert_eq!(texts(expression).join("|"), expected, "{expression}");
    }
    assert_eq!(texts("#{harry_potter.house}").len(), 4);
    assert_eq!(texts("#{harry_potter.spell}"), texts("#{HarryPotter.spells}"));
    assert!(texts("#{Internet.UUID}").iter().all(|id| id.len() == 36 && id[13..].starts_with("-4")));
}

#[test]
fn words_stand_in_for_unknown_lists_but_not_for_numbers_or_slips() {
    for list in ["#{funnyName.name}", "#{Address.streetSuffix}", "#{GameOfThrones.quote}"] {
        assert!((20..=50).contains(&texts(list).len()), "{list}");
    }
    assert_eq!(texts("#{funny_name.name}"), texts("#{FunnyName.name}"));
    assert_ne!(texts("#{Beer.name}"), texts("#{Cat.name}"));
    for wrong in ["#{Number.negative}", "#{Nmae.firstName}", "#{Adress.city}", "#{beer}"] {
        assert!(Template::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn every_provider_gives_a_text_and_is_on_its_page() {
    let mut dice = Dice(SplitMix64::new(1));
    assert!(PROVIDERS.iter().all(|provider| !provider.text(&mut dice).is_empty()));
    let page = include_str!("../../../../../docs/connectors/faker.md");
    let is_listed = |name: &&str| match name.split_once('.') {
        Some((group, own)) => {
            page.lines().any(|line| line.contains(&format!("`{group}")) && line.contains(own))
        }
        None => page.contains(name),
    };
    assert_eq!(Vec::from_iter(names().filter(|name| !is_listed(name))), Vec::<&str>::new());
}

#[test]
fn expressions_that_cannot_work_are_refused() {
    let found = problems(&settings(vec![
        ("a STRING", of("#{Name.firstNme}")),
        ("b STRING", of("#{GameOfChairs.character '1'}")),
        ("c INT", of("#{Options.option 'one'}")),
        ("d TIMESTAMP", of("#{date.past '15','SECS'}")),
        ("e STRING", of("#{regexify '(a{200}){200}'}")),
        ("f STRING", of("#{regexify '(a'}")),
        ("g STRING", of("#{Name.firstName")),
        ("h STRING NOT NULL", with("x", "null_rate", "0.5")),
        ("i STRING", with("x", "length", "2")),
        ("j ROW<x INT, y INT>", Value::from([("x", of("1"))])),
        ("k ARRAY<ARRAY<INT>>", with("1", "length", "101")),
        ("l INT", Value::Null),
    ]));
    expect![[r#"
        operator 'rows', fields.a.expression: there is no provider 'Name.firstNme'; Options.option takes your own values; did you mean 'Name.firstName'?
        operator 'rows', fields.b.expression: there is no provider 'GameOfChairs.character'; Options.option takes your own values; did you mean 'HarryPotter.character'?
        operator 'rows', fields.c.expression: the expression gives 'one', which does not fit INT
        operator 'rows', fields.d.expression: #{date.past}: expected the arguments '15','SECONDS', or '15','5','SECONDS' for at least 5
        operator 'rows', fields.e.expression: #{regexify}: a text may have 10000 characters
        operator 'rows', fields.f.expression: #{regexify}: the pattern lacks a )
        operator 'rows', fields.g.expression: expected a call like #{Name.firstName} or #{Number.digits '4'}
        operator 'rows', fields.h.null_rate: the column is NOT NULL
        operator 'rows', fields.i.length: unknown field; known here: expression, null_rate
        operator 'rows', fields.j.y.expression: is missing: each column needs an expression, such as #{Name.firstName}
        operator 'rows', fields.k.length: expected a whole number from 0 to 99, found text: "101"
        operator 'rows', fields.l.expression: is missing: each column needs an expression, such as #{Name.firstName}
    "#]].assert_eq(&found);
}

#[tokio::test]
async fn a_key_finds_one_row_that_is_always_the_same() {
    let settings = settings(vec![("id STRING", of("#{Internet.uuid}")), ("n BIGINT", Value::Null)]);
    let (key, clock) = (vec!["n".to_owned()], Arc::new(FakeClock::default()));
    let context = LookupContext { uid: "op".into(), settings, key, subtask: SubtaskIndex(0), clock };
    let table = FakerLookup.open(context).expect("the settings are valid");
    let found = table.find(&read_rows(&schema("n BIGINT"), "7 | 8 | 7")).await.expect("it answers");
    let rows = lines(&found.rows);
    assert_eq!(found.counts, [1, 1, 1]);
    assert!(rows[0] == rows[2] && rows[0][..36] != rows[1][..36] && rows[1].ends_with(",8"), "{rows:?}");
}
