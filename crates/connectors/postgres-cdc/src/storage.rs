//! What the catalog says of where a table's rows are stored: its files, its partitions, and the traces of
//! statements that rewrite them. The changes of a partition come under the root's name, but one that is
//! attached, detached, dropped or truncated sends none for its rows.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::Client;
use weir_connector_api::Result;
use weir_postgres::Table;

use crate::identity::Identity;
use crate::inspect::{ask, ask_one, needs_full_identity, not_ready, only};
use crate::settings::{SourceSettings, Start};

/// The column `is_born` says whether it was created as a partition. `ATTACH PARTITION` rewrites all columns
/// in `pg_attribute`, except system columns such as `ctid`. So a column that was last written by the command
/// that made `ctid`, or by the next, was inherited before any command could insert a row. An update that was
/// rolled back overwrites `cmin`, and leaves an `xmax`.
const PARTITIONS: &str = "
    WITH RECURSIVE tree(oid, attached_by) AS (
        SELECT inhrelid, xmin::text FROM pg_inherits WHERE inhparent = $1
      UNION ALL SELECT inhrelid, i.xmin::text FROM pg_inherits i JOIN tree ON inhparent = tree.oid)
    SELECT c.oid::text, c.relfilenode::text, format('%I.%I', n.nspname, c.relname), c.relreplident::text,
        c.relkind = 'p', c.relkind = 'r' AND c.relpersistence = 'p',
        EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute ctid USING (attrelid)
            WHERE attrelid = c.oid AND ctid.attname = 'ctid' AND a.attinhcount > 0 AND a.xmin = ctid.xmin
                AND a.xmax = 0 AND a.cmin::text::int8 - ctid.cmin::text::int8 IN (0, 1)) AS is_born,
        attached_by
    FROM tree JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY c.oid";

/// See [`Identity::stamps`]. One query, so that it sees all of a rewrite or nothing.
const STAMPS: &str = "
    WITH RECURSIVE read AS (
        SELECT attname::text, atttypid, xmin::text AS altered_by FROM pg_attribute
        WHERE attrelid = $1 AND attname = ANY ($2::text[])),
    within(attname, oid) AS (
        SELECT attname, atttypid FROM read
      UNION
        SELECT attname, unnest(ARRAY[typbasetype, typelem]
            || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0))
        FROM within JOIN pg_type USING (oid))
    SELECT 'file', relfilenode::text FROM pg_class WHERE oid = $1
    UNION ALL SELECT 'horizon', (pg_snapshot_xmin(pg_current_snapshot())::text::int8 % 4294967296)::text
    UNION ALL SELECT 'started', extract(epoch FROM pg_postmaster_start_time())::text
    UNION ALL SELECT 'column ' || attname, altered_by FROM read
    UNION ALL SELECT concat_ws(' ', 'label', e.oid, attname), enumlabel::text
        FROM within JOIN pg_enum e ON enumtypid = within.oid
    UNION ALL SELECT concat_ws(' ', 'label', typrelid, attname), ARRAY(
            SELECT attnum FROM pg_attribute WHERE attrelid = typrelid AND NOT attisdropped ORDER BY 1)::text
        FROM within JOIN pg_type USING (oid) WHERE typtype = 'c'";

const ADDED: &str = "
    SELECT DISTINCT attname::text, array_to_string(attmissingval, '') FROM pg_attribute
    WHERE attrelid = ANY ($1::text[]::oid[]) AND atthasmissing";

/// Adds the partitions and the stamps to an identity. Returns the partitions that were created as such.
/// Changes come with what the partition logs, whatever the replica identity of the root.
///
/// **Errors**: `postgres-cdc-setup`, with the fix.
pub async fn inspect(
    client: &Client,
    settings: &SourceSettings,
    table: &Table,
    of: &mut Identity,
) -> Result<BTreeSet<String>> {
    let rows = if table.kind == 'p' { ask(client, PARTITIONS, &[&table.oid]).await? } else { Vec::new() };
    for leaf in rows.iter().filter(|row| settings.start != Start::Snapshot && !row.get::<_, bool>(4)) {
        let (name, identity): (&str, &str) = (leaf.get(2), leaf.get(3));
        if !leaf.get::<_, bool>(5) {
            let fix = format!("run: ALTER TABLE {name} SET LOGGED");
            return Err(not_ready(format!("the partition {name} is not logged"), fix));
        }
        if identity != "f" && (needs_full_identity(table, settings) || identity != "d") {
            let fix = format!("run: ALTER TABLE {name} REPLICA IDENTITY FULL");
            return Err(not_ready(format!("the partition {name} does not log old rows"), fix));
        }
    }
    let stamps = ask(client, STAMPS, &[&table.oid, &Vec::from_iter(of.types.keys())]).await?;
    of.stamps.extend(stamps.iter().map(|row| (row.get::<_, String>(0), row.get::<_, String>(1))));
    for row in &rows {
        of.partitions.insert(row.get(0), row.get(1));
        of.stamps.insert(format!("partition {}", row.get::<_, &str>(0)), row.get("attached_by"));
    }
    Ok(rows.iter().filter(|row| row.get("is_born")).map(|row| row.get(0)).collect())
}

