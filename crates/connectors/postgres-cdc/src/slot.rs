//! The replication slot: its creation, who may use it, and whether it still has all changes.
//!
//! The server lets one connection stream from a slot, but nobody streams during a snapshot or between two
//! attempts. So a reader also holds an advisory lock on the slot's name. It ends the connections of its own
//! earlier attempts, which it knows by their `application_name`, and never those of others. Jobs that go
//! back to one submission through a savepoint have the same name: a reader is not told its job.

use std::fmt::Display;
use std::time::Duration;

use postgres_protocol::message::frontend;
use tokio_postgres::{Client, Row};
use weir_connector_api::{OperatorError, Result};
use weir_postgres::{failure, quote, unreachable};

use crate::inspect::{Followed, REBUILD, ask, ask_one, inspect_again, not_ready};
use crate::position::{Lsn, Position, Timeline};
use crate::settings::{SourceSettings, Start};
use crate::visit::Visit;
use crate::wire::{Dialer, Mode, SHARE_SLOT, Wire, malformed};

/// Error code of a slot that lacks changes which the job needs.
pub const LOST: &str = "postgres-cdc-slot-lost";
/// Error code of a slot that another reader has.
pub const IN_USE: &str = "postgres-cdc-slot-in-use";
/// How the name of a temporary slot begins, and that of a publication which ends with it.
pub const TEMPORARY: &str = "weir_temporary_";

/// The first half of the key of advisory locks: "WEIR" in ASCII.
const LOCK_CLASS: i32 = 0x5745_4952;
const POLL: Duration = Duration::from_millis(50);
/// How long another reader may take to leave. The connections of a job end a moment after the job.
const HANDOVER: Duration = Duration::from_secs(5);
/// After this time, the log tells why the creation of a slot waits.
const CREATION_NOTICE: Duration = Duration::from_secs(10);
/// The first version whose standbys take over slots.
const FAILOVER_VERSION: i32 = 17_00_00;

const STATE: &str = "
    SELECT plugin = 'pgoutput' AND database = current_database() AND (NOT temporary OR $2),
        wal_status = 'lost' OR to_jsonb(s) ->> 'invalidation_reason' IS NOT NULL,
        confirmed_flush_lsn::text, pg_current_wal_flush_lsn()::text, restart_lsn::text
    FROM pg_replication_slots s WHERE slot_name = $1::text";

const HOLDERS: &str = "
    SELECT pid, coalesce(application_name, '') FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid IN (
        SELECT active_pid FROM pg_replication_slots WHERE slot_name = $2::text
      UNION ALL
        SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 2
            AND classid = $1::int::oid AND objid = hashtext($2::text)::oid
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))";

const END_OWN: &str = "
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = ANY ($1) AND usename = session_user AND pid <> pg_backend_pid()";

const END_STREAM: &str = "
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = $1 AND usename = session_user AND (pid = $2::int8
        OR pid IN (SELECT active_pid FROM pg_replication_slots WHERE slot_name = $3::text))";

const END_HOLDER: &str = "
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_replication_slots ON active_pid = pid
    WHERE slot_name = $1::text AND usename = session_user AND application_name LIKE 'weir-cdc %'";

/// The most slots, and how many there would be with these.
const ROOM: &str = "
    SELECT current_setting('max_replication_slots')::int8, count(*)
    FROM (SELECT slot_name::text FROM pg_replication_slots UNION SELECT unnest($1::text[])) slots";

/// What the server says of a slot.
#[derive(Clone, Copy, Debug)]
pub struct SlotState {
    /// Whether the server has removed log that it needs.
    is_lost: bool,
    /// It sends no transaction that was committed before this point.
    pub confirmed: Lsn,
    /// The end of the log on disk.
    pub current: Lsn,
    /// The server keeps the log from here on.
    retained_from: Lsn,
}

impl SlotState {
    /// The log that the server keeps for the slot.
    pub fn retained_bytes(&self) -> u64 {
        self.current.0.saturating_sub(self.retained_from.0)
    }
}

