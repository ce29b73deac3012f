//! Every pair of types in every construct that casts its operands to one type. The table has what PostgreSQL
//! and Flink return. Each operand is used once as a column and once as a constant.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch, RecordBatchOptions};
use arrow_schema::{Schema, SchemaRef};
use weir_expr::{Expression, select_item};

/// The operands, by name.
const OPERANDS: [(&str, &str); 27] = [
    ("int2", "CAST(2 AS INT)"),
    ("int3", "CAST(3 AS INT)"),
    ("big2", "CAST(2 AS BIGINT)"),
    ("big53", "CAST(9007199254740993 AS BIGINT)"),
    ("big63", "CAST(9223372036854775807 AS BIGINT)"),
    ("float2", "CAST(2 AS FLOAT)"),
    ("float01", "CAST('0.1' AS FLOAT)"),
    ("float24", "CAST(16777216 AS FLOAT)"),
    ("int24", "CAST(16777217 AS INT)"),
    ("d2", "CAST(2 AS DOUBLE)"),
    ("d01", "CAST('0.1' AS DOUBLE)"),
    ("d01more", "CAST('0.10000000000000002' AS DOUBLE)"),
    ("d15", "CAST('1e15' AS DOUBLE)"),
    ("d300", "CAST('1e300' AS DOUBLE)"),
    ("nan", "CAST('NaN' AS DOUBLE)"),
    ("inf", "CAST('Infinity' AS DOUBLE)"),
    ("zero", "CAST('0' AS DOUBLE)"),
    ("minus0", "CAST('-0.0' AS DOUBLE)"),
    ("dec2", "CAST(2 AS DECIMAL(12,2))"),
    ("dec01", "CAST(0.1 AS DECIMAL(12,2))"),
    ("wide2", "CAST(2 AS DECIMAL(38,30))"),
    ("text2", "'2'"),
    ("text200", "'2.00'"),
    ("noon", "TIMESTAMP '2300-01-01 12:00:00'"),
    ("night", "TIMESTAMP '2300-01-01 00:00:00'"),
    ("day", "DATE '2300-01-01'"),
    ("nothing", "NULL"),
];

/// Left, right, how left compares to right, and the type of both combined (`-`: there is none).
const PAIRS: [(&str, &str, char, &str); 43] = [
    ("int2", "int2", '=', "INT"),
    ("int2", "big2", '=', "BIGINT"),
    ("int3", "big2", '>', "BIGINT"),
    ("int2", "float2", '=', "DOUBLE"),
    // A FLOAT cannot tell 16777217 from 16777216; as DOUBLEs they differ.
    ("int24", "float24", '>', "DOUBLE"),
    ("int2", "d2", '=', "DOUBLE"),
    ("int2", "dec2", '=', "DECIMAL(12,2)"),
    ("int3", "dec2", '>', "DECIMAL(12,2)"),
    ("int3", "wide2", '>', "DECIMAL(38,28)"),
    ("int2", "text2", '=', "-"),
    ("big2", "float2", '=', "DOUBLE"),
    // A DOUBLE cannot tell 2^53 + 1 from 2^53: approximate and exact numbers are compared as approximate
    // ones.
    ("big53", "CAST(9007199254740992 AS DOUBLE)", '=', "DOUBLE"),
    ("big2", "dec2", '=', "DECIMAL(22,2)"),
    ("big63", "wide2", '>', "DECIMAL(38,18)"),
    ("big63", "dec2", '>', "DECIMAL(22,2)"),
    ("big63", "9223372036854775808", '<', "DECIMAL(20,0)"),
    ("float01", "d01", '>', "DOUBLE"),
    ("float01", "0.1", '>', "DOUBLE"),
    ("float01", "dec01", '>', "DOUBLE"),
    ("float2", "dec2", '=', "DOUBLE"),
    ("d01", "0.1", '=', "DOUBLE"),
    ("d01", "dec01", '=', "DOUBLE"),
    ("d01more", "0.1", '>', "DOUBLE"),
    ("d01more", "dec01", '>', "DOUBLE"),
    ("d01more", "0.10000000000000002", '=', "DOUBLE"),
    ("d15", "0.5", '>', "DOUBLE"),
    ("d15", "1000000000000000.0", '=', "DOUBLE"),
    ("d300", "dec2", '>', "DOUBLE"),
    ("nan", "0.5", '>', "DOUBLE"),
    ("nan", "dec2", '>', "DOUBLE"),
    ("inf", "0.5", '>', "DOUBLE"),
    ("inf", "big63", '>', "DOUBLE"),
    ("minus0", "0", '=', "DOUBLE"),
    ("minus0", "0.0", '=', "DOUBLE"),
    ("minus0", "zero", '=', "DOUBLE"),
    ("zero", "minus0", '=', "DOUBLE"),
    ("dec2", "wide2", '=', "DECIMAL(38,28)"),
    ("dec2", "2.000", '=', "DECIMAL(13,3)"),
    ("dec2", "text200", '=', "-"),
    ("dec01", "'0.104'", '<', "-"),
    ("d2", "text200", '=', "-"),
    ("noon", "day", '>', "TIMESTAMP(6)"),
    ("night", "day", '=', "TIMESTAMP(6)"),
];

