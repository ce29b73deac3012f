//! Reads a table in key order, in segments (see `position`). A temporary slot gives each segment a snapshot
//! together with its exact point in the log; `pg_current_wal_lsn()` beside a query would only be near it.

use tokio_postgres::Client;
use weir_connector_api::Result;
use weir_core::ChangeKind;
use weir_postgres::{quote, unreachable};

use crate::checksum::Checksum;
use crate::guard::{Fact, Guard};
use crate::inspect::{Followed, ask_one};
use crate::output::Output;
use crate::position::{Lsn, Position};
use crate::progress::Progress;
use crate::settings::Start;
use crate::wire::{Dialer, Mode, Row, Wire, malformed};
use crate::{slot, timeline};

/// `TRUNCATE` and some forms of `ALTER TABLE` give a table a new file, which looks empty to older snapshots.
const IS_REWRITTEN: &str = "
    SELECT 1 FROM pg_class WHERE oid = ANY ($1::oid[]) AND relfilenode <> pg_relation_filenode(oid)";
const ESTIMATE: &str = "
    SELECT coalesce(sum(greatest(reltuples, 0)::int8), 0)::int8 FROM pg_class
    WHERE oid = ANY ($1::text[]::oid[]) AND relkind = 'r'";
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

/// Reads the rows after the position's last key, to the end of the table.
pub async fn read(
    followed: &Followed,
    guard: &Guard<'_>,
    progress: &Progress,
    output: &mut Output,
) -> Result<()> {
    let (dialer, mut is_complete) = (guard.dialer, false);
    // Without changes that follow, only one transaction gives a state of the table.
    let has_segments = dialer.settings.start != Start::Snapshot;
    while !is_complete {
        let (mut wire, lsn) = begin(followed, guard, &output.position).await?;
        let deadline = dialer.clock.monotonic().saturating_add(dialer.settings.segment_duration);
        loop {
            let row_count = read_page(&mut wire, (dialer, followed), lsn, output).await?;
            is_complete = row_count < dialer.settings.page_rows;
            progress.add_snapshot_rows(row_count, is_complete);
            if is_complete || has_segments && dialer.clock.monotonic() >= deadline {
                break;
            }
        }
        // Pages also read partitions that were attached meanwhile. None can leave before the segment ends.
        let tree = format!("pg_partition_tree({}::oid)", followed.table.oid);
        let ids = format!("SELECT string_agg(relid::oid::text, ' ') FROM {tree} WHERE level > 0");
        let partitions = wire.command(&ids).await?.concat();
        // The next segment may have to wait for other transactions, and this one must not hold a lock then.
        drop(wire);
        for id in partitions.split_whitespace() {
            guard.check(&Fact::Partition(id.to_owned()), None).await?;
        }
        if is_complete {
            output.position.read_up_to(lsn, None);
        }
        output.flush().await?;
    }
    Ok(())
}

/// The rows of the table by the server's statistics; 0 if it has none.
pub async fn estimate(client: &Client, followed: &Followed) -> Result<u64> {
    let own = followed.table.oid.to_string();
    let ids: Vec<&String> = followed.identity.partitions.keys().chain([&own]).collect();
    Ok(ask_one(client, ESTIMATE, &[&ids]).await?.get::<_, i64>(0).unsigned_abs())
}

/// Scans the table. Returns its checksum, and its point in the log.
pub async fn checksum(
    followed: &Followed,
    guard: &Guard<'_>,
    position: &Position,
) -> Result<(Checksum, Lsn)> {
    let _turn = guard.slot.scans.acquire().await;
    let ((mut wire, lsn), fields) = (begin(followed, guard, position).await?, &guard.dialer.settings.fields);
    let mut checksum = Checksum::empty(fields);
    wire.query(&format!("SELECT {} FROM {} t", list(&followed.columns), followed.only()), &[]).await?;
    while let Some(row) = wire.next_row().await? {
        if row.len() != followed.columns.len() {
            return Err(malformed());
        }
        checksum.add(&row, fields, 1);
    }
    Ok((checksum, lsn))
}

/// Columns of the table `t`, for a query.
pub fn list(names: &[String]) -> String {
    names.iter().map(|name| format!("t.{}", quote(name))).collect::<Vec<_>>().join(", ")
}

