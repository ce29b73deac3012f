//! Looks again at the columns that `infer.rs` has left as text (pure). One may hold numbers or dates beside
//! words like `n/a`, or dates like `3/14/2026` whose values settle the order of day and month. For one that
//! holds mostly numbers or dates and stays text, it says which cell is the cause, and what helps.

use std::collections::{BTreeMap, BTreeSet};

use arrow_array::RecordBatch;
use weir_connector_spec::{Column, SqlType};

use super::decode::fits;
use super::infer::{Cell, CsvColumns, type_test};
use crate::infer::{TypeEvidence, column};
use crate::notation::{Notation, is_open_date, is_usual_null, time_by_pattern};

/// Values that show whether a column has mostly numbers or dates.
const MAJORITY_VALUES: usize = 200;
/// Characters of a cell that a message shows.
const SHOWN_CHARACTERS: usize = 40;
/// What people write beside a number.
const UNITS: [char; 5] = ['$', '€', '£', '¥', '%'];
/// Patterns of a date that begins with its day or month. Those of one group differ only in their order.
/// A year of two digits may also come first.
const DATE_PATTERNS: [&[&str]; 5] = [
    &["M/d/yyyy", "d/M/yyyy"],
    &["M-d-yyyy", "d-M-yyyy"],
    &["M/d/yy", "d/M/yy", "yy/M/d"],
    &["M-d-yy", "d-M-yy", "yy-M-d"],
    &["d.M.yy", "yy.M.d"],
];
/// Patterns of what may follow such a date.
const TIME_PATTERNS: [&str; 10] = [
    "",
    " H:mm",
    " H:mm:ss",
    " H:mm:ss.SSS",
    " h:mm a",
    " h:mm:ss a",
    ", H:mm",
    ", H:mm:ss",
    ", h:mm a",
    ", h:mm:ss a",
];

/// The beginning of one file.
#[derive(Debug)]
pub struct CsvSample {
    /// The path that messages name.
    pub path: String,
    /// Its first whole lines.
    pub front: Vec<u8>,
    /// What [`CsvColumns::of`] has found in them.
    pub columns: CsvColumns,
}

/// What is known of the columns of text, by their names.
#[derive(Clone, Debug, Default)]
pub struct TextColumns {
    /// The types of those that can be read as numbers or dates, with the setting `usual_nulls`.
    pub guessed_types: BTreeMap<String, SqlType>,
    /// The patterns that some of them need in the setting `timestamps`.
    pub date_patterns: BTreeMap<String, String>,
    /// Those of them that have more digits than a `DOUBLE` keeps.
    pub rounded: BTreeSet<String>,
    /// For those that stay text though most values are numbers or dates: the cause and the fix.
    pub doubts: BTreeMap<String, String>,
}

/// A cell that has a value, and the path of its file.
type Placed<'a> = (&'a str, &'a Cell);

impl TextColumns {
    /// `columns` are those of all the samples together.
    pub fn of(columns: &[Column], samples: &[CsvSample]) -> TextColumns {
        let mut found = TextColumns::default();
        let texts = columns.iter().filter(|of| of.sql_type == SqlType::String);
        for Column { name, .. } in texts {
            found.add(name, &values(name, samples));
        }
        found.check_decimal_marks(columns, samples);
        found
    }

