//! Dates and numbers as people and spreadsheets write them in files (pure). It rewrites such a value in the
//! usual spelling, which the decoders then read. They ask after the usual spelling has failed, so that it
//! costs nothing more. It must not know a format.

use std::collections::BTreeMap;

use arrow_schema::{DataType, Schema};
use chrono::{DateTime, NaiveDateTime, Utc};
use weir_core::time::DAY;
use weir_core::time_text::{TimePattern, guess_time, guess_timestamp};
use weir_core::{Settings, Value};

use crate::text;

/// What may separate thousands.
const GROUP_MARKS: [char; 7] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\'', '’'];
/// What people, spreadsheets, databases, R and pandas write for a missing value. `NaN` is a number.
const USUAL_NULLS: [&str; 17] = [
    "", "n/a", "na", "n.a.", "#n/a", "<na>", "nat", "null", "(null)", "\\n", "none", "nil", "-", "--", "–",
    "—", "?",
];

const OPEN_DATE: &str = "the date can be read in several ways: give the pattern of the column in the setting \
                         'timestamps', like \"dd/MM/yyyy HH:mm:ss\" or \"MM/dd/yy\"";
const NEEDS_PATTERN: &str = "the time is not written like 2018-08-01 06:30:00: give the pattern of the \
                             column in 'weir.source.timestamps', like '{paid: dd/MM/yyyy}', or in the \
                             setting 'timestamps' of a job file";
const OPEN_NUMBER: &str =
    "the number can be read in two ways: name its decimal mark in the setting 'decimal', \",\" or \".\"";
const OTHER_MARK: &str = "the decimal mark is not that of the file: see the setting 'decimal'";
const OTHER_PATTERN: &str = "expected a valid time with the pattern that the setting 'timestamps' gives";

/// What a source says about the spelling of values: the settings `timestamps` and `decimal`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notation {
    patterns: BTreeMap<String, TimePattern>,
    decimal: Option<char>,
}

impl Notation {
    /// Reads the settings that a format has, after recording problems.
    pub fn read(settings: &Settings<'_>, format: &str, schema: &Schema) -> Notation {
        let mut notation = Notation::default();
        if format == "csv" {
            notation.decimal = settings.choice("decimal", &[".", ","]).and_then(|mark| mark.chars().next());
            // It has no effect, but stored jobs may have it with either value.
            settings.allow("usual_nulls");
        }
        if settings.nested("timestamps").is_none() {
            return notation;
        }
        for (name, pattern) in settings.get("timestamps").and_then(Value::as_map).into_iter().flatten() {
            let of = schema.field_with_name(name).map(|field| field.data_type());
            if !matches!(of, Ok(DataType::Timestamp(..) | DataType::Date32)) {
                settings.problem("timestamps", format!("there is no TIMESTAMP or DATE column '{name}'"));
            }
            match pattern.as_text().and_then(TimePattern::exact) {
                Some(pattern) => _ = notation.patterns.insert(name.clone(), pattern),
                None => settings.problem(
                    &format!("timestamps.{name}"),
                    "expected a pattern like \"dd/MM/yyyy HH:mm:ss\": yyyy or yy, MM or MMM, and dd; by \
                     choice EEE, HH or hh with a, mm, ss, .SSS and XXX",
                ),
            }
        }
        notation
    }

    /// The same for each column.
    pub fn columns(&self, schema: &Schema) -> Vec<ColumnNotation> {
        let column = |field: &arrow_schema::FieldRef| {
            let kind = match field.data_type() {
                DataType::Timestamp(..) => Kind::Timestamp,
                DataType::Date32 => Kind::Date,
                DataType::Time64(_) => Kind::Time,
                of if of.is_integer() => Kind::Whole,
                of if of.is_numeric() => Kind::Fraction,
                _ => Kind::Other,
            };
            let pattern = self.patterns.get(field.name()).cloned();
            let decimal = self.decimal.filter(|_| matches!(kind, Kind::Whole | Kind::Fraction));
            let is_binding = pattern.is_some() || decimal == Some(',');
            ColumnNotation { kind, pattern, decimal, open: Open::Usual, is_binding }
        };
        schema.fields().iter().map(column).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Timestamp,
    Date,
    Time,
    Whole,
    Fraction,
    Other,
}

/// What becomes of numbers with two readings while the decimal mark is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Open {
    /// `1.234` has a decimal point, and `1,234` is bad.
    Usual,
    /// `1,234` has a decimal comma.
    Comma,
    /// Both are bad, because the file contradicts itself.
    Bad,
}

