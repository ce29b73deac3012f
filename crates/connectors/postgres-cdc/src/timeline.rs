//! The history of the server's log. A promoted standby starts a new timeline where its copy of the log ended,
//! and uses the LSNs after that point for other transactions.
//!
//! **Source**: PostgreSQL manual, "Timelines", and `TIMELINE_HISTORY` in "Streaming Replication Protocol".

use weir_connector_api::{OperatorError, Result};
use weir_postgres::unreachable;

use crate::inspect::REBUILD;
use crate::position::{Lsn, Position, Timeline};
use crate::settings::SourceSettings;
use crate::slot::LOST;
use crate::wire::{Dialer, Mode, Wire, malformed};

/// How the error for a missing file ends.
const UNDEFINED_FILE: &str = "[58P01]";

/// The server's timeline and its ancestors, oldest first.
pub async fn history(wire: &mut Wire) -> Result<Vec<Timeline>> {
    let id = current(wire).await?;
    let mut file = String::new();
    if id > 1 {
        match wire.command(&format!("TIMELINE_HISTORY {id}")).await {
            Ok(mut row) => file = row.pop().ok_or_else(malformed)?,
            // A server that was made from a backup may lack it.
            Err(error) if error.message.ends_with(UNDEFINED_FILE) => drop(wire.next_row().await?),
            Err(error) => return Err(error),
        }
    }
    parse(id, &file).ok_or_else(malformed)
}

/// Opens a replication connection to a server that is still on this timeline.
pub async fn open(dialer: &Dialer, timeline: Option<Timeline>) -> Result<Wire> {
    let mut wire = dialer.open(Mode::Replication).await?;
    if Some(current(&mut wire).await?) != timeline.map(|timeline| timeline.id) {
        return Err(unreachable(format!("{} has changed its timeline", dialer.settings.server)));
    }
    Ok(wire)
}

async fn current(wire: &mut Wire) -> Result<u32> {
    wire.command("IDENTIFY_SYSTEM").await?.get(1).and_then(|id| id.parse().ok()).ok_or_else(malformed)
}

/// Reads the history file of a timeline. Each line has an ancestor, and the point at which that ended.
pub fn parse(id: u32, file: &str) -> Option<Vec<Timeline>> {
    let (mut history, mut begin) = (Vec::new(), None);
    for line in file.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        history.push(Timeline { id: words.next()?.parse().ok()?, begin });
        begin = Some(Lsn::parse(words.next()?)?);
    }
    history.push(Timeline { id, begin });
    Some(history)
}

/// Moves a position to the last timeline of a history.
///
/// **Errors**: `postgres-cdc-slot-lost` if it has emitted something that this history lacks.
pub fn follow(position: &mut Position, history: &[Timeline], settings: &SourceSettings) -> Result<()> {
    let Some(own) = std::mem::replace(&mut position.timeline, history.last().copied()) else { return Ok(()) };
    // Two standbys that are promoted choose the same number.
    let is_own =
        |of: &Timeline| of.id == own.id && of.begin.zip(own.begin).is_none_or(|(one, two)| one == two);
    let what = match history.iter().position(is_own).map(|index| history.get(index + 1)?.begin) {
        Some(None) => return Ok(()),
        Some(Some(fork)) if fork >= position.reach => {
            position.lsn = position.lsn.min(fork);
            return Ok(());
        }
        Some(Some(fork)) => format!("left the timeline {} at {fork}", own.id),
        None => format!("does not descend from the timeline {}", own.id),
    };
    let (SourceSettings { server, table, .. }, reach) = (settings, position.reach);
    let message = format!(
        "after a failover or a restore, {server} {what}, which the job has read up to {reach}: it has \
         changes of {table} that the server has lost, and newer ones would be missed; {REBUILD}"
    );
    Err(OperatorError::external(LOST, message).permanent())
}