    fn add(&mut self, name: &str, values: &[Placed<'_>]) {
        let may_be = type_test();
        let mut evidence = TypeEvidence::default();
        values.iter().for_each(|(_, cell)| evidence.add(&cell.text, |of| may_be(&cell.text, of)));
        let sql_type = evidence.sql_type();
        if sql_type.is_numeric() || sql_type.is_temporal() {
            let digits = |cell: &Cell| cell.text.bytes().filter(u8::is_ascii_digit).count();
            if sql_type == SqlType::Double && values.iter().any(|of| digits(of.1) > f64::DIGITS as usize) {
                self.rounded.insert(name.to_owned());
            }
            self.guessed_types.insert(name.to_owned(), sql_type);
            return;
        }
        let is_number = |text: &str| may_be(text.replace(UNITS, "").trim(), &SqlType::Double);
        let is_time = |text: &str| may_be(text, &SqlType::Timestamp(6));
        if is_mostly(values, is_open_date) {
            self.add_open_dates(name, values);
        } else if is_mostly(values, is_number) {
            // Postal codes and long ids are meant to be text.
            let is_stray = |text: &str| !may_be(text, &SqlType::Double) && text.parse::<f64>().is_err();
            if let Some(stray) = values.iter().find(|of| is_stray(&of.1.text)) {
                let numbers: Vec<&str> = texts(values).filter(|text| is_number(text)).collect();
                self.doubt_of_stray(name, "number", stray, number_expression(name, &numbers));
            }
        } else if is_mostly(values, is_time)
            && let Some(stray) = values.iter().find(|of| !is_time(&of.1.text))
        {
            let times: Vec<&str> = texts(values).filter(|text| is_time(text)).collect();
            self.doubt_of_stray(name, "date", stray, time_expression(name, &times));
        }
    }

    /// Takes the pattern that all values have, if there is just one.
    fn add_open_dates(&mut self, name: &str, values: &[Placed<'_>]) {
        let mut open = texts(values).take(MAJORITY_VALUES).filter(|text| is_open_date(text));
        let Some(patterns) = open.find_map(patterns_like) else { return };
        let has = |cell: &Cell, pattern: &str| time_by_pattern(&cell.text, pattern).is_some();
        let misfits = |pattern: &str| values.iter().filter(|of| !has(of.1, pattern)).count();
        let counts: Vec<usize> = patterns.iter().map(|pattern| misfits(pattern)).collect();
        let fewest = counts.iter().min().copied().unwrap_or(0);
        let best: Vec<&String> =
            patterns.iter().zip(&counts).filter(|(_, count)| **count == fewest).map(|both| both.0).collect();
        let Some(&pattern) = best.first() else { return };
        let has_time = pattern.contains(':');
        let function = if has_time { "TO_TIMESTAMP" } else { "TO_DATE" };
        let calls: Vec<String> =
            best.iter().map(|of| format!("{function}({}, '{of}')", quoted(name))).collect();
        let calls = calls.join(" or ");
        let is_stray = |cell: &Cell| patterns.iter().all(|other| !has(cell, other));
        let contrary = values.iter().find(|of| !has(of.1, pattern) && !is_stray(of.1));
        // `1.2.34` may as well be a version, and `12-25-10` the number of a part.
        let may_be_code = !pattern.contains('/') && !pattern.contains("yyyy");
        if let Some(contrary) = contrary {
            let is_in_other_order = |cell: &Cell| {
                has(cell, pattern)
                    && patterns.iter().all(|other| !has(cell, other) || !has(contrary.1, other))
            };
            let other = values.iter().find(|of| is_in_other_order(of.1)).unwrap_or(&values[0]);
            let cause =
                format!("{} has day and month in another order than {}", shown(contrary), shown(other));
            self.doubt(name, &cause, "write all its dates in one order");
        } else if best.len() > 1 || may_be_code {
            let open = values.iter().find(|of| has(of.1, pattern)).unwrap_or(&values[0]);
            let cause = format!("{} can be read in several ways, and no other value says which", shown(open));
            self.doubt(name, &cause, &format!("write {calls}"));
        } else if let Some(stray) = values.iter().find(|of| !has(of.1, pattern)) {
            self.doubt_of_stray(name, &format!("date of the form {pattern}"), stray, Some(calls));
        } else {
            let sql_type = if has_time { SqlType::Timestamp(6) } else { SqlType::Date };
            self.guessed_types.insert(name.to_owned(), sql_type);
            self.date_patterns.insert(name.to_owned(), pattern.clone());
        }
    }

    /// A job takes the decimal mark from all numeric columns of a file. So a further one must be readable
    /// beside the others, and must not change them, whichever of the guessed ones a query reads.
    fn check_decimal_marks(&mut self, columns: &[Column], samples: &[CsvSample]) {
        let guessed = self.guessed_types.iter().filter(|(_, sql_type)| sql_type.is_numeric());
        let guessed: Vec<Column> = guessed.map(|(name, of)| column(name.clone(), of.clone())).collect();
        let numeric = columns.iter().filter(|of| of.sql_type.is_numeric()).chain(&guessed);
        let has_marks =
            numeric.flat_map(|of| values(&of.name, samples)).any(|of| of.1.text.contains([',', '\'']));
        if guessed.is_empty() || !has_marks {
            return;
        }
        let (mut accepted, mut refused) = (Vec::new(), Vec::new());
        for Column { name, sql_type, .. } in guessed {
            // `1,234` may be whole, until its file shows a decimal comma.
            let tried = [sql_type, SqlType::Double].map(|of| column(name.clone(), of));
            match tried.into_iter().find(|of| keeps_rows(columns, std::slice::from_ref(of), samples)) {
                Some(found) => accepted.push(found),
                None => refused.push(name),
            }
        }
        if !keeps_rows(columns, &accepted, samples) {
            refused.extend(accepted.drain(..).map(|of| of.name));
        }
        self.guessed_types.extend(accepted.into_iter().map(|of| (of.name, of.sql_type)));
        for name in refused {
            self.guessed_types.remove(&name);
            let values = values(&name, samples);
            let Some(open) = values.iter().find(|of| of.1.text.contains([',', '.'])) else { continue };
            let cause = format!("the file's numbers do not settle the decimal mark of {}", shown(open));
            let own = quoted(&name);
            let fix = format!(
                "for a decimal point write TRY_CAST(REPLACE({own}, ',', '') AS DOUBLE), and for a \
                 decimal comma TRY_CAST(REPLACE(REPLACE({own}, '.', ''), ',', '.') AS DOUBLE)"
            );
            self.doubt(&name, &cause, &fix);
        }
    }

    /// `expression` reads the other values of the column.
    fn doubt_of_stray(&mut self, name: &str, kind: &str, stray: &Placed<'_>, expression: Option<String>) {
        let in_query = expression.map(|of| format!(", or write {of}, which is NULL where it finds none"));
        let fix = format!("correct or empty such cells{}", in_query.unwrap_or_default());
        self.doubt(name, &format!("{} is no {kind}", shown(stray)), &fix);
    }

    fn doubt(&mut self, name: &str, cause: &str, fix: &str) {
        self.doubts.insert(name.to_owned(), format!("the column '{name}' is text, because {cause}: {fix}"));
    }
}

/// The cells of a column that do not stand for null.
fn values<'a>(name: &str, samples: &'a [CsvSample]) -> Vec<Placed<'a>> {
    let mut found = Vec::new();
    for sample in samples {
        let cells = sample.columns.cells(name).iter().filter(|cell| !is_usual_null(cell.text.as_bytes()));
        found.extend(cells.map(|cell| (sample.path.as_str(), cell)));
    }
    found
}

