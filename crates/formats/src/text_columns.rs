//! Finds dates in the columns of a sample that are text at first sight (pure), such as `3/14/2026`, whose
//! values settle the order of day and month. For a column that holds mostly dates and stays text, it says
//! which cell is the cause, and what helps. It must not know a format.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::SqlType;
use weir_core::EventTime;
use weir_core::time_text::{cast, guess_timestamp, read_date, read_timestamp};

use crate::infer::TypeEvidence;
use crate::notation::{is_open_date, time_by_pattern};

/// Values that show whether a column has mostly numbers or dates.
pub(crate) const MAJORITY_VALUES: usize = 200;
/// Characters of a cell that a message shows.
const SHOWN_CHARACTERS: usize = 40;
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

/// What is known of the columns of text, by their names.
#[derive(Clone, Debug, Default)]
pub struct TextColumns {
    /// The types of those that can be read as numbers or dates.
    pub guessed_types: BTreeMap<String, SqlType>,
    /// The patterns that some of them need in the setting `timestamps`.
    pub date_patterns: BTreeMap<String, String>,
    /// Those of them that have more digits than a `DOUBLE` keeps.
    pub rounded: BTreeSet<String>,
    /// For those that stay text though most values are numbers or dates: the cause and the fix.
    pub doubts: BTreeMap<String, String>,
}

/// A field of a sample, without the blanks around it.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    /// Where its record begins, from 1.
    pub(crate) line: usize,
    pub(crate) text: String,
}

/// A cell that has a value, and the path of its file.
pub(crate) type Placed<'a> = (&'a str, &'a Cell);

impl TextColumns {
    /// Looks for dates and times in a column.
    pub(crate) fn add_times(&mut self, name: &str, values: &[Placed<'_>]) {
        let mut evidence = TypeEvidence::default();
        texts(values).for_each(|text| evidence.add(text, |of| is_time_of(text, of)));
        let is_time = |text: &str| is_time_of(text, &SqlType::Timestamp(6));
        if evidence.sql_type().is_temporal() {
            self.guessed_types.insert(name.to_owned(), evidence.sql_type());
        } else if is_mostly(values, is_open_date) {
            self.add_open_dates(name, values);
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

    /// `expression` reads the other values of the column.
    pub(crate) fn doubt_of_stray(
        &mut self,
        name: &str,
        kind: &str,
        stray: &Placed<'_>,
        expression: Option<String>,
    ) {
        let in_query = expression.map(|of| format!(", or write {of}, which is NULL where it finds none"));
        let fix = format!("correct or empty such cells{}", in_query.unwrap_or_default());
        self.doubt(name, &format!("{} is no {kind}", shown(stray)), &fix);
    }

    pub(crate) fn doubt(&mut self, name: &str, cause: &str, fix: &str) {
        self.doubts.insert(name.to_owned(), format!("the column '{name}' is text, because {cause}: {fix}"));
    }
}

/// Whether a file source reads a text as this type without a pattern.
pub(crate) fn is_time_of(text: &str, of: &SqlType) -> bool {
    let is_guessed = || guess_timestamp(text).is_some_and(|time| EventTime(time.instant()).is_sane());
    match of {
        SqlType::Date => !text.contains(':') && is_guessed(),
        SqlType::Timestamp(_) => read_timestamp(text.as_bytes()).is_some() || is_guessed(),
        _ => false,
    }
}

pub(crate) fn texts<'a>(values: &'a [Placed<'a>]) -> impl Iterator<Item = &'a str> {
    values.iter().map(|(_, cell)| cell.text.as_str())
}

/// Whether at least half of the first values are of a kind.
pub(crate) fn is_mostly(values: &[Placed<'_>], is_of_kind: impl Fn(&str) -> bool) -> bool {
    let first = &values[..values.len().min(MAJORITY_VALUES)];
    !first.is_empty() && 2 * texts(first).filter(|text| is_of_kind(text)).count() >= first.len()
}

/// The patterns that differ from that of a date only in the order of its parts.
pub(crate) fn patterns_like(text: &str) -> Option<Vec<String>> {
    let with_time =
        |dates: &[&str], time: &str| Vec::from_iter(dates.iter().map(|date| format!("{date}{time}")));
    let mut groups = TIME_PATTERNS.iter().flat_map(|time| DATE_PATTERNS.map(|dates| with_time(dates, time)));
    groups.find(|group| group.iter().any(|pattern| time_by_pattern(text, pattern).is_some()))
}

/// The SQL that reads all these dates or times rightly, if there is a short one.
fn time_expression(name: &str, times: &[&str]) -> Option<String> {
    let is_date = |text: &&str| read_date(text.as_bytes()).is_some();
    let is_cast =
        |text: &&str| read_timestamp(text.as_bytes()).is_some() && cast::read_timestamp(text).is_some();
    let found = match times.iter().all(is_date) {
        true => SqlType::Date,
        false => times.iter().all(is_cast).then_some(SqlType::Timestamp(6))?,
    };
    Some(format!("TRY_CAST({} AS {found})", quoted(name)))
}

pub(crate) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A cell and its place. What a terminal would obey is left out.
pub(crate) fn shown((path, cell): &Placed<'_>) -> String {
    let printable = cell.text.chars().map(|of| if of.is_control() { ' ' } else { of });
    let text: String = printable.take(SHOWN_CHARACTERS).collect();
    format!("'{text}' in line {} of '{path}'", cell.line)
}
