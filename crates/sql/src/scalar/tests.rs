//! Expressions from their text to their values: each case of the files in `tests/` is parsed, lowered,
//! compiled and evaluated. A case is `expression => type => value`, or `expression => ! a part of the
//! refusal`.

use std::sync::{Arc, OnceLock};

use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_schema::Schema;
use sqlparser::ast::Expr;
use sqlparser::tokenizer::Token;
use weir_expr::Expression;

use super::*;
use crate::syntax;

/// The columns, each with the value of the row that a case is about. The row before it has only nulls, and
/// the row before that is sliced off.
const COLUMNS: [(&str, &str); 12] = [
    ("i", "7"),
    ("b", "CAST(1000498 AS BIGINT)"),
    ("d", "CAST(215.46 AS DECIMAL(12, 2))"),
    ("f", "2.5E0"),
    ("s", "'Stone Books'"),
    ("u", "'Über 日本'"),
    ("n", "CAST(NULL AS INT)"),
    ("t", "TIMESTAMP '2025-03-27 17:38:31.181'"),
    ("z", "TO_TIMESTAMP_LTZ(1743296400123, 3)"),
    ("a", "ARRAY[3, 1, NULL, 3]"),
    ("m", "MAP['x', 1, 'y', 2]"),
    ("r", "CAST(ROW(1.5, ARRAY['p', 'q']) AS ROW<lat DOUBLE, `the tags` ARRAY<STRING>>)"),
];

struct Columns(Vec<Column>);

impl Scope for Columns {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        let names = match expr {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(names) => names,
            _ => return Ok(None),
        };
        let column = self.0.iter().find(|column| column.name == names[0].value);
        column.map(|column| names[1..].iter().try_fold(Scalar::column(column), field)).transpose()
    }

    fn time_zone(&self) -> &str {
        "Europe/Berlin"
    }
}

fn parsed(text: &str) -> Result<Expr> {
    let mut parser = syntax::parser(syntax::tokenize(text)?);
    let mut expr = parser.parse_expr()?;
    weir_expr::end_escapes(&mut expr);
    parser.expect_token(&Token::EOF)?;
    Ok(expr)
}

fn lowered(text: &str) -> Result<Scalar> {
    lower(&parsed(text)?, &mut Columns(table().0.clone()))
}

fn rows(count: usize) -> RecordBatch {
    let options = RecordBatchOptions::new().with_row_count(Some(count));
    RecordBatch::try_new_with_options(Arc::new(Schema::empty()), vec![], &options).unwrap()
}

fn table() -> &'static (Vec<Column>, RecordBatch) {
    static TABLE: OnceLock<(Vec<Column>, RecordBatch)> = OnceLock::new();
    TABLE.get_or_init(|| {
        let picks: ArrayRef = Arc::new(arrow_array::BooleanArray::from(vec![true, false, true]));
        let picks = RecordBatch::try_from_iter([("pick", picks)]).unwrap();
        let (mut columns, mut arrays) = (Vec::new(), Vec::new());
        for (name, text) in COLUMNS {
            let value = lower(&parsed(text).unwrap(), &mut Columns(Vec::new())).unwrap();
            let sql_type = value.sql_type.clone();
            let picked = Scalar::template("CASE WHEN pick THEN {} END", &[&value], sql_type.clone(), true);
            arrays.push((name, evaluate(&picked, &picks).unwrap().slice(1, 2), true));
            columns.push(Column { name: name.to_owned(), sql_type, is_nullable: true });
        }
        (columns, RecordBatch::try_from_iter_with_nullable(arrays).unwrap())
    })
}

fn evaluate(scalar: &Scalar, batch: &RecordBatch) -> std::result::Result<ArrayRef, String> {
    let text = scalar.text();
    let expression =
        Expression::compile(&text, &batch.schema()).map_err(|error| format!("{text}: {error}"))?;
    let values = expression.evaluate(batch).map_err(|error| error.to_string())?;
    if *values.data_type() != scalar.sql_type.arrow() || *expression.data_type() != scalar.sql_type.arrow() {
        return Err(format!("{text} has the column type {}", values.data_type()));
    }
    if values.null_count() > 0 && !(scalar.is_nullable && expression.typed().nullable) {
        return Err(format!("{text} is said never to be null"));
    }
    Ok(values)
}

