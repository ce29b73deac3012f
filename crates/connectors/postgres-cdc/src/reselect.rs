//! Reads from the table the large values that the log lacks: those that an update has left alone, unless the
//! replica identity is `FULL`. Such a value may be newer than the update. Then a later change has it too, so
//! upserts end with the table's rows.

use bytes::Bytes;
use weir_connector_api::Result;
use weir_postgres::quote;

use crate::decoder::{Change, Event};
use crate::guard::Guard;
use crate::inspect::{Followed, ask_about_keys};
use crate::output::Output;
use crate::snapshot;
use crate::wire::malformed;

/// Most changes that are completed at once, and so hold large values.
pub const CHANGES_MAX: usize = 64;

/// Completes the new rows of changes. One whose key is gone is taken out: its deletion follows.
pub async fn complete(
    events: &mut [Event],
    guard: &Guard<'_>,
    followed: &Followed,
    output: &Output,
) -> Result<()> {
    let (mut changes, mut keys) = (Vec::<&mut Change>::new(), Vec::new());
    for event in events {
        let Event::Change(change) = event else { continue };
        let Some(row) = change.new.as_ref().filter(|_| !change.missing.is_empty()) else { continue };
        keys.push(output.key_of(row));
        changes.push(change);
    }
    if changes.is_empty() {
        return Ok(());
    }
    let transactions: Vec<u32> = changes.iter().map(|change| change.transaction.id).collect();
    guard.wait_for(&transactions).await?;
    // `concat` prints as the log does, which a cast to text does not.
    let value = |(index, name): (usize, &String)| match changes.iter().any(|of| of.missing.contains(&index)) {
        true => format!("CASE num_nulls(t.{0}) WHEN 0 THEN concat(t.{0}) END", quote(name)),
        false => "NULL::text".to_owned(),
    };
    let values = followed.columns.iter().enumerate().map(value).collect::<Vec<_>>().join(", ");
    let key = snapshot::list(&followed.identity.key);
    let sql = |from: &str, asked: &[String]| {
        format!("SELECT k.n, {values} FROM {from} JOIN {} t ON ({key}) = ({})", followed.only(), asked[0])
    };
    for (place, row) in guard.dialer.in_time(ask_about_keys(guard.client, followed, &keys, sql)).await? {
        let Change { new: Some(new), missing, .. } = &mut **changes.get_mut(place).ok_or_else(malformed)?
        else {
            continue;
        };
        for index in missing.drain(..) {
            new[index] = row.get::<_, Option<String>>(index + 1).map(Bytes::from);
        }
    }
    changes.into_iter().filter(|change| !change.missing.is_empty()).for_each(|change| change.new = None);
    Ok(())
}
