//! Compares two tables as multisets of rows (pure).

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::DataType;

use crate::table::{Column, Table, hash};

/// How far sums may be apart, as a share of the greater one, or of 1.
const DOUBLE_TOLERANCE: f64 = 1e-9;
const FLOAT_TOLERANCE: f64 = 1e-5;
/// How many rows with the same exact values are tried for one whose sums differ.
const CANDIDATES_MAX: usize = 1000;

/// How the rows of a sink are compared.
#[derive(Clone, Debug, Default)]
pub struct Method {
    pub columns: BTreeSet<String>,
    /// Columns whose floating-point numbers need only be close.
    pub inexact: BTreeSet<String>,
    /// Makes a changed row of a missing and an extra one.
    pub key: Option<Vec<String>>,
    pub may_repeat: bool,
}

/// Rows by their numbers, in order.
#[derive(Debug, Default)]
pub struct Diff {
    pub missing: Vec<u32>,
    pub extra: Vec<u32>,
    /// As expected and as found.
    pub changed: Vec<(u32, u32)>,
    pub matched: Vec<(u32, u32)>,
    pub repeated: u64,
}

impl Diff {
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.extra.is_empty() && self.changed.is_empty()
    }
}

/// A row with the hash of its exact values, and whether it is added.
type Entry = (u64, u32, bool);

/// The rows of a table, sorted by their values.
struct Sorted<'t> {
    entries: Vec<Entry>,
    sums: Vec<&'t Column>,
}

impl<'t> Sorted<'t> {
    fn of(table: &'t Table, method: &Method) -> Sorted<'t> {
        let is_sum = |name: &&String| {
            method.inexact.contains(*name)
                && table.select([*name]).iter().all(|of| of.data_type.is_floating())
        };
        let (sums, exact): (Vec<_>, Vec<_>) = method.columns.iter().partition(is_sum);
        let (sums, exact) = (table.select(sums), table.select(exact));
        let mut all = Vec::from_iter(table.rows.iter().map(|(row, adds)| (hash(&exact, *row), *row, *adds)));
        let order = |a: &Entry, b: &Entry| {
            let by_sum = |sum: &Column| number(sum, a.1).total_cmp(&number(sum, b.1));
            sums.iter().fold(a.0.cmp(&b.0), |order, sum| order.then_with(|| by_sum(sum)))
        };
        all.sort_by(order);
        // A retraction and its row cancel out, in either order.
        let mut entries: Vec<Entry> = Vec::with_capacity(all.len());
        for entry in all {
            if entries.pop_if(|last| last.2 != entry.2 && order(last, &entry).is_eq()).is_none() {
                entries.push(entry);
            }
        }
        Sorted { entries, sums }
    }

    /// The rows that may equal one of the other table, by their exact values and their first sum.
    fn candidates(&self, other: &Sorted<'_>, (hash, row, _): Entry) -> std::ops::Range<usize> {
        let order = |entry: &Entry| {
            entry.0.cmp(&hash).then_with(|| match self.sums.first().zip(other.sums.first()) {
                Some((own, of)) if !is_close((own, entry.1), (of, row)) => {
                    number(own, entry.1).total_cmp(&number(of, row))
                }
                _ => std::cmp::Ordering::Equal,
            })
        };
        self.entries.partition_point(|of| order(of).is_lt())
            ..self.entries.partition_point(|of| order(of).is_le())
    }
}

fn number(column: &Column, row: u32) -> f64 {
    f64::from_bits(column.values[row as usize])
}

fn is_close(one: (&Column, u32), other: (&Column, u32)) -> bool {
    let tolerance = if one.0.data_type == DataType::Float32 { FLOAT_TOLERANCE } else { DOUBLE_TOLERANCE };
    let (a, b) = (number(one.0, one.1), number(other.0, other.1));
    a.to_bits() == b.to_bits() || (a - b).abs() / a.abs().max(b.abs()).max(1.0) <= tolerance
}

impl Method {
    pub fn with_columns(&self, columns: impl IntoIterator<Item = String>) -> Method {
        Method { columns: columns.into_iter().collect(), ..self.clone() }
    }

    pub fn without(&self, columns: &BTreeSet<String>) -> Method {
        self.with_columns(&self.columns - columns)
    }

    pub fn diff(&self, expected: &Table, found: &Table) -> Diff {
        let (wanted, got) = (Sorted::of(expected, self), Sorted::of(found, self));
        let (mut diff, mut open) = (Diff::default(), BTreeSet::from_iter(0..wanted.entries.len()));
        for entry in &got.entries {
            let is_equal = |index: &usize| {
                let (_, row, is_added) = wanted.entries[*index];
                let mut sums = wanted.sums.iter().zip(&got.sums);
                is_added == entry.2 && sums.all(|(one, other)| is_close((one, row), (other, entry.1)))
            };
            let candidates = wanted.candidates(&got, *entry);
            if let Some(index) = open.range(candidates.clone()).copied().take(CANDIDATES_MAX).find(is_equal) {
                open.remove(&index);
                diff.matched.push((wanted.entries[index].1, entry.1));
            } else if self.may_repeat && candidates.take(CANDIDATES_MAX).any(|index| is_equal(&index)) {
                diff.repeated += 1;
            } else {
                diff.extra.push(entry.1);
            }
        }
        diff.missing = open.into_iter().map(|index| wanted.entries[index].1).collect();
        diff.missing.sort_unstable();
        diff.extra.sort_unstable();
        diff.matched.sort_unstable();
        if let Some(key) = &self.key {
            let (of_expected, of_found) = (expected.select(key), found.select(key));
            let mut by_key =
                BTreeMap::from_iter(diff.missing.iter().map(|row| (hash(&of_expected, *row), *row)));
            diff.extra.retain(|row| {
                let pair = by_key.remove(&hash(&of_found, *row)).map(|missing| (missing, *row));
                diff.changed.extend(pair);
                pair.is_none()
            });
            let changed = BTreeSet::from_iter(diff.changed.iter().map(|(expected, _)| *expected));
            diff.missing.retain(|row| !changed.contains(row));
        }
        diff
    }

    /// Columns without which the tables are equal; `None` if their sizes differ. Values that only changed
    /// their rows are blamed on the `suspects`, where possible.
    pub fn differing_columns(
        &self,
        (one, other): (&Table, &Table),
        suspects: &BTreeSet<String>,
    ) -> Option<BTreeSet<String>> {
        if self.diff(one, other).is_empty() {
            return Some(BTreeSet::new());
        }
        let mut equal = self.with_columns([]);
        if !equal.diff(one, other).is_empty() {
            return None;
        }
        let mut names = Vec::from_iter(&self.columns);
        // The column that tells rows apart best is the likeliest to identify them.
        names.sort_by_cached_key(|name| {
            let values = BTreeSet::from_iter(one.select([*name]).into_iter().flat_map(|of| &of.values));
            let is_key = self.key.iter().flatten().any(|key| key == *name);
            (suspects.contains(*name), !is_key, usize::MAX - values.len())
        });
        for name in names {
            equal.columns.insert(name.clone());
            if !equal.diff(one, other).is_empty() {
                equal.columns.remove(name);
            }
        }
        Some(&self.columns - &equal.columns)
    }
}
