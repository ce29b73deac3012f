//! Refuses a seed of dbt whose table has rows. The adapter for Flink never empties it, so each run would add
//! them again. Only the declaration tells that it is a seed, and the inserts follow if that succeeds.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_graph::SubmittedOperator;
use weir_sql::{Session, Step};

use super::Run;
use super::catalog::declare;
use crate::error::{ApiError, Result};
use crate::route::Call;

/// A query waits for slots, for a server that is away, and for open transactions.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The table, if a statement declares that of a seed. The comment of dbt is before or after it.
fn seeded_table(statement: &str) -> Option<&str> {
    let (before, rest) = statement.split_once(r#"/* {"app": "dbt","#)?;
    let (comment, after) = rest.split_once("*/")?;
    let declared =
        [before, after].into_iter().find_map(|of| of.trim().strip_prefix("create table if not exists "))?;
    comment.contains(r#""node_id": "seed."#).then_some(declared.split_once(" (")?.0)
}

/// Makes a source read what is there and end, without moving the offsets of a group.
fn read_once(source: &mut SubmittedOperator) {
    let left_out: &[&str] = match source.kind.as_str() {
        "kafka_source" | "kinesis_source" => {
            source.settings.insert("end".to_owned(), "latest".into());
            &["start", "group", "offset_reset", "discovery_interval"]
        }
        "file_source" => &["watch"],
        _ => &[],
    };
    source.settings.retain(|name, _| !left_out.contains(&name.as_str()));
}

/// A table that cannot be read counts as empty: before the first seed, its directory or topic is missing.
async fn has_rows(call: &Call, session: &Session, table: &str) -> Result<bool> {
    let (select, mut session) = (format!("SELECT 1 FROM {table}"), session.clone());
    let planned = declare(call, &mut session, (&select, &BTreeMap::new()), |_| Ok(())).await?;
    let Some(Step::Select(mut job, result)) = planned.ok().and_then(|(mut steps, _)| steps.pop()) else {
        return Ok(false);
    };
    let declared = job.job.operators.clone();
    job.job.operators.iter_mut().for_each(read_once);
    if !job.is_bounded && job.job.operators == declared {
        return Err(ApiError::conflict("a query of it never ends: declare the seed without streaming reads"));
    }
    let Some(mut query) = Run::default().query(call, job, result).await? else { return Ok(false) };
    let read = async {
        while let Some(rows) = query.next().await? {
            if !rows.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let late = "a query of it did not end within a minute: it needs a free slot and the table's server";
    call.gateway().within(QUERY_TIMEOUT, read).await.unwrap_or_else(|| Err(ApiError::conflict(late)))
}

/// Checks a statement that the session has carried out.
pub(super) async fn check(call: &Call, session: &Session, statement: &str) -> Result<()> {
    let Some(table) = seeded_table(statement) else { return Ok(()) };
    let why = match has_rows(call, session, table).await {
        Ok(false) => return Ok(()),
        Ok(true) => "has rows already".to_owned(),
        Err(error) => format!("may have rows already ({})", error.message()),
    };
    Err(ApiError::conflict(format!(
        "the table of the seed '{table}' {why}, and dbt would add to them: empty it first, or leave the \
         seed out with --exclude"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_declaration_of_a_seed_is_checked() {
        let comment = r#"/* {"app": "dbt", "target_name": "a", "node_id": "seed.shop.known"} */"#;
        let create = "\n    create table if not exists known (n DECIMAL) with ('connector' = 'print')\n";
        for (parts, table) in [
            ([comment, create], Some("known")),
            ([create, comment], Some("known")),
            (["", create], None),
            ([comment, "drop table known"], None),
            ([&comment.replace("seed.", "model."), create], None),
        ] {
            assert_eq!(seeded_table(&parts.concat()), table);
        }
    }
}
