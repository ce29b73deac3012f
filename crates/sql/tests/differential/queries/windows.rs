//! Writes window functions, and the aggregates, ranks and joins within their windows. Such rows also have
//! `window_start` and `window_end`, and their `ts` is `window_time`: a row is late if its window is over.

use super::joins::{Kind, TIMED_KINDS};
use super::relational::{BOUNDS, Grouping};
use super::timed::runs;
use super::{Generator, Relation, Time};
use crate::dialects::both;

/// The columns of a window, in a select list or in `GROUP BY`.
const WINDOW: &str = "a.ts, a.window_start, a.window_end";
const OF_FUNCTION: &str = "SELECT k, v, w, s, window_time AS ts, window_start, window_end";

/// **Units**: seconds.
#[derive(Clone, Copy)]
struct Windows {
    function: &'static str,
    /// The slide or the step; of tumbling windows the size.
    part: i64,
    size: i64,
    offset: i64,
}

impl Generator<'_> {
    /// The results of windows, without their bounds.
    pub(super) fn of_windows(&mut self, depth: u32) -> Relation {
        let rows = if self.dice.one_in(5) {
            self.sessions(depth)
        } else {
            let windows = self.windows();
            self.windowed(windows, depth, depth + 1)
        };
        let length = both(
            "TIMESTAMPDIFF(SECOND, a.window_start, a.window_end)",
            "(a.window_end - a.window_start) / 1000",
        );
        let (w, seq) = (self.dice.pick(&["a.w", "a.w", &length]), rows.time.seq());
        self.add(format!("SELECT a.k, a.v, {w} AS w, a.s, a.ts{seq} FROM {} a", rows.from), rows.time)
    }

    /// Aggregates in the windows of rows that update.
    pub(super) fn windows_of_changes(&mut self, input: &Relation) -> Relation {
        let windows = self.windows();
        let (from, filter) = (self.assign(input, windows).from, self.dice.clause("WHERE", &["a"], 3));
        let [v, w] = [(); 2].map(|()| self.dice.aggregate("a"));
        let s = self.dice.pick(&["'a'", "MIN(a.s)"]);
        let select = format!("SELECT a.k, {v} AS v, {w} AS w, {s} AS s, a.ts");
        self.add(format!("{select} FROM {from} a{filter} GROUP BY a.k, {WINDOW}"), Time::Punctual)
    }

    /// The results of a full join have no time attribute.
    pub(super) fn full_timed_join(&mut self, depth: u32) -> Relation {
        let text = if self.dice.one_in(2) {
            let (left, right) = (self.timed(depth), self.timed(depth));
            self.within_interval(&left, &right, Kind::Full)
        } else {
            let windows = self.windows();
            let (left, right) = (self.windowed(windows, depth, 1), self.windowed(windows, depth, 0));
            self.within_windows([&left, &right], Kind::Full, &["ts"])
        };
        self.add(text, Time::Plain)
    }

    fn windows(&mut self) -> Windows {
        let (function, part) =
            (self.dice.pick(&["TUMBLE", "TUMBLE", "HOP", "CUMULATE"]), self.dice.between(1, 3));
        let (size, offset) = (part * self.dice.between(1, 3), self.dice.pick(&[0, 0, 0, 1, -1]));
        Windows { function, part: if function == "TUMBLE" { size } else { part }, size, offset }
    }

    /// Rows with these windows, from inputs of at most `depth`, after at most `steps` within the windows.
    fn windowed(&mut self, windows: Windows, depth: u32, steps: u32) -> Relation {
        if steps == 0 || self.dice.one_in(12) {
            let input = self.timed(depth);
            return self.assign(&input, windows);
        }
        let (depth, steps) = if self.dice.one_in(2) { (depth, 0) } else { (0, steps - 1) };
        let input = self.windowed(windows, depth, steps);
        let text = match self.dice.below(4) {
            0 => {
                let ([from], key) = (self.on_time([&input]), self.dice.pick(&["", ", a.k"]));
                self.ranks(&from, &format!("{BOUNDS}{key}"), &["k", "v", "w", "s"], &format!(", {BOUNDS}"))
            }
            1 => {
                let (other, kind) = (self.windowed(windows, 0, steps), self.dice.pick(&TIMED_KINDS));
                self.within_windows([&input, &other], kind, &["ts", "window_start", "window_end"])
            }
            _ => {
                let ([from], grouping) = (self.on_time([&input]), self.grouping());
                self.aggregates(&from, &grouping, Some(WINDOW))
            }
        };
        self.add(text, Time::Punctual)
    }

    fn within_windows(&mut self, inputs: [&Relation; 2], kind: Kind, times: &[&str]) -> String {
        let [left, right] = self.on_time(inputs);
        let same = " AND a.window_start = b.window_start AND a.window_end = b.window_end";
        self.join([&left, &right], kind, same, times)
    }

    /// SQLite tries every pair of seconds as the bounds of a window.
    fn assign(&mut self, input: &Relation, Windows { function, part, size, offset }: Windows) -> Relation {
        let lengths = [(part, function != "TUMBLE"), (size, true), (offset, offset != 0)].into_iter();
        let lengths =
            lengths.filter(|(_, is_said)| *is_said).map(|(n, _)| format!(", INTERVAL '{n}' SECOND"));
        let (name, lengths) = (self.declared(input), lengths.collect::<String>());
        let flink = format!("{OF_FUNCTION} FROM TABLE({function}(TABLE {name}, DESCRIPTOR(ts){lengths}))");
        let [part, size, offset] = [part, size, offset].map(|seconds| seconds * 1000);
        let (begins_every, ends_every) = if function == "CUMULATE" { (size, part) } else { (part, size) };
        let sqlite = format!(
            "SELECT k, v, w, s, e.t - 1 AS ts, b.t AS window_start, e.t AS window_end{} \
             FROM {name} a CROSS JOIN ticks b CROSS JOIN ticks e \
             WHERE b.t <= a.ts AND b.t > a.ts - {size} AND (b.t - ({offset})) % {begins_every} = 0 \
             AND e.t > a.ts AND e.t <= b.t + {size} AND (e.t - b.t) % {ends_every} = 0",
            input.time.seq()
        );
        self.add(both(flink, sqlite), input.time.repeated())
    }

    /// What a late row does to sessions depends on which have closed, and so does a row that comes exactly a
    /// gap after another. So there are no late rows, and the gap is one that no two rows have.
    fn sessions(&mut self, depth: u32) -> Relation {
        let input = self.timed(depth);
        self.query.needs.is_punctual = true;
        let (seconds, ms) = (self.dice.between(0, 3), 107 + 13 * self.query.steps.len() as i64);
        let (name, gap_ms, is_keyed) = (self.declared(&input), seconds * 1000 + ms, !self.dice.one_in(4));
        let (by, key) = if is_keyed { (" PARTITION BY k", "a.k") } else { ("", "NULL") };
        let gap = format!("INTERVAL '{}.{:03}' SECOND", gap_ms / 1000, gap_ms % 1000);
        // As in Flink, rows that a filter before the aggregate drops are in no session.
        let filter = self.dice.clause("WHERE", &["a"], 4);
        let flink =
            format!("({OF_FUNCTION} FROM TABLE(SESSION(TABLE {name}{by}, DESCRIPTOR(ts), {gap})) a{filter})");
        let end = format!("MAX(a.ts) OVER session + {gap_ms}");
        let sqlite = format!(
            "(SELECT k, v, w, s, {end} - 1 AS ts, MIN(a.ts) OVER session AS window_start, \
             {end} AS window_end \
             FROM {} a WINDOW session AS (PARTITION BY {key}, a.run))",
            runs(&format!("(SELECT * FROM {name} a{filter})"), key, gap_ms)
        );
        let text = self.aggregates(&both(flink, sqlite), &Grouping::by([is_keyed, false]), Some(WINDOW));
        self.add(text, Time::Punctual)
    }
}
