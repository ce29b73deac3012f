//! Delta in `weir chaos`: a table up to its present version, and scratch tables on the local disk.

use weir_connector_api::Result;
use weir_connector_api::rehearsal::{
    Reading, RehearsalInput, RehearsalRequest, Scratch, ScratchContext, changed, declared,
};
use weir_core::Value;

use crate::cursor::Share;
use crate::error::{restore, save};
use crate::options::SOURCE;
use crate::settings::{SinkSettings, Start};

const WHOLE_TABLE: &str = "It reads the present rows, since nothing follows the latest version yet.";

pub async fn input(start: Start, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
    let given = request.given;
    let present = changed(given, &["starting_version"], []);
    let mut splits = request.input(present, Reading::Repeatable).await?.splits;
    let last = Some(restore::<Share>(&splits[0].description)?.start.version);
    if matches!(start, Start::Appends(Some(_))) {
        splits = request.input(given.clone(), Reading::Repeatable).await?.splits;
    }
    for split in &mut splits {
        split.description = save(&Share { last, ..restore(&split.description)? });
    }
    let note = matches!(start, Start::Appends(None)).then_some(WHOLE_TABLE);
    Ok(RehearsalInput { settings: given.clone(), splits, reading: Reading::Repeatable, note })
}

pub fn scratch(sink: &SinkSettings, context: ScratchContext<'_>) -> Result<Scratch, String> {
    if weir_s3::address::is_bucket(&sink.location.path) {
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