/// The statement that removes the slot.
pub fn drop_statement(settings: &SourceSettings) -> String {
    format!("SELECT pg_drop_replication_slot('{}')", settings.slot)
}

/// The statement that uses the slot without moving it, once a quarter of `idle_replication_slot_timeout` has
/// passed. Not more often, because the server reads the log from the slot's `restart_lsn` for it. Through
/// JSON, because older servers lack the column.
pub fn keep_alive_statement(settings: &SourceSettings) -> String {
    format!(
        "SELECT pg_replication_slot_advance(slot_name, confirmed_flush_lsn)::text FROM pg_replication_slots s
        WHERE slot_name = '{}' AND now() - (to_jsonb(s) ->> 'inactive_since')::timestamptz
            > nullif(current_setting('idle_replication_slot_timeout', true), '0')::interval / 4",
        settings.slot
    )
}

/// The error for a slot that cannot give the changes from `needed` on.
pub fn lost(settings: &SourceSettings, what: impl Display, needed: Option<Lsn>) -> OperatorError {
    let SourceSettings { slot, table, .. } = settings;
    let since = needed.map_or("the last checkpoint".to_owned(), |lsn| lsn.to_string());
    let message = format!(
        "the slot '{slot}' {what}: inserts, updates and deletes of {table} since {since} would be missed; \
         {REBUILD}"
    );
    OperatorError::external(LOST, message).permanent()
}

/// The slot's state; `None` if there is no such slot.
///
/// **Errors**: it is of a kind that cannot be used.
pub async fn state(client: &Client, settings: &SourceSettings) -> Result<Option<SlotState>> {
    let Some(row) = ask(client, STATE, &[&settings.slot, &settings.is_slot_temporary]).await?.pop() else {
        return Ok(None);
    };
    if row.get::<_, Option<bool>>(0) != Some(true) {
        let problem = format!("the slot '{}' is not one of pgoutput in this database", settings.slot);
        return Err(not_ready(problem, "choose another name"));
    }
    let lsn = |index| row.get::<_, Option<&str>>(index).and_then(Lsn::parse).unwrap_or_default();
    let is_lost = row.get::<_, Option<bool>>(1) == Some(true);
    Ok(Some(SlotState { is_lost, confirmed: lsn(2), current: lsn(3), retained_from: lsn(4) }))
}

/// Checks that the slot is there, and has all changes from `needed` on. Asked for an older point than it has
/// confirmed, the server would skip ahead without an error.
///
/// **Errors**: `postgres-cdc-slot-lost`.
pub async fn check(client: &Client, settings: &SourceSettings, needed: Option<Lsn>) -> Result<SlotState> {
    let what = match (state(client, settings).await?, needed) {
        (None, _) => "is gone".to_owned(),
        (Some(slot), _) if slot.is_lost => {
            format!("has lost its log (remove it with {})", drop_statement(settings))
        }
        (Some(slot), Some(needed)) if slot.confirmed > needed => {
            format!(
                "has moved on to {}, by a later checkpoint, another reader or being recreated",
                slot.confirmed
            )
        }
        (Some(slot), Some(needed)) if slot.current < needed => {
            format!("is on a server whose log was reset to {}", slot.current)
        }
        (Some(slot), _) => return Ok(slot),
    };
    Err(lost(settings, what, needed))
}

/// Checks that a new job can take the slot, or create it.
///
/// **Errors**: `postgres-cdc-slot-in-use`, `postgres-cdc-setup`.
pub async fn check_available(Visit { client, dialer, .. }: &Visit, is_published: bool) -> Result<()> {
    let settings = &*dialer.settings;
    let (name, is_temporary) = (&settings.slot, settings.is_slot_temporary);
    if !is_temporary {
        wait_until_free(client, dialer, &[]).await?;
    }
    let is_used = !is_temporary || settings.start == Start::Committed;
    let slot = if is_used { state(client, settings).await? } else { None };
    let drop_it = || format!("run: {}", drop_statement(settings));
    // The server decodes each change with the catalog of its time, and fails without the publication.
    let is_published_too_late = settings.start == Start::Committed && !is_published;
    match slot {
        Some(slot) if slot.is_lost => {
            return Err(not_ready(format!("the slot '{name}' has lost its log"), drop_it()));
        }
        Some(_) if is_published_too_late => {
            let fix = format!("name the publication that it was used with, or {}", drop_it());
            return Err(not_ready(format!("the slot '{name}' would be older than its publication"), fix));
        }
        None if settings.start == Start::Committed => {
            return Err(not_ready(format!("there is no slot '{name}'"), "start with 'initial' instead"));
        }
        _ => {}
    }
    Ok(())
}

