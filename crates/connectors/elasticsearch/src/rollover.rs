//! Ids are unique only within an index. After a rollover a repeated row would not meet its document, so it is
//! searched for in all indexes of the alias or data stream, and in the one that it had at the checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_api::{OperatorError, Result};

use crate::client::{Client, UNAVAILABLE, failure, refused};
use crate::inspect::error_of;
use crate::item::{Answer, Item};
use crate::piece::{Action, quoted};
use crate::targets::{Identity, identity};

/// Well below the usual `index.max_result_window`.
const IDS_MAX: usize = 1000;
/// Closed indexes are left out, as for readers.
const SEARCH: &str = "ignore_unavailable=true&allow_partial_search_results=false&\
                      filter_path=error,_shards.total,hits.hits._id";

/// Removes the rows without a key that are there already.
pub async fn drop_written(client: &Client, items: &mut Vec<Item<'_>>) -> Result<()> {
    let mut by_index = BTreeMap::<_, Vec<_>>::new();
    for Item { change, behind, .. } in items.iter().filter(|item| item.change.action == Action::Append) {
        by_index.entry((change.index, behind.clone())).or_default().push(change.id);
    }
    for ((index, before), ids) in by_index {
        let index: String = serde_json::from_slice(index).unwrap_or_default();
        let now = identity(client, &index).await.map_err(|answer| error_of(&index, &answer))?;
        let indexes = match (now, before) {
            (Identity::One(now), Some(before)) if now.index == *before => continue,
            (Identity::One(_) | Identity::Several, Some(before)) => format!("{index},{before}"),
            (Identity::Several, None) => index,
            _ => continue,
        };
        let found = find(client, &indexes, &ids).await?;
        items.retain(|item| !found.contains(item.change.id));
    }
    Ok(())
}

/// Checks that the user may do all that.
pub async fn check_rights(client: &Client, alias: &str) -> Result<()> {
    find(client, alias, &[b"\"weir-check\""]).await.map(drop)
}

async fn find(client: &Client, alias: &str, ids: &[&[u8]]) -> Result<BTreeSet<Vec<u8>>> {
    // Indexes that the user has no right to are left out too.
    let checked = |answer: Result<serde_json::Value, Answer>| match answer {
        Ok(answer) if answer["_shards"]["total"] == 0 => {
            Err(failed(alias, &failure(403, "the server".to_owned(), "it shows no shard".to_owned())))
        }
        other => other.map_err(|answer| failed(alias, &answer)),
    };
    let refreshed = client.get(&[alias, "_refresh"], "ignore_unavailable=true").await;
    if checked(refreshed)?["_shards"]["failed"] != 0 {
        return Err(OperatorError::external(
            UNAVAILABLE,
            format!("a shard of \"{alias}\" cannot be refreshed"),
        ));
    }
    let mut found = BTreeSet::new();
    for ids in ids.chunks(IDS_MAX) {
        let ids = String::from_utf8_lossy(&ids.join(&b',')).into_owned();
        let body = format!(r#"{{"size":{IDS_MAX},"_source":false,"query":{{"ids":{{"values":[{ids}]}}}}}}"#);
        let answer = client.post::<serde_json::Value>(&[alias, "_search"], SEARCH, body.into()).await;
        let answer = checked(answer)?;
        let hits = answer["hits"]["hits"].as_array().into_iter().flatten();
        found.extend(hits.filter_map(|hit| hit["_id"].as_str()).map(quoted));
    }
    Ok(found)
}

fn failed(alias: &str, answer: &Answer) -> OperatorError {
    if answer.status != 403 {
        return error_of(alias, answer);
    }
    refused(format!(
        "a rollover of \"{alias}\" would double rows that the sink may not search for ({}): grant 'read' \
         and 'maintenance' on it, or set 'sink.delivery-guarantee' = 'at-least-once'",
        answer.error
    ))
}
