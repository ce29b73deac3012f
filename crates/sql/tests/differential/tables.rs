//! The three tables of every query, with random rows in a random order of arrival. `t0` and `t1` only append;
//! `c` is the changelog of a database. Both engines read them. It must not know queries, only what they need.

use std::fmt;

use weir_core::ChangeKind;

use crate::dice::Dice;

pub const NAMES: [&str; 3] = ["t0", "t1", "c"];
/// The number of `c`.
pub const CHANGELOG: usize = 2;
/// Further from all rows than any window or time to live reaches. **Units**: seconds.
const FAR: i64 = 1_000_000;

/// What a query needs, so that its result does not depend on timing.
#[derive(Clone, Copy, Default)]
pub struct Needs {
    /// No row is behind a watermark.
    pub is_punctual: bool,
    /// Each table is one split, so that its rows keep their order.
    pub is_unsplit: bool,
    /// Each row has passed through the whole job before the next one comes.
    pub is_in_lockstep: bool,
}

pub struct Tables {
    /// How far the watermark of each is behind its rows. **Units**: seconds.
    delays: [i64; 3],
    pub split_counts: [usize; 3],
    pub arrivals: Vec<Arrival>,
}

pub struct Arrival {
    pub table: usize,
    pub split: usize,
    /// `None` is the end of the split.
    pub row: Option<Row>,
    /// Its result depends on the watermarks that it meets. So nothing else may be under way with it.
    pub is_alone: bool,
    /// For each table the first second that its watermark has not passed, before this arrival.
    pub marks: [i64; 3],
}

pub struct Row {
    pub kind: ChangeKind,
    /// The columns `k`, `v` and `w`.
    pub numbers: [Option<i64>; 3],
    pub s: Option<&'static str>,
    /// **Units**: seconds.
    pub ts: i64,
}

impl Tables {
    pub fn draw(dice: &mut Dice, needs: Needs) -> Tables {
        let delays = [(); 3].map(|()| dice.between(0, 3));
        let split_counts = [(); 3].map(|()| if needs.is_unsplit { 1 } else { dice.pick(&[1, 1, 2, 3]) });
        let mut tables = Tables { delays, split_counts, arrivals: Vec::new() };
        let (mut now, key_max, mut table) = (dice.between(-6, 2), dice.pick(&[1, 2, 2, 4]), 0);
        for _ in 0..dice.pick(&[5, 20, 30, 30, 40]) {
            now += dice.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 1, 3]);
            table = if dice.one_in(4) { table } else { dice.below(3) };
            let mut row = draw_row(dice, key_max, now);
            let mut split = dice.below(split_counts[table]);
            if table == CHANGELOG {
                // The versions of a key come in order. Of a deletion only the key and the time are known.
                let key = dice.between(0, key_max + 2);
                row.kind = dice.pick(&[ChangeKind::Insert, ChangeKind::UpdateAfter]);
                if dice.one_in(4) {
                    row = Row { kind: ChangeKind::Delete, numbers: [None; 3], s: None, ts: now };
                }
                (row.numbers[0], split) = (Some(key), key as usize % split_counts[table]);
            } else if dice.one_in(2) {
                row.ts -= dice.between(0, delays[table] + if needs.is_punctual { 0 } else { 6 });
            }
            for _ in 0..dice.pick(&[1, 1, 1, 1, 1, 1, 1, 2]) {
                let (row, is_alone) = (Some(Row { ..row }), needs.is_in_lockstep);
                tables.arrivals.push(Arrival { table, split, row, is_alone, marks: [0; 3] });
            }
        }
        tables.end_splits(dice);
        tables.set_marks();
        tables
    }

    /// Each split ends at some time after its last row.
    fn end_splits(&mut self, dice: &mut Dice) {
        for table in 0..3 {
            for split in 0..self.split_counts[table] {
                let last = self.arrivals.iter().rposition(|one| (one.table, one.split) == (table, split));
                let first = last.map_or(0, |last| last + 1);
                let at = first + dice.below(self.arrivals.len() + 1 - first);
                self.arrivals.insert(at, Arrival { table, split, row: None, is_alone: false, marks: [0; 3] });
            }
        }
    }

    /// The watermark of a table is the least of its splits that have not ended.
    pub fn set_marks(&mut self) {
        let mut of_splits = self.split_counts.map(|count| vec![-FAR; count]);
        for arrival in &mut self.arrivals {
            arrival.marks = of_splits.each_ref().map(|marks| marks.iter().copied().fold(FAR, i64::min));
            let mark = &mut of_splits[arrival.table][arrival.split];
            arrival.is_alone |= arrival.row.as_ref().is_some_and(|row| row.ts < *mark);
            *mark = arrival.row.as_ref().map_or(FAR, |row| (row.ts - self.delays[arrival.table]).max(*mark));
        }
    }

    /// In Flink's SQL.
    pub fn declarations(&self) -> String {
        let declaration = |(table, name): (usize, &str)| {
            let (key, format) = match table {
                CHANGELOG => (" PRIMARY KEY (k) NOT ENFORCED,", "debezium-json"),
                _ => ("", "json"),
            };
            format!(
                "CREATE TABLE {name} (k INT, v BIGINT, w INT, s STRING, ts TIMESTAMP(3),{key}\n  \
                 WATERMARK FOR ts AS ts - INTERVAL '{}' SECOND)\n  \
                 WITH ('connector' = 'filesystem', 'path' = '/{name}', 'format' = '{format}',\n    \
                 'scan.watermark.emit.strategy' = 'on-event');\n",
                self.delays[table]
            )
        };
        NAMES.into_iter().enumerate().map(declaration).collect()
    }
}

fn draw_row(dice: &mut Dice, key_max: i64, ts: i64) -> Row {
    let ranges = [(0, key_max), (-1, 4), (0, 2)];
    let numbers = ranges.map(|(least, most)| {
        let number = dice.between(least, most);
        (!dice.one_in(6)).then_some(number)
    });
    let s = dice.pick(&[None, Some("a"), Some("a"), Some("b"), Some("b"), Some("ab")]);
    Row { kind: ChangeKind::Insert, numbers, s, ts }
}

impl Row {
    /// A value as [`weir_testkit::rows`] reads it. Any other name is that of the kind of change.
    pub fn value(&self, column: &str) -> String {
        let value = match column {
            "k" => self.numbers[0].map(|number| number.to_string()),
            "v" => self.numbers[1].map(|number| number.to_string()),
            "w" => self.numbers[2].map(|number| number.to_string()),
            "s" => self.s.map(str::to_owned),
            "ts" => Some(self.ts.to_string()),
            _ => Some((self.kind as i8).to_string()),
        };
        value.unwrap_or_else(|| "-".to_owned())
    }
}

impl fmt::Display for Tables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "table/split: change k v w s ts (a row is late before these seconds of t0, t1, c)")?;
        for Arrival { table, split, row, marks, .. } in &self.arrivals {
            let values = row.as_ref().map_or("ends".to_owned(), |row| {
                let values = ["k", "v", "w", "s", "ts"].map(|column| row.value(column));
                format!("{} {}", row.kind.symbol(), values.join(" "))
            });
            let marks = marks.map(|mark| if mark.abs() == FAR { "-".to_owned() } else { mark.to_string() });
            writeln!(out, "  {}/{split}: {values} ({})", NAMES[*table], marks.join(" "))?;
        }
        Ok(())
    }
}
