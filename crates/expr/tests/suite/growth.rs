//! No expression makes a value so large that it takes the process down.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, RecordBatch, StringArray};
use weir_expr::Expression;

/// The length of the value for each text that has one, and the messages for the others.
fn lengths(sql: &str, texts: &[&str]) -> (Vec<i64>, Vec<String>) {
    let texts: ArrayRef = Arc::new(StringArray::from(texts.to_vec()));
    let batch = RecordBatch::try_from_iter([("s", texts)]).expect("one column");
    let sql = format!("CAST(octet_length({sql}) AS BIGINT)");
    let results = Expression::compile(&sql, batch.schema_ref()).expect(&sql).evaluate_rows(&batch);
    let messages = results.bad.into_iter().map(|(_, message)| message).collect();
    (results.values.as_primitive::<Int64Type>().values().to_vec(), messages)
}

#[test]
fn row_that_would_grow_too_much_fails_alone() {
    // Its square is 64 MB, which a test without the bound survives.
    let long = "a".repeat(8000);
    for sql in [
        "replace(s, 'a', s)",
        "regexp_replace(s, 'a', s, 'g')",
        "array_to_string(string_to_array(s, 'a'), s)",
        "array_to_string(array_replace_all(string_to_array(s, 'a'), '', s), '')",
        "sql_replace(s, 'a', s)",
        "sql_regexp_replace(s, 'a', s)",
        "sql_array_join(string_to_array(s, 'a'), s, '')",
    ] {
        let (lengths, messages) = lengths(sql, &["aa", &long, "aaa"]);
        assert_eq!((lengths.len(), messages.len()), (2, 1), "{sql}");
        assert!(messages[0].contains("more than 32 MiB larger"), "{sql}: {messages:?}");
    }
}

#[test]
fn groups_of_a_replacement_and_doubling_count_too() {
    let long = "a".repeat(1 << 20);
    let hex = (0..7).fold("s".to_owned(), |inner, _| format!("encode({inner}, 'hex')"));
    let nested = format!("regexp_match(s, '{}.*{}')[1]", "(".repeat(40), ")".repeat(40));
    for sql in [format!("regexp_replace(s, '(.*)', '{}')", r"\1".repeat(40)), hex, nested] {
        assert!(lengths(&sql, &[&long[..900_000]]).1.concat().contains("more than 32 MiB larger"), "{sql}");
    }
}

#[test]
fn long_text_with_few_places_to_replace_is_fine() {
    let (long, new) = ("a".repeat(1 << 20) + "b", "c".repeat(100));
    for function in ["replace", "regexp_replace", "sql_replace"] {
        let expected = (vec![(1 << 20) + 100], Vec::new());
        assert_eq!(lengths(&format!("{function}(s, 'b', '{new}')"), &[&long]), expected, "{function}");
    }
}

#[test]
fn calls_of_one_expression_count_together() {
    let text = "a".repeat(4500);
    for function in ["replace", "sql_replace"] {
        let call = format!("{function}(s, 'a', s)");
        assert_eq!(lengths(&call, &[&text, &text]).0, [4500 * 4500; 2]);
        assert_eq!(lengths(&format!("concat({call}, {call})"), &[&text]).1.len(), 1, "{function}");
    }
}
