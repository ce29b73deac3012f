//! The dead letters of running and ended jobs: reads those in the checkpoint store for clients, says where
//! the others are, and deletes expired ones. Workers write them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use weir_checkpoint::store::local_directory;
use weir_checkpoint::{CheckpointError, layout, letters};
use weir_core::JobId;
use weir_core::error::report;
use weir_graph::JobOptions;
use weir_graph::config::CheckpointOptions;
use weir_proto::v1;

use super::master::CoordinatorContext;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Segments that one request reads at a time.
const READS_MAX: usize = 8;

/// Whether a job may have written dead letters. A restart sets its counters back.
pub(super) fn may_have_any(job: &v1::JobDetails) -> bool {
    job.bad_records > 0 || job.late_records > 0 || job.restart_count > 0
}

/// A job with the settings of only those operators that take dead letters, or to whose topics a replay
/// returns records. Others may hold megabytes of code, and this is archived.
pub(super) fn outline(job: &v1::JobGraph) -> v1::JobGraph {
    let mut takers: BTreeSet<&str> = BTreeSet::new();
    loop {
        let has_letters = |input: &String| input.ends_with(".dead_letter") || takers.contains(input.as_str());
        let all = job.operators.iter().filter(|operator| operator.inputs.iter().any(has_letters));
        let all: BTreeSet<&str> = all.map(|operator| operator.uid.as_str()).collect();
        if all == takers {
            break;
        }
        takers = all;
    }
    let mut outline = job.clone();
    for operator in &mut outline.operators {
        if !takers.contains(operator.uid.as_str()) && operator.kind != "kafka_source" {
            operator.settings = None;
        }
    }
    outline
}

/// How the checkpoint store of a job is reached.
pub(crate) fn checkpoints_of(job: &v1::JobDetails) -> CheckpointOptions {
    let config = job.config.iter().map(|(name, text)| (name.clone(), text.as_str().into())).collect();
    JobOptions::read(&config, &mut Vec::new()).checkpoints
}

/// The answer of `ReadDeadLetters`.
pub(crate) async fn pages(
    (id, job): (JobId, &v1::JobDetails),
    context: &CoordinatorContext,
) -> Result<BoxStream<'static, Result<v1::DeadLetterPage, CheckpointError>>, CheckpointError> {
    let store = context.stores.of_job(&checkpoints_of(job))?;
    let segments = letters::list(store.as_ref(), id, context.clock.wall_unix_us() / 1000).await?;
    let first = v1::DeadLetterPage {
        job: match context.table.live(id) {
            Some(live) => Some(outline(&live.record.lock().graph)),
            None => context.table.ended_job(id).and_then(|ended| ended.outline.clone()),
        },
        directory: format!("{}/{}", store.url().trim_end_matches('/'), layout::letters_prefix(id)),
        lines: Vec::new(),
    };
    let read = move |segment| {
        let store = Arc::clone(&store);
        async move {
            let lines = letters::read(store.as_ref(), segment).await;
            lines.map(|lines| v1::DeadLetterPage { lines: lines.into(), ..Default::default() })
        }
    };
    Ok(stream::iter([Ok(first)]).chain(stream::iter(segments).map(read).buffered(READS_MAX)).boxed())
}

/// Deletes expired letters in the cluster's store, and in those of the jobs that it lists. Never returns.
pub(crate) async fn expire(context: &CoordinatorContext) {
    let own = context.stores.default_dir();
    loop {
        context.clock.sleep(EXPIRY_INTERVAL).await;
        // Only jobs say at which endpoint a bucket is.
        let mut stores = BTreeSet::from_iter(local_directory(own).map(|_| (own.to_owned(), BTreeMap::new())));
        for summary in context.table.summaries() {
            let job = summary.job_id.parse().ok().and_then(|id| context.table.details(id));
            let options = job.filter(may_have_any).map(|job| checkpoints_of(&job));
            stores.extend(options.map(|of| (of.dir.unwrap_or_else(|| own.to_owned()), of.store)));
        }
        for (url, keys) in stores {
            let expired = match context.stores.reopen(&url, &keys) {
                Ok(store) => letters::expire(store.as_ref(), context.clock.wall_unix_us() / 1000).await,
                Err(error) => Err(error),
            };
            if let Err(error) = expired {
                tracing::warn!(cause = report(&error), "expired dead letters could not be deleted");
            }
        }
    }
}
