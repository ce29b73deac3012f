//! Finds how a CSV file was saved, from its beginning (pure): its line ends, the line of its header, its
//! delimiter, and whether blanks pad its fields. The declared columns are the evidence: a guess counts only
//! if the header has all of them under it. Otherwise the file is read as the job says, and the decoder
//! reports what its header lacks.

use std::ops::Range;

use arrow_schema::{DataType, Schema};

use super::decode::fits;
use super::record::content;
use super::{CsvOptions, CsvSyntax, blank_lines};
use crate::names::places_of;

/// Delimiters that are tried if the job names none.
pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";
/// Most records above a header.
const TITLE_RECORDS_MAX: usize = 100;
/// Records that show the decimal mark.
const SAMPLE_RECORDS: usize = 200;

/// What a job leaves to the header of each file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guesses {
    /// The delimiter.
    pub delimiter: bool,
    /// Whether blanks pad the fields.
    pub padding: bool,
}

/// How one file is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dialect {
    /// Which characters mean something.
    pub syntax: CsvSyntax,
    /// Bytes of the title above the header; 0 if only blank lines are there.
    pub title_bytes: usize,
}

impl Dialect {
    /// The dialect of a file that has a header and begins with `front`, without a byte order mark.
    pub fn of(front: &[u8], schema: &Schema, options: &CsvOptions, guesses: Guesses) -> Dialect {
        let mut delimiters = vec![options.syntax.delimiter];
        let first = content(front.split(|byte| *byte == b'\n').next().unwrap_or_default());
        if guesses.delimiter {
            delimiters = named_delimiter(first).into_iter().chain(DELIMITERS).collect();
            delimiters.retain(|of| ![options.syntax.quote, options.syntax.escape].contains(&Some(*of)));
        }
        let under = |delimiter: u8| {
            let options = CsvOptions { syntax: CsvSyntax { delimiter, ..options.syntax }, ..options.clone() };
            with_header(front, schema, &options, guesses)
        };
        let mut best: Option<Dialect> = None;
        for found in delimiters.into_iter().filter_map(under) {
            if found.title_bytes == 0 {
                return found;
            }
            best = best.filter(|best| best.title_bytes <= found.title_bytes).or(Some(found));
        }
        best.unwrap_or(Dialect { syntax: options.syntax, title_bytes: 0 })
    }
}

/// The delimiter that a line like `sep=;` names for Excel.
pub(super) fn named_delimiter(line: &[u8]) -> Option<u8> {
    match line.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(line) {
        [b's', b'e', b'p', b'=', delimiter] if delimiter.is_ascii() => Some(*delimiter),
        _ => None,
    }
}

/// Looks for the header under one delimiter. Data is never taken for a title: it gives up at a line that has
/// most of the columns, and if a line above the header is filled like a row.
fn with_header(front: &[u8], schema: &Schema, options: &CsvOptions, guesses: Guesses) -> Option<Dialect> {
    let mut above: Vec<Vec<String>> = Vec::new();
    for range in records(front, options).take(TITLE_RECORDS_MAX + 1) {
        let record = content(&front[range.clone()]);
        let is_padded = options.syntax.is_padded || guesses.padding && is_padded(options.syntax, record);
        let syntax = CsvSyntax { is_padded, ..options.syntax };
        let names = if named_delimiter(record).is_some() { Vec::new() } else { syntax.names(record) };
        let declared = schema.fields().iter();
        let found = declared.filter(|field| !places_of(field.name(), &names, schema).is_empty()).count();
        if found == schema.fields().len() {
            let has_rows = above.iter().any(|line| is_row(line, &names, schema));
            let title_bytes = if above.is_empty() { 0 } else { range.start };
            return (!has_rows).then_some(Dialect { syntax, title_bytes });
        }
        if 2 * found > schema.fields().len() {
            return None;
        }
        above.push(names);
    }
    None
}

