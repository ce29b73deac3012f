//! Directories that are named after the values of columns, as Hive and Flink lay them out:
//! `day=2025-03-24/shop=a%2Fb` (pure). The files in them do not have these columns. The writer asks which
//! rows go where, and the reader which values a file has. It must not touch a file.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take;
use weir_connector_api::text::{TextColumn, TimeStyle};
use weir_connector_api::{BadRecord, JsonRows, OperatorError, Result};
use weir_connector_kit::pruning::{Extent, NeededPartitions};
use weir_core::{Batch, Settings, data_type};

use crate::names::PART_NAME_BYTES_MAX;

/// The setting that names the columns.
pub const PARTITION_BY: &str = "partition_by";
/// The setting that says what stands for a null, and for an empty text.
pub const NULL_NAME: &str = "partition_default_name";
/// Flink's name for them, and the default.
pub const FLINK_NULL: &str = "__DEFAULT_PARTITION__";
/// That of Hive, Spark, pyarrow and DuckDB.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";
/// The longest name that file systems take.
const NAME_BYTES_MAX: usize = 255;
/// The longest key that buckets take.
const KEY_BYTES_MAX: usize = 1024;
/// What is written as `%` and two digits, besides control characters.
const ESCAPED: &[u8] = b"\"#%'*/:=?\\[]^{}";
/// Answers repeat keys. The client takes the words for errors, and the next two for line breaks, with which
/// every later listing would fail. XML cannot carry the last two.
const ESCAPED_IN_BUCKETS: [(&str, &str); 6] = [
    ("SlowDown", "Slow%44own"),
    ("InternalError", "Internal%45rror"),
    ("\u{85}", "%C2%85"),
    ("\u{2028}", "%E2%80%A8"),
    ("\u{fffe}", "%EF%BF%BE"),
    ("\u{ffff}", "%EF%BF%BF"),
];

/// The columns of some rows, parted into those of directories and those of files.
#[derive(Clone, Debug)]
pub struct Partitions {
    /// All columns.
    pub whole: SchemaRef,
    /// The columns that files have.
    pub of_files: SchemaRef,
    /// The indices of the others, from the outermost directory on.
    of_directories: Vec<usize>,
    null_name: String,
    /// In a bucket: the bytes of a key that are left for the directories.
    key_room: Option<usize>,
}

/// Reads the setting [`NULL_NAME`].
pub fn read_null_name(settings: &Settings<'_>) -> Option<String> {
    let name = settings.text(NULL_NAME)?;
    if name.is_empty() {
        settings.problem(NULL_NAME, format!("must not be empty; Hive has {HIVE_NULL}"));
    }
    Some(name)
}

impl Partitions {
    /// Parts the columns.
    ///
    /// **Errors**: a sentence.
    pub fn new(
        whole: &SchemaRef,
        names: &[String],
        null_name: Option<String>,
    ) -> std::result::Result<Partitions, String> {
        let mut of_directories = Vec::new();
        for name in names {
            let (index, field) =
                whole.column_with_name(name).ok_or(format!("there is no column '{name}'"))?;
            if field.data_type().is_nested() || *field.data_type() == DataType::Binary {
                let of = data_type::name(field.data_type());
                return Err(format!("'{name}' is {of} and cannot be the name of a directory"));
            }
            of_directories.push(index);
        }
        let others = whole.fields().iter().filter(|field| !names.contains(field.name())).cloned();
        let of_files = Schema::new_with_metadata(others.collect::<Vec<_>>(), whole.metadata().clone());
        if of_files.fields().is_empty() {
            return Err("no column is left for the files".to_owned());
        }
        let null_name = null_name.unwrap_or_else(|| FLINK_NULL.to_owned());
        Ok(Partitions {
            whole: Arc::clone(whole),
            of_files: Arc::new(of_files),
            of_directories,
            null_name,
            key_room: None,
        })
    }