fn texts<'a>(values: &'a [Placed<'a>]) -> impl Iterator<Item = &'a str> {
    values.iter().map(|(_, cell)| cell.text.as_str())
}

/// Whether at least half of the first values are of a kind.
fn is_mostly(values: &[Placed<'_>], is_of_kind: impl Fn(&str) -> bool) -> bool {
    let first = &values[..values.len().min(MAJORITY_VALUES)];
    !first.is_empty() && 2 * texts(first).filter(|text| is_of_kind(text)).count() >= first.len()
}

/// The patterns that differ from that of a date only in the order of its parts.
fn patterns_like(text: &str) -> Option<Vec<String>> {
    let with_time =
        |dates: &[&str], time: &str| Vec::from_iter(dates.iter().map(|date| format!("{date}{time}")));
    let mut groups = TIME_PATTERNS.iter().flat_map(|time| DATE_PATTERNS.map(|dates| with_time(dates, time)));
    groups.find(|group| group.iter().any(|pattern| time_by_pattern(text, pattern).is_some()))
}

/// Whether a job reads the same rows with some columns retyped, and the same values in the other columns.
fn keeps_rows(columns: &[Column], retyped: &[Column], samples: &[CsvSample]) -> bool {
    let new_of = |old: &Column| retyped.iter().find(|new| new.name == old.name);
    let changed: Vec<Column> = columns.iter().map(|old| new_of(old).unwrap_or(old).clone()).collect();
    let is_same = |before: &RecordBatch, after: &RecordBatch| {
        let mut kept = (0..columns.len()).filter(|at| new_of(&columns[*at]).is_none());
        before.num_rows() == after.num_rows() && kept.all(|at| before.column(at) == after.column(at))
    };
    samples.iter().all(|sample| {
        let read =
            |columns: &[Column]| sample.columns.decode(&sample.front, columns, &Notation::with_usual_nulls());
        matches!((read(columns), read(&changed)), (Ok(before), Ok(after)) if is_same(&before.0, &after.0))
    })
}

/// The SQL that reads all these numbers rightly, if there is a short one.
fn number_expression(name: &str, numbers: &[&str]) -> Option<String> {
    if numbers.iter().all(|text| text.parse::<f64>().is_ok()) {
        return Some(format!("TRY_CAST({} AS DOUBLE)", quoted(name)));
    }
    // Only a point after the last comma shows that commas separate thousands.
    let has_no_decimal_comma = |text: &str| text.rsplit_once(',').is_none_or(|(_, rest)| rest.contains('.'));
    let is_read = |text: &&str| {
        has_no_decimal_comma(text)
            && text.replace(UNITS, "").replace(',', "").trim_ascii().parse::<f64>().is_ok()
    };
    let (own, units) = (quoted(name), String::from_iter(UNITS));
    numbers
        .iter()
        .all(is_read)
        .then(|| format!("TRY_CAST(REGEXP_REPLACE({own}, '[{units},]', '') AS DOUBLE)"))
}

/// The same for dates and times. A cast reads neither a `T` nor a zone.
fn time_expression(name: &str, times: &[&str]) -> Option<String> {
    let is_read = |text: &str, of: &SqlType| {
        let after_date = text.get("2026-01-31".len()..).unwrap_or_default();
        fits(&of.arrow(), text)
            && after_date.bytes().all(|byte| byte.is_ascii_digit() || b" :.".contains(&byte))
    };
    let mut types = [SqlType::Date, SqlType::Timestamp(6)].into_iter();
    let found = types.find(|of| times.iter().all(|text| is_read(text, of)))?;
    Some(format!("TRY_CAST({} AS {found})", quoted(name)))
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A cell and its place. What a terminal would obey is left out.
fn shown((path, cell): &Placed<'_>) -> String {
    let printable = cell.text.chars().map(|of| if of.is_control() { ' ' } else { of });
    let text: String = printable.take(SHOWN_CHARACTERS).collect();
    format!("'{text}' in line {} of '{path}'", cell.line)
}
