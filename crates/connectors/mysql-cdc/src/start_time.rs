//! Finds the point of the log that belongs to a time. The files say when they were created, so only one of
//! them has to be read.

use weir_connector_api::Result;
use weir_postgres::unreachable;

use crate::gtid::{FILE_START, GtidSet, Naming, Place};
use crate::log::{Entry, Log, Until};
use crate::session::{Session, not_ready};
use crate::settings::SourceSettings;

/// The transactions before the first one that was committed at a time or later.
///
/// **Errors**: the time is in the future, or before the oldest file of the log.
pub async fn transactions_before(session: &mut Session<'_>, time_unix_ms: u64) -> Result<GtidSet> {
    let (settings, time_unix_s) = (session.settings, time_unix_ms / 1000);
    if time_unix_s > session.now_unix_s().await? {
        let problem = format!("the start {time_unix_ms} is in the future of {}", settings.server);
        return Err(not_ready(problem, "give a past time, in milliseconds since 1970"));
    }
    let naming = session.naming().await?;
    let end = session.executed(naming).await?;
    let Some(file) = last_file_before(session, time_unix_s).await? else {
        let problem = format!("the log of {} does not reach back to {time_unix_ms}", settings.server);
        let fix =
            "give a later time, in milliseconds since 1970, or start with 'earliest-offset' or 'initial'";
        return Err(not_ready(problem, fix));
    };
    let mut done: GtidSet = match naming {
        Naming::Places => file.into(),
        Naming::Gtids => session.gtids_before(&file).await?.with(&session.purged(naming).await?),
    };
    let mut log = Log::open(Session::open(settings).await?, &done, Until::ItsEnd).await?;
    while !done.includes(&end) {
        let entry = log.next().await?;
        if begins_since(&entry, time_unix_ms)? {
            break;
        }
        entry.end().into_iter().for_each(|gtid| done.add(gtid));
    }
    Ok(done)
}

/// Whether an entry begins a transaction that was committed at a time or later.
///
/// **Errors**: it has no time, as on a replica of MySQL 5.7.
fn begins_since(entry: &Entry, time_unix_ms: u64) -> Result<bool> {
    match entry {
        Entry::Begin { commit_us: 0, .. } => Err(not_ready(
            "the log has transactions without the time of their commit",
            "start with 'specific-offset', 'earliest-offset' or 'initial'",
        )),
        Entry::Begin { commit_us, .. } => Ok(commit_us / 1000 >= time_unix_ms),
        _ => Ok(false),
    }
}

/// The start of the last file that was created before this second.
async fn last_file_before(session: &mut Session<'_>, time_unix_s: u64) -> Result<Option<Place>> {
    let files = session.log_files().await?;
    let (mut candidates, mut found) = (files.as_slice(), None);
    while !candidates.is_empty() {
        let middle = candidates.len() / 2;
        let file = session.place(&candidates[middle], FILE_START).await?;
        if created_unix_s(session.settings, &file).await? < time_unix_s {
            found = Some(file);
            candidates = &candidates[middle + 1..];
        } else {
            candidates = &candidates[..middle];
        }
    }
    Ok(found)
}

async fn created_unix_s(settings: &SourceSettings, file: &Place) -> Result<u64> {
    let start = GtidSet::from(file.clone());
    let mut log = Log::open(Session::open(settings).await?, &start, Until::ItsEnd).await?;
    match log.next().await? {
        Entry::File(file) => Ok(file.exists_unix_s),
        _ => Err(unreachable(format!("{} does not say when it created {}", settings.server, file.file()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_without_a_time_is_not_taken_for_an_earlier_one() {
        let gtid = Place::new("server", "log.000001", FILE_START).expect("a place").name();
        let since = |commit_us| begins_since(&Entry::Begin { gtid: gtid.clone(), commit_us }, 2).ok();
        assert_eq!([0, 1999, 2000].map(since), [None, Some(false), Some(true)]);
    }
}
