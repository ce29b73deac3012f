//! Retires a run of the primary site: the row of each slot gets a newest attempt that no attempt passes.

use weir_connector_api::Result;
use weir_connector_api::promotion::{Effect, Outlook, PrimarySink, Step};
use weir_core::{CheckpointId, SubtaskIndex};
use weir_postgres::TableName;

use crate::link::{Link, in_time};
use crate::marker::{COMMITS, Marker};
use crate::publish::Publisher;
use crate::sink::SinkSettings;

/// See [`weir_connector_api::Sink::retire`].
pub async fn retire(settings: SinkSettings, primary: &PrimarySink, step: Step) -> Result<Outlook> {
    let Some(slot_count) = settings.slots else { return Ok(primary.unmarked()) };
    let mut link = Link::open(&settings.address).await?;
    let table = link.table(&settings.address).await?;
    // A preview must not create the table of markers.
    let name = TableName { name: COMMITS.name.to_owned(), ..table.name.clone() };
    let commits = match in_time(link.session.describe(&name)).await? {
        Some(_) => Some(COMMITS.beside(&mut link, &table).await?),
        None => None,
    };
    let mut cuts = Vec::new();
    for slot in 0..slot_count {
        let (settings, context, idle) = (settings.clone(), primary.slot(slot), None.into());
        let publisher = Publisher { settings, context, slot: SubtaskIndex(slot), idle };
        let row = publisher.row(primary.context.incarnation, &table);
        cuts.push(match (step, &commits) {
            (Step::Fence, _) => publisher.retire().await?.cut,
            (Step::Preview, Some(commits)) => Marker::peek(&mut link, commits, &row).await?.cut,
            (Step::Preview, None) => None,
        });
    }
    let target = format!("the table {}", table.quoted);
    if cuts.iter().any(|cut| cut.map_or(CheckpointId(0), |cut| cut.checkpoint) < primary.context.published) {
        return Ok(primary.behind(&target));
    }
    let last = cuts.into_iter().map(|cut| primary.checkpoint_of(cut)).max();
    let mut outlook = primary.published_until(last.unwrap_or_default(), &target);
    if outlook.effect == Effect::Repeats {
        // Cuts without output move these markers too.
        outlook.text += ", if there was any";
        if !settings.key.is_empty() {
            outlook.text += "; rows with the same key are overwritten";
        }
    }
    Ok(outlook)
}