/// Begins a transaction that sees exactly the commits before the point that is returned.
async fn begin_at_point(dialer: &Dialer, position: &Position) -> Result<(Wire, Lsn)> {
    let mut exporter = timeline::open(dialer, position.timeline).await?;
    let name = format!("weir_snapshot_{}", exporter.process_id);
    let slot = format!("{name} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT");
    let (lsn, snapshot) = slot::create_on(&mut exporter, dialer, &slot).await?;
    if !snapshot.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return Err(malformed());
    }
    let mut wire = dialer.open(Mode::Queries).await?;
    wire.command(&format!("{BEGIN}; SET TRANSACTION SNAPSHOT '{snapshot}'")).await?;
    exporter.command(&format!("DROP_REPLICATION_SLOT {name}")).await?;
    Ok((wire, lsn))
}

/// Begins a transaction that has locked the table. Returns its point in the log, if the job reads the log.
async fn begin(followed: &Followed, guard: &Guard<'_>, position: &Position) -> Result<(Wire, Lsn)> {
    let (dialer, table) = (guard.dialer, followed.only());
    let (mut wire, lsn) = if dialer.settings.start == Start::Snapshot {
        let mut wire = dialer.open(Mode::Queries).await?;
        wire.command(BEGIN).await?;
        (wire, position.reach)
    } else {
        let _turn = guard.slot.changing.lock().await;
        begin_at_point(dialer, position).await?
    };
    // The segment may have rows of a partition that is newer than the attempt. Before the lock: a look could
    // wait behind an `ALTER TABLE` that waits for it.
    let partitions = guard.look().await?.identity.partitions;
    // Locks the table and its partitions. `LOCK TABLE` would need a right to all columns.
    wire.command(&format!("SELECT FROM {table} LIMIT 0")).await?;
    let ids = partitions.into_keys().chain([followed.table.oid.to_string()]);
    wire.query(IS_REWRITTEN, &[format!("{{{}}}", ids.collect::<Vec<_>>().join(","))]).await?;
    if wire.next_row().await?.is_some() {
        return Err(unreachable(format!(
            "the table {} was rewritten as its snapshot began",
            followed.table.name
        )));
    }
    Ok((wire, lsn))
}

/// Returns how many rows the page had.
async fn read_page(
    wire: &mut Wire,
    (dialer, followed): (&Dialer, &Followed),
    lsn: Lsn,
    output: &mut Output,
) -> Result<u64> {
    let (columns, key) = (list(&followed.columns), list(&followed.identity.key));
    let after = output.position.snapshot_key().map_or(&[][..], Vec::as_slice);
    let values: Vec<String> = (1..).zip(&followed.key_casts).map(|(n, cast)| format!("${n}{cast}")).collect();
    let rest =
        if after.is_empty() { String::new() } else { format!("WHERE ({key}) > ({})", values.join(", ")) };
    let (table, limit) = (followed.only(), dialer.settings.page_rows);
    wire.query(&format!("SELECT {columns} FROM {table} t {rest} ORDER BY {key} LIMIT {limit}"), after)
        .await?;
    // A key is copied, so the position passes a row only when it is handed over, and when the page ends.
    let (mut row_count, mut last) = (0, None);
    let pass = |last: Option<Row>, output: &mut Output| {
        if let Some(key) = last.map(|row| output.key_of(&row)) {
            output.position.read_up_to(lsn, Some(key));
        }
    };
    while let Some(row) = wire.next_row().await? {
        if row.len() != followed.columns.len() {
            return Err(malformed());
        }
        row_count += 1;
        if let Some(bad) = output.push(ChangeKind::Insert, &row, 0) {
            pass(last.take(), output);
            let key = Some(output.key_of(&row));
            let pass_bad = |position: &mut Position| {
                position.sum(&row, &dialer.settings, 1);
                position.absent_count += 1;
                position.snapshot_row_count += 1;
                position.read_up_to(lsn, key);
            };
            output.reject(vec![bad], pass_bad).await?;
        } else {
            output.position.sum(&row, &dialer.settings, 1);
            output.position.snapshot_row_count += 1;
            last = Some(row);
        }
        if output.rows.is_full() {
            pass(last.take(), output);
            output.flush().await?;
        }
    }
    pass(last, output);
    Ok(row_count)
}