    /// The same for a sink that writes to this path.
    pub(crate) fn below(self, path: &str) -> Partitions {
        let staging = if weir_s3::address::is_s3(path) { 0 } else { crate::bucket::STAGING_BYTES_MAX };
        let used = weir_s3::address::split(path)
            .ok()
            .map(|(_, prefix)| prefix.len() + PART_NAME_BYTES_MAX + staging);
        Partitions { key_room: used.map(|used| KEY_BYTES_MAX.saturating_sub(used)), ..self }
    }

    /// The directories as the storage takes them, or why it does not.
    fn stored(&self, directory: &[u8]) -> std::result::Result<String, String> {
        let mut directory = String::from_utf8_lossy(directory).into_owned();
        if let Some(room) = self.key_room {
            for (plain, escaped) in ESCAPED_IN_BUCKETS {
                directory = directory.replace(plain, escaped);
            }
            if directory.len() > room {
                return Err(format!("the key of its file could have more than {KEY_BYTES_MAX} bytes"));
            }
        }
        if directory.split('/').any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(format!("the name of its directory would have more than {NAME_BYTES_MAX} bytes"));
        }
        Ok(directory)
    }

    /// Reads the setting; `None` without it, or after recording a problem.
    pub fn read(settings: &Settings<'_>, whole: &SchemaRef) -> Option<Partitions> {
        let names = settings.texts(PARTITION_BY)?;
        Partitions::new(whole, &names, settings.text(NULL_NAME))
            .map_err(|reason| settings.problem(PARTITION_BY, reason))
            .ok()
    }

    /// The rows of each directory, in their order, with the columns of files. A row for which there can be no
    /// directory is added to `bad`.
    pub fn split(&self, batch: &Batch, bad: &mut Vec<BadRecord>) -> Result<Vec<(String, Batch)>> {
        let rows = &batch.records;
        let texts = self.of_directories.iter().map(|index| TextColumn::new(rows.column(*index)));
        let texts = texts.collect::<std::result::Result<Vec<_>, _>>()?;
        let mut places: BTreeMap<Vec<u8>, Vec<u32>> = BTreeMap::new();
        let (mut directory, mut value) = (Vec::new(), Vec::new());
        for row in 0..rows.num_rows() {
            self.spell(&texts, row, &mut value, &mut directory);
            match places.get_mut(&directory) {
                Some(known) => known.push(row as u32),
                None => _ = places.insert(directory.clone(), vec![row as u32]),
            }
        }
        let others = (0..rows.num_columns()).filter(|index| !self.of_directories.contains(index));
        let others = others.map(|index| Arc::clone(rows.column(index))).collect();
        let of_files = batch.with_columns(RecordBatch::try_new(Arc::clone(&self.of_files), others)?);
        let mut parted = Vec::new();
        for (directory, places) in places {
            match self.stored(&directory) {
                Ok(directory) => parted.push((directory, of_files.take(&UInt32Array::from(places))?)),
                Err(reason) => {
                    for row in places {
                        bad.push(refused(&batch.slice(row as usize, 1), reason.clone())?);
                    }
                }
            }
        }
        Ok(parted)
    }

    /// Makes `directory` the directories of a row of the columns `texts`. `value` is a buffer.
    fn spell(&self, texts: &[TextColumn], row: usize, value: &mut Vec<u8>, directory: &mut Vec<u8>) {
        directory.clear();
        for (index, column) in self.of_directories.iter().zip(texts) {
            value.clear();
            if !column.is_null(row) {
                column.write(row, TimeStyle::Rfc3339, value);
            }
            escape(self.whole.field(*index).name().as_bytes(), directory);
            directory.push(b'=');
            escape(if value.is_empty() { self.null_name.as_bytes() } else { value }, directory);
            directory.push(b'/');
        }
    }

    /// One spelling for all directories that readers take for the same partition, such as `hour=05/` and
    /// `hour=5/`. `None` if they name none.
    pub(crate) fn respelled(&self, directories: &str) -> Option<String> {
        let file = format!("{directories}file");
        let text = |index: &usize| {
            // Other jobs may have written nulls, also where the rows of this one have none.
            let column = self.whole.field(*index).clone().with_nullable(true);
            TextColumn::new(&value_of(&column, &file, &self.null_name).ok()?).ok()
        };
        let texts: Vec<_> = self.of_directories.iter().map(text).collect::<Option<_>>()?;
        let mut spelled = Vec::new();
        self.spell(&texts, 0, &mut Vec::new(), &mut spelled);
        String::from_utf8(spelled).ok()
    }

    /// The value of each column of directories for a file.
    ///
    /// **Errors**: `file-read` if its path lacks one, or has one of another type.
    pub fn values_of(&self, file: &str) -> Result<Vec<ArrayRef>> {
        self.of_directories
            .iter()
            .map(|index| value_of(self.whole.field(*index), file, &self.null_name))
            .collect()
    }

    /// Whether a file surely has no needed row. A path that lacks a value is left to the error of its reader.
    pub(crate) fn rules_out(&self, file: &str, needed: &NeededPartitions) -> bool {
        let extent = |index: usize| {
            let column = self.of_directories.contains(&index).then(|| self.whole.field(index))?;
            Extent::of_first(&value_of(column, file, &self.null_name).ok()?)
        };
        needed.rules_out(|index, test| extent(index).is_none_or(|extent| test.may_hold(&extent)))
    }

    /// The rows of a file with all columns. `values` are those of [`Partitions::values_of`].
    pub fn join(&self, rows: &RecordBatch, values: &[ArrayRef]) -> Result<RecordBatch> {
        let first = UInt32Array::from(vec![0; rows.num_rows()]);
        let (mut columns, mut of_files) = (Vec::new(), rows.columns().iter());
        for index in 0..self.whole.fields().len() {
            match self.of_directories.iter().position(|other| *other == index) {
                Some(place) => columns.push(take(&values[place], &first, None)?),
                None => columns.extend(of_files.next().cloned()),
            }
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.whole), columns)?)
    }
}