/// Checks that the server has room for the slots of all sources that are being submitted.
///
/// **Errors**: `postgres-cdc-setup`.
pub async fn check_room(visit: &Visit) -> Result<()> {
    let (settings, slots) = (&*visit.dialer.settings, visit.visited_slots());
    let row = ask_one(&visit.client, ROOM, &[&slots]).await?;
    // Each segment of the snapshot has a temporary slot for a moment.
    let needed = row.get::<_, i64>(1)
        + i64::from(settings.is_slot_temporary)
        + i64::from(settings.start == Start::Initial);
    if needed <= row.get(0) {
        return Ok(());
    }
    let raise = format!("run: ALTER SYSTEM SET max_replication_slots = {needed}, and restart the server");
    let fix = if slots.len() > 1 { format!("{SHARE_SLOT}, or {raise}") } else { raise };
    Err(not_ready("the server has too few free replication slots", fix))
}

/// Takes the slot for as long as `client` is connected, from all connections with one of the `own` names.
///
/// **Errors**: `postgres-cdc-slot-in-use`.
pub async fn take(client: &Client, dialer: &Dialer, own: &[String]) -> Result<()> {
    ask(client, END_OWN, &[&own]).await?;
    ask(client, "SELECT set_config('application_name', $1, false)", &[&dialer.application]).await?;
    loop {
        wait_until_free(client, dialer, own).await?;
        let lock = "SELECT pg_try_advisory_lock($1, hashtext($2))";
        if ask_one(client, lock, &[&LOCK_CLASS, &dialer.settings.slot]).await?.get(0) {
            return Ok(());
        }
        dialer.clock.sleep(POLL).await;
    }
}

/// Ends the server's process for a stream that was closed, which may be too busy to notice that.
pub async fn end_stream(client: &Client, dialer: &Dialer, process_id: u32) -> Result<()> {
    let (process_id, slot) = (i64::from(process_id), &dialer.settings.slot);
    while !ask(client, END_STREAM, &[&dialer.application, &process_id, slot]).await?.is_empty() {
        dialer.clock.sleep(POLL).await;
    }
    Ok(())
}

/// Drops the slot if it is there.
///
/// **Errors**: `postgres-cdc-slot-in-use`.
async fn remove(Visit { client, dialer, .. }: &Visit) -> Result<()> {
    wait_until_free(client, dialer, &[]).await?;
    let sql =
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1::text";
    ask(client, sql, &[&dialer.settings.slot]).await.map(drop)
}

/// Drops the slot of a rebuild that is over. A process that creates it, or is busy with its log, outlives
/// its connection, and would leave the slot behind.
///
/// **Errors**: `postgres-cdc-slot-in-use`.
pub async fn remove_scratch(visit: &Visit) -> Result<()> {
    ask(&visit.client, END_HOLDER, &[&visit.dialer.settings.slot]).await?;
    remove(visit).await
}

/// Makes sure that the slot has all changes from `needed` on. If it does not, or is missing, a copy of the
/// `original` takes its place.
///
/// **Errors**: `postgres-cdc-slot-in-use`; `postgres-cdc-slot-lost` if the original lacks them too.
pub async fn provide(visit: &Visit, original: &SourceSettings, needed: Lsn) -> Result<()> {
    let (client, settings) = (&visit.client, &*visit.dialer.settings);
    if state(client, settings).await?.is_some_and(|slot| !slot.is_lost && slot.confirmed <= needed) {
        return Ok(());
    }
    check(client, original, Some(needed)).await?;
    remove(visit).await?;
    let sql = "SELECT FROM pg_copy_logical_replication_slot($1::text::name, $2::text::name, false)";
    ask(client, sql, &[&original.slot, &settings.slot]).await.map(drop)
}

