//! Shortens CSV files of any size to the records that show their types (pure): the first ones of each file,
//! and each later one that has [a new kind of value](crate::variety).

use std::collections::BTreeMap;

use super::infer::{CsvColumns, options, type_test};
use super::record::content;
use super::{CsvSample, CsvSyntax};
use crate::infer::RECORD_BYTES_MAX;
use crate::variety::Variety;

/// Records that are kept of the beginning of a file. They show its header and its decimal mark.
const FRONT_RECORDS: usize = 1_000;

/// The excerpts of the files of a table.
#[derive(Debug, Default)]
pub struct CsvExcerpts {
    /// By the name of the column.
    varieties: BTreeMap<String, Variety>,
    /// `None` until the current file has shown a record.
    current: Option<Excerpt>,
    columns: Option<CsvColumns>,
    samples: Vec<CsvSample>,
}

#[derive(Debug)]
struct Excerpt {
    syntax: CsvSyntax,
    /// For each field of a record, the name of its column.
    names: Vec<String>,
    /// The number of the first line with a row. Titles and names are no values.
    first_row_line: usize,
    text: Vec<u8>,
    /// For each line of `text`, its number in the file.
    line_numbers: Vec<usize>,
    line_count: usize,
    record_count: usize,
    has_new_values: bool,
}

impl CsvExcerpts {
    /// Takes the next text of a file. Returns how many bytes it has used; the rest begins the next block.
    ///
    /// **Errors**: why the file cannot be read by its header.
    pub fn add_block(&mut self, block: &[u8], is_last: bool) -> Result<usize, String> {
        if self.current.is_none() {
            let whole =
                if is_last { block.len() } else { memchr::memrchr(b'\n', block).map_or(0, |at| at + 1) };
            if block[..whole].trim_ascii().is_empty() {
                return Ok(block.len());
            }
            self.current = Some(Excerpt::new(&block[..whole])?);
        }
        let varieties = &mut self.varieties;
        Ok(self.current.as_mut().map_or(0, |excerpt| excerpt.add_block(block, is_last, varieties)))
    }

    /// Ends a file.
    ///
    /// **Errors**: it has other columns than those before it.
    pub fn end_file(&mut self, path: &str) -> Result<(), String> {
        let Some(excerpt) = self.current.take() else { return Ok(()) };
        let mut columns = CsvColumns::of(&excerpt.text)?;
        columns.set_line_numbers(&excerpt.line_numbers);
        self.columns.get_or_insert_with(|| columns.clone()).merge(&columns)?;
        if excerpt.has_new_values {
            self.samples.push(CsvSample { path: path.to_owned(), front: excerpt.text, columns });
        }
        Ok(())
    }

    /// The columns of all files, or `None` if all are blank; and the excerpts that have shown new values.
    pub fn finish(self) -> (Option<CsvColumns>, Vec<CsvSample>) {
        (self.columns, self.samples)
    }
}

impl Excerpt {
    /// An empty excerpt of the file that begins with these whole lines.
    fn new(front: &[u8]) -> Result<Excerpt, String> {
        let options = options(CsvSyntax::default());
        let last = super::dialect::records(front, &options).nth(FRONT_RECORDS - 1);
        let columns = CsvColumns::of(&front[..last.map_or(front.len(), |record| record.end)])?;
        Ok(Excerpt {
            first_row_line: columns.first_row_line().unwrap_or(usize::MAX),
            syntax: columns.syntax,
            names: columns.field_names,
            text: Vec::new(),
            line_numbers: Vec::new(),
            line_count: 0,
            record_count: 0,
            has_new_values: false,
        })
    }

    fn add_block(&mut self, block: &[u8], is_last: bool, known: &mut BTreeMap<String, Variety>) -> usize {
        let mut varieties = Vec::from_iter(self.names.iter().map(|of| known.remove(of).unwrap_or_default()));
        let (mut fields, mut scratch) = (Vec::new(), Vec::new());
        let may_be = type_test();
        let mut at = 0;
        while let Some(len) = record_len(self.syntax, &block[at..], is_last) {
            let written = &block[at..at + len];
            let record = content(written);
            let mut is_new = false;
            // Sources allow a delimiter at the end of each row, or of the header alone.
            if self.line_count + 1 >= self.first_row_line
                && self.syntax.split(record, &mut fields).is_ok()
                && fields.len().abs_diff(self.names.len()) <= 1
            {
                for (variety, (range, is_quoted)) in varieties.iter_mut().zip(&fields) {
                    let raw = self.syntax.text(&record[range.clone()], *is_quoted, &mut scratch);
                    let text = String::from_utf8_lossy(raw.trim_ascii());
                    is_new |= variety.add(&text, |of| may_be(&text, of));
                }
            }
            self.add_record(written, is_new);
            at += len;
        }
        known.extend(self.names.iter().cloned().zip(varieties));
        at
    }

    fn add_record(&mut self, written: &[u8], is_new: bool) {
        let lines = memchr::memchr_iter(b'\n', written).count();
        if is_new || self.record_count < FRONT_RECORDS {
            self.text.extend_from_slice(written);
            self.line_numbers.extend((1..=lines.max(1)).map(|line| self.line_count + line));
        }
        self.has_new_values |= is_new;
        self.line_count += lines;
        self.record_count += usize::from(!written.trim_ascii().is_empty());
    }
}

/// The length of the record that `rest` begins with; `None` if it needs more text, or there is none. As in a
/// job, a quote that is never closed takes only its own line.
fn record_len(syntax: CsvSyntax, rest: &[u8], is_last: bool) -> Option<usize> {
    syntax.record_end(rest).or_else(|| {
        let is_final = is_last && !rest.is_empty() || rest.len() > RECORD_BYTES_MAX;
        let is_whole = || is_last && syntax.split(content(rest), &mut Vec::new()).is_ok();
        let first_line = || memchr::memchr(b'\n', rest).map_or(rest.len(), |at| at + 1);
        is_final.then(|| if is_whole() { rest.len() } else { first_line() })
    })
}