fn shown(values: &ArrayRef, row: usize) -> String {
    let options = FormatOptions::new().with_null("NULL").with_timestamp_tz_format(Some("%F %T%.f"));
    ArrayFormatter::try_new(values, &options).unwrap().value(row).to_string()
}

fn outcome(scalar: Result<Scalar>, batch: &RecordBatch) -> String {
    let value = scalar.map_err(|problem| problem.to_string()).and_then(|scalar| {
        Ok(format!("{} => {}", scalar.sql_type, shown(&evaluate(&scalar, batch)?, batch.num_rows() - 1)))
    });
    value.unwrap_or_else(|error| format!("! {error}"))
}

fn check(cases: &str) {
    let mut wrong = Vec::new();
    for case in cases.lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let (text, expected) = case.split_once(" => ").unwrap();
        let found = outcome(lowered(text), &table().1);
        let is_right = match expected.strip_prefix("! ") {
            Some(part) => found.starts_with('!') && found.contains(part),
            None => found.trim_end() == expected.trim_end_matches(" ''"),
        };
        if !is_right {
            wrong.push(format!("{case}\n    found {found}"));
        }
    }
    assert!(wrong.is_empty(), "{} cases are wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn operators_have_the_types_and_values_of_flink() {
    check(include_str!("tests/operators.txt"));
}

#[test]
fn casts_give_what_flink_gives() {
    check(include_str!("tests/casts.txt"));
}

#[test]
fn functions_of_numbers_and_texts_give_what_flink_gives() {
    check(include_str!("tests/functions.txt"));
}

#[test]
fn formats_encodings_and_seeds_are_those_of_java() {
    check(include_str!("tests/java.txt"));
}

#[test]
fn bitmaps_variants_and_objects_are_made_and_read() {
    check(include_str!("tests/special.txt"));
}

