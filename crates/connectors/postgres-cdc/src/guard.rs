//! Watches the catalog for what changes rows without logging them, and decides what follows from each
//! [`Doubt`]: the settings let it pass, it waits for a comparison with a scan, or it stops the job. Without a
//! checksum to compare it stops the job, unless it only follows from a truncation that the job ignores.
//!
//! A new partition is noted before any of its rows is emitted, and checkpoints store it. So its end is
//! noticed too, even if no regular look at the catalog falls into its life.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio_postgres::Client;
use weir_connector_api::{OperatorError, Result};

use crate::identity::{Doubt, Identity, Known, LOST_PARTITION, is_same_type};
use crate::inspect::{CHANGED, Followed, REREAD, ask, inspect_again};
use crate::log::{SharedSlot, lock};
use crate::settings::SourceSettings;
use crate::wire::Dialer;
use crate::{shards, storage};

/// A transaction keeps the lock on its id until others see its commit.
const IS_RUNNING: &str =
    "SELECT FROM pg_locks WHERE transactionid::text = ANY ($1) AND mode = 'ExclusiveLock'";
const POLL: Duration = Duration::from_millis(20);

/// What is known of the table. The reader shares it with its task.
#[derive(Clone, Debug)]
pub struct SharedKnown(Arc<Mutex<Known>>);

/// What the log or a snapshot tells of the table, besides rows.
pub enum Fact {
    /// It had the partition with this id.
    Partition(String),
    /// A column had a type with this signature.
    Type { column: String, signature: String },
    /// It was truncated.
    Truncation,
}

/// Checks that the table has changed only through its log.
pub struct Guard<'a> {
    pub dialer: &'a Dialer,
    pub client: &'a Client,
    pub slot: &'a SharedSlot,
    pub known: &'a SharedKnown,
    /// Is held during a look. Of two that overlap, the older could otherwise be noted last.
    pub turn: tokio::sync::Mutex<()>,
}

impl SharedKnown {
    /// Begins with what a checkpoint or the submission knew.
    pub fn new(known: Known) -> SharedKnown {
        SharedKnown(Arc::new(Mutex::new(known)))
    }

    /// Gives access for a moment.
    pub fn lock(&self) -> MutexGuard<'_, Known> {
        lock(&self.0)
    }
}

/// The error for a doubt that no checksum can settle.
pub fn unverifiable(settings: &SourceSettings, doubt: &Doubt) -> OperatorError {
    let (table, what, removal) = (&settings.table, &doubt.what, hint_for_removal(doubt));
    let message = format!(
        "the table {table} {what}, and the job has no checksum to tell whether rows have changed; if none \
         has, set 'migrations' to 'trust' and resume from the last checkpoint, and otherwise \
         {REREAD}{removal}"
    );
    OperatorError::user(CHANGED, message)
}

/// The warning for a routine doubt that no checksum can settle.
pub fn unverified(settings: &SourceSettings, doubt: &Doubt) -> String {
    format!(
        "the table {} {}, and the job has no checksum to tell whether rows have changed outside the log; if \
         some have, as by SET UNLOGGED, {REREAD}",
        settings.table, doubt.what
    )
}

/// The error for doubts that the checksum has confirmed.
pub fn confirmed(settings: &SourceSettings, doubts: &[Doubt]) -> OperatorError {
    let what: Vec<&str> = doubts.iter().map(|doubt| doubt.what.as_str()).collect();
    let removal = doubts.iter().map(hint_for_removal).max().unwrap_or_default();
    let message = format!(
        "the table {} {}, and its rows differ from the job's; {REREAD}{removal}",
        settings.table,
        what.join(", ")
    );
    OperatorError::user(CHANGED, message)
}

fn hint_for_removal(doubt: &Doubt) -> &'static str {
    if doubt.is_removal { " (set 'truncate' to 'ignore' to go on and keep removed rows)" } else { "" }
}

