//! The best rows of one list (pure). A row is bytes that compare like it: what rows are ordered by, then the
//! whole row. So ties have the same winner whatever order rows came in.

use std::borrow::Borrow;

use weir_graph::updating::Rank;

/// Which rows a list keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopRule {
    /// How many ranks.
    pub(super) limit: usize,
    pub(super) rank: Rank,
}

impl TopRule {
    /// Whether rows that tie with the last one are kept too.
    fn keeps_ties(self) -> bool {
        self.rank != Rank::RowNumber
    }

    /// Finds the worst row that counts, if the limit is reached. Better rows are before it afterwards.
    fn last<R: Borrow<TopRow> + Ord>(self, rows: &mut [R]) -> Option<&R> {
        if self.rank != Rank::DenseRank {
            return (rows.len() >= self.limit).then(|| &*rows.select_nth_unstable(self.limit - 1).1);
        }
        rows.sort_unstable();
        rows.chunk_by(|one, next| one.borrow().order() == next.borrow().order()).nth(self.limit - 1)?.last()
    }
}

/// One row, with its order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct TopRow {
    /// The bytes of the order, then those of the row. Both are prefix-free, so comparing all bytes compares
    /// the order first.
    bytes: Box<[u8]>,
    order_length: usize,
}

impl TopRow {
    fn order(&self) -> &[u8] {
        &self.bytes[..self.order_length]
    }

    /// Bytes of memory held.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.len() + size_of::<TopRow>()
    }

    /// The whole row.
    pub(super) fn row(&self) -> &[u8] {
        &self.bytes[self.order_length..]
    }
}

/// The best rows so far, and some that may still turn out to be worse.
///
/// Lists are pruned as they grow. Their memory stays within about twice the rows they keep, and [`SLACK`].
#[derive(Debug, Default)]
pub(super) struct TopList {
    entries: Vec<TopRow>,
    /// The worst row that counted when the list was last pruned. Worse rows are ignored.
    threshold: Option<TopRow>,
    /// Rows better than the threshold. When they reach the limit, the threshold can move.
    better_count: usize,
    /// With dense ranks any number of rows may count: the list is pruned again when it has this many.
    dense_len_max: usize,
    row_bytes: usize,
}

/// Rows that a list may have beyond twice its limit before it is pruned.
const SLACK: usize = 64;

impl TopList {
    /// Whether a row with this order may be among the best.
    pub(super) fn may_take(&self, order: &[u8]) -> bool {
        self.threshold.as_ref().is_none_or(|threshold| order <= threshold.order())
    }

    /// Adds a row if it may be among the best.
    pub(super) fn offer(&mut self, order: &[u8], row: &[u8], rule: TopRule) {
        if let Some(threshold) = &self.threshold {
            let is_better = if rule.keeps_ties() {
                order < threshold.order()
            } else {
                (order, row) < (threshold.order(), threshold.row())
            };
            let is_tie = rule.keeps_ties() && order == threshold.order();
            if !is_better && !is_tie {
                return;
            }
            self.better_count += usize::from(is_better);
        }
        self.entries.push(TopRow { bytes: [order, row].concat().into(), order_length: order.len() });
        self.row_bytes += order.len() + row.len();
        // Ties with the threshold do not count here: they may all be kept.
        let better_count = if self.threshold.is_some() { self.better_count } else { self.entries.len() };
        if better_count >= 2 * rule.limit + SLACK {
            self.prune(rule);
        }
    }

    /// Drops rows that are not among the best. Whether the threshold moved.
    pub(super) fn prune(&mut self, rule: TopRule) -> bool {
        let is_tight = self.threshold.is_some() && self.better_count < rule.limit;
        if is_tight || self.entries.len() < self.dense_len_max {
            return false;
        }
        let last = rule.last(&mut self.entries).cloned();
        if rule.rank == Rank::DenseRank {
            let counts = |entry: &&TopRow| last.as_ref().is_none_or(|last| entry.order() <= last.order());
            self.dense_len_max = 2 * self.entries.iter().filter(counts).count();
        }
        let Some(last) = last else { return false };
        if rule.keeps_ties() {
            self.entries.retain(|entry| entry.order() <= last.order());
            self.better_count = self.entries.iter().filter(|entry| entry.order() < last.order()).count();
        } else {
            self.entries.truncate(rule.limit);
            self.better_count = rule.limit - 1;
        }
        // A list that once was full would keep room for many rows, in each of millions of partitions.
        self.entries.shrink_to(2 * rule.limit);
        self.row_bytes = self.entries.iter().map(|entry| entry.bytes.len()).sum();
        self.threshold = Some(last);
        true
    }

