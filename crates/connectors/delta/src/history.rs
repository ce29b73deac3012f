//! Finds what a marker says once the commits that a `RESTORE` has undone are left out. Every call blocks.
//!
//! A restore brings back the files of an earlier version and keeps the `txn` actions of the newest. So the
//! log is read backwards to the commit that set the marker, and each restore leads on at its target.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde_json::Value as Json;
use weir_connector_api::{CommitControl, OperatorError, Result};

use crate::action::DeletionVector;
use crate::error::{VERSION_LOST, json};
use crate::store::Store;
use crate::version::{Version, actions, commit_path};

/// What a commit means for markers.
enum Commit {
    /// It sets the `txn` actions with these ids to these values.
    Marks(BTreeMap<String, i64>),
    /// It restores this version, if that can be told.
    Restores(Option<u64>),
    Expired,
}

/// The commits of one table that were read, so that another try reads only newer ones.
#[derive(Default)]
pub struct History {
    commits: BTreeMap<u64, Commit>,
}

impl History {
    fn commit(&mut self, store: &Store, number: u64, control: &CommitControl) -> Result<&Commit> {
        control.advance()?;
        Ok(match self.commits.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(read(store, number, control)?),
        })
    }

    /// The last version after `floor` that is not undone and sets a `txn` action that `is_meant`, or else
    /// `floor`.
    ///
    /// **Errors**: `sink-marker-lost` if the search finds that a restore has undone `floor`.
    pub fn last_since(
        &mut self,
        newest: &Version,
        floor: u64,
        is_meant: impl Fn(&str, i64) -> bool,
        control: &CommitControl,
    ) -> Result<u64> {
        let mut number = newest.number();
        while number > floor {
            number = match self.commit(&newest.store, number, control)? {
                Commit::Marks(ids) if ids.iter().any(|(id, value)| is_meant(id, *value)) => {
                    return Ok(number);
                }
                Commit::Marks(_) => number - 1,
                Commit::Restores(Some(target)) if (floor..number).contains(target) => *target,
                Commit::Restores(_) => return Err(rolled_back(&newest.store)),
                Commit::Expired => break,
            };
        }
        Ok(floor)
    }

    /// The version whose `txn` action with this id tells what `newest` has.
    ///
    /// **Errors**: `sink-marker-lost` if that version has expired.
    pub fn deciding(&mut self, newest: &Version, id: &str, control: &CommitControl) -> Result<Version> {
        let (store, mut deciding) = (&newest.store, newest.number());
        let mut next = Some(deciding);
        while let Some(number) = next {
            next = match self.commit(store, number, control)? {
                Commit::Marks(ids) if !ids.contains_key(id) => number.checked_sub(1),
                Commit::Restores(target) => {
                    deciding = target.filter(|target| *target < number).ok_or_else(|| rolled_back(store))?;
                    Some(deciding)
                }
                Commit::Marks(_) | Commit::Expired => None,
            };
        }
        let version = newest.clone().back_to(deciding);
        version.map_err(|error| if error.code == VERSION_LOST { rolled_back(store) } else { error })
    }

    /// The first value of the `txn` action with this id whose commit a restore has undone.
    pub fn first_undone(
        &mut self,
        newest: &Version,
        id: &str,
        control: &CommitControl,
    ) -> Result<Option<i64>> {
        if newest.transaction(id)?.is_none() {
            return Ok(None);
        }
        for number in self.deciding(newest, id, control)?.number() + 1..=newest.number() {
            control.advance()?;
            if let Commit::Marks(ids) = read(&newest.store, number, control)?
                && ids.contains_key(id)
            {
                return newest.clone().back_to(number)?.transaction(id);
            }
        }
        Ok(None)
    }
}

/// The error of a sink that cannot publish again what a restore has removed.
pub fn rolled_back(store: &Store) -> OperatorError {
    let message = format!(
        "the Delta table '{}' was restored to an earlier version, and rows that the sink had published would \
         be missed: start the job from a savepoint of that time, or set 'ignore-rollbacks' = 'true'",
        store.name
    );
    OperatorError::external("sink-marker-lost", message).permanent()
}

fn read(store: &Store, number: u64, control: &CommitControl) -> Result<Commit> {
    let Some(text) = store.read(&commit_path(number))? else { return Ok(Commit::Expired) };
    let mut ids = BTreeMap::new();
    for action in actions(store, number, &text) {
        let action = action?;
        if let Some(about) = action.commit_info.filter(|about| about["operation"] == "RESTORE") {
            let named = match &about["operationParameters"]["version"] {
                Json::String(text) => text.parse().ok(),
                other => other.as_u64(),
            };
            return Ok(Commit::Restores(match named {
                Some(_) => named,
                None => last_with_same_files(store, number, control)?,
            }));
        }
        ids.extend(
            action.txn.and_then(|txn| txn["appId"].as_str().map(str::to_owned).zip(txn["version"].as_i64())),
        );
    }
    Ok(Commit::Marks(ids))
}

/// The target of a restore that names a time, whose zone the log does not tell.
fn last_with_same_files(store: &Store, restore: u64, control: &CommitControl) -> Result<Option<u64>> {
    let mut balances = BTreeMap::<_, i32>::new();
    for number in (1..=restore).rev() {
        control.advance()?;
        let Some(text) = store.read(&commit_path(number))? else { break };
        let mut count = |path: String, vector: Option<DeletionVector>, change: i32| {
            *balances.entry((path, json(&vector))).or_default() += change;
        };
        for action in actions(store, number, &text) {
            let action = action?;
            action.add.into_iter().for_each(|add| count(add.file.path, add.file.deletion_vector, 1));
            action.remove.into_iter().for_each(|remove| count(remove.path, remove.deletion_vector, -1));
        }
        balances.retain(|_, balance| *balance != 0);
        if balances.is_empty() {
            return Ok(Some(number - 1));
        }
    }
    Ok(None)
}
