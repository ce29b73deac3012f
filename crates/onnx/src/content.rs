//! Fixes which model a job has, and finds its bytes again. Everything here blocks its thread.
//!
//! A small model becomes part of the job graph, which every checkpoint and savepoint holds. A large one is
//! copied into the directory of the checkpoints, under its hash. Bytes are used only if they have that hash.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use weir_connector_api::{OperatorError, Result};
use weir_core::hex;
use weir_s3::address::is_bucket;

use crate::settings::{ModelSettings, Resolved};
use crate::storage::{self, MODEL_BYTES_MAX};

/// Most compressed bytes of a model within a job graph. In base64, two such fit into a graph of 4 MiB.
const EMBEDDED_BYTES_MAX: usize = 1 << 20;

fn sha256(bytes: &[u8]) -> String {
    hex::encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes))
}

/// Says how to find these bytes, which were read from the path of the settings.
///
/// **Errors**: `model-invalid` if the user expects another hash.
pub(crate) fn resolve(settings: &ModelSettings, bytes: &[u8]) -> Result<Resolved> {
    let sha256 = sha256(bytes);
    if let Some(expected) = settings.sha256.as_ref().filter(|expected| **expected != sha256) {
        return Err(settings.invalid(&format!("has the sha256 {sha256}, not {expected}")));
    }
    let mut packed = vec![0; EMBEDDED_BYTES_MAX];
    // It fails as soon as the buffer is full.
    let length = zstd::bulk::compress_to_buffer(bytes, &mut packed, 0).ok();
    let content = length.map(|length| STANDARD.encode(&packed[..length]));
    let absolute = std::path::absolute(&settings.path).ok().filter(|_| !is_bucket(&settings.path));
    let origin = absolute.map_or_else(|| settings.path.clone(), |path| path.to_string_lossy().into_owned());
    Ok(Resolved {
        sha256,
        is_pinned: settings.sha256.is_some(),
        origin: content.is_none().then_some(origin),
        content,
        store: None,
        earlier_store: None,
    })
}

/// The bytes of the model that was submitted.
///
/// **Errors**: `model-file`, `file-not-allowed`.
pub(crate) fn load(settings: &ModelSettings) -> Result<Vec<u8>> {
    let damaged = || OperatorError::user("model-file", "the model within the job is damaged");
    let resolved = settings.resolved.as_ref().ok_or_else(damaged)?;
    if let Some(content) = &resolved.content {
        return unpack(content).filter(|bytes| sha256(bytes) == resolved.sha256).ok_or_else(damaged);
    }
    let copies = resolved.store.iter().chain(&resolved.earlier_store).map(|store| resolved.copy_in(store));
    let copies = copies.map(|copy| (storage::read(&copy, &settings.s3), copy));
    let original =
        resolved.origin.iter().map(|file| (storage::read_original(file, &settings.s3), file.clone()));
    let mut failure: Option<OperatorError> = None;
    for (read, location) in copies.chain(original) {
        let mut error = match read {
            Ok(bytes) if sha256(&bytes) == resolved.sha256 => return Ok(bytes),
            Ok(_) => {
                let message = format!(
                    "'{location}' is no longer the model that the job was submitted with: put the file with \
                     the sha256 {} back",
                    resolved.sha256
                );
                OperatorError::user("model-file", message)
            }
            Err(error) => error,
        };
        // The store of the copy may only be away.
        if let Some(of_copy) = failure {
            error = OperatorError { message: format!("{error}; {of_copy}"), ..of_copy };
        }
        failure = Some(error);
    }
    Err(failure.unwrap_or_else(damaged))
}

/// Checks that a large model can be read, and copies it. Returns a warning if there is no copy.
///
/// **Errors**: as [`load`].
pub(crate) fn keep_copy(settings: &ModelSettings) -> Result<Option<String>> {
    let Some(resolved) = settings.resolved.as_ref().filter(|of| of.content.is_none()) else {
        return Ok(None);
    };
    let copy = resolved.store.as_ref().map(|store| resolved.copy_in(store));
    let is_whole =
        |copy: &String| storage::read(copy, &settings.s3).is_ok_and(|of| sha256(&of) == resolved.sha256);
    if copy.as_ref().is_some_and(is_whole) {
        return Ok(None);
    }
    let bytes = load(settings)?;
    let kept = match copy {
        Some(copy) => storage::write(&copy, bytes, &settings.s3).map_err(|error| error.message),
        None => Err("set execution.checkpointing.dir".to_owned()),
    };
    Ok(kept.err().map(|reason| {
        let path = &settings.path;
        format!("the job has no copy of the model '{path}', and cannot restart once that changes: {reason}")
    }))
}

fn unpack(content: &str) -> Option<Vec<u8>> {
    let (packed, mut bytes) = (STANDARD.decode(content).ok()?, Vec::new());
    zstd::Decoder::new(packed.as_slice()).ok()?.take(MODEL_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
