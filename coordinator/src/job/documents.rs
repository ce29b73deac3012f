//! The texts from which jobs were made. Each is an entry of the metadata beside its job, so that it is not
//! written again with every checkpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use tonic::Status;
use weir_core::JobId;
use weir_core::error::report;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_proto::v1;
use weir_sql::PreparedJob;

use super::archive::ENDED_JOBS_MAX;
use super::master::CoordinatorContext;

const PREFIX: &str = "document.";
/// Most bytes of the documents of all ended jobs. Every coordinator has them in memory.
const ENDED_BYTES_MAX: usize = 16 << 20;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

fn key(job: JobId) -> String {
    format!("{PREFIX}{job}")
}

/// Writes the document of a job durably.
pub(crate) async fn keep(
    job: JobId,
    document: &v1::JobDocument,
    context: &CoordinatorContext,
) -> Result<(), Status> {
    if !["sql", "yaml"].contains(&document.language.as_str()) {
        return Err(Status::invalid_argument("the language of a document is 'sql' or 'yaml'"));
    }
    if document.encoded_len() > GRAPH_BYTES_MAX {
        return Err(Status::invalid_argument(format!("a document has at most {GRAPH_BYTES_MAX} bytes")));
    }
    let document = crate::sealing::without_secrets(document);
    let kept = context.meta.keep_entry(&key(job), Some(document.encode_to_vec().into())).await;
    kept.map_err(|error| Status::unavailable(report(&error)))
}

/// Keeps the SQL of a job that this coordinator has planned. The job runs without it too.
pub(crate) async fn keep_script(job_id: &str, prepared: &PreparedJob, context: &CoordinatorContext) {
    let Some((job, (text, parameters))) = job_id.parse().ok().zip(prepared.script()) else { return };
    let document =
        v1::JobDocument { language: "sql".to_owned(), text, parameters: parameters.into_iter().collect() };
    if let Err(error) = keep(job, &document, context).await {
        tracing::warn!(%job, "the text of the job is not kept: {}", error.message());
    }
}

/// The document of a job, if it has one.
pub(crate) async fn load(
    job: JobId,
    context: &CoordinatorContext,
) -> Result<Option<v1::JobDocument>, Status> {
    let bytes =
        context.meta.load_entry(&key(job)).await.map_err(|error| Status::unavailable(report(&error)))?;
    bytes.map(v1::JobDocument::decode).transpose().map_err(|error| Status::data_loss(report(&error)))
}

/// Removes the documents of the jobs that have ended first, beyond the limits. Never returns.
pub(crate) async fn expire(context: &CoordinatorContext) {
    let mut sizes = BTreeMap::new();
    loop {
        context.clock.sleep(EXPIRY_INTERVAL).await;
        if let Err(cause) = expire_once(&mut sizes, context).await {
            tracing::warn!(cause, "the texts of old jobs could not be removed");
        }
    }
}

/// `sizes` spares reading each document again.
async fn expire_once(sizes: &mut BTreeMap<JobId, usize>, context: &CoordinatorContext) -> Result<(), String> {
    let (meta, table) = (&context.meta, &context.table);
    let mut ended = Vec::new();
    for key in meta.entry_keys(PREFIX).await.map_err(|error| report(&error))? {
        let job = key.trim_start_matches(PREFIX).parse().ok();
        let Some(job) = job.filter(|job| table.live(*job).is_none()) else { continue };
        let bytes = match sizes.get(&job) {
            Some(bytes) => *bytes,
            None => meta.load_entry(&key).await.map_err(|error| report(&error))?.unwrap_or_default().len(),
        };
        sizes.insert(job, bytes);
        let at_unix_ms = table.ended_job(job).and_then(|of| Some(of.summary.as_ref()?.ended_at_unix_ms));
        ended.push(Ended { at_unix_ms, job, bytes });
    }
    for job in surplus(ended) {
        meta.keep_entry(&key(job), None).await.map_err(|error| report(&error))?;
        sizes.remove(&job);
    }
    Ok(())
}

struct Ended {
    /// `None` if the archive has forgotten the job.
    at_unix_ms: Option<i64>,
    job: JobId,
    bytes: usize,
}

fn surplus(mut ended: Vec<Ended>) -> Vec<JobId> {
    ended.sort_by_key(|of| std::cmp::Reverse(of.at_unix_ms));
    let mut bytes = 0;
    let fits = |(index, of): &(usize, &Ended)| {
        bytes += of.bytes;
        *index < ENDED_JOBS_MAX && bytes <= ENDED_BYTES_MAX
    };
    ended.iter().enumerate().skip_while(fits).map(|(_, of)| of.job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_of_forgotten_and_old_jobs_go_first() {
        let ended = |count: u32, bytes| {
            let one =
                |n: u32| Ended { at_unix_ms: (n != 3).then_some(n.into()), job: JobId(n.into()), bytes };
            (1..=count).map(one).collect()
        };
        assert_eq!(surplus(ended(4, 4 << 20)), []);
        assert_eq!(surplus(ended(6, 4 << 20)), [JobId(1), JobId(3)]);
        assert_eq!(surplus(ended(1001, 10)), [JobId(3)]);
    }
}
