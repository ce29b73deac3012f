//! Retires a run of the primary site, by a table property. A commit cannot require a property, so a snapshot
//! without files sets it: that moves `main`, and a publisher that has loaded the table before loads it again.

use std::sync::Arc;

use serde_json::json;
use weir_connector_api::promotion::{Outlook, PrimarySink, RETIRED, Step, retired};
use weir_connector_api::{CommitContext, CommittedCut, Result};
use weir_core::CheckpointId;
use weir_s3::S3Environment;

use crate::catalog::{Catalog, TRIES_MAX, Table};
use crate::definition;
use crate::marker::Marker;
use crate::sink_settings::SinkSettings;
use crate::snapshot::NewSnapshot;
use crate::store::Store;

/// See [`weir_connector_api::Sink::retire`].
pub async fn retire(
    settings: &SinkSettings,
    primary: &PrimarySink,
    step: Step,
    environment: Option<&S3Environment>,
) -> Result<Outlook> {
    let context = &primary.context;
    let (catalog, target) = (Catalog::connect(&settings.access).await?, settings.access.name.to_string());
    for _ in 0..=TRIES_MAX {
        let table = match step == Step::Preview {
            true => catalog.load().await?,
            false => catalog.backend.load_final(&settings.access.name).await?,
        };
        let Some(table) = table.map(Arc::new) else { return Ok(primary.absent(&target)) };
        if step == Step::Preview || table.property(&key(context)).is_some() {
            let reached = |incarnation| {
                let cut = CommittedCut { incarnation, attempt: RETIRED, checkpoint: primary.copied() };
                Ok(CheckpointId(Marker::of(&table, context, &cut)?.last_checkpoint()))
            };
            let last = reached(context.incarnation)?;
            return Ok(match primary.may_lack(reached)? {
                true => primary.behind(&target),
                false => primary.published_until(last, &target),
            });
        }
        definition::check_version(&table)?;
        let store = Store::open(&table, &settings.access.s3, environment).await?;
        let snapshot = NewSnapshot::begin(Arc::clone(&table), store, context.control.clone()).await?;
        // Without a note it would pass for a snapshot of an earlier release.
        let note = Marker::default().set_with((snapshot.id, table.metadata.next_sequence_number()));
        let (requirement, mut updates) = snapshot.finish(context.clock.wall_unix_us() / 1000, note).await?;
        updates.push(json!({ "action": "set-properties", "updates": { key(context): "true" } }));
        catalog.commit(&table, vec![requirement], updates).await?;
    }
    Err(catalog.contended())
}

/// **Errors**: this job is retired.
pub fn check(table: &Table, context: &CommitContext) -> Result<()> {
    table.property(&key(context)).map_or(Ok(()), |_| Err(retired(&table.name.to_string())))
}

fn key(context: &CommitContext) -> String {
    format!("weir.retired.{}.{}", context.incarnation, context.sink)
}