/// The columns and values that the directories of a partition like `a=1/b=2/` name.
pub(crate) fn values_in(partition: &str) -> Vec<(String, String)> {
    let pairs = partition.split('/').filter_map(|directory| directory.split_once('='));
    pairs.map(|(column, value)| (unescaped(column), unescaped(value))).collect()
}

/// The partition with these columns and values. An empty value stands for null.
pub(crate) fn directory_of(values: &[(String, String)]) -> String {
    let mut directory = Vec::new();
    for (column, value) in values {
        escape(column.as_bytes(), &mut directory);
        directory.push(b'=');
        escape(if value.is_empty() { FLINK_NULL } else { value }.as_bytes(), &mut directory);
        directory.push(b'/');
    }
    String::from_utf8_lossy(&directory).into_owned()
}

fn refused(row: &Batch, message: String) -> Result<BadRecord> {
    let mut line = Vec::new();
    JsonRows::new(row.records.schema_ref()).write(&row.records, &mut line)?;
    Ok(BadRecord::of_row(
        ("bad-record-partition", message),
        Some(line.trim_ascii_end()),
        row.source_record(0),
    ))
}

fn value_of(column: &Field, file: &str, null_name: &str) -> Result<ArrayRef> {
    let name = column.name();
    let wrong = |reason: String| OperatorError::user("file-read", format!("'{file}' {reason}"));
    let directories = Path::new(file).ancestors().skip(1).filter_map(|path| path.file_name()?.to_str());
    let mut pairs = directories.filter_map(|directory| directory.split_once('='));
    let Some((_, value)) = pairs.find(|(key, _)| unescaped(key) == *name) else {
        return Err(wrong(format!(
            "is in no directory '{name}=...': move it, or read it without partitions"
        )));
    };
    let is_value = |value: &String| ![null_name, FLINK_NULL, HIVE_NULL].contains(&value.as_str());
    let text = StringArray::from(vec![Some(unescaped(value)).filter(is_value)]);
    let strictly = CastOptions { safe: false, ..CastOptions::default() };
    let typed = cast_with_options(&text, column.data_type(), &strictly).ok();
    typed.filter(|typed| column.is_nullable() || typed.null_count() == 0).ok_or_else(|| {
        wrong(format!("is in a directory whose '{name}' is no {}", data_type::name(column.data_type())))
    })
}

