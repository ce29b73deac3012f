//! Which tables of an operator's old subtasks each new subtask restores. Pure; `plan` calls it.
//!
//! Most operators save a small shared table in every subtask. If every new subtask got all of them, a restore
//! at parallelism 512 would send and read a quarter of a million sections per table. So an operator gets a
//! table that several subtasks have saved alike only once, and the watermarks of splits follow their splits.
//! A sink says itself who gets what.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{OperatorState, SectionRef, SubtaskState, TableScope, TableState};
use weir_connector_api::Split;
use weir_connector_api::division::{Share, Shares};
use weir_connector_api::target::TARGET_TABLE;
use weir_core::{KeyGroupRange, SplitIndex, Value};

/// The kind and table that keep the watermark of each split. A disk format.
const SPLIT_WATERMARKS: (&str, &str) = ("watermark", "splits");

/// A new subtask.
pub(super) struct Heir<'a> {
    pub(super) range: KeyGroupRange,
    /// Old subtasks in order, with the sink states and tables that it restores of each. At least one, for
    /// watermarks and counters.
    pub(super) parts: Vec<(&'a SubtaskState, Vec<Value>, Vec<TableState>)>,
}

/// What is known of the shared tables of an operator.
#[derive(Clone, Copy)]
pub(super) enum Sharing<'a> {
    /// Nothing: a connector may add up equal rows.
    Opaque,
    /// They are sets. With the moves of splits, if the operator is chained to a source.
    Sets(Option<&'a SplitMoves>),
    /// A sink has divided them, and its plain values.
    Divided(&'a Shares),
}

/// Where the open splits of a source go.
pub(super) struct SplitMoves {
    /// For each old subtask, the new ones that get one of its splits.
    takers: Vec<BTreeSet<usize>>,
    /// New subtasks without a split. They begin at the least watermark of all splits.
    empty: Vec<usize>,
}

impl SplitMoves {
    pub(super) fn new(source: &OperatorState, shares: &[Vec<Split>]) -> Self {
        let mut taker: BTreeMap<SplitIndex, usize> = BTreeMap::new();
        for (subtask, share) in shares.iter().enumerate() {
            taker.extend(share.iter().map(|split| (split.index, subtask)));
        }
        let takers = |old: &SubtaskState| {
            old.splits.iter().filter_map(|split| taker.get(&split.index).copied()).collect()
        };
        SplitMoves {
            takers: source.subtasks.iter().map(takers).collect(),
            empty: (0..shares.len()).filter(|subtask| shares[*subtask].is_empty()).collect(),
        }
    }
}

/// The heirs of an operator at this parallelism, in a job with `count` key groups.
pub(super) fn heirs<'a>(
    operator: &'a OperatorState,
    (parallelism, count): (u32, u32),
    sharing: Sharing<'_>,
) -> Vec<Heir<'a>> {
    let heir =
        |subtask| Heir { range: KeyGroupRange::of_subtask(subtask, parallelism, count), parts: Vec::new() };
    let mut heirs: Vec<Heir<'a>> = (0..parallelism).map(heir).collect();
    let mut given = BTreeSet::new();
    let mut has_target = false;
    let mut by_giver = BTreeMap::<_, BTreeMap<usize, &Share>>::new();
    if let Sharing::Divided(shares) = sharing {
        for (taker, shares) in shares.iter().enumerate() {
            shares.iter().for_each(|of| _ = by_giver.entry(of.subtask).or_default().insert(taker, of));
        }
    }
    for (index, old) in operator.subtasks.iter().enumerate() {
        let shares = by_giver.remove(&old.subtask_index).unwrap_or_default();
        for (taker, share) in &shares {
            heirs[*taker].parts.push((old, share.values.clone(), Vec::new()));
        }
        if !old.sink_states.is_empty() && !matches!(sharing, Sharing::Divided(_)) {
            heirs.iter_mut().for_each(|heir| heir.parts.push((old, old.sink_states.clone(), Vec::new())));
        }
        for table in old.tables.iter().filter(|table| !table.sections.is_empty()) {
            let takers: BTreeSet<usize> = match (table.scope, sharing) {
                (TableScope::Keyed, _) => table.sections.iter().flat_map(|one| owners(&heirs, one)).collect(),
                (TableScope::Shared, Sharing::Sets(Some(moves)))
                    if (operator.kind.as_str(), table.name.as_str()) == SPLIT_WATERMARKS
                        && moves.takers.len() == operator.subtasks.len() =>
                {
                    moves.takers[index].iter().chain(&moves.empty).copied().collect()
                }
                (TableScope::Shared, Sharing::Sets(_)) if !given.insert(content(table)) => continue,
                // Everybody gets the first target: one whose givers had no rows must check it too.
                (TableScope::Shared, Sharing::Divided(_)) if has_target || table.name != TARGET_TABLE => {
                    shares.iter().filter(|(_, share)| share.has_tables).map(|(taker, _)| *taker).collect()
                }
                (TableScope::Shared, _) => (0..heirs.len()).collect(),
            };
            has_target |= table.name == TARGET_TABLE;
            takers.into_iter().for_each(|taker| heirs[taker].take(old, table));
        }
    }
    for heir in heirs.iter_mut().filter(|heir| heir.parts.is_empty()) {
        heir.parts.extend(operator.subtasks.first().map(|old| (old, Vec::new(), Vec::new())));
    }
    heirs
}

/// The heirs whose key groups a section intersects.
fn owners(heirs: &[Heir<'_>], section: &SectionRef) -> std::ops::Range<usize> {
    let start = heirs.partition_point(|heir| heir.range.end <= section.first_key_group);
    start..heirs.partition_point(|heir| heir.range.start <= section.last_key_group)
}

/// Equal for tables with the same rows, wherever they are stored.
fn content(table: &TableState) -> (&str, u32, Vec<u128>) {
    (&table.name, table.version, table.sections.iter().map(|section| section.checksum).collect())
}

impl<'a> Heir<'a> {
    fn take(&mut self, old: &'a SubtaskState, table: &TableState) {
        let KeyGroupRange { start, end } = self.range;
        let is_own =
            |section: &&SectionRef| table.scope == TableScope::Shared || section.intersects(start, end);
        let sections = table.sections.iter().filter(is_own).cloned().collect();
        let table = TableState { name: table.name.clone(), sections, ..*table };
        match self.parts.last_mut().filter(|(last, ..)| last.subtask_index == old.subtask_index) {
            Some((.., tables)) => tables.push(table),
            None => self.parts.push((old, Vec::new(), vec![table])),
        }
    }
}
