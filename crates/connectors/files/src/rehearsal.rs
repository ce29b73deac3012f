//! Files in `weir chaos`: those that are there now, and scratch files on the local disk.

use std::path::Path;

use weir_connector_api::rehearsal::{
    Reading, RehearsalInput, RehearsalRequest, Scratch, ScratchContext, changed, declared,
};
use weir_connector_api::{Result, SourceFactory};
use weir_core::Value;

use crate::settings::format_of_name;
use crate::source::FileSource;

pub async fn input(request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
    // With the given settings, because a watched directory may be empty.
    let input = request.input(request.given.clone(), Reading::Repeatable).await?;
    Ok(RehearsalInput { settings: changed(request.given, &["watch", "rate", "pace"], []), ..input })
}

/// For `file_sink` and `append_sink`.
pub fn scratch(context: ScratchContext<'_>) -> Result<Scratch, String> {
    let real = context.settings.get("path").and_then(Value::as_text).unwrap_or_default();
    if weir_s3::address::is_bucket(real) {
        return Err("there are no scratch files in buckets".to_owned());
    }
    let file = format_of_name(real).and(Path::new(real).file_name());
    let path = context.directory.join(file.unwrap_or("files".as_ref()));
    let settings = changed(context.settings, &[], [("path", Value::Text(path.display().to_string()))]);
    let format = settings.get("format").and_then(Value::as_text).or(format_of_name(real));
    let mut without = vec!["timestamps", "omit_nulls"];
    without.extend(matches!(format, Some("parquet" | "avro" | "protobuf")).then_some("compression"));
    let source_settings = changed(&settings, &without, [("schema", declared(context.input.fields()))]);
    Ok(Scratch { settings, source: FileSource.kind(), source_settings, may_repeat: false, resource: None })
}