/// What the numbers of a file show of its decimal mark.
#[derive(Debug, Default)]
pub struct MarkEvidence {
    /// Numbers that can only be read with a decimal point, or only with a decimal comma.
    points: usize,
    commas: usize,
    /// Fractions like `1.234`, to which a decimal comma gives another value than the usual spelling.
    open_points: usize,
    /// Whether a column has such fractions, and no decimal comma of its own.
    has_column_of_points: bool,
}

impl MarkEvidence {
    /// Adds the evidence of one column to that of the file.
    pub fn add_column(&mut self, own: &MarkEvidence) {
        self.points += own.points;
        self.commas += own.commas;
        self.open_points += own.open_points;
        self.has_column_of_points |= own.open_points > 0 && own.commas == 0;
    }

    /// Counts a value of a column.
    pub fn add(&mut self, column: &ColumnNotation, value: &[u8]) {
        if !matches!(column.kind, Kind::Whole | Kind::Fraction) {
            return;
        }
        let value = String::from_utf8_lossy(value.trim_ascii());
        let is_usual = value.contains('.') && value.parse::<f64>().is_ok();
        match (is_usual || number(&value, '.').is_some(), number(&value, ',').is_some()) {
            (true, false) => self.points += 1,
            (false, true) => self.commas += 1,
            _ => self.open_points += usize::from(is_usual && column.kind == Kind::Fraction),
        }
    }
}

/// How the values of one column may be spelled.
#[derive(Clone, Debug)]
pub struct ColumnNotation {
    kind: Kind,
    pattern: Option<TimePattern>,
    decimal: Option<char>,
    open: Open,
    is_binding: bool,
}

/// A value in the usual spelling; `None` if it has no spelling that is known here.
///
/// **Errors**: why it is not read, and which setting helps.
pub type Respelled = Result<Option<String>, &'static str>;

impl ColumnNotation {
    /// Whether it must be asked first, because the usual spelling would give some values another meaning.
    #[inline]
    pub fn is_binding(&self) -> bool {
        self.is_binding
    }

    /// Whether its values are dates or times.
    pub fn has_times(&self) -> bool {
        matches!(self.kind, Kind::Timestamp | Kind::Date | Kind::Time)
    }

    /// Takes the decimal mark of the file, unless the job has named one. `prefers_comma`: whether `1,234` has
    /// a decimal comma if nothing else tells.
    pub fn learn(&mut self, evidence: &MarkEvidence, prefers_comma: bool) {
        if !matches!(self.kind, Kind::Whole | Kind::Fraction) || self.decimal.is_some() {
            return;
        }
        match (evidence.points, evidence.commas) {
            (0, 0) if prefers_comma && evidence.open_points == 0 => self.open = Open::Comma,
            (0, 0) => {}
            (_, 0) => self.decimal = Some('.'),
            // Prices with commas must not turn latitudes like 52.520 into thousands.
            (0, _) if evidence.has_column_of_points => self.open = Open::Bad,
            // A stray comma must not multiply its neighbours by a thousand.
            (0, commas) if commas >= evidence.open_points => self.decimal = Some(','),
            _ => self.open = Open::Bad,
        }
        self.is_binding =
            self.kind == Kind::Fraction && (self.decimal == Some(',') || self.open == Open::Bad);
    }

    /// Rewrites a value in the usual spelling.
    #[cold]
    pub fn respell(&self, raw: &[u8]) -> Respelled {
        let Ok(value) = std::str::from_utf8(raw.trim_ascii()) else { return Ok(None) };
        match self.kind {
            Kind::Timestamp | Kind::Date => self.date(value),
            Kind::Time => Ok(guess_time(value).and_then(civil).map(|time| time.time().to_string())),
            Kind::Whole | Kind::Fraction => self.number(value),
            Kind::Other => Ok(None),
        }
    }

