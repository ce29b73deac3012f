//! What a match remembers of its rows for navigation and aggregates: a few cells that each row updates
//! (pure). Running conditions keep them per thread, measures compute them for a finished match. So reading
//! costs the same however long the match is.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use weir_graph::pattern::Variables;
use weir_graph::pattern::navigation::{Aggregate, Pick, Reading, ReadingKind};

use super::partition::Position;
use super::values::{Cell, NULL, Values, float_cell, float_of};

/// A sum that has left 128 bits. It stays there.
const OVERFLOWN: Cell = Cell::MAX;

/// A row that a match takes.
#[derive(Clone, Copy)]
pub(super) struct Taken {
    pub(super) position: Position,
    pub(super) variable: u8,
    pub(super) slot: u32,
}

impl Taken {
    /// The cell by which registers know the row.
    #[inline]
    pub(super) fn cell(self) -> Cell {
        (Cell::from(self.slot) << 72) | (Cell::from(self.position) << 8) | Cell::from(self.variable)
    }

    /// The row in such a cell.
    #[inline]
    pub(super) fn of_cell(cell: Cell) -> Option<Taken> {
        let (position, variable, slot) = ((cell >> 8) as Position, cell as u8, (cell >> 72) as u32);
        (cell != NULL).then_some(Taken { position, variable, slot })
    }
}

/// The values that aggregates with `DISTINCT` have seen in one match, each with its register.
pub(super) type Seen = BTreeSet<(usize, Cell, Vec<u8>)>;

/// Which registers some formulas need, and where their cells are.
#[derive(Default)]
pub(super) struct Registers {
    registers: Vec<Register>,
    /// The cells of a match without rows.
    pub(super) initial: Vec<Cell>,
    /// The variables whose rows change any of them.
    pub(super) variables: Variables,
}

struct Register {
    kind: RegisterKind,
    variables: Variables,
    /// Its first cell, which has its result.
    at: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RegisterKind {
    /// The last rows, oldest first.
    Last(usize),
    /// The row, and how many rows are still to be passed over before it.
    First(u32),
    Aggregate(Aggregate, Option<usize>),
}

impl Registers {
    /// The cell that answers a reading. None is needed for the current row, the last of `all` variables.
    pub(super) fn cell_for(&mut self, reading: &Reading, all: Variables) -> Option<usize> {
        let variables = reading.variables;
        let kind = match reading.kind {
            ReadingKind::MatchNumber | ReadingKind::MatchTime => return None,
            ReadingKind::Aggregate(aggregate, value) => RegisterKind::Aggregate(aggregate, value),
            ReadingKind::Value(_, pick, _) | ReadingKind::Classifier(pick) => match pick {
                Pick::Last(0) if variables == all => return None,
                Pick::Last(offset) => RegisterKind::Last(offset as usize + 1),
                Pick::First(offset) => RegisterKind::First(offset),
            },
        };
        if let Some(known) = self.registers.iter().find(|is| is.kind == kind && is.variables == variables) {
            return Some(known.at);
        }
        let at = self.initial.len();
        self.variables |= variables;
        self.registers.push(Register { kind, variables, at });
        self.initial.extend(match kind {
            RegisterKind::Last(count) => vec![NULL; count],
            RegisterKind::First(offset) => vec![NULL, Cell::from(offset)],
            RegisterKind::Aggregate(Aggregate::Count | Aggregate::CountDistinct | Aggregate::Collect, _) => {
                vec![0]
            }
            RegisterKind::Aggregate(..) => vec![NULL],
        });
        Some(at)
    }

    /// Adds a row to the cells of a match.
    #[inline]
    pub(super) fn update(&self, cells: &mut [Cell], row: Taken, values: &Values, seen: &mut Seen) {
        for register in self.registers.iter().filter(|register| (register.variables >> row.variable) & 1 == 1)
        {
            let at = register.at;
            match register.kind {
                RegisterKind::Last(1) => cells[at] = row.cell(),
                RegisterKind::Last(count) => {
                    cells.copy_within(at + 1..at + count, at);
                    cells[at + count - 1] = row.cell();
                }
                RegisterKind::First(_) if cells[at + 1] > 0 => cells[at + 1] -= 1,
                RegisterKind::First(_) if cells[at] == NULL => cells[at] = row.cell(),
                RegisterKind::First(_) => {}
                RegisterKind::Aggregate(_, None) => cells[at] += 1,
                RegisterKind::Aggregate(aggregate, Some(value)) => {
                    let new = values.cell(row.slot, value);
                    let is_distinct = matches!(aggregate, Aggregate::CountDistinct | Aggregate::SumDistinct);
                    let identity = || match values.bytes_of(value, new) {
                        Some(bytes) => (at, NULL, bytes.to_vec()),
                        None => (at, new, Vec::new()),
                    };
                    if new != NULL && (!is_distinct || seen.insert(identity())) {
                        cells[at] = accumulate(aggregate, (cells[at], new), value, values);
                    }
                }
            }
        }
    }
}

#[inline]
fn accumulate(aggregate: Aggregate, (old, new): (Cell, Cell), value: usize, values: &Values) -> Cell {
    match aggregate {
        // The values themselves are read from the rows of the match, as many as were counted.
        Aggregate::Count | Aggregate::CountDistinct | Aggregate::Collect => old + 1,
        _ if old == NULL => new,
        Aggregate::Min if values.compare(value, new, old) == Ordering::Less => new,
        Aggregate::Max if values.compare(value, new, old) == Ordering::Greater => new,
        Aggregate::Min | Aggregate::Max => old,
        _ if values.is_float(value) => float_cell(float_of(old) + float_of(new)),
        _ => old.checked_add(new).filter(|sum| old != OVERFLOWN && *sum != NULL).unwrap_or(OVERFLOWN),
    }
}
