//! Values for which SQL has exact rules: casts, decimals, times, and constants that fail. Constants are
//! enough here, because a constant gives the same result as a column (`src/both_ways.rs`).

use std::sync::Arc;
use std::thread;

use arrow::util::display::array_value_to_string;
use arrow_array::{Array, Int64Array, RecordBatch};
use weir_expr::Expression;

/// Rows with `id` 1, 2, 3.
fn rows() -> RecordBatch {
    let ids = Arc::new(Int64Array::from(vec![1, 2, 3])) as _;
    RecordBatch::try_from_iter([("id", ids)]).expect("columns")
}

/// The values of all rows, or the error of the expression.
fn values(sql: &str) -> String {
    let batch = rows();
    let expression = match Expression::compile(sql, &batch.schema()) {
        Ok(expression) => expression,
        Err(error) => return format!("ERROR {error}"),
    };
    let rows = expression.evaluate_rows(&batch);
    let mut shown = vec![String::new(); batch.num_rows()];
    for (index, row) in rows.good.iter().enumerate() {
        let is_null = rows.values.is_null(index);
        let text = array_value_to_string(&rows.values, index).expect("prints");
        shown[*row as usize] = if is_null { "NULL".to_owned() } else { text };
    }
    for (row, message) in rows.bad {
        shown[row as usize] = format!("BAD({message})");
    }
    shown.dedup();
    shown.join(" | ")
}