/// Checks that the slot is missing or of the right kind, and that no other program reads it. A reader of
/// Weir passes, since it may be another source of the same job.
///
/// **Errors**: `postgres-cdc-slot-in-use`, `postgres-cdc-setup`.
pub async fn check_usable(client: &Client, settings: &SourceSettings) -> Result<()> {
    state(client, settings).await?;
    let holders = ask(client, HOLDERS, &[&LOCK_CLASS, &settings.slot]).await?;
    let foreign = holders.iter().find(|holder| !holder.get::<_, &str>(1).starts_with("weir-cdc"));
    foreign.map_or(Ok(()), |holder| Err(in_use(&settings.slot, holder)))
}

fn in_use(slot: &str, holder: &Row) -> OperatorError {
    let (process, application): (i32, &str) = (holder.get(0), holder.get(1));
    let message = format!(
        "the slot '{slot}' is read by the server's process {process} ('{application}'), and two readers \
         would each miss changes: give each job its own slot, and the tables that share one the same host \
         name and user"
    );
    OperatorError::user(IN_USE, message)
}

/// The caller bounds the wait for its `own` connections, which were told to end.
///
/// **Errors**: `postgres-cdc-slot-in-use`.
pub async fn wait_until_free(client: &Client, dialer: &Dialer, own: &[String]) -> Result<()> {
    let (slot, deadline) = (&dialer.settings.slot, dialer.clock.monotonic() + HANDOVER);
    loop {
        let is_late = dialer.clock.monotonic() > deadline;
        let Some(row) = ask(client, HOLDERS, &[&LOCK_CLASS, slot]).await?.pop() else { return Ok(()) };
        if is_late && !own.iter().any(|name| name == row.get::<_, &str>(1)) {
            return Err(in_use(slot, &row));
        }
        dialer.clock.sleep(POLL).await;
    }
}

/// Makes the server drop the temporary publication when the reader has lost its lock, even by a kill. The
/// statement outlives its connection, and commits as it waits, so that it holds back no vacuum. It also drops
/// those that a restart of the server has left.
pub async fn drop_publication_later(dialer: &Dialer) -> Result<()> {
    let quiet = "SET client_min_messages = error;
        SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'client_connection_check_interval'";
    let slot = &dialer.settings.slot;
    let wait_and_drop = format!(
        "DO $$ DECLARE ended text; BEGIN
            WHILE NOT pg_try_advisory_xact_lock({LOCK_CLASS}, hashtext('{slot}')) LOOP
                PERFORM pg_sleep(0.5); COMMIT;
            END LOOP;
            FOR ended IN SELECT pubname FROM pg_publication
                WHERE pubname ~ '^{TEMPORARY}[0-9a-f]{{32}}$' AND pg_has_role(pubowner, 'USAGE')
            LOOP
                IF pg_try_advisory_xact_lock({LOCK_CLASS}, hashtext(ended)) THEN
                    EXECUTE format('DROP PUBLICATION IF EXISTS %I', ended);
                END IF;
            END LOOP;
            COMMIT;
        END $$"
    );
    let mut wire = dialer.open(Mode::Queries).await?;
    wire.command(quiet).await?;
    wire.outgoing.send(|out| frontend::query(&wait_and_drop, out)).await
}

/// Publishes the table unless it is published. This comes before the slot, since the server decodes each
/// change with the catalog of its time.
pub async fn publish(client: &Client, dialer: &Dialer, mut followed: Followed) -> Result<Followed> {
    let settings = &*dialer.settings;
    let mut error = unreachable("the publication was dropped as it was created");
    // Another source may create the same publication first, for its own table.
    for _ in 0..2 {
        if followed.publication.membership.is_some() {
            break;
        }
        dialer.in_time(followed.publication.check_allowed(client, settings, &followed.table)).await?;
        let statement = &followed.publication.statement;
        if let Err(failed) = dialer.in_time(async { Ok(client.batch_execute(statement).await) }).await? {
            error = failure(format!("run: {statement}"), failed);
        }
        let key = followed.identity.key.clone();
        followed = dialer.in_time(inspect_again(client, settings, &key)).await?;
    }
    if followed.publication.membership.is_some() { Ok(followed) } else { Err(error) }
}