/// Whether a line above the header may be data: it fills several fields, and is as wide as the header or has
/// values of the declared types.
fn is_row(line: &[String], header: &[String], schema: &Schema) -> bool {
    let filled = |fields: &[String]| fields.iter().filter(|field| !field.is_empty()).count();
    if filled(line) < filled(header).min(2) {
        return false;
    }
    // Any title fits a column of texts.
    let typed = schema.fields().iter().filter(|field| *field.data_type() != DataType::Utf8);
    let mut checks = typed
        .filter_map(|field| {
            let value = line.get(*places_of(field.name(), header, schema).first()?)?;
            (!value.is_empty()).then(|| fits(field.data_type(), value))
        })
        .peekable();
    line.len() >= header.len() || checks.peek().is_some() && checks.all(|is_fit| is_fit)
}

/// Whether a blank follows each delimiter of a header.
pub(super) fn is_padded(syntax: CsvSyntax, header: &[u8]) -> bool {
    let mut fields = Vec::new();
    if syntax.delimiter == b' '
        || (CsvSyntax { is_padded: true, ..syntax }).split(header, &mut fields).is_err()
    {
        return false;
    }
    let mut named = fields.iter().skip(1).filter(|(range, _)| !range.is_empty()).peekable();
    named.peek().is_some()
        && named.all(|(range, is_quoted)| header[range.start - 1 - usize::from(*is_quoted)] == b' ')
}

/// The records that are not blank, with their line ends. The last one may be cut.
pub(super) fn records<'a>(
    front: &'a [u8],
    options: &'a CsvOptions,
) -> impl Iterator<Item = Range<usize>> + 'a {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at + blank_lines(&front[at..]).0;
        at = options.record_end(&front[start..]).map_or(front.len(), |len| start + len);
        (start < at).then_some(start..at)
    })
}

/// The first records of a file, each as its fields.
pub(super) fn sample<'a>(front: &'a [u8], options: &CsvOptions) -> Vec<Vec<&'a [u8]>> {
    let mut fields = Vec::new();
    let split = |range: Range<usize>| {
        let record = content(&front[range]);
        options.syntax.split(record, &mut fields).ok()?;
        Some(fields.iter().map(|(range, _)| &record[range.clone()]).collect())
    };
    records(front, options).take(SAMPLE_RECORDS).filter_map(split).collect()
}

/// Whether the lines of a file end with a carriage return alone, as on old Macs. Without a header the first
/// record may be data with a stray one, so the file must have no newline either.
pub fn has_return_line_ends(front: &[u8], syntax: CsvSyntax, has_header: bool) -> bool {
    let line = match memchr::memchr(b'\n', front) {
        Some(_) if !has_header => return false,
        Some(at) => &front[..at],
        None => front,
    };
    let lines = line.trim_ascii().iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte });
    syntax.record_end(&lines.collect::<Vec<_>>()).is_some()
}

/// Whether the first record has the names of the columns, under any usual delimiter.
pub fn begins_with_names(front: &[u8], schema: &Schema, options: &CsvOptions) -> bool {
    let Some(first) = records(front, options).next() else { return false };
    [options.syntax.delimiter].into_iter().chain(DELIMITERS).any(|delimiter| {
        let names = CsvSyntax { delimiter, ..options.syntax }.names(content(&front[first.clone()]));
        let mut declared = schema.fields().iter().peekable();
        declared.peek().is_some() && declared.all(|field| !places_of(field.name(), &names, schema).is_empty())
    })
}

/// Whether the last line looks like the totals of a spreadsheet: such a word, and an empty field.
pub fn ends_with_totals(text: &[u8], syntax: CsvSyntax) -> bool {
    let text = text.trim_ascii_end();
    let fields = syntax.names(&text[memchr::memrchr(b'\n', text).map_or(0, |at| at + 1)..]);
    let word = fields.iter().find(|field| !field.is_empty()).map(|word| word.to_lowercase());
    let word = word.as_deref().unwrap_or_default().trim_end_matches(':');
    matches!(word, "total" | "totals" | "grand total" | "sum") && fields.iter().any(String::is_empty)
}
