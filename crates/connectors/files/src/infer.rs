//! Finds the SQL table that reads the files of a path, from their records. It lists and
//! opens them as the source does, under the same guards. Everything here blocks its thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Component, Path};

use arrow_schema::Schema;
use encoding_rs::UTF_8;
use weir_connector_api::{OperatorError, job_files};
use weir_connector_spec::{Column, SqlType};
use weir_core::error::report;
use weir_core::{Settings, Value};
use weir_formats::csv::{self, CsvColumns, CsvExcerpts, CsvSample, CsvSyntax};
use weir_formats::json::JsonColumns;
use weir_formats::parquet::{ParquetColumns, columns_of};
use weir_formats::text_columns::TextColumns;
use weir_s3::address::is_bucket;

use crate::encoding::as_utf8;
use crate::enumerate::{FilePiece, enumerate, split_pattern};
use crate::input::Reading;
use crate::lake::{LakeFormat, table_of};
use crate::layout::{BYTE_ORDER_MARK, replace_returns};
use crate::settings::{SourceSettings, format_of_name};
use crate::signature;

/// Most files that are looked into. They are spread evenly over all, from the first to the last.
const FILES_MAX: usize = 256;
/// The same in a bucket, where each file costs a round trip.
const BUCKET_FILES_MAX: usize = 32;
/// Most of them that are checked for being part of a Delta or Iceberg table, and that are looked into after
/// [`TEXT_BYTES_MAX`].
const SPREAD_FILES_MAX: usize = 8;
/// Bytes of text that are read at a time: more than the longest record has.
const BLOCK_BYTES: usize = (1 << 20) + 1;
/// Bytes of text after which only the first blocks of a few further files are read. Every statement waits for
/// this reading, also a `DESCRIBE` or a query with `LIMIT`.
const TEXT_BYTES_MAX: usize = 32 << 20;

/// The declaration of a table over files.
#[derive(Clone, Debug)]
pub struct InferredTable {
    /// Its columns.
    pub columns: Vec<Column>,
    /// Those of them that are in the names of directories.
    pub partitioned_by: Vec<String>,
    /// Its options.
    pub options: BTreeMap<String, String>,
    /// Which of its columns of text hold numbers or dates.
    pub text_columns: TextColumns,
    /// Whether its files may have rows beyond the sample that do not fit a guessed type.
    pub is_partial: bool,
}

/// Reads the columns of a Delta table from its path and the configuration of a job.
pub type DeltaSchema = fn(&str, &BTreeMap<String, Value>) -> Result<Schema, OperatorError>;

/// The files that are looked into.
struct Sample {
    settings: SourceSettings,
    files: Vec<FilePiece>,
    /// How much more text is read.
    bytes_left: Cell<usize>,
    /// Whether a file, or the end of one, was left out.
    is_partial: Cell<bool>,
}

/// The table of a file, a directory or a pattern. `config` is that of a job, which says how to reach buckets.
///
/// **Errors**: the files cannot be read, or do not show their columns.
pub fn infer_table(path: &str, config: &BTreeMap<String, Value>) -> Result<InferredTable, String> {
    infer_table_with(path, config, None)
}