/// One row with all operands.
fn operands() -> RecordBatch {
    let none: SchemaRef = Arc::new(Schema::empty());
    let row = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(none.clone(), vec![], &row).expect("one row");
    let columns = OPERANDS.iter().filter(|(name, _)| *name != "nothing").map(|(name, value)| {
        let items = select_item(&format!("{value} AS {name}"), &none).expect("an operand");
        (*name, items[0].expression.evaluate(&row).expect("a value"), true)
    });
    RecordBatch::try_from_iter_with_nullable(columns).expect("columns")
}

fn evaluate(sql: &str, batch: &RecordBatch) -> Result<(String, Arc<dyn Array>), String> {
    let expression = Expression::compile(sql, &batch.schema()).map_err(|error| format!("{sql}: {error}"))?;
    let values = expression.evaluate(batch).map_err(|error| format!("{sql}: {error}"))?;
    Ok((weir_core::data_type::name(expression.data_type()), values))
}

/// An operand as a column, and as a constant.
fn forms(operand: &'static str) -> Vec<&'static str> {
    let constant = OPERANDS.iter().find(|(name, _)| *name == operand).map(|(_, value)| *value);
    std::iter::once(operand).chain(constant).collect()
}

#[test]
fn each_pair_compares_alike_in_each_construct() {
    let batch = operands();
    let mut wrong = Vec::new();
    for (left, right, order, _) in PAIRS {
        for (a, b) in forms(left).into_iter().flat_map(|a| forms(right).into_iter().map(move |b| (a, b))) {
            let (less, equal, greater) = (order == '<', order == '=', order == '>');
            for (sql, expected) in [
                (format!("{a} = {b}"), equal),
                (format!("{b} = {a}"), equal),
                (format!("{a} <> {b}"), !equal),
                (format!("{a} < {b}"), less),
                (format!("{a} <= {b}"), !greater),
                (format!("{a} > {b}"), greater),
                (format!("{a} >= {b}"), !less),
                (format!("{b} > {a}"), less),
                (format!("{a} IS DISTINCT FROM {b}"), !equal),
                (format!("{a} IS NOT DISTINCT FROM {b}"), equal),
                (format!("{a} IN ({b})"), equal),
                (format!("{a} IN ({b}, {b})"), equal),
                (format!("({a} IN ({b}, NULL)) IS NOT NULL"), equal),
                (format!("{a} NOT IN ({b})"), !equal),
                (format!("{a} BETWEEN {b} AND {b}"), equal),
                (format!("{a} NOT BETWEEN {b} AND {b}"), !equal),
                (format!("CASE {a} WHEN {b} THEN TRUE ELSE FALSE END"), equal),
                (format!("NULLIF({a}, {b}) IS NULL"), equal),
                (format!("NULLIF({b}, {a}) IS NULL"), equal),
            ] {
                match evaluate(&sql, &batch) {
                    Ok((_, value))
                        if value.as_boolean().is_valid(0) && value.as_boolean().value(0) == expected => {}
                    Ok((_, value)) => {
                        wrong.push(format!("{sql} is {:?}, not {expected}", value.as_boolean()))
                    }
                    Err(error) => wrong.push(error),
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn each_pair_is_united_to_one_type_that_keeps_the_values() {
    let batch = operands();
    let mut wrong = Vec::new();
    for (left, right, order, united) in PAIRS {
        if united == "-" {
            continue;
        }
        for (a, b) in forms(left).into_iter().flat_map(|a| forms(right).into_iter().map(move |b| (a, b))) {
            let (least, greatest) = if order == '>' { (b, a) } else { (a, b) };
            for (sql, same) in [
                (format!("COALESCE({a}, {b})"), a),
                (format!("COALESCE({b}, {a})"), b),
                (format!("CASE WHEN int2 = 2 THEN {a} ELSE {b} END"), a),
                (format!("CASE WHEN int2 = 3 THEN {a} ELSE {b} END"), b),
                (format!("greatest({a}, {b})"), greatest),
                (format!("least({a}, {b})"), least),
                (format!("[{a}, {b}][1]"), a),
                (format!("nvl({a}, {b})"), a),
                (format!("nvl2(int2, {a}, {b})"), a),
            ] {
                match evaluate(&sql, &batch) {
                    Ok((data_type, _)) if data_type != united => {
                        wrong.push(format!("{sql} is {data_type}, not {united}"))
                    }
                    Ok(_) => match evaluate(&format!("{sql} = {same}"), &batch) {
                        Ok((_, value)) if value.as_boolean().value(0) => {}
                        Ok(_) => wrong.push(format!("{sql} is not {same}")),
                        Err(error) => wrong.push(error),
                    },
                    Err(error) => wrong.push(error),
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn nullif_gives_its_first_argument_untouched() {
    let batch = operands();
    for (sql, expected) in [
        ("NULLIF(big53, d2)", "BIGINT"),
        ("NULLIF(dec2, d01)", "DECIMAL(12,2)"),
        ("NULLIF(int3, big2)", "INT"),
        ("NULLIF(d01, 0.5)", "DOUBLE"),
    ] {
        let (data_type, value) = evaluate(sql, &batch).expect("evaluates");
        assert_eq!(data_type, expected, "{sql}");
        let column = sql.trim_start_matches("NULLIF(").split(',').next().expect("an argument");
        assert_eq!(&value, batch.column_by_name(column).expect("a column"), "{sql}");
    }
}

#[test]
fn arithmetic_with_approximate_numbers_is_approximate() {
    let batch = operands();
    for (sql, expected) in [
        ("d01 * 3.0", "DOUBLE"),
        ("float01 * 0.5", "DOUBLE"),
        ("float01 + dec2", "DOUBLE"),
        ("d01 + dec2", "DOUBLE"),
        ("power(d15, 0.5)", "DOUBLE"),
        ("power(d300, 0.5)", "DOUBLE"),
        ("atan2(d300, 0.5)", "DOUBLE"),
        ("log(10, d300)", "DOUBLE"),
        ("log(2.0, d300)", "DOUBLE"),
        ("array_has([d01, d300], 0.1)", "BOOLEAN"),
        ("array_position([d01, d300], 0.1)", "BIGINT"),
        ("nanvl(nan, 0.5)", "DOUBLE"),
        ("round(d300, 2)", "DOUBLE"),
    ] {
        let found = evaluate(sql, &batch).map(|(data_type, _)| data_type);
        assert_eq!(found, Ok(expected.to_owned()), "{sql}");
    }
}