    /// The order of the threshold.
    pub(super) fn threshold_order(&self) -> Option<&[u8]> {
        self.threshold.as_ref().map(TopRow::order)
    }

    /// The best rows, in no order.
    pub(super) fn best(&self, rule: TopRule) -> impl Iterator<Item = &[u8]> {
        let mut best: Vec<&TopRow> = self.entries.iter().collect();
        if let Some(last) = rule.last(&mut best).copied() {
            if rule.keeps_ties() {
                best.retain(|entry| entry.order() <= last.order());
            } else {
                best.truncate(rule.limit);
            }
        }
        best.into_iter().map(TopRow::row)
    }

    /// The best rows in order, with their ranks from 1.
    pub(super) fn finish(mut self, rule: TopRule) -> Vec<(TopRow, i64)> {
        self.entries.sort_unstable();
        let mut ranked: Vec<(TopRow, i64)> = Vec::with_capacity(self.entries.len().min(rule.limit));
        for (place, entry) in self.entries.into_iter().enumerate() {
            let rank = match ranked.last() {
                Some((before, rank)) if rule.keeps_ties() && before.order() == entry.order() => *rank,
                Some((_, rank)) if rule.rank == Rank::DenseRank => rank + 1,
                _ => place as i64 + 1,
            };
            if rank > rule.limit as i64 {
                break;
            }
            ranked.push((entry, rank));
        }
        ranked
    }

    /// Bytes held, with all allocations, roughly.
    pub(super) fn size_bytes(&self) -> usize {
        let threshold = self.threshold.as_ref().map_or(0, |row| row.bytes.len());
        self.row_bytes + threshold + self.entries.capacity() * size_of::<TopRow>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The definition: sort everything, rank everything, keep what ranks within the limit.
        #[test]
        fn best_rows_are_those_of_the_definition(
            rows in prop::collection::vec((0u8..6, 0u8..4), 0..400),
            limit in 1usize..8,
            kind in prop::sample::select(vec![Rank::RowNumber, Rank::Rank, Rank::DenseRank]),
            prune_every in 1usize..50,
        ) {
            let rule = TopRule { limit, rank: kind };
            let mut list = TopList::default();
            for (count, (order, row)) in rows.iter().enumerate() {
                if list.may_take(&[*order]) {
                    list.offer(&[*order], &[*row], rule);
                }
                if count % prune_every == 0 {
                    list.prune(rule);
                }
            }
            let found: Vec<_> =
                list.finish(rule).into_iter().map(|(entry, rank)| (entry.bytes.to_vec(), rank)).collect();
            let mut sorted = rows.clone();
            sorted.sort();
            let rank = |place: usize| match kind {
                Rank::DenseRank => sorted[..=place].chunk_by(|one, next| one.0 == next.0).count(),
                Rank::Rank => {
                    sorted.iter().position(|(order, _)| *order == sorted[place].0).expect("it is there") + 1
                }
                Rank::RowNumber => place + 1,
            };
            let expected: Vec<_> = (0..sorted.len())
                .filter(|place| rank(*place) <= limit)
                .map(|place| (vec![sorted[place].0, sorted[place].1], rank(place) as i64))
                .collect();
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn memory_stays_within_a_few_times_the_limit() {
        for rank in [Rank::RowNumber, Rank::Rank, Rank::DenseRank] {
            let rule = TopRule { limit: 10, rank };
            let mut list = TopList::default();
            // Ever better rows are the worst case for a threshold.
            for number in (0..100_000u32).rev() {
                list.offer(&number.to_be_bytes(), &[0], rule);
                assert!(list.entries.len() <= 2 * rule.limit + SLACK + 1);
            }
        }
    }
}