/// Creates the slot unless it is there. A temporary slot lives as long as `wire`, and stands in for the slot
/// that the job has `named`.
pub async fn create(client: &Client, dialer: &Dialer, wire: &mut Wire, named: &str) -> Result<()> {
    let SourceSettings { slot, table, start, is_slot_temporary, round, .. } = &*dialer.settings;
    if *is_slot_temporary && *start == Start::Committed {
        wire.command(&format!("SELECT pg_copy_logical_replication_slot('{named}', '{slot}', true)")).await?;
    } else if *is_slot_temporary || dialer.in_time(state(client, &dialer.settings)).await?.is_none() {
        let lifetime = if *is_slot_temporary { "TEMPORARY" } else { "" };
        create_on(wire, dialer, &format!("{} {lifetime} LOGICAL pgoutput NOEXPORT_SNAPSHOT", quote(slot)))
            .await?;
    } else if *start == Start::Initial && round.is_none() {
        tracing::warn!(%table, slot, "a new snapshot does not retract deleted rows that earlier output has");
    }
    Ok(())
}

/// Waits for the transactions that are open, as the creation of a slot does. Of one that was open when its
/// table was published, the server would send only the rest, or fail for lack of the publication.
pub async fn outwait_transactions(wire: &mut Wire, dialer: &Dialer) -> Result<()> {
    let name = format!("weir_start_{}", wire.process_id);
    create_on(wire, dialer, &format!("{name} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT")).await?;
    wire.command(&format!("DROP_REPLICATION_SLOT {name}")).await.map(drop)
}

/// Where a source without state begins in the slot.
pub async fn first_position(
    client: &Client,
    dialer: &Dialer,
    followed: &Followed,
    timeline: Option<Timeline>,
) -> Result<Position> {
    let SourceSettings { start, is_slot_temporary, .. } = &*dialer.settings;
    let state = dialer.in_time(check(client, &dialer.settings, None)).await?;
    let lsn = match start {
        Start::Initial | Start::Snapshot => Lsn::default(),
        Start::Latest if !is_slot_temporary => state.current,
        Start::Latest | Start::Committed => state.confirmed,
    };
    let membership = followed.publication.membership.clone().unwrap_or_default();
    Ok(Position { lsn, reach: lsn, membership, timeline, ..Position::default() })
}

/// Marks the slot for standbys.
pub async fn mark_for_failover(wire: &mut Wire, settings: &SourceSettings, version: i32) -> Result<()> {
    if version < FAILOVER_VERSION {
        tracing::warn!("{} is older than PostgreSQL 17, so no standby gets the slot", settings.server);
        return Ok(());
    }
    wire.command(&format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", quote(&settings.slot))).await.map(drop)
}

/// Creates a slot. Returns the point at which it begins, and the name of its snapshot if it exports one.
///
/// The server waits for all transactions that have written, however long they take.
pub async fn create_on(wire: &mut Wire, dialer: &Dialer, slot: &str) -> Result<(Lsn, String)> {
    let command = format!("CREATE_REPLICATION_SLOT {slot}");
    let tell = async {
        loop {
            dialer.clock.sleep(CREATION_NOTICE).await;
            let table = &dialer.settings.table;
            tracing::warn!(%table, "a replication slot waits for open transactions; see pg_stat_activity");
        }
    };
    wire.incoming.is_patient = true;
    let row = tokio::select! { row = wire.command(&command) => row?, never = tell => never };
    wire.incoming.is_patient = false;
    let [_, lsn, snapshot, ..] = &row[..] else { return Err(malformed()) };
    Ok((Lsn::parse(lsn).ok_or_else(malformed)?, snapshot.clone()))
}