/// As [`infer_table`]. With `delta`, the directory of a Delta table is that table, and is not refused.
pub fn infer_table_with(
    path: &str,
    config: &BTreeMap<String, Value>,
    delta: Option<DeltaSchema>,
) -> Result<InferredTable, String> {
    let path = crate::table::without_scheme(path);
    let sample = Sample::of(path, config)?;
    if let Some((format, root)) = sample.lake_table(path) {
        let is_whole = root == Path::new(&weir_s3::address::canonical(path.to_owned()));
        let (format, cure) = match (format, delta) {
            (LakeFormat::Delta, Some(schema)) if is_whole => {
                return delta_table(path, &schema(path, config).map_err(in_words)?);
            }
            (LakeFormat::Delta, Some(_)) => ("Delta", "query that directory"),
            (LakeFormat::Delta, None) => ("Delta", "declare it with 'connector' = 'delta'"),
            (LakeFormat::Iceberg, _) => ("Iceberg", "declare it with 'connector' = 'iceberg'"),
        };
        return Err(format!(
            "'{path}' has files of the {format} table '{}', which may have replaced or deleted their rows: \
             {cure}",
            root.display()
        ));
    }
    let first = sample.files.first().ok_or_else(|| format!("'{path}' names no file"))?;
    let format = sample.format(first)?;
    let is_other = |file: &&FilePiece| format_by_name(file).is_some_and(|own| own != format);
    if let Some(other) = sample.files.iter().find(is_other) {
        let (first, other) = (&first.path, &other.path);
        return Err(format!(
            "'{first}' and '{other}' have different formats: name one kind by a pattern with *"
        ));
    }
    let mut options = vec![("connector", "filesystem".to_owned()), ("path", path.to_owned())];
    options.push(("format", format.to_owned()));
    let mut text_columns = TextColumns::default();
    let mut columns = match format {
        "parquet" => sample.of_parquet()?,
        "json" => {
            options.push(("weir.source.convert", "text".to_owned()));
            let (columns, dates) = sample.of_json()?;
            text_columns = dates;
            columns
        }
        _ => {
            let (found, samples) = sample.of_csv()?;
            let delimiter = found.as_ref().and_then(|found| found.delimiter);
            options.push(("weir.source.convert", "none".to_owned()));
            options.push(("weir.header", delimiter.is_none().to_string()));
            options.extend(delimiter.map(|mark| ("csv.field-delimiter", char::from(mark).to_string())));
            let columns = found.map(|found| found.columns()).unwrap_or_default();
            text_columns = TextColumns::of_csv(&columns, &samples);
            // Without this setting a worker of 0.3 takes `n/a` among numbers for a bad record.
            if !text_columns.guessed_types.is_empty() || sample.is_partial.get() {
                options.push(("weir.source.usual_nulls", "true".to_owned()));
            }
            columns
        }
    };
    if columns.is_empty() {
        return Err(no_columns(
            path,
            &format!("it begins with no whole record of {}", format.to_uppercase()),
        ));
    }
    let mut partitioned_by = partition_names(path, &first.path);
    partitioned_by.retain(|name| columns.iter().all(|column| column.name != *name));
    let of_directory =
        |name: &String| Column { name: name.clone(), sql_type: SqlType::String, is_nullable: true };
    columns.extend(partitioned_by.iter().map(of_directory));
    let options = options.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    let is_partial = format != "parquet" && sample.is_partial.get();
    Ok(InferredTable { columns, partitioned_by, options, text_columns, is_partial })
}

fn delta_table(path: &str, schema: &Schema) -> Result<InferredTable, String> {
    let columns = columns_of(schema).map_err(|reason| no_columns(path, &reason))?;
    let options = [("connector", "delta"), ("table-path", path)];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let text_columns = TextColumns::default();
    Ok(InferredTable { columns, partitioned_by: Vec::new(), options, text_columns, is_partial: false })
}