fn escape(text: &[u8], out: &mut Vec<u8>) {
    for byte in text {
        if byte.is_ascii_control() || ESCAPED.contains(byte) {
            // A vector takes all.
            let _ = write!(out, "%{byte:02X}");
        } else {
            out.push(*byte);
        }
    }
}

/// Escaped bytes are UTF-8, as pyarrow writes them, or else Latin-1, as Hive reads them.
fn unescaped(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut plain = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        match piece
            .split_at_checked(2)
            .and_then(|(code, rest)| Some((u8::from_str_radix(code, 16).ok()?, rest)))
        {
            Some((byte, rest)) => plain.extend(std::iter::once(byte).chain(rest.bytes())),
            None => plain.extend("%".bytes().chain(piece.bytes())),
        }
    }
    let chunks = plain.utf8_chunks();
    chunks
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(|byte| char::from(*byte))))
        .collect()
}

#[cfg(test)]
mod tests {
    use weir_formats::schema::columns;
    use weir_testkit::read_rows;

    use super::*;

    #[test]
    fn escapes_are_utf8_or_latin1() {
        assert_eq!(unescaped("é %C3%A9 %E9 100%"), "é é é 100%");
    }

    #[test]
    fn null_gets_the_name_that_is_asked_for_and_all_known_names_are_read() {
        let whole = columns(&["shop INT", "n INT"]);
        let rows = read_rows(&whole, "- 1");
        let named = |name: &str| Partitions::new(&whole, &["shop".to_owned()], Some(name.to_owned()));
        for (name, directory) in [(HIVE_NULL, "shop=__HIVE_DEFAULT_PARTITION__/"), ("n/a", "shop=n%2Fa/")] {
            let split = named(name).expect("fits").split(&Batch::new(rows.clone(), 0), &mut Vec::new());
            assert_eq!(split.expect("splits")[0].0, directory);
        }
        for value in [FLINK_NULL, HIVE_NULL, "n%2Fa"] {
            let values = named("n/a").expect("fits").values_of(&format!("/shop={value}/part")).expect(value);
            assert_eq!(values[0].null_count(), 1, "{value}");
        }
    }

    #[test]
    fn rows_come_back_from_their_directories() {
        let whole = columns(&["shop STRING", "n INT", "day INT"]);
        let partitions =
            Partitions::new(&whole, &["day".to_owned(), "shop".to_owned()], None).expect("they fit");
        let rows = read_rows(&whole, &format!("../%:é 1 7 | ../%:é 2 7 | - 3 8 | {} 4 8", "%".repeat(90)));
        let mut bad = Vec::new();
        let split = partitions.split(&Batch::new(rows.clone(), 0), &mut bad).expect("they have texts");
        assert_eq!(bad.len(), 1, "a name is too long");
        let directories: Vec<&str> = split.iter().map(|(directory, _)| directory.as_str()).collect();
        assert_eq!(directories, ["day=7/shop=..%2F%25%3Aé/", "day=8/shop=__DEFAULT_PARTITION__/"]);
        for ((directory, part), expected) in split.iter().zip([rows.slice(0, 2), rows.slice(2, 1)]) {
            let values = partitions.values_of(&format!("/day=0/{directory}part")).expect("it has both");
            assert_eq!(partitions.join(&part.records, &values).expect("they fit"), expected);
        }
        for file in ["/day=7/part", "/day=seven/shop=a/part"] {
            assert_eq!(partitions.values_of(file).expect_err(file).code, "file-read");
        }
    }
}
