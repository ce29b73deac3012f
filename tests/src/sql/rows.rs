//! Compares the result of a script with Flink's, by the rules of `testdata/sql/README.md`: rows in any order,
//! doubles within a relative 1e-9, and numbers, timestamps and booleans in any usual spelling (pure).

/// The fields of a record; `None` is null.
pub type Record = Vec<Option<String>>;

/// How much two doubles may differ, as a share of the greater.
const TOLERANCE: f64 = 1e-9;
/// Rows that an error shows of each kind.
const SHOWN_MAX: usize = 5;

/// Reads CSV. An empty field is null, and `""` the empty text.
pub fn records(text: &str) -> Vec<Record> {
    let (mut records, mut record, mut field) = (Vec::new(), Record::new(), None::<String>);
    let (mut characters, mut is_quoted) = (text.chars().peekable(), false);
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => {
                field.get_or_insert_default().push('"');
            }
            '"' => {
                is_quoted = !is_quoted;
                field.get_or_insert_default();
            }
            ',' if !is_quoted => record.push(field.take()),
            '\r' if !is_quoted => {}
            '\n' if !is_quoted => {
                record.push(field.take());
                records.push(std::mem::take(&mut record));
            }
            other => field.get_or_insert_default().push(other),
        }
    }
    if field.is_some() || !record.is_empty() {
        record.push(field);
        records.push(record);
    }
    records
}

/// A row as it is compared.
#[derive(Debug)]
struct Row {
    /// All other fields, each in one spelling.
    exact: Record,
    doubles: Vec<Option<f64>>,
}

impl Row {
    fn of(record: &Record, types: &[&str]) -> Row {
        let mut row = Row { exact: Vec::new(), doubles: Vec::new() };
        for (index, field) in record.iter().enumerate() {
            let sql_type = types.get(index).copied().unwrap_or_default();
            match (sql_type, field.as_deref().map(str::parse).transpose()) {
                ("DOUBLE" | "FLOAT", Ok(double)) => row.doubles.push(double),
                _ => row.exact.push(field.as_deref().map(|text| spelled(text, sql_type))),
            }
        }
        row
    }

    fn agrees_with(&self, other: &Row) -> bool {
        let is_near = |pair: (&Option<f64>, &Option<f64>)| match pair {
            (Some(a), Some(b)) if a.is_finite() && b.is_finite() => {
                (a - b).abs() <= TOLERANCE * a.abs().max(b.abs())
            }
            (a, b) => a == b || a.zip(*b).is_some_and(|(a, b)| a.is_nan() && b.is_nan()),
        };
        self.exact == other.exact
            && self.doubles.len() == other.doubles.len()
            && self.doubles.iter().zip(&other.doubles).all(is_near)
    }
}

fn spelled(text: &str, sql_type: &str) -> String {
    let without_zeros = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    match sql_type.split('(').next().unwrap_or_default() {
        "DECIMAL" | "TIME" => without_zeros(text),
        "TIMESTAMP" | "TIMESTAMP_LTZ" => without_zeros(&text.trim_end_matches('Z').replace('T', " ")),
        "BOOLEAN" => text.to_lowercase(),
        _ => text.to_owned(),
    }
}

/// Compares two files. Only the expected one has a header: a table in SQL is written without, as in Flink.
///
/// **Errors**: the first differences.
pub fn compare(found: &str, expected: &str, types: &[&str]) -> Result<(), String> {
    let (found, expected) = (records(found), records(expected).split_off(1));
    let sorted = |records: &[Record]| {
        let mut rows: Vec<Row> = records.iter().map(|record| Row::of(record, types)).collect();
        rows.sort_by(|a, b| a.exact.cmp(&b.exact));
        rows
    };
    let (mut missing, mut extra) = (sorted(&expected), Vec::new());
    for row in sorted(&found) {
        let first = missing.partition_point(|other| other.exact < row.exact);
        let mut alike = missing[first..].iter().take_while(|other| other.exact == row.exact);
        match alike.position(|other| other.agrees_with(&row)) {
            Some(index) => drop(missing.remove(first + index)),
            None => extra.push(row),
        }
    }
    if missing.is_empty() && extra.is_empty() {
        return Ok(());
    }
    let shown = |kind: &str, rows: &[Row]| -> String {
        let line = |row: &Row| {
            let fields: Vec<&str> =
                row.exact.iter().map(|field| field.as_deref().unwrap_or("null")).collect();
            format!("\n  {kind}: {}; doubles {:?}", fields.join(", "), row.doubles)
        };
        rows.iter().take(SHOWN_MAX).map(line).collect()
    };
    let counts = format!("{} lines, expected {}; {} missing", found.len(), expected.len(), missing.len());
    Err(counts + &shown("missing", &missing) + &shown("extra", &extra))
}