    /// What helps if a value is a date in another spelling, and the job asks for no guesses.
    #[cold]
    pub(crate) fn advice(&self, raw: &[u8]) -> Option<&'static str> {
        let is_date = matches!(self.kind, Kind::Timestamp | Kind::Date) && self.respell(raw) != Ok(None);
        is_date.then_some(NEEDS_PATTERN)
    }

    fn date(&self, value: &str) -> Respelled {
        let time = match &self.pattern {
            Some(pattern) => match pattern.read(value, None) {
                Some(time) => time,
                None if text::read_date(value.as_bytes()).is_some() && self.kind == Kind::Date => {
                    return Ok(None);
                }
                None => return text::read_timestamp(value.as_bytes()).map(|_| None).ok_or(OTHER_PATTERN),
            },
            None => match guess_timestamp(value) {
                Some(time) => time,
                None => return if is_open_date(value) { Err(OPEN_DATE) } else { Ok(None) },
            },
        };
        Ok(match self.kind {
            // Spreadsheets write a date as its midnight, in any zone. Any other time would be lost.
            Kind::Date if time.wall_time % DAY == 0 => civil(time.wall_time).map(|of| of.date().to_string()),
            Kind::Date => civil(time.wall_time).map(|of| of.to_string()),
            // Without its `Z` it would be read in the zone of the column.
            _ if time.offset.is_some() => civil(time.instant()).map(|of| format!("{of}Z")),
            _ => civil(time.wall_time).map(|of| of.to_string()),
        })
    }

    fn number(&self, value: &str) -> Respelled {
        let (with_point, with_comma) = (number(value, '.'), number(value, ','));
        match (self.decimal, with_point, with_comma) {
            (Some(','), _, with_comma) => Ok(with_comma),
            (Some(_), None, Some(_)) => Err(OTHER_MARK),
            (None, Some(one), Some(other)) if one != other => match value.contains(',') {
                true if self.open == Open::Comma => Ok(Some(other)),
                false if self.kind == Kind::Fraction && self.open != Open::Bad => Ok(None),
                _ => Err(OPEN_NUMBER),
            },
            (_, with_point, with_comma) => Ok(with_point.or(with_comma)),
        }
    }
}

/// Whether a text is a usual spelling of a missing number, boolean or date.
pub(crate) fn is_usual_null(raw: &[u8]) -> bool {
    USUAL_NULLS.iter().any(|word| word.as_bytes().eq_ignore_ascii_case(raw.trim_ascii()))
}

/// A number with this decimal mark, with a point for it and without marks between its thousands.
fn number(value: &str, mark: char) -> Option<String> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (sign, value) = value.split_at(usize::from(value.starts_with(['-', '+'])));
    let (whole, fraction) = value.split_once(mark).map_or((value, None), |(whole, rest)| (whole, Some(rest)));
    let mut usual = sign.to_owned();
    let group_mark = whole.chars().find(|of| GROUP_MARKS.contains(of));
    for (index, group) in whole.split(group_mark.unwrap_or(mark)).enumerate() {
        let fits = match index {
            0 => group_mark.is_none() || group.len() <= 3 && !group.starts_with('0'),
            _ => group.len() == 3,
        };
        usual += (fits && is_digits(group)).then_some(group)?;
    }
    if let Some(fraction) = fraction {
        usual.push('.');
        usual += fraction.split(['e', 'E']).next().is_some_and(is_digits).then_some(fraction)?;
    }
    Some(usual)
}

/// Reads one time by a pattern like those of the setting `timestamps`. Without an offset it is in UTC.
pub fn time_by_pattern(value: &str, pattern: &str) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp_micros(TimePattern::exact(pattern)?.read(value, None)?.instant())
}

fn civil(wall_time: i64) -> Option<NaiveDateTime> {
    DateTime::from_timestamp_micros(wall_time).map(|time| time.naive_utc())
}