impl Sample {
    fn of(path: &str, config: &BTreeMap<String, Value>) -> Result<Sample, String> {
        job_files::check_value(&Value::from(path)).map_err(in_words)?;
        if path.contains("://") && !is_bucket(&weir_s3::address::canonical(path.to_owned())) {
            return Err("expected a path on this machine, s3://, gs:// or abfss://".to_owned());
        }
        let mut given = config.clone();
        given.retain(|key, _| weir_s3::options::KEYS.contains(&key.as_str()));
        let as_lines = [
            ("path", Value::from(path)),
            ("format", Value::from("raw")),
            ("schema", Value::List(vec![Value::from("line STRING")])),
            ("recursive", Value::Bool(true)),
            ("split_bytes", Value::Integer(i64::MAX)),
        ];
        given.extend(as_lines.map(|(name, value)| (name.to_owned(), value)));
        let reader = Settings::new("", &given);
        let settings = SourceSettings::read(&reader);
        given.keys().for_each(|name| reader.allow(name));
        if let Some(problem) = reader.finish().first() {
            return Err(format!("{}: {}", problem.field, problem.reason));
        }
        let settings = settings.ok_or_else(|| format!("'{path}' is no path"))?;
        let splits = enumerate(&settings, 1).map_err(in_words)?;
        if splits.is_empty() {
            return Err(no_columns(path, "it has no files"));
        }
        let is_remote = is_bucket(&weir_s3::address::canonical(path.to_owned()));
        let most = if is_remote { BUCKET_FILES_MAX } else { FILES_MAX };
        let (all, count) = (splits.len(), splits.len().min(most));
        let chosen = (0..count).map(|index| &splits[index * (all - 1) / (count - 1).max(1)].description);
        let files = chosen.map(FilePiece::of_value).collect::<Result<Vec<_>, _>>().map_err(in_words)?;
        match files.iter().find(|file| !is_bucket(&file.path) && !Path::new(&file.path).is_file()) {
            Some(pipe) => {
                Err(no_columns(&pipe.path, "it is no regular file, and what is read of it would be gone"))
            }
            None => Ok(Sample {
                settings,
                files,
                bytes_left: TEXT_BYTES_MAX.into(),
                is_partial: (all > count).into(),
            }),
        }
    }

    /// The distance between the files of a spread of at most [`SPREAD_FILES_MAX`].
    fn spread_step(&self) -> usize {
        self.files.len().div_ceil(SPREAD_FILES_MAX).max(1)
    }

    /// The files whose text is read: each until the limit on all text, then a spread that ends with the last.
    fn text_files(&self) -> impl Iterator<Item = &FilePiece> {
        self.files.iter().enumerate().filter_map(move |(index, file)| {
            let files_after = self.files.len() - 1 - index;
            let is_read = self.bytes_left.get() > 0 || files_after.is_multiple_of(self.spread_step());
            self.is_partial.set(self.is_partial.get() || !is_read);
            is_read.then_some(file)
        })
    }

    /// A table that some of the files are of, unless the path names a single one.
    fn lake_table(&self, path: &str) -> Option<(LakeFormat, &Path)> {
        let top = split_pattern(&weir_s3::address::canonical(path.to_owned())).0;
        let spread = self.files.iter().step_by(self.spread_step());
        let files = spread.filter(|file| format_by_name(file) == Some("parquet"));
        let mut files = files.map(|file| Path::new(&file.path)).filter(|file| *file != top);
        files.find_map(|file| table_of(file, &top, &self.settings.storage))
    }

