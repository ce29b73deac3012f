//! Judges whether a standby site can go on from a copied position, as its reader will.

use std::sync::Arc;

use weir_connector_api::promotion::{Effect, Outlook};
use weir_connector_api::{Result, SystemClock};

use crate::inspect::{ask_one, not_ready};
use crate::position::Position;
use crate::settings::SourceSettings;
use crate::wire::{Dialer, Mode};
use crate::{slot, timeline};

/// What the source would read after the positions of its tables.
///
/// **Errors**: `postgres-cdc-slot-lost`, as when the primary has confirmed a later checkpoint.
pub async fn outlook(settings: SourceSettings, mut positions: Vec<Position>) -> Result<Outlook> {
    if positions.is_empty() {
        return Ok(Outlook::new(Effect::Exact, "the copy depends on no slot"));
    }
    let client = settings.server.connect().await?;
    if ask_one(&client, "SELECT pg_is_in_recovery()", &[]).await?.get(0) {
        let problem = format!("{} is still a replica", settings.server);
        return Err(not_ready(problem, "promote the database first: SELECT pg_promote()"));
    }
    let (settings, clock) = (Arc::new(settings), Arc::new(SystemClock::default()));
    let dialer = Dialer { settings: Arc::clone(&settings), application: "weir-cdc".to_owned(), clock };
    let history = timeline::history(&mut dialer.open(Mode::Replication).await?).await?;
    for position in &mut positions {
        timeline::follow(position, &history, &settings)?;
    }
    let needed = positions.iter().map(|position| position.lsn).min().unwrap_or_default();
    let bytes = slot::check(&client, &settings, Some(needed)).await?.current.0 - needed.0;
    let what = format!("it replays {bytes} bytes of log from the slot '{}'", settings.slot);
    Ok(Outlook::new(Effect::Exact, what))
}
