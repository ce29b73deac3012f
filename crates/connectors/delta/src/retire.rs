//! Retires a run of the primary site, by a version without files that sets the run's last attempt. A
//! publisher that has read an earlier version cannot create the next one, and reads again. Every call blocks.

use std::sync::Arc;

use weir_connector_api::promotion::{Effect, LastOutput, Outlook, PrimarySink, RETIRED, Step, retired};
use weir_connector_api::{CommitContext, Result};
use weir_core::CheckpointId;

use crate::action::{APPEND, transaction};
use crate::commit::{TRIES_MAX, attempt_number, contended};
use crate::store::Store;
use crate::version::{self, Version};

/// So many of the newest data files are looked for. Listing a large table would outlast a promotion.
const FILES_CHECKED: usize = 32;

/// See [`weir_connector_api::Sink::retire`].
pub fn retire(store: &Arc<Store>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
    let (context, fence) = (&primary.context, attempt_number(RETIRED));
    for _ in 0..TRIES_MAX {
        let Some(version) = Version::newest(store)? else { return Ok(primary.absent(&target(store))) };
        if step == Step::Preview || version.transaction(&id(context, "attempt"))? == Some(fence) {
            return outlook(&version, primary);
        }
        version.check_writable()?;
        let (now_ms, actions) =
            (context.clock.wall_unix_us() / 1000, [transaction(&id(context, "attempt"), fence)]);
        version::commit(store, version.number() + 1, (APPEND, now_ms), &actions)?;
    }
    Err(contended(store))
}

/// The attempt of this job that has published last.
///
/// **Errors**: the job is retired.
pub fn last_attempt(version: &Version, context: &CommitContext) -> Result<Option<i64>> {
    let attempt = version.transaction(&id(context, "attempt"))?;
    if attempt == Some(attempt_number(RETIRED)) { Err(retired(&target(&version.store))) } else { Ok(attempt) }
}

fn outlook(version: &Version, primary: &PrimarySink) -> Result<Outlook> {
    let (context, target) = (&primary.context, target(&version.store));
    let reached = |incarnation| {
        let marker = id(&CommitContext { incarnation, ..context.clone() }, "checkpoint");
        Ok(CheckpointId(version.transaction(&marker)?.unwrap_or(0) as u64))
    };
    let (last, has_base) =
        (reached(context.incarnation)?, version.transaction(&id(context, "base"))?.is_some());
    // A base is recorded after all output of earlier runs.
    let is_in_base =
        has_base && matches!(primary.last_output, LastOutput::At(run, _) if run != context.incarnation);
    if !is_in_base && primary.may_lack(reached)? || primary.copy.is_some() && lacks_files(version)? {
        return Ok(primary.behind(&target));
    }
    // What a run publishes of the cut that it starts from moves no `checkpoint`.
    if primary.copy.is_none() && last.0 == 0 && has_base {
        return Ok(Outlook::new(Effect::Repeats, format!("a later run may have published to {target}")));
    }
    Ok(primary.published_until(last, &target))
}

/// The replication of a bucket has no order, so a version can arrive before its files.
fn lacks_files(version: &Version) -> Result<bool> {
    let mark = version.mark();
    for file in version.files()?.iter().rev().filter(|file| file.path.contains(&mark)).take(FILES_CHECKED) {
        if version.store.size(&file.path)? != Some(file.size) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn id(context: &CommitContext, field: &str) -> String {
    format!("weir/{}/{}/{field}", context.incarnation, context.sink)
}

fn target(store: &Store) -> String {
    format!("the Delta table '{}'", store.name)
}