    /// The format that the name of a file says, or else its first bytes.
    fn format(&self, file: &FilePiece) -> Result<&'static str, String> {
        match format_by_name(file) {
            Some(format @ ("json" | "csv" | "parquet")) => Ok(format),
            Some(_) => Err(no_columns(&file.path, "it is neither JSON, CSV nor Parquet")),
            None => {
                let mut front = Vec::new();
                self.read_blocks(file, |block, _| {
                    front = block.to_vec();
                    Ok(None)
                })?;
                let text = front.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&front).trim_ascii_start();
                Ok(match text {
                    [b'P', b'A', b'R', b'1', ..] => "parquet",
                    [b'{' | b'[', ..] => "json",
                    _ => "csv",
                })
            }
        }
    }

    /// Gives `take` the text of a file block by block, decompressed and in UTF-8, and says whether a block is
    /// the last. `take` returns how many bytes it has used, or `None` if it needs no more.
    fn read_blocks(
        &self,
        file: &FilePiece,
        mut take: impl FnMut(&mut [u8], bool) -> Result<Option<usize>, String>,
    ) -> Result<(), String> {
        let input = self.settings.storage.input(file);
        let compression = self.settings.compression_of(file.path.as_ref());
        let failed =
            |error| OperatorError::user("file-read", format!("cannot read '{}'", file.path)).because(error);
        let opened = input.open(Reading::InOrder).and_then(|opened| compression.reader(opened));
        let text = opened.and_then(|bytes| as_utf8(bytes, UTF_8)).map_err(failed);
        let mut text = match text {
            Ok((text, _)) => text,
            Err(error) => return input.checked(Err(error)).map_err(in_words),
        };
        let mut block = Vec::new();
        loop {
            let read = (&mut text).take(BLOCK_BYTES as u64).read_to_end(&mut block);
            let len = input.checked(read.map_err(failed)).map_err(in_words)?;
            let is_last = len < BLOCK_BYTES;
            match take(&mut block, is_last)? {
                Some(used) if !is_last => _ = block.drain(..used),
                _ => return Ok(()),
            }
        }
    }

    /// As [`Sample::read_blocks`] for a file of records: without a byte order mark, and within the limit on
    /// all text. An error of `take` says why the file shows no columns.
    fn read_records(
        &self,
        file: &FilePiece,
        mut take: impl FnMut(&mut [u8], bool) -> Result<usize, String>,
    ) -> Result<(), String> {
        let mut is_first = true;
        self.read_blocks(file, |block, is_last| {
            let mut start = 0;
            if std::mem::take(&mut is_first) {
                if let Some((what, cure)) = signature::of_no_text(block) {
                    return Err(format!("'{}' is {what}, not text in UTF-8: {cure}", file.path));
                }
                start = if block.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
            }
            let used = take(&mut block[start..], is_last).map_err(|why| no_columns(&file.path, &why))?;
            self.bytes_left.set(self.bytes_left.get().saturating_sub(used));
            let is_cut = !is_last && self.bytes_left.get() == 0;
            self.is_partial.set(self.is_partial.get() || is_cut);
            Ok((!is_cut).then_some(start + used))
        })
    }

    fn of_json(&self) -> Result<(Vec<Column>, TextColumns), String> {
        let mut found = JsonColumns::default();
        for file in self.text_files() {
            found.begin_file(&file.path);
            self.read_records(file, |block, is_last| found.add_block(block, is_last))?;
        }
        found.finish().map_err(|reason| no_columns(&self.settings.paths.concat(), &reason))
    }

    fn of_csv(&self) -> Result<(Option<CsvColumns>, Vec<CsvSample>), String> {
        let mut excerpts = CsvExcerpts::default();
        for file in self.text_files() {
            let mut has_returns = None;
            self.read_records(file, |block, is_last| {
                let find = || csv::has_return_line_ends(block, CsvSyntax::default(), true);
                if *has_returns.get_or_insert_with(find) {
                    replace_returns(block);
                }
                excerpts.add_block(block, is_last)
            })?;
            excerpts.end_file(&file.path).map_err(|reason| no_columns(&file.path, &reason))?;
        }
        Ok(excerpts.finish())
    }

    fn of_parquet(&self) -> Result<Vec<Column>, String> {
        let mut found = ParquetColumns::default();
        for file in &self.files {
            let schema = crate::parquet::schema(&self.settings.storage.input(file)).map_err(in_words)?;
            found.add_file(&schema).map_err(|reason| no_columns(&file.path, &reason))?;
        }
        Ok(found.finish())
    }
}

/// A `.txt` may hold anything.
fn format_by_name(file: &FilePiece) -> Option<&'static str> {
    format_of_name(&file.path).filter(|format| *format != "raw")
}

/// The names in the directories like `day=1` between a path and one of its files.
fn partition_names(path: &str, file: &str) -> Vec<String> {
    let (top, file) = (split_pattern(&weir_s3::address::canonical(path.to_owned())).0, Path::new(file));
    // Files below the working directory are listed without it.
    let below =
        file.strip_prefix(&top).ok().or((top == Path::new(".")).then_some(file)).and_then(Path::parent);
    let name = |part: Component<'_>| Some(part.as_os_str().to_str()?.split_once('=')?.0.to_owned());
    below.into_iter().flat_map(Path::components).filter_map(name).collect()
}

fn no_columns(path: &str, reason: &str) -> String {
    format!("the columns of '{path}' cannot be found: {reason}; declare them by CREATE TABLE")
}

