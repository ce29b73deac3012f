//! Reads and writes the file of a model, on this machine or in S3. Everything here blocks its thread.
//!
//! Only the original is a file of the job. Copies lie in its directory of checkpoints, which the coordinator
//! has checked, and which may be the cluster's own, outside of `WEIR_JOB_FILES`.

use std::time::Duration;

use weir_connector_api::{OperatorError, Result, job_files};
use weir_core::Value;
use weir_file_store::{Buckets, FileError, JobFile};
use weir_s3::address::is_bucket;
use weir_s3::{RequestLimits, S3Options};

/// Most bytes of a model. Each subtask holds one of its own.
pub(crate) const MODEL_BYTES_MAX: u64 = 256 << 20;

/// A user waits for the answer, so a store that is away is given up soon.
const LIMITS: RequestLimits = RequestLimits {
    call_deadline: Duration::from_secs(4),
    request_timeout: Duration::from_secs(120),
    connect_timeout: Duration::from_secs(5),
    requests_in_flight_max: 1,
};

/// **Errors**: `file-not-allowed`, `model-file`.
pub(crate) fn read_original(location: &str, s3: &S3Options) -> Result<Vec<u8>> {
    job_files::check_value(&Value::from(location))?;
    read(location, s3)
}

/// **Errors**: `model-file`.
pub(crate) fn read(location: &str, s3: &S3Options) -> Result<Vec<u8>> {
    let bytes = with_file(location, s3, async |file| file.read(MODEL_BYTES_MAX).await);
    bytes.map(Vec::from).map_err(|error| failed("read", location, error))
}

/// Writes a copy, whole or not at all.
///
/// **Errors**: `model-file`.
pub(crate) fn write(location: &str, bytes: Vec<u8>, s3: &S3Options) -> Result<()> {
    let written = with_file(location, s3, async move |file| file.replace(bytes.into()).await);
    written.map_err(|error| failed("write", location, error))
}

fn failed(verb: &str, location: &str, error: FileError) -> OperatorError {
    let reason = match error {
        FileError::Missing(_) if is_bucket(location) => "there is no such object".to_owned(),
        FileError::TooLarge(bytes) => {
            format!("it has {bytes} bytes, and a model has at most {} MiB", MODEL_BYTES_MAX >> 20)
        }
        error => error.to_string(),
    };
    OperatorError::external("model-file", format!("cannot {verb} the model '{location}': {reason}"))
}

/// The call has a thread and a runtime of its own, since the caller may or may not be in a runtime.
fn with_file<T: Send>(
    location: &str,
    s3: &S3Options,
    call: impl AsyncFnOnce(JobFile) -> Result<T, FileError> + Send,
) -> Result<T, FileError> {
    let work = move || -> Result<T, FileError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let _entered = runtime.enter();
        let file = match is_bucket(location) {
            true => Buckets::new(s3, None, LIMITS).file(location),
            false => Ok(JobFile::already_allowed(location)),
        };
        runtime.block_on(call(file.map_err(|error| FileError::Failed(error.to_string()))?))
    };
    let done = std::thread::scope(|scope| scope.spawn(work).join());
    done.map_err(|_| FileError::Failed("the file store has panicked".to_owned()))?
}