fn check(cases: &[(&str, &str)]) {
    let wrong = cases.iter().filter_map(|(sql, expected)| {
        let found = values(sql);
        (found != *expected).then(|| format!("{sql}\n    is     {found}\n    not    {expected}"))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn text_is_cast_as_flink_does() {
    check(&[
        ("CAST('1e3' AS DECIMAL(10,2))", "1000.00"),
        ("CAST(' 42 ' AS INT)", "42"),
        ("CAST(' 42 ' AS DECIMAL(10,2))", "42.00"),
        ("CAST('0.005' AS DECIMAL(10,2))", "0.01"),
        ("CAST('1e3' AS DOUBLE)", "1000.0"),
        ("TRY_CAST('abc' AS DECIMAL(10,2))", "NULL"),
        ("TRY_CAST('' AS DOUBLE)", "NULL"),
        ("TRY_CAST('99999999999' AS INT)", "NULL"),
        ("TRY_CAST('100000000' AS DECIMAL(10,2))", "NULL"),
        ("CAST('true' AS BOOLEAN)", "true"),
        ("TRY_CAST('42' AS BOOLEAN)", "NULL"),
        ("CAST('2025-03-30 02:30:00.123' AS DATE)", "2025-03-30"),
        ("CAST('2025-03-30' AS TIMESTAMP)", "2025-03-30T00:00:00Z"),
        ("CAST('9999-12-31 23:59:59.999999' AS TIMESTAMP)", "9999-12-31T23:59:59.999999Z"),
    ]);
}

#[test]
fn floor_and_ceil_keep_the_type_of_a_decimal() {
    let price = "CAST(id - 1.75 AS DECIMAL(10,2))";
    for (function, expected) in [("floor", "-1.00 | 0.00 | 1.00"), ("ceil", "0.00 | 1.00 | 2.00")] {
        let sql = format!("{function}({price})");
        let expression = Expression::compile(&sql, &rows().schema()).expect("it is valid");
        assert_eq!(weir_core::data_type::name(expression.data_type()), "DECIMAL(10,2)");
        assert_eq!(values(&sql), expected);
    }
}

#[test]
fn literal_arguments_are_cast_like_columns() {
    check(&[
        ("date_trunc('hour', '2026-12-12 00:10:00 America/Vancouver')", "2026-12-12T07:00:00Z"),
        (
            "nanvl(CAST('NaN' AS DOUBLE), 0.12345678901234567890) = CAST('0.12345678901234567890' AS DOUBLE)",
            "true",
        ),
    ]);
}

#[test]
fn operators_group_as_in_sql() {
    check(&[
        ("id IS DISTINCT FROM 1 AND id < 3", "false | true | false"),
        ("CAST(id AS STRING) LIKE '1' ESCAPE '\\' = FALSE", "false | true"),
        ("CAST(id AS STRING) LIKE '1' ESCAPE '\\' IN (TRUE) = FALSE", "false | true"),
        ("CAST(id AS STRING) LIKE '1' ESCAPE '\\' BETWEEN FALSE AND FALSE", "false | true"),
        ("CAST(id AS STRING) ILIKE '1' ESCAPE '\\' = ANY([TRUE])", "true | false"),
        ("CAST(id AS STRING) LIKE '1' ESCAPE '\\'::INT", "1 | 0"),
    ]);
}

#[test]
fn the_remedy_for_where_in_a_call_gives_the_value() {
    check(&[("CASE WHEN id = 1 THEN mod(7, 2) ELSE 0 END", "1 | 0")]);
}

#[test]
fn simplifications_keep_values() {
    check(&[("(id + 0.5) % 1", "0.5"), ("id & (-id)", "1 | 2 | 1")]);
}

#[test]
fn a_missing_key_of_a_map_gives_an_empty_array() {
    check(&[("element_at(make_map('a', 1), 'a')", "[1]"), ("element_at(make_map('a', 1), 'b')", "[]")]);
}

#[test]
fn floats_are_cast_by_their_shortest_text() {
    check(&[
        ("CAST(CAST('Infinity' AS DOUBLE) AS STRING)", "Infinity"),
        ("CAST(CAST('-Infinity' AS DOUBLE) AS STRING)", "-Infinity"),
        ("CAST(CAST('NaN' AS FLOAT) AS STRING)", "NaN"),
        ("CAST(CAST(0.1 AS DOUBLE) AS STRING)", "0.1"),
        ("CAST(CAST(0.1 AS FLOAT) AS STRING)", "0.1"),
        ("CAST(CAST(1e16 AS DOUBLE) AS STRING)", "1e16"),
        ("'x' || CAST(2 AS DOUBLE)", "x2.0"),
        ("CAST(CAST(0.285 AS DOUBLE) AS DECIMAL(10,2))", "0.29"),
        ("CAST(CAST(1.005 AS DOUBLE) AS DECIMAL(10,2))", "1.01"),
        ("TRY_CAST(CAST('NaN' AS DOUBLE) AS DECIMAL(10,2))", "NULL"),
        ("CAST(12345678901234567.89 AS DOUBLE) = CAST('12345678901234567.89' AS DOUBLE)", "true"),
        ("CAST(CAST(2.9 AS DOUBLE) AS INT)", "2"),
    ]);
}

#[test]
fn casts_to_timestamps_cut_the_second() {
    check(&[
        ("CAST('2024-05-10 11:06:33.123456' AS TIMESTAMP(0))", "2024-05-10T11:06:33Z"),
        ("CAST('2024-05-10 11:06:33.123456' AS TIMESTAMP(3))", "2024-05-10T11:06:33.123Z"),
        ("TIMESTAMP(3) '2024-05-10 11:06:33.123456'", "2024-05-10T11:06:33.123Z"),
        ("'2024-05-10 11:06:33.123456'::TIMESTAMP(1)", "2024-05-10T11:06:33.100Z"),
        ("CAST('2024-05-10 11:06:33.123456' AS TIMESTAMP(6))", "2024-05-10T11:06:33.123456Z"),
        ("CAST('1969-12-31 23:59:59.999999' AS TIMESTAMP(0))", "1969-12-31T23:59:59Z"),
        ("TRY_CAST('abc' AS TIMESTAMP(3))", "NULL"),
    ]);
}

#[test]
fn numbers_beyond_their_type_are_errors_or_decimals() {
    let nines = "9".repeat(38);
    let beyond = "'%' fails for every row: the result has more digits than DECIMAL(38,0)";
    let sum = format!("{nines} + 1");
    assert_eq!(values(&sum), format!("ERROR {}", beyond.replace('%', &sum)));
    let per_row = format!("{nines} - 2 + id");
    assert!(
        values(&per_row).ends_with("BAD(the result has more digits than DECIMAL(38,0))"),
        "{}",
        values(&per_row)
    );
    check(&[
        ("9223372036854775808", "9223372036854775808"),
        (
            "id + 9223372036854775807",
            "BAD(Overflow happened on: 1 + 9223372036854775807) | BAD(Overflow happened on: 2 + \
             9223372036854775807) | BAD(Overflow happened on: 3 + 9223372036854775807)",
        ),
        ("id + 9223372036854775808", "9223372036854775809 | 9223372036854775810 | 9223372036854775811"),
        ("-9223372036854775808", "-9223372036854775808"),
        ("id < 9223372036854775808", "true"),
        (
            "CAST(12345 AS DECIMAL(4,2)) = id",
            "ERROR 'CAST(12345 AS DECIMAL(4,2))' fails for every row: 12345.00 is too large to store in a \
             Decimal128 of precision 4. Max is 99.99",
        ),
    ]);
}

#[test]
fn floats_divided_by_zero_follow_ieee() {
    check(&[
        ("CAST(id AS DOUBLE) / 0", "inf"),
        ("-CAST(id AS DOUBLE) / 0.0", "-inf"),
        ("CAST(0 AS DOUBLE) / (id - id)", "NaN"),
        ("CAST(0 AS DOUBLE) / (id - id) > 1e300", "true"),
        ("CAST(0 AS DOUBLE) / (id - id) = CAST('NaN' AS DOUBLE)", "true"),
        ("CAST(id AS DOUBLE) / NULLIF(0, 0)", "NULL"),
        ("CAST(id AS DOUBLE) * -1e300 < -1e299", "true"),
        ("id / 0.0", "BAD(division by zero)"),
    ]);
}

#[test]
fn a_constant_fails_only_where_a_row_comes() {
    check(&[
        ("CASE WHEN id > 0 THEN id ELSE 42 / 0 END", "1 | 2 | 3"),
        ("CASE WHEN id < 3 THEN id ELSE 42 / 0 END", "1 | 2 | BAD(division by zero)"),
        ("CASE id WHEN 1 THEN 10 WHEN 2 THEN 20 WHEN 3 THEN 30 ELSE CAST('x' AS BIGINT) END", "10 | 20 | 30"),
        ("CASE WHEN TRUE THEN 1 ELSE 42 / 0 END", "1"),
        ("COALESCE(id, 42 / 0)", "1 | 2 | 3"),
        ("nvl2(id, id, 42 / 0)", "1 | 2 | 3"),
        ("id > 0 OR 42 / 0 = 1", "true"),
        ("id < 0 AND 42 / 0 = 1", "false"),
        ("CASE WHEN FALSE THEN 1 ELSE 42 / 0 END", "ERROR '42 / 0' fails for every row: division by zero"),
        ("(42 / 0) IS NULL", "ERROR '42 / 0' fails for every row: division by zero"),
        ("COALESCE(42 / 0, id)", "ERROR '42 / 0' fails for every row: division by zero"),
        ("42 / 0 = 1 OR id > 0", "ERROR '42 / 0' fails for every row: division by zero"),
        ("id + 42 / 0", "ERROR '42 / 0' fails for every row: division by zero"),
        ("COALESCE(NULL, 2, 3)", "2"),
        ("nvl2(NULL, 2, 3)", "3"),
    ]);
}

#[test]
fn lengths_of_time_have_days_of_24_hours() {
    let later = "TIMESTAMP '2024-05-11 01:00:00' - TIMESTAMP '2024-05-10 00:00:00'";
    check(&[
        (&format!("{later} > INTERVAL '1' DAY"), "true"),
        (&format!("{later} < INTERVAL '2' DAY"), "true"),
        (&format!("{later} = INTERVAL '25' HOUR"), "true"),
        (&format!("{later} BETWEEN INTERVAL '1' DAY AND INTERVAL '1 day 1 hour'"), "true"),
        ("TIMESTAMP '9999-01-01 00:00:00' - TIMESTAMP '0001-01-01 00:00:00' > INTERVAL '1' DAY", "true"),
        ("DATE '2300-01-02' > TIMESTAMP '2300-01-01 12:00:00'", "true"),
    ]);
}

#[test]
fn days_follow_the_clock_on_the_wall() {
    // Summer time began on 2024-03-31 at 02:00, and ended on 2024-10-27 at 03:00.
    let day = |time: &str| {
        format!("date_trunc('day', TIMESTAMP '{time}' AT TIME ZONE 'Europe/Berlin') AT TIME ZONE 'UTC'")
    };
    let hour = |time: &str| {
        format!("date_trunc('hour', TIMESTAMP '{time}' AT TIME ZONE 'Europe/Berlin') AT TIME ZONE 'UTC'")
    };
    check(&[
        (&day("2024-03-31 12:00:00"), "2024-03-30T23:00:00Z"),
        (&day("2024-10-27 12:00:00"), "2024-10-26T22:00:00Z"),
        (&hour("2024-10-27 00:30:00"), "2024-10-27T00:00:00Z"),
        (&hour("2024-10-27 01:30:00"), "2024-10-27T01:00:00Z"),
        (
            "to_char(TIMESTAMP '2300-07-01 12:00:00' AT TIME ZONE 'Asia/Tokyo', '%Y-%m-%d %H:%M')",
            "2300-07-01 21:00",
        ),
        ("date_bin(INTERVAL '15' MINUTE, TIMESTAMP '1500-03-01 00:31:00')", "1500-03-01T00:30:00Z"),
        ("date_bin(INTERVAL '2' MONTH, TIMESTAMP '1969-12-31 00:00:00')", "1969-11-01T00:00:00Z"),
        ("to_unixtime(TIMESTAMP '1969-12-31 23:59:59.5')", "-1"),
    ]);
}

/// British Columbia has stayed at -07:00 since March 2026. The rules in Arrow and DataFusion have -08:00.
#[test]
fn every_use_of_a_zone_has_the_current_rules() {
    let at = |time: &str| format!("(from_epoch_millis(id - id + {time}) AT TIME ZONE 'America/Vancouver')");
    // 2026-12-12 07:10 UTC, and 2026-10-31 19:00 UTC, the day before the clocks used to be set back.
    let (winter, autumn) = (at("1797059400000"), at("1793473200000"));
    let in_utc = |time: String| format!("({time}) AT TIME ZONE 'UTC'");
    let read = |time: &str| in_utc(format!("{time} AT TIME ZONE 'America/Vancouver'"));
    check(&[
        (&format!("CAST({winter} AS STRING)"), "2026-12-12T00:10:00-07:00"),
        (&format!("CAST({winter} AS DATE)"), "2026-12-12"),
        (&format!("to_date({winter})"), "2026-12-12"),
        (&format!("date_part('hour', {winter})"), "0"),
        (&format!("EXTRACT(DAY FROM {winter})"), "12"),
        (&format!("CAST(date_part('epoch', {winter}) AS BIGINT)"), "1797059400"),
        (&format!("to_local_time({winter})"), "2026-12-12T00:10:00Z"),
        (&format!("to_char({winter}, '%H:%M')"), "00:10"),
        (&format!("to_char({winter}, '%:z')"), "-07:00"),
        (&in_utc(format!("date_trunc('day', {winter})")), "2026-12-12T07:00:00Z"),
        (&in_utc(format!("{autumn} + INTERVAL '2' DAY")), "2026-11-02T19:00:00Z"),
        (&in_utc(format!("{winter} - INTERVAL '11' MONTH")), "2026-01-12T08:10:00Z"),
        (&read("'2026-12-12 00:10:00'"), "2026-12-12T07:10:00Z"),
        (&read("DATE '2026-12-12'"), "2026-12-12T07:00:00Z"),
        ("CAST('2026-12-12 00:10:00 America/Vancouver' AS TIMESTAMP)", "2026-12-12T07:10:00Z"),
        ("to_timestamp('2026-12-12 00:10:00 America/Vancouver')", "2026-12-12T07:10:00Z"),
        ("to_date('2026-12-12 16:30:00 America/Vancouver')", "2026-12-12"),
    ]);
    for refused in [
        format!("array_to_string([{winter}], ',')"),
        format!("CAST([{winter}] AS STRING)"),
        format!("date_part('timezone_hour', {winter})"),
        format!("arrow_cast({winter}, 'Date32')"),
    ] {
        let found = values(&refused);
        assert!(found.starts_with("ERROR") && found.contains(" zone"), "{found}");
    }
}

#[test]
fn base64_is_padded() {
    check(&[
        ("encode('a', 'base64')", "YQ=="),
        ("encode('abc', 'BASE64')", "YWJj"),
        ("CAST(decode('YQ==', 'base64') AS STRING)", "a"),
        ("CAST(decode('YQ', 'base64') AS STRING)", "a"),
    ]);
}

/// Everything within the limits compiles and runs on the stack of a data thread, also in a debug build, which
/// needs the most stack.
#[test]
fn the_deepest_expressions_run_on_the_stack_of_a_data_thread() {
    let nested = |open: &str, inner: &str, close: &str, count: usize| {
        open.repeat(count) + inner + &close.repeat(count)
    };
    let texts = [
        nested("(", "id", ")", 49),
        nested("abs(", "id", ")", 49),
        nested("CASE WHEN id > 1 THEN ", "id", " ELSE 0 END", 45),
        nested("CASE WHEN ", "id > 1", " THEN id ELSE 0 END > 1", 20),
        nested("coalesce(", "id", ", 1)", 49),
        nested("coalesce(NULLIF(id, 1), ", "id", ")", 48),
        nested("NULLIF(", "id", ", 7)", 49),
        nested("nvl2(", "id", ", 1, id)", 49),
        nested("greatest(1, ", "id", ")", 49),
        nested("NOT ", "id = 1", "", 45),
        format!("id{}", " + 1".repeat(49)),
        format!("id = 0{}", (0..900).map(|n| format!(" OR id = {n}")).collect::<String>()),
        format!("id > 0{}", " AND 9 / (id - 1) > 1".repeat(650)),
    ];
    // Threads of tokio have 2 MiB. The callers of an expression need some of it.
    let data_thread = thread::Builder::new().stack_size(1536 * 1024);
    let run = move || {
        for sql in texts {
            let shown: String = sql.chars().take(40).collect();
            let found = values(&sql);
            assert!(!found.starts_with("ERROR"), "{shown}: {found}");
        }
    };
    data_thread.spawn(run).expect("a thread").join().expect("no panic");
}

#[test]
fn what_would_grow_without_bound_is_refused() {
    let nested = |open: &str, inner: &str, close: &str, count: usize| {
        open.repeat(count) + inner + &close.repeat(count)
    };
    for sql in [
        nested("CAST((", "id", ") BETWEEN 0 AND 1 AS INT)", 16),
        nested("CASE WHEN ", "id > 1", " THEN id > 2 ELSE id > 3 END", 40),
    ] {
        let found = values(&sql);
        assert!(found.contains("parts to compute"), "{found}");
    }
}