fn in_words(error: OperatorError) -> String {
    report(&error)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use expect_test::expect;

    use super::*;

    /// What is found for `path` in a directory with these files: columns and telling options, or the error.
    fn found(files: &[(&str, &[u8])], path: &str) -> String {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, bytes) in files {
            let file = directory.path().join(name);
            std::fs::create_dir_all(file.parent().expect("a parent")).expect("creates");
            std::fs::write(file, bytes).expect("writes");
        }
        let root = format!("{}/", directory.path().display());
        let of_log: DeltaSchema =
            |_, _| Ok(Schema::new(vec![arrow_schema::Field::new("logged", SqlType::Int.arrow(), true)]));
        let text = infer_table_with(&format!("{root}{path}"), &BTreeMap::new(), Some(of_log)).map(|table| {
            let columns = table.columns.iter().map(|of| format!("{} {}", of.name, of.sql_type));
            let delimiter = table.options.get("csv.field-delimiter").map(|mark| format!("split at {mark}"));
            columns.chain(delimiter).chain(table.partitioned_by).collect::<Vec<_>>().join(", ")
        });
        text.unwrap_or_else(|reason| reason.replace(&root, ""))
    }

    #[test]
    fn words_for_null_get_the_setting_that_an_older_worker_needs() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("a.csv");
        std::fs::write(&file, "id,n\n1,5\n2,n/a\n3,7\n4,8\n").expect("writes");
        let table = infer_table(&file.display().to_string(), &BTreeMap::new()).expect("it has columns");
        assert_eq!(table.options["weir.source.usual_nulls"], "true");
    }

    fn each(name: &str, texts: &[&str]) -> String {
        texts.iter().map(|text| found(&[(name, text.as_bytes())], name) + "\n").collect()
    }

    #[test]
    fn json_gets_types_that_hold_all_its_values() {
        let texts = [
            "{\"n\":1,\"x\":1,\"none\":null}\n{\"broken\":[\n{\"n\":2,\"x\":2.5,\"late\":true}\n",
            r#"{"day":"2031-05-01","at":"2031-05-01T08:00:00+02:00","wall":"2031-05-01 08:00:00.25"}"#,
            r#"[{"p":{"a":[1]},"mixed":1,"id":18446744073709551615}, {"p":{"b":"x"},"mixed":[2],"e":{}}]"#,
            "\u{feff}{\n  \"spread\": 1\n}\n",
            "[1, 2]",
        ];
        expect![[r#"
            n BIGINT, x DOUBLE, none STRING, late BOOLEAN
            day DATE, at TIMESTAMP_LTZ(6), wall TIMESTAMP(6)
            p ROW<a ARRAY<BIGINT>, b STRING>, mixed STRING, id STRING, e STRING
            spread BIGINT
            the columns of 'a.json' cannot be found: it begins with no whole record of JSON; declare them by CREATE TABLE
        "#]]
        .assert_eq(&each("a.json", &texts));
    }

    #[test]
    fn csv_is_found_as_people_save_it() {
        let texts = [
            "oven,zip,heat,ok,note\n1,01067,220.5,true,\"a, b\"\n2,80331,,FALSE,\n",
            "Ovens;;\n\noven;heat;day\n1;220,5;31.01.2031\n2;1.070,25;01.02.2031\n",
            "oven, name\r1, \"a, b\"\r",
            "1|rye\n2|spelt\n",
            ",open,host\n0,\"1,234\",192.168.100.200\n",
            ",name\n0,rye\n",
            "name\nrye\n",
            "name,city\nann,Bonn,\nbob,Lyon,\n",
            "name,n,\nann,1\nbob,2\n",
            "Ovens,today\nname,n,\nann,1,\n",
            "country,2023,2024\nPeru,5,6.5\n",
            "ann,2023,2024\nbob,1999,2005\n",
            "a,a\n1,2\n",
        ];
        expect![[r#"
            oven BIGINT, zip STRING, heat DOUBLE, ok BOOLEAN, note STRING
            oven BIGINT, heat DOUBLE, day DATE
            oven BIGINT, name STRING
            column1 BIGINT, column2 STRING, split at |
            _ BIGINT, open STRING, host STRING
            _ BIGINT, name STRING
            name STRING
            name STRING, city STRING
            name STRING, n BIGINT
            name STRING, n BIGINT
            country STRING, 2023 BIGINT, 2024 DOUBLE
            column1 STRING, column2 BIGINT, column3 BIGINT, split at ,
            the columns of 'a.csv' cannot be found: its header has the column 'a' twice; declare them by CREATE TABLE
        "#]]
        .assert_eq(&each("a.csv", &texts));
    }

    /// What is found of the column of text `c` in files that have these values in it.
    fn second_look(files: &[&[&str]]) -> String {
        let directory = tempfile::tempdir().expect("a directory");
        for (number, values) in files.iter().enumerate() {
            let rows = Vec::from_iter(values.iter().map(|value| format!("1,{value}\n")));
            let file = directory.path().join(format!("{number}.csv"));
            std::fs::write(file, format!("id,c\n{}", rows.concat())).expect("writes");
        }
        let root = format!("{}/", directory.path().display());
        let table = infer_table(&format!("{root}*.csv"), &BTreeMap::new()).expect("it has columns");
        assert_eq!(table.columns[1].sql_type, SqlType::String, "{files:?}");
        described(table).replace(&root, "")
    }

    fn described(table: InferredTable) -> String {
        let TextColumns { guessed_types, date_patterns, doubts, .. } = table.text_columns;
        let types = guessed_types.into_values().map(|of| of.to_string());
        Vec::from_iter(types.chain(date_patterns.into_values()).chain(doubts.into_values())).join(" ")
    }

    #[test]
    fn missing_values_and_the_order_of_dates_leave_a_column_its_type() {
        let cases: [(&[&str], &str); 14] = [
            (&["1250.50", "n/a", "NULL", "\"\"", "#N/A", "-"], "DOUBLE"),
            (&["7", " NA"], "BIGINT"),
            (&["\"1,250.50\"", "\\N"], "DOUBLE"),
            (&["2026-03-14", "NaT"], "DATE"),
            (&["11/2/2026 17:45", "3/14/2026 8:15", "n/a"], "TIMESTAMP(6) M/d/yyyy H:mm"),
            (&["02-11-2026", "14-03-2026"], "DATE d-M-yyyy"),
            (&["3/14/26 3:07 PM"], "TIMESTAMP(6) M/d/yy h:mm a"),
            // These are meant to be text.
            (&["NA", "EU", "NA"], ""),
            (&["NA", "NA"], ""),
            (&["true", "NA"], ""),
            (&["80331", "01067", "n/a"], ""),
            (&["555 123 4567", "555 765 4321"], ""),
            (&["20-45-77", "40-47-84"], ""),
            (&["rye", "spelt", "7"], ""),
        ];
        for (values, expected) in cases {
            assert_eq!(second_look(&[values]), expected, "{values:?}");
        }
        assert_eq!(second_look(&[&["1/2/2026"], &["13/2/2026"]]), "DATE d/M/yyyy");
        assert_eq!(second_look(&[&["1"], &["n/a"], &["0.5"]]), "DOUBLE");
    }

    /// What is found of the column of text `c` in a JSON file that has these values in it.
    fn second_look_at_json(values: &[&str]) -> String {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("a.jsonl");
        let rows = values.iter().map(|value| format!("{{\"c\":\"{value}\"}}\n"));
        std::fs::write(&file, String::from_iter(rows)).expect("writes");
        let table = infer_table(&file.display().to_string(), &BTreeMap::new()).expect("it has columns");
        described(table).replace(&format!("{}/", directory.path().display()), "")
    }

    #[test]
    fn dates_in_json_are_found_as_in_csv() {
        let cases: [(&[&str], &str); 5] = [
            (&["03/04/2031", "19/04/2031"], "DATE d/M/yyyy"),
            (&["4/19/2031 8:15", "5/1/2031 17:00"], "TIMESTAMP(6) M/d/yyyy H:mm"),
            (&["19.04.2031", "1 May 2031"], "DATE"),
            (&["+4915112345678", "20310419"], ""),
            (&["7", "n/a"], ""),
        ];
        for (values, expected) in cases {
            assert_eq!(second_look_at_json(values), expected, "{values:?}");
        }
        let open = second_look_at_json(&["03/04/2031", "05/04/2031"]);
        assert!(open.ends_with("write TO_DATE(`c`, 'M/d/yyyy') or TO_DATE(`c`, 'd/M/yyyy')"), "{open}");
        let stray = second_look_at_json(&["19/04/2031", "20/04/2031", "n/a"]);
        assert!(stray.contains("'n/a' in line 3 of 'a.jsonl' is no date of the form d/M/yyyy"), "{stray}");
        assert_eq!(each("a.csv", &["id,phone\n1,+4915112345678\n"]), "id BIGINT, phone STRING\n");
    }

    #[test]
    fn column_that_stays_text_has_its_cell_named() {
        let cases: [(&[&str], &str); 7] = [
            (&["1", "n/a", "2", "#DIV/0!"], "'#DIV/0!' in line 5 of '0.csv' is no number"),
            (&["2026-03-14", "soon"], "'soon' in line 3 of '0.csv' is no date"),
            (&["3/14/2026", "2/30/2026"], "'2/30/2026' in line 3 of '0.csv' is no date of the form M/d/yyyy"),
            (&["1/2/2026", "3/4/2026"], "write TO_DATE(`c`, 'M/d/yyyy') or TO_DATE(`c`, 'd/M/yyyy')"),
            (&["14/03/26"], "write TO_DATE(`c`, 'd/M/yy') or TO_DATE(`c`, 'yy/M/d')"),
            (&["1.2.34"], "'1.2.34' in line 2 of '0.csv' can be read in several ways"),
            (&["\"1,234\"", "n/a"], "the decimal mark of '1,234' in line 2 of '0.csv'"),
        ];
        for (values, expected) in cases {
            let found = second_look(&[values]);
            assert!(found.starts_with("the column 'c' is text") && found.contains(expected), "{found}");
        }
        assert_eq!(
            second_look(&[&["1/2/2026", "3/14/2026"], &["14/3/2026"]]),
            "the column 'c' is text, because '14/3/2026' in line 2 of '1.csv' has day and month in \
             another order than '3/14/2026' in line 3 of '0.csv': write all its dates in one order"
        );
    }

    #[test]
    fn late_values_and_fields_get_types_that_hold_them() {
        let filler = "x".repeat(900);
        let rows = format!("1,2,,7,{filler}\n").repeat(1_200);
        let csv = format!("a,b,c,d,s\n{rows}0.5,007,3,7,x");
        assert_eq!(each("a.csv", &[&csv]), "a DOUBLE, b STRING, c BIGINT, d BIGINT, s STRING\n");
        let lines = format!("{{\"a\":1,\"s\":\"{filler}\"}}\n").repeat(1_200);
        let json = format!("{lines}{{\"a\":0.5,\"late\":true}}");
        assert_eq!(each("a.json", &[&json]), "a DOUBLE, s STRING, late BOOLEAN\n");
    }

    #[test]
    fn only_a_spread_of_files_is_read_after_the_limit_on_text() {
        let directory = tempfile::tempdir().expect("a directory");
        for number in 10..34 {
            let file = directory.path().join(format!("{number}.json"));
            std::fs::write(file, format!("{{\"f{number}\":1}}\n")).expect("writes");
        }
        for (limit, count, is_partial) in [(TEXT_BYTES_MAX, 24, false), (1, 9, true)] {
            let sample = Sample::of(&directory.path().display().to_string(), &BTreeMap::new());
            let sample = sample.expect("it has files");
            sample.bytes_left.set(limit);
            let (columns, _) = sample.of_json().expect("it has columns");
            assert_eq!((columns.len(), sample.is_partial.get()), (count, is_partial));
            assert_eq!(columns[count - 1].name, "f33");
        }
    }

    #[test]
    fn late_cell_is_named_by_its_line_and_settles_the_order_of_dates() {
        let late = |usual, last| second_look(&[&[vec![usual; 1_100], vec![last]].concat()]);
        let stray = late("7", "#DIV/0!");
        assert!(stray.contains("'#DIV/0!' in line 1102 of '0.csv' is no number"), "{stray}");
        assert_eq!(late("1/2/2026", "13/2/2026"), "DATE d/M/yyyy");
    }

    #[test]
    fn text_among_the_numbers_of_json_is_named() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("a.jsonl");
        std::fs::write(&file, "{\"c\":9}\n{\"c\":1200}\n{\"c\":\"soon\"}\n").expect("writes");
        let table = infer_table(&file.display().to_string(), &BTreeMap::new()).expect("it has columns");
        assert!(described(table).contains("'soon' in line 3"));
    }

    #[test]
    fn numbers_that_a_double_would_change_stay_text() {
        let json = r#"{"id":[123456789012345678901234],"kg":6e24,"n":9007199254740993} {"n":0.5}"#;
        assert_eq!(each("a.json", &[json]), "id ARRAY<STRING>, kg DOUBLE, n STRING\n");
        let csv = "code,kg,n\n12E345,6e24,9007199254740993\n1,1,0.5\n";
        assert_eq!(each("a.csv", &[csv]), "code STRING, kg DOUBLE, n STRING\n");
    }

    #[test]
    fn paths_name_files_as_for_a_source() {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(b"{\"n\":1.5}\n").expect("packs");
        let packed = packed.finish().expect("packs");
        let files: [(&str, &[u8]); 6] = [
            ("days/day=1/part-0", b"{\"n\":1}\n"),
            ("days/day=2/part-0.json.gz", &packed),
            ("days/_SUCCESS", b"x"),
            ("a.csv", b"n,s\n1,x\n"),
            ("b.csv", b"s,n\ny,0.5\n"),
            ("c.csv", b"other\nz\n"),
        ];
        let texts = ["days", "*.csv", ".", "none.csv"].map(|path| found(&files, path));
        assert_eq!(found(&files, "d*/*/part-*"), texts[0]);
        let merged = found(&files[3..5], "*.csv");
        expect![[r#"
            n DOUBLE, day STRING, day
            the columns of 'c.csv' cannot be found: it has other columns than the files before it; declare them by CREATE TABLE
            './a.csv' and './days/day=2/part-0.json.gz' have different formats: name one kind by a pattern with *
            'none.csv' does not exist
            n DOUBLE, s STRING"#]]
        .assert_eq(&format!("{}\n{merged}", texts.join("\n")));
    }

    #[test]
    fn files_of_a_lake_table_are_not_read_past_its_log() {
        let names =
            ["d/_delta_log/0.json", "d/k=1/a.parquet", "i/data/a.parquet", "i/metadata/v1.metadata.json"];
        let files = names.map(|name| (name, b"x".as_slice()));
        assert_eq!(["d", "d/"].map(|path| found(&files, path)), ["logged INT"; 2]);
        for (paths, expected) in [
            (["d/k=1", "d/*/*.parquet", ""], "the Delta table 'd'"),
            (["i", "i/data", "i/data/*.parquet"], "the Iceberg table 'i'"),
        ] {
            for refusal in paths.map(|path| found(&files, path)) {
                assert!(refusal.contains(expected), "{refusal}");
            }
        }
        assert!(found(&files, names[1]).contains("is no Parquet file"), "a single file is opened");
    }

    #[test]
    fn parquet_says_its_types_itself() {
        use arrow_array::{ArrayRef, RecordBatch, TimestampMillisecondArray, UInt8Array};
        let columns: [(&str, ArrayRef); 2] = [
            ("n", std::sync::Arc::new(UInt8Array::from(vec![200]))),
            ("at", std::sync::Arc::new(TimestampMillisecondArray::from(vec![0]).with_timezone("+00:00"))),
        ];
        let (rows, mut bytes) = (RecordBatch::try_from_iter(columns).expect("rows"), Vec::new());
        let mut writer =
            parquet::arrow::ArrowWriter::try_new(&mut bytes, rows.schema(), None).expect("opens");
        writer.write(&rows).and_then(|()| writer.close()).expect("writes");
        assert_eq!(found(&[("part-0", &bytes)], "part-0"), "n SMALLINT, at TIMESTAMP_LTZ(3)");
    }
}