/// Whether a text begins like a date in which day and month may have either order.
pub(crate) fn is_open_date(value: &str) -> bool {
    let date = value.split([' ', 'T']).next().unwrap_or_default().trim_end_matches(',');
    ['/', '-', '.'].into_iter().any(|mark| {
        let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()).then_some(part.len());
        match date.split(mark).map(digits).collect::<Vec<_>>()[..] {
            [Some(1 | 2), Some(1 | 2), Some(year)] => year == 2 || year == 4 && mark != '.',
            _ => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::columns;

    fn column(declared: &str, settings: &[(&str, Value)]) -> Result<ColumnNotation, String> {
        let fields = settings.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let (settings, schema) = (Settings::new("in", &fields), columns(&[&format!("c {declared}")]));
        let column = Notation::read(&settings, "csv", &schema).columns(&schema).remove(0);
        settings.finish().first().map_or(Ok(column), |problem| Err(problem.to_string()))
    }

    fn patterned(declared: &str, pattern: &str) -> Result<ColumnNotation, String> {
        column(declared, &[("timestamps", Value::from([("c", pattern.into())]))])
    }

    #[track_caller]
    fn check(column: &ColumnNotation, values: &[&str], expected: Result<Option<&str>, &'static str>) {
        for value in values {
            let found = column.respell(value.as_bytes());
            let found = found.map(|usual| usual.map(|usual| usual.trim_end_matches('Z').to_owned()));
            assert_eq!(found, expected.map(|of| of.map(str::to_owned)), "{value}");
        }
    }

    #[test]
    fn dates_with_one_meaning_are_read_and_others_are_not() {
        let times = column("TIMESTAMP", &[]).expect("valid");
        let same = [
            "04.03.2026 15:07:00",
            "4.3.2026, 15:07",
            "2026/03/04 15:07:00",
            "2026-03-04T15:07",
            "2026-03-04 16:07:00+01",
            "2026-03-04T10:07:00-0500",
            "2026-03-04 15:07:00 UTC",
            "4 Mar 2026 15:07:00",
            "04-MAR-2026 3:07 pm",
            "March 4, 2026 3:07:00 PM",
            "Wed, 04 Mar 2026 15:07:00 GMT",
            "04/Mar/2026:17:07:00 +0200",
        ];
        check(&times, &same, Ok(Some("2026-03-04 15:07:00")));
        check(&times, &["04.03.2026 00:00:01.25"], Ok(Some("2026-03-04 00:00:01.250")));
        check(&times, &["2026-03-04", "4 March 2026 12:00 AM"], Ok(Some("2026-03-04 00:00:00")));
        let open = ["04/03/2026 10:00:00", "14/03/2026", "3/14/2026", "04-03-2026", "04.03.26", "04/03/26"];
        check(&times, &open, Err(OPEN_DATE));
        let wrong = ["31.02.2026", "2026-03-1", "2026-03-04 10:0", "2026-03-04 10:00 CET", "4 Mar 26", "é"];
        check(&times, &wrong, Ok(None));
        check(&times, &["2026-03-04 23:59:60", "Thu, 04 Mar 2026", "2026-03-04 10:00:61"], Ok(None));
        let dates = column("DATE", &[]).expect("valid");
        check(&dates, &["04.03.2026", "2026-03-04 00:00:00"], Ok(Some("2026-03-04")));
        check(&column("TIME", &[]).expect("valid"), &["6:30 PM", "06:30:00 pm"], Ok(Some("18:30:00")));
    }

    #[test]
    fn date_is_that_of_its_own_zone_and_has_a_whole_year() {
        let dates = column("DATE", &[]).expect("valid");
        check(&dates, &["2026-01-31T00:00:00+05:00", "31.01.2026 00:00-05:00"], Ok(Some("2026-01-31")));
        check(&dates, &["2026-01-31T19:00:00-05:00"], Ok(Some("2026-01-31 19:00:00")));
        let short = ["04.03.26 10:00:00.002600", "04.03.26 10:00:00+0026"];
        check(&column("TIMESTAMP", &[]).expect("valid"), &short, Err(OPEN_DATE));
        let times = patterned("TIMESTAMP", "dd.MM.yyyy HH:mm:ss.SSS").expect("valid");
        check(&times, &short[..1], Err(OTHER_PATTERN));
        check(&times, &["04.03.0026 10:00:00.0"], Ok(Some("0026-03-04 10:00:00")));
    }

    #[test]
    fn stored_setting_for_usual_nulls_is_accepted() {
        for value in [true, false] {
            column("INT", &[("usual_nulls", value.into())]).expect("valid");
        }
    }

    #[test]
    fn pattern_replaces_all_guesses() {
        for (pattern, value) in [
            ("dd/MM/yyyy HH:mm:ss", "04/03/2026 15:07:00"),
            ("M/d/yy h:mm a", "3/4/26 3:07 PM"),
            ("MM.dd.yyyy'T'HH:mm:ss.SSSXXX", "03.04.2026T16:07:00.000+01:00"),
            ("yyyy-MM-ddTHH:mm:ssZ", "2026-03-04T15:07:00Z"),
            ("yyyyMMddHHmm", "202603041507"),
        ] {
            let times = patterned("TIMESTAMP", pattern).expect("valid");
            check(&times, &[value], Ok(Some("2026-03-04 15:07:00")));
            check(&times, &["14.03.2026", "202613991507", "04/03/26 15:07:00"], Err(OTHER_PATTERN));
            check(&times, &["2026-03-04 15:07:00"], Ok(None));
        }
        for pattern in ["dd/mm/yyyy", "dd/MM", "yyyy-dd-MM", "dd/MM/yyyy hh:mm", "%d/%m/%Y", "dd/MM/yyyy'"] {
            assert!(patterned("DATE", pattern).is_err_and(|why| why.contains("a pattern like")), "{pattern}");
        }
        assert!(patterned("INT", "dd/MM/yyyy").is_err_and(|why| why.contains("no TIMESTAMP or DATE")));
    }

    #[test]
    fn decimal_mark_is_that_of_the_value_the_file_or_the_job() {
        let learned = |values: &[&str], prefers_comma| {
            let mut numbers = column("DOUBLE", &[]).expect("valid");
            let mut evidence = MarkEvidence::default();
            values.iter().for_each(|value| evidence.add(&numbers, value.as_bytes()));
            numbers.learn(&evidence, prefers_comma);
            numbers
        };
        let unknown = learned(&["7", "1,234"], false);
        let same = ["-1070,25", "-1.070,25", "-1,070.25", "-1\u{a0}070,25", "-1 070.25", "-1'070.25"];
        check(&unknown, &same, Ok(Some("-1070.25")));
        check(&unknown, &["0,234"], Ok(Some("0.234")));
        check(&unknown, &["1,234"], Err(OPEN_NUMBER));
        check(&unknown, &["1,23,4", "12 34", "1,2.3", "1,", ",", "1.234,5,6", "n/a", "1.234"], Ok(None));
        check(&learned(&[], true), &["1,234"], Ok(Some("1.234")));
        check(&learned(&["0,5", "61,5", "1.070"], false), &["1.070"], Ok(Some("1070")));
        check(&learned(&["1.234", "1.234.567"], false), &["1.234"], Ok(Some("1234")));
        check(&learned(&["1,234", "2.500"], true), &["1,234"], Err(OPEN_NUMBER));
        for values in [&["52.520", "48.137", "61,5"][..], &["0,5", "0,7", "0,9", "1.25"], &["0,5", ".5"]] {
            let mixed = learned(values, true);
            assert!(mixed.is_binding(), "{values:?}");
            check(&mixed, &["1.250", "1,250"], Err(OPEN_NUMBER));
            check(&mixed, &["1.25", "1,25"], Ok(Some("1.25")));
        }
        let points = learned(&["1,234", "2,500", "1,234,567"], true);
        check(&points, &["1,234"], Ok(Some("1234")));
        check(&points, &["61,5"], Err(OTHER_MARK));
        let mut set = column("DOUBLE", &[("decimal", ",".into())]).expect("valid");
        set.learn(&MarkEvidence { points: 1, ..MarkEvidence::default() }, false);
        check(&set, &["1.070"], Ok(Some("1070")));
        check(&column("INT", &[]).expect("valid"), &["1.000", "1,000"], Err(OPEN_NUMBER));
    }
}