impl Guard<'_> {
    /// Inspects the table, and notes what has changed since the last look.
    ///
    /// **Errors**: those of [`inspect_again`] and [`Followed::check_same`]; a doubt that cannot be verified.
    pub async fn look(&self) -> Result<Followed> {
        let (_turn, settings) = (self.turn.lock().await, &*self.dialer.settings);
        let key = self.known.lock().identity.key.clone();
        let followed = self.dialer.in_time(inspect_again(self.client, settings, &key)).await?;
        let was = self.known.lock().identity.clone();
        followed.check_same(&was, settings)?;
        let lost = Vec::from_iter(
            was.partitions.keys().filter(|id| !followed.identity.partitions.contains_key(*id)),
        );
        self.dialer.in_time(shards::check_detached(self.client, settings, &lost)).await?;
        let doubts = self.dialer.in_time(self.doubts(&followed, &was)).await?;
        self.note(doubts, Some(&followed.identity))?;
        Ok(followed)
    }

    async fn doubts(&self, followed: &Followed, was: &Identity) -> Result<Vec<Doubt>> {
        let (now, table) = (&followed.identity, &followed.table);
        let is_rewritten =
            now.is_restamped(was, "file") && !storage::has_older_row(self.client, table, was).await?;
        let mut doubts = now.doubts_since(was, is_rewritten);
        // The doubt about a column explains new files.
        let is_explained = doubts.iter().any(|of| of.column.is_some());
        let (own, mut rewritten) = (table.oid.to_string(), now.rewritten_partitions(was));
        // The log has `TRUNCATE`, and the server refuses `SET UNLOGGED` for a table that a publication lists.
        if is_rewritten && !followed.publication.lists_table {
            if storage::was_reloaded(self.client, table).await? {
                doubts.push(Doubt::of_rows("was unlogged for a time"));
            } else if !is_explained {
                doubts.push(Doubt::of_removal("was truncated, rewritten, or unlogged for a time"));
                rewritten.push(&own);
            }
        }
        // Only an empty file proves that rows were merely removed.
        let is_ignored = self.dialer.settings.ignores_truncate && !is_explained && !rewritten.is_empty();
        if is_ignored && !storage::are_empty(self.client, &rewritten).await? {
            doubts.push(Doubt::of_rows("has rows that were reloaded, rewritten, or unlogged").routine());
        }
        let new: Vec<&String> =
            now.partitions.keys().filter(|id| !was.partitions.contains_key(*id)).collect();
        let is_attached = !new.iter().all(|id| followed.born_partitions.contains(*id));
        if is_attached && !storage::are_empty(self.client, &new).await? {
            doubts.push(Doubt::of_rows("has a partition that was attached and is not empty"));
        }
        Ok(doubts)
    }

    /// Changes nothing if it fails: a checkpoint may still be taken.
    fn note(&self, new: Vec<Doubt>, identity: Option<&Identity>) -> Result<()> {
        let (settings, mut known) = (&*self.dialer.settings, self.known.lock());
        let passes = |of: &Doubt| settings.trusts_migrations || of.is_removal && settings.ignores_truncate;
        let (passed, doubts): (Vec<_>, Vec<_>) = known.doubts.iter().cloned().chain(new).partition(passes);
        let is_summed = known.is_summed && passed.is_empty();
        if let Some(doubt) = doubts.iter().find(|of| !is_summed && !of.is_routine) {
            return Err(unverifiable(settings, doubt));
        }
        for Doubt { what, .. } in passed {
            tracing::warn!("the table {} {what}; the job goes on, as its settings say", settings.table);
        }
        (known.doubts, known.is_summed) = (doubts, is_summed);
        if let Some(identity) = identity {
            known.identity.clone_from(identity);
        }
        Ok(())
    }

    /// Checks that the catalog agrees with a fact, which a transaction in the log may have told.
    ///
    /// **Errors**: those of [`Guard::look`].
    pub async fn check(&self, fact: &Fact, transaction: Option<u32>) -> Result<()> {
        if self.doubt_about(fact, transaction).is_none() {
            return Ok(());
        }
        if !matches!(fact, Fact::Truncation) {
            self.wait_for(transaction.as_slice()).await?;
            self.look().await?;
            let known = self.known.lock();
            if known.is_summed && !known.doubts.is_empty() {
                // The comparison that is due covers this too.
                return Ok(());
            }
        }
        self.note(Vec::from_iter(self.doubt_about(fact, transaction)), None)
    }

    fn doubt_about(&self, fact: &Fact, transaction: Option<u32>) -> Option<Doubt> {
        let known = self.known.lock();
        let Identity { partitions, types, .. } = &known.identity;
        match fact {
            Fact::Partition(id) if !partitions.contains_key(id) => Some(Doubt::of_removal(LOST_PARTITION)),
            // There, `TRUNCATE` keeps the file and leaves no trace.
            Fact::Partition(id) => known.identity.may_have_created(transaction?, id).then(|| {
                let what = "has a partition that one transaction created, filled and may have truncated";
                Doubt::of_removal(what)
            }),
            Fact::Type { column, signature } => {
                let is_other = !is_same_type(types.get(column)?, signature);
                is_other.then(|| Doubt::of_column("was written with another type for", column))
            }
            Fact::Truncation => Some(Doubt::of_removal("was truncated")),
        }
    }

    /// Waits until queries see these transactions. The log has a commit before that.
    pub async fn wait_for(&self, transactions: &[u32]) -> Result<()> {
        let ids: Vec<String> = transactions.iter().map(u32::to_string).collect();
        let ended = async {
            while !ask(self.client, IS_RUNNING, &[&ids]).await?.is_empty() {
                self.dialer.clock.sleep(POLL).await;
            }
            Ok(())
        };
        self.dialer.in_time(ended).await
    }
}
