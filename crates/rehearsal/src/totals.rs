//! The totals of a `hash` sink as a table of one row, for runs that keep the sink instead of capturing it.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use arrow_array::{ArrayRef, RecordBatch, StringArray};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema, SchemaRef};

use crate::capture::Part;
use crate::suspects::Analysis;

pub const KIND: &str = "hash";
const VALUE: &str = "hash_value";

pub fn schema() -> SchemaRef {
    Arc::new(Schema::new(Vec::from(["rows", VALUE].map(|name| Field::new(name, DataType::Utf8, false)))))
}

/// What is known of any column holds for the hash of all.
pub fn fold(analysis: &mut Analysis) {
    for suspect in analysis.suspects.iter_mut().filter(|of| !of.cause.columns.is_empty()) {
        suspect.cause.columns = vec![VALUE.to_owned()];
    }
    analysis.ignored = BTreeSet::from_iter(analysis.ignored.first().map(|_| VALUE.to_owned()));
    analysis.inexact.clear();
}

/// An empty result has no row, so that it proves nothing.
pub fn write(path: PathBuf, total: impl Fn(&str) -> Option<u64>) -> anyhow::Result<Vec<Part>> {
    let total = |name| total(name).with_context(|| format!("the job has not reported {name}"));
    // How many updates lead to a result depends on timing.
    let rows = i128::from(total("hash_inserts")?) - i128::from(total("hash_retracts")?);
    let value = total(VALUE)?;
    if (rows, value) == (0, 0) {
        return Ok(Vec::new());
    }
    let column = |text: String| Arc::new(StringArray::from(vec![text])) as ArrayRef;
    let columns = [rows.to_string(), format!("{value:016x}")].map(column);
    let mut file = StreamWriter::try_new(File::create(&path)?, &schema())?;
    file.write(&RecordBatch::try_new(schema(), columns.into())?)?;
    file.finish()?;
    Ok(vec![Part { path, rows: 1, at_unix_us: None }])
}
