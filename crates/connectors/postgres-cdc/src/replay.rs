//! Checks that the server's log is the one that a position was read from. A restored disk image keeps its
//! timeline, and uses the LSNs after the image for other transactions. But its slot is as old as the image,
//! so it can send again all that may differ. That must be the job's last transaction, and no later change.

use tokio::sync::watch;
use tokio_postgres::Client;
use weir_operator_api::Result;

use crate::changes::{report, start};
use crate::pgoutput::{self, Message};
use crate::position::{Lsn, Position};
use crate::wire::{Dialer, Incoming, Wire, malformed};
use crate::{slot, timeline};

/// Checks the part of the position that the slot has not confirmed. The caller has taken the slot.
///
/// **Errors**: `postgres-cdc-slot-lost`.
pub async fn check(client: &Client, dialer: &Dialer, table: u32, position: &Position) -> Result<()> {
    let (settings, reach) = (&*dialer.settings, position.reach);
    let state = dialer.in_time(slot::check(client, settings, Some(position.lsn))).await?;
    let is_confirmed = state.confirmed >= reach;
    let last = position.reach_unix_us.filter(|_| !is_confirmed).map(|time| (Lsn(reach.0 - 1), time));
    let from = last.map_or(reach.max(state.confirmed), |(commit, _)| commit);
    let mut is_same = state.current >= reach;
    if is_same && (last.is_some() || from < position.lsn) {
        // A stream of its own: it confirms nothing, and old rows need not fit today's columns.
        let mut wire = timeline::open(dialer, position).await?;
        start(&mut wire, settings, from).await?;
        let Wire { incoming, outgoing, .. } = wire;
        let (_sender, nothing) = watch::channel((None, Lsn::default()));
        is_same = tokio::select! {
            is_same = has_only(incoming, table, last, position.lsn) => is_same?,
            Err(error) = report(outgoing, dialer, nothing, None) => return Err(error),
        };
        dialer.in_time(slot::take(client, dialer)).await?;
    }
    if !is_same {
        let what = "is on a server whose log is not the one that the job has read, as after a restored image";
        return Err(slot::lost(settings, what, Some(state.confirmed)));
    }
    Ok(())
}

/// Whether the stream begins with the commit `last`, and has no other change of the table before `end`.
async fn has_only(mut incoming: Incoming, own: u32, mut last: Option<(Lsn, i64)>, end: Lsn) -> Result<bool> {
    let (mut is_open, mut is_read) = (false, false);
    loop {
        let (b'd', body) = incoming.message().await? else { return Err(malformed()) };
        let passed = match pgoutput::parse(body).ok_or_else(malformed)? {
            Message::Begin { commit, time_unix_us, .. } => {
                (is_open, is_read) = (true, last.take_if(|last| *last == (commit, time_unix_us)).is_some());
                commit
            }
            Message::Commit(lsn) => {
                is_open = false;
                lsn
            }
            Message::Keepalive(lsn) if !is_open => lsn,
            Message::Change { table, .. } if table == own && !is_read => return Ok(false),
            Message::Truncate(tables) if tables.contains(&own) && !is_read => return Ok(false),
            _ => continue,
        };
        if last.map_or(passed >= end, |(commit, _)| passed > commit) {
            return Ok(last.is_none());
        }
    }
}
