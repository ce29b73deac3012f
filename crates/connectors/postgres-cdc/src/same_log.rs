//! Checks that the server's log is the one that positions were read from. A restored disk image keeps its
//! timeline, and uses the LSNs after the image for other transactions. But its slot is as old as the image,
//! so it can send again all that may differ. That must be a source's last transaction, and no later change.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_connector_api::{OperatorError, Result};

use crate::log::SharedSlot;
use crate::pgoutput::{self, Message};
use crate::position::{Lsn, Position};
use crate::settings::SourceSettings;
use crate::slot;
use crate::wire::{Incoming, Wire, malformed};

/// A source that goes on from a position.
pub struct Resumed {
    pub settings: Arc<SourceSettings>,
    pub table: u32,
    pub position: Position,
}

/// The part of a position that the slot has not confirmed.
struct Unconfirmed<'a> {
    source: &'a Resumed,
    from: Lsn,
    /// The commit and the time of its last transaction, until that has come.
    last: Option<(Lsn, i64)>,
    /// Whether the table must have no change in the present transaction.
    forbids_changes: bool,
}

/// Checks all sources of a slot, with one stream for each publication. The caller has taken the slot.
///
/// **Errors**: `postgres-cdc-slot-lost`.
pub async fn check(slot: &SharedSlot, sources: &[Resumed]) -> Result<()> {
    let Some(least) = sources.iter().min_by_key(|source| source.position.lsn) else { return Ok(()) };
    let checked = slot::check(slot.client().await?, &least.settings, Some(least.position.lsn));
    let state = slot.dialer.in_time(checked).await?;
    let mut by_publication: BTreeMap<&str, Vec<Unconfirmed<'_>>> = BTreeMap::new();
    for source in sources {
        let Position { lsn, reach, reach_unix_us, .. } = source.position;
        if state.current < reach {
            return Err(other_log(source, state.confirmed));
        }
        let last = reach_unix_us.filter(|_| state.confirmed < reach).map(|time| (Lsn(reach.0 - 1), time));
        let from = last.map_or(reach.max(state.confirmed), |(commit, _)| commit);
        if last.is_some() || from < lsn {
            let part = Unconfirmed { source, from, last, forbids_changes: false };
            by_publication.entry(&source.settings.publication).or_default().push(part);
        }
    }
    let (mut sender, timeline) = (slot.sender().await, least.position.timeline);
    for (publication, parts) in by_publication {
        // Streams of their own: old rows need not fit today's columns. They confirm nothing, although a
        // checkpoint may be complete already: the next stream, or the next attempt, needs that log.
        let from = parts.iter().map(|part| part.from).min().unwrap_or_default();
        let Wire { incoming, outgoing, .. } =
            slot.stream(&mut sender, (timeline, from), &[publication].into()).await?;
        let differing = tokio::select! {
            differing = first_differing(incoming, parts) => differing?,
            Err(error) = slot.report(outgoing, |_| Lsn::default()) => return Err(error),
        };
        if let Some(source) = differing {
            return Err(other_log(source, state.confirmed));
        }
    }
    slot.end_stream(&mut sender).await
}

fn other_log(source: &Resumed, confirmed: Lsn) -> OperatorError {
    let what = "is on a server whose log is not the one that the job has read, as after a restored image";
    slot::lost(&source.settings, what, Some(confirmed))
}

/// A source whose last transaction the stream lacks, or whose table has another change before its position.
async fn first_differing(
    mut incoming: Incoming,
    mut parts: Vec<Unconfirmed<'_>>,
) -> Result<Option<&Resumed>> {
    let mut is_open = false;
    while !parts.is_empty() {
        let (b'd', body) = incoming.message().await? else { return Err(malformed()) };
        let message = pgoutput::parse(body).ok_or_else(malformed)?;
        let passed = match &message {
            Message::Begin { commit, time_unix_us, .. } => {
                is_open = true;
                for part in &mut parts {
                    let is_read = part.last.take_if(|last| *last == (*commit, *time_unix_us)).is_some();
                    part.forbids_changes = !is_read && *commit >= part.from;
                }
                *commit
            }
            Message::Commit(lsn) => {
                is_open = false;
                *lsn
            }
            Message::Keepalive(lsn) if !is_open => *lsn,
            _ => Lsn::default(),
        };
        let differs = |part: &&Unconfirmed<'_>| {
            part.last.is_some_and(|(commit, _)| passed > commit)
                || part.forbids_changes && message.changes(part.source.table)
        };
        if let Some(part) = parts.iter().find(differs) {
            return Ok(Some(part.source));
        }
        parts.retain(|part| part.last.is_some() || passed < part.source.position.lsn);
    }
    Ok(None)
}
