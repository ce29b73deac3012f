//! Delta in `weir chaos`: a table up to its present version, and scratch tables on the local disk.

use std::collections::BTreeMap;

use weir_core::{OperatorUid, Value};
use weir_operator_api::rehearsal::{Reading, RehearsalInput, Scratch, ScratchContext, changed, declared};
use weir_operator_api::{Result, SourceFactory};

use crate::cursor::Share;
use crate::error::{restore, save};
use crate::options::SOURCE;
use crate::settings::{SinkSettings, SourceSettings, Start};
use crate::source::DeltaSource;

const WHOLE_TABLE: &str = "It reads the present rows, since nothing follows the latest version yet.";

pub async fn input(
    source: &DeltaSource,
    uid: &OperatorUid,
    given: &BTreeMap<String, Value>,
    parallelism: u32,
) -> Result<RehearsalInput> {
    let start = SourceSettings::of(given)?.start;
    let mut splits = source.enumerate(uid, &changed(given, &["starting_version"], []), parallelism).await?;
    let last = Some(restore::<Share>(&splits[0].description)?.start.version);
    if matches!(start, Start::Appends(Some(_))) {
        splits = source.enumerate(uid, given, parallelism).await?;
    }
    for split in &mut splits {
        split.description = save(&Share { last, ..restore(&split.description)? });
    }
    let note = matches!(start, Start::Appends(None)).then_some(WHOLE_TABLE);
    Ok(RehearsalInput { settings: given.clone(), splits, reading: Reading::Repeatable, note })
}

pub fn scratch(context: ScratchContext<'_>) -> Result<Scratch, String> {
    let sink = SinkSettings::of(context.settings);
    if weir_s3::address::is_s3(&sink.location.path) {
        return Err("there are no scratch tables in buckets".to_owned());
    }
    if sink.overwrite.is_some() {
        return Err("a job that overwrites a table cannot be stopped".to_owned());
    }
    let path = Value::Text(context.directory.display().to_string());
    let settings = changed(context.settings, &[], [("table_path", path)]);
    let source_settings = changed(&settings, &[], [("schema", declared(context.input.fields()))]);
    Ok(Scratch { settings, source: SOURCE.name, source_settings, may_repeat: false, resource: None })
}