#[test]
fn a_constant_seed_gives_the_sequence_of_java() {
    struct Counted;
    impl Scope for Counted {
        fn resolve(&mut self, _expr: &Expr) -> Result<Option<Scalar>> {
            Ok(None)
        }
        fn time_zone(&self) -> &str {
            "UTC"
        }
        fn row_counter(&self) -> Option<Scalar> {
            Some(Scalar::column(&Column {
                name: "n".to_owned(),
                sql_type: SqlType::BigInt,
                is_nullable: false,
            }))
        }
    }
    let counts: ArrayRef = Arc::new(arrow_array::Int64Array::from(vec![0, 1, 2, 1000]));
    let batch = RecordBatch::try_from_iter([("n", counts)]).unwrap();
    for (text, expected) in [
        ("RAND(42)", "0.7275636800328681 0.6832234717598454 0.30871945533265976 0.5737661025509039"),
        ("RAND_INTEGER(42, 10)", "0 3 8 6"),
        ("RAND_INTEGER(-3, 64)", "17 62 22 34"),
    ] {
        let values = evaluate(&lower(&parsed(text).unwrap(), &mut Counted).unwrap(), &batch).unwrap();
        assert_eq!((0..4).map(|row| shown(&values, row)).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn times_are_read_in_the_zone_of_the_session() {
    check(include_str!("tests/times.txt"));
}

#[test]
fn arrays_maps_rows_and_json_are_made_and_read() {
    check(include_str!("tests/nested.txt"));
}

#[test]
fn each_part_of_a_nested_value_is_cast_as_it_is_alone() {
    check(include_str!("tests/parts.txt"));
}

#[test]
fn json_paths_filter_slice_and_descend() {
    check(include_str!("tests/paths.txt"));
}

#[test]
fn patterns_may_be_computed_and_may_name_zones() {
    check(include_str!("tests/patterns.txt"));
}

#[test]
fn texts_numbers_and_intervals_become_each_other() {
    check(include_str!("tests/conversions.txt"));
}

#[test]
fn each_row_has_its_own_path_and_pattern() {
    let texts = ["d", "y", "M", "d"].map(Some).into_iter().chain([None]);
    let texts: ArrayRef = Arc::new(arrow_array::StringArray::from_iter(texts));
    let batch = RecordBatch::try_from_iter([("s", texts)]).unwrap();
    for text in [
        r#"JSON_VALUE('{"y": 2025, "M": 3, "d": 27}', '$.' || s)"#,
        "DATE_FORMAT(DATE '2025-03-27', s)",
        "DATE_FORMAT(TO_DATE(DATE_FORMAT(DATE '2025-03-27', s), s), s)",
    ] {
        let values = evaluate(&lowered(text).unwrap(), &batch).unwrap();
        let values = Vec::from_iter((0..values.len()).map(|row| shown(&values, row)));
        assert_eq!(values, ["27", "2025", "3", "27", "NULL"], "{text}");
    }
}

#[test]
fn a_formatted_time_is_reused_only_within_its_unit() {
    let micros =
        [Some(59_999_999), Some(0), None, Some(60_000_000), Some(-1), Some(-60_000_000), Some(-60_000_001)];
    let times = arrow_array::TimestampMicrosecondArray::from(micros.to_vec()).with_timezone("UTC");
    let batch = RecordBatch::try_from_iter([("t", Arc::new(times) as ArrayRef)]).unwrap();
    let texts = evaluate(&lowered("DATE_FORMAT(t, 'dd HH:mm')").unwrap(), &batch).unwrap();
    let texts: Vec<_> = (0..texts.len()).map(|row| shown(&texts, row)).collect();
    assert_eq!(texts, ["01 00:00", "01 00:00", "NULL", "01 00:01", "31 23:59", "31 23:59", "31 23:58"]);
}

#[test]
fn long_chains_stay_flat() {
    let conditions: Vec<_> = (0..900).map(|number| format!("i = {number}")).collect();
    assert_eq!(outcome(lowered(&conditions.join(" OR ")), &table().1), "BOOLEAN => true");
}

#[test]
fn a_deep_expression_runs_on_the_stack_of_an_ordinary_thread() {
    assert_eq!(outcome(lowered(&["d"; 90].join(" - ")), &table().1), "DECIMAL(38, 2) => -18960.48");
}

#[test]
fn aggregates_are_expressions_over_their_parts() {
    // The answers are the parts over the values 1, 2 and 4, in the order in which they are asked for.
    for (name, argument, answers, expected) in [
        ("COUNT", "1", "3", "count(*): BIGINT => 3"),
        ("SUM", "i", "7", "sum(\"i\"): INT => 7"),
        ("SUM", "d", "7", "sum(\"d\"): DECIMAL(38, 2) => 7.00"),
        ("AVG", "i", "7 3", "sum(\"i\") count(\"i\"): INT => 2"),
        ("AVG", "i", "NULL 0", "sum(\"i\") count(\"i\"): INT => NULL"),
        ("AVG", "d", "8 3", "sum(\"d\") count(\"d\"): DECIMAL(38, 6) => 2.666667"),
        ("AVG", "f", "7 2", "sum(\"f\") count(\"f\"): DOUBLE => 3.5"),
        ("VAR_POP", "f", "21 0 0 0 7 0 0 3", "DOUBLE => 1.5555555555555556"),
        ("STDDEV_SAMP", "f", "21 0 0 0 7 0 0 3", "DOUBLE => 1.5275252316519468"),
        ("VAR_SAMP", "f", "1 0 0 0 1 0 0 1", "DOUBLE => NULL"),
        ("STDDEV_POP", "d", "21 0 0 0 7 0 0 3", "DECIMAL(38, 6) => 1.247219"),
        ("$SUM0", "d", "NULL", "DECIMAL(38, 2) => 0.00"),
        ("last_value", "s", "NULL", "last(\"s\"): STRING => NULL"),
        ("SUM", "s", "", "SUM takes a number, not STRING"),
    ] {
        let (mut asked, mut answers) = (Vec::new(), answers.split(' '));
        let result = aggregate(name, false, vec![lowered(argument).unwrap()], &mut |part| {
            asked.push(format!(
                "{}({})",
                part.function,
                part.argument.map_or("*".to_owned(), |of| of.text())
            ));
            cast(lowered(answers.next().unwrap()).unwrap(), &part.sql_type, "UTC").unwrap().or_null()
        });
        let found = format!("{}: {}", asked.join(" "), outcome(result, &rows(1)));
        assert!(found.ends_with(expected), "{name}({argument}): {found}");
    }
}

#[test]
fn variance_fails_if_rounding_hides_the_spread_of_its_values() {
    let variance = |argument: &str, values: &[i64]| {
        let result = aggregate("VAR_POP", false, vec![lowered(argument).unwrap()], &mut |part| {
            let of_row = part.argument.unwrap().text();
            let term = |value: &i64| match part.function {
                "count" => "1".to_owned(),
                _ => of_row.replace("\"b\"", &format!("CAST({value} AS BIGINT)")),
            };
            let sum = Vec::from_iter(values.iter().map(term)).join(" + ");
            write::fill(&format!("({sum})"), &[], part.sql_type)
        });
        outcome(result, &rows(1))
    };
    let nanos = [0, 10, 20, 30, 40].map(|after| 1_772_438_400_000_000_000 + after);
    let exact_max = (1 << 53) - 1;
    for (argument, values, expected) in [
        ("b", &nanos[..], "subtract a constant"),
        ("b - 1772438400000000000", &nanos[..], "BIGINT => 200"),
        ("b", &nanos[..1], "BIGINT => 0"),
        ("b", &[nanos[0], nanos[0] + (1 << 21)][..], "BIGINT => 1099511627776"),
        ("b", &[exact_max - 20, exact_max][..], "BIGINT => 100"),
        ("b", &[-exact_max, -exact_max - 2][..], "subtract a constant"),
        ("CAST(b AS DOUBLE)", &nanos[..], "DOUBLE => 0.0"),
    ] {
        let found = variance(argument, values);
        assert!(found.contains(expected), "{argument} of {values:?}: {found}");
    }
}

#[test]
fn single_value_of_several_rows_fails() {
    // The column `i`, which is 7, stands for the value and for the number of rows.
    let mut part = |part: AggregatePart| cast(lowered("i").unwrap(), &part.sql_type, "UTC").unwrap();
    let result = aggregate("SINGLE_VALUE", false, vec![lowered("i").unwrap()], &mut part);
    let found = outcome(result, &table().1.slice(1, 1));
    assert!(found.contains("SINGLE_VALUE has more than one row"), "{found}");
}

#[test]
fn running_variance_of_exact_numbers_rounds_at_each_step() {
    // The answers are the sum of the squares, the sum and the count. Only decimals have no pieces of sums.
    for (name, argument, answers, expected) in [
        // 0.01, 0.01 and 0.02: this is the root of 0.000034; that of the exact variance is 0.005774.
        ("STDDEV_SAMP", "d", "0.0006 0.04 3", "DECIMAL(38, 6) => 0.005831"),
        ("VAR_POP", "d", "21 7 3", "DECIMAL(38, 6) => 1.555556"),
        ("VAR_POP", "d * 0.000001", "21 7 3", "DECIMAL(38, 8) => 1.55555600"),
        ("VAR_SAMP", "d * 0.000001", "21 7 3", "DECIMAL(38, 8) => 2.33333350"),
        ("STDDEV", "d", "4 2 1", "DECIMAL(38, 6) => NULL"),
        ("STDDEV_POP", "d", "NULL NULL 0", "DECIMAL(38, 6) => NULL"),
        ("STDDEV_POP", "d", "0.000002 0.003 3", "DECIMAL(38, 6) => 0.000000"),
        // 1 and 2: 5 - 9 / 2 is 1.
        ("VAR_SAMP", "i", "5 0 0 0 3 0 0 2", "INT => 1"),
        ("VAR_SAMP", "f", "5 0 0 0 3 0 0 2", "DOUBLE => 0.5"),
        // The squares of 1E16 and -1E16 fit no decimal.
        (
            "STDDEV_POP",
            "CAST(d AS DECIMAL(20, 0))",
            "2E32 0 0 0 0 0 0 2",
            "DECIMAL(38, 6) => 10000000000000000.000000",
        ),
    ] {
        let mut answers = answers.split(' ');
        let result = running_aggregate(name, false, vec![lowered(argument).unwrap()], &mut |part| {
            cast(lowered(answers.next().unwrap()).unwrap(), &part.sql_type, "UTC").unwrap().or_null()
        });
        assert_eq!(outcome(result, &rows(1)), expected, "{name}({argument})");
    }
}

#[test]
fn aggregates_that_keep_all_values_are_functions_of_their_array() {
    let members = "ARRAY[ROW('b', '1'), ROW('a', NULL), ROW('a b', '[]')]";
    for (name, arguments, values, expected) in [
        ("COLLECT", "i", "ARRAY[3, 1, 3]", "MULTISET<INT> => [{key: 1, value: 1}, {key: 3, value: 2}]"),
        ("COLLECT", "s", "NULL", "MULTISET<STRING> => []"),
        ("PERCENTILE", "i 0.5", "ARRAY[4, 1, 2, 9]", "DOUBLE => 3.0"),
        ("PERCENTILE", "d ARRAY[1,0,0.25]", "ARRAY[4, 1, 2]", "ARRAY<DOUBLE> => [4.0, 1.0, 1.5]"),
        ("PERCENTILE", "i 0.5", "NULL", "DOUBLE => NULL"),
        ("PERCENTILE", "i 1.5", "NULL", "is from 0 to 1, not 1.5"),
        ("JSON_ARRAYAGG", "'ABSENT' i", "ARRAY['2', '1']", "STRING => [2,1]"),
        ("JSON_ARRAYAGG", "'ABSENT' i", "NULL", "STRING => []"),
        ("JSON_OBJECTAGG", "'ABSENT' s i", members, r#"STRING => {"a b":[],"b":1}"#),
        ("JSON_OBJECTAGG", "'NULL' s i", "ARRAY[ROW('b', '1'), ROW('b', '2')]", "the key 'b' twice"),
    ] {
        let arguments = arguments.split(' ').map(|argument| lowered(argument).unwrap()).collect();
        let mut part = |part: AggregatePart| cast(lowered(values).unwrap(), &part.sql_type, "UTC").unwrap();
        let found = outcome(aggregate(name, false, arguments, &mut part), &rows(1));
        assert!(found.contains(expected), "{name} of {values}: {found}");
    }
}

#[test]
fn several_values_are_counted_as_one() {
    let mut counted = None;
    let arguments = vec![lowered("i").unwrap(), lowered("s").unwrap()];
    aggregate("COUNT", true, arguments, &mut |part| counted.insert(part.argument.unwrap()).clone()).unwrap();
    let keys = evaluate(&counted.unwrap(), &table().1).unwrap();
    assert!(keys.is_null(0) && keys.is_valid(1));
}

#[test]
fn an_insert_widens_but_does_not_narrow() {
    for (value, to, fits) in [
        ("i", "BIGINT", true),
        ("b", "INT", false),
        ("f", "DECIMAL(3, 1)", true),
        ("d", "BIGINT", false),
        ("i", "STRING", false),
        ("z", "TIMESTAMP(3)", true),
        ("a", "ARRAY<DOUBLE>", true),
        ("NULL", "MAP<STRING, ARRAY<ROW<a TIME>>>", true),
    ] {
        let to = spelling::named_type(to).unwrap();
        assert_eq!(weir_core::data_type::parse(&to.graph_name()), Ok(to.arrow()));
        let found = outcome(assign(lowered(value).unwrap(), &to, "UTC"), &table().1);
        assert_eq!(!found.starts_with('!'), fits, "{found}");
    }
}

#[test]
fn constant_intervals_are_known_by_their_length() {
    for (text, expected) in [
        ("INTERVAL '1.5' SECOND", Some(1_500_000)),
        ("-(2 * INTERVAL '1' MINUTE + INTERVAL '1' SECONDS)", Some(-121_000_000)),
        ("INTERVAL '1' MONTH", None),
        ("i * INTERVAL '1' DAY", None),
        ("5", None),
    ] {
        assert_eq!(interval_us(&parsed(text).unwrap()), Ok(expected), "{text}");
    }
}

#[test]
fn a_function_that_is_added_under_a_name_of_scripts_is_refused_or_called() {
    struct Added(Functions);
    impl Scope for Added {
        fn resolve(&mut self, _expr: &Expr) -> Result<Option<Scalar>> {
            Ok(None)
        }
        fn time_zone(&self) -> &str {
            "UTC"
        }
        fn functions(&self) -> &Functions {
            &self.0
        }
    }
    // A program may have added a function before scripts got one of that name.
    let is_hidden = |name: &&str| {
        let function = weir_expr::Function::new(name, &[], "INT", |_| Err(String::new())).expect("a type");
        Functions::default().with(function).is_ok_and(|functions| {
            let call = parsed(&format!("{name}()")).and_then(|call| lower(&call, &mut Added(functions)));
            !call.is_ok_and(|call| call.text() == format!("{}()", name.to_lowercase()))
        })
    };
    assert_eq!(Vec::from_iter(function_names().into_iter().filter(is_hidden)), Vec::<&str>::new());
}

#[test]
fn every_function_is_on_its_page() {
    let page = include_str!("../../../../docs/sql/functions.md");
    let words: BTreeSet<_> =
        page.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '$').collect();
    let missing: Vec<_> = function_names().into_iter().filter(|name| !words.contains(name)).collect();
    assert_eq!(missing, Vec::<&str>::new());
}