/// Whether these tables have no pages, and so not even deleted rows.
pub async fn are_empty(client: &Client, ids: &[&String]) -> Result<bool> {
    let sql = "SELECT FROM unnest($1::text[]::oid[]) id WHERE pg_relation_size(id) IS DISTINCT FROM 0";
    Ok(ask(client, sql, &[&ids]).await?.is_empty())
}

/// Whether one of the first rows is older than the look that saw `was`. Then a new file is a copy, as by
/// `VACUUM FULL`: `ALTER TABLE` writes all rows anew.
pub async fn has_older_row(client: &Client, table: &Table, was: &Identity) -> Result<bool> {
    let sql = format!(
        "SELECT FROM (SELECT age(xmin) FROM {} LIMIT 1000) first WHERE age > age($1::text::xid) LIMIT 1",
        only(table)
    );
    Ok(may_read(client, table).await? && !ask(client, &sql, &[&was.stamps.get("horizon")]).await?.is_empty())
}

/// Whether `ALTER TABLE` has written the rows anew without altering a column, as `SET LOGGED` does. Then most
/// are of the transaction that has given the table or its key a file, and of no later command. A load comes
/// after its `TRUNCATE`, and `pg_repack` copies in a transaction of its own.
pub async fn was_reloaded(client: &Client, table: &Table) -> Result<bool> {
    let sql = format!(
        "SELECT FROM (
            SELECT age(xmin), min(cmin::text::int8) AS command FROM (SELECT xmin, cmin FROM {} LIMIT 1000) t
            GROUP BY 1 ORDER BY count(*) DESC, 1 DESC LIMIT 1) most
        WHERE command <= (
            SELECT min(c.cmin::text::int8) FROM pg_index JOIN pg_class c ON c.oid IN (indrelid, indexrelid)
            WHERE indrelid = $1 AND (indisprimary OR indisunique AND $2) AND age(c.xmin) = most.age)
        AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = $1 AND age(xmin) BETWEEN 0 AND most.age)",
        only(table)
    );
    let lacks_primary_key = table.primary_key.is_empty();
    Ok(may_read(client, table).await?
        && !ask(client, &sql, &[&table.oid, &lacks_primary_key]).await?.is_empty())
}

/// Rights to single columns do not cover those of the system.
async fn may_read(client: &Client, table: &Table) -> Result<bool> {
    Ok(ask_one(client, "SELECT has_table_privilege($1::oid, 'SELECT')", &[&table.oid]).await?.get(0))
}

/// The value that each column has in the rows from before it was added, where that is known. A default that
/// differs from row to row rewrites the table, and any rewrite makes the catalog forget the others.
pub async fn first_values(
    client: &Client,
    table: &Table,
    now: &Identity,
    submitted: &Identity,
) -> Result<BTreeMap<String, Option<String>>> {
    let id = table.oid.to_string();
    let is_rewritten = match table.kind {
        'p' => !now.rewritten_partitions(submitted).is_empty(),
        _ => now.stamps.get("file") != submitted.stamps.get("file").or(Some(&id)),
    };
    let ids: Vec<&String> = now.partitions.keys().chain([&id]).collect();
    let added = ask(client, ADDED, &[&ids]).await?;
    let plain = table.columns.iter().filter(|of| !of.is_generated);
    let nulls = plain
        .filter(|of| !is_rewritten || of.is_nullable && !of.has_default)
        .map(|of| (of.name.clone(), None));
    Ok(nulls.chain(added.iter().map(|row| (row.get(0), row.get(1)))).collect())
}
