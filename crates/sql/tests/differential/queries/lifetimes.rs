//! Writes the steps whose state has a time to live, where their result is determined. `OVER` and the first
//! rows forget by the times of rows alone. Joins and groups forget by the watermark, so rows come in
//! lockstep.
//!
//! A watermark is one microsecond before its mark. SQLite counts in microseconds here.

use super::timed::{RANGE_MAX, mark};
use super::{Generator, Relation, Time};
use crate::dialects::{both, or_sqlite};

fn watermark(seq: &str, tables: u8) -> String {
    format!("({} * 1000 - 1)", mark(seq, tables))
}

/// The watermark at which a row is forgotten: it is as old as its time, but no older than its arrival.
fn end_of(row: &str, tables: u8, ttl: i64) -> String {
    let since = greater(&format!("{row}.ts * 1000"), &watermark(&format!("{row}.seq"), tables));
    format!("({since} + {ttl} * 1000000)")
}

fn greater(one: &str, other: &str) -> String {
    format!("{}({one}, {other})", or_sqlite("GREATEST", "MAX"))
}

impl Generator<'_> {
    /// The setting holds for all operators, so the query has only one with state.
    pub(super) fn with_session_ttl(&mut self) -> Relation {
        let input = self.arriving();
        if self.dice.one_in(2) {
            self.query.ttl = Some(self.dice.between(RANGE_MAX, RANGE_MAX + 1));
            self.over(&input)
        } else {
            self.query.ttl = Some(self.dice.between(1, 3));
            self.keep_first(&input)
        }
    }

    /// Two rows meet if both are still known when the second one comes.
    pub(super) fn join_with_ttl(&mut self) -> Relation {
        let (left, right) = (self.arriving(), self.arriving());
        let tables = self.in_lockstep(&[&left, &right]);
        let (a, b, now) =
            (self.dice.between(1, 3), self.dice.between(1, 3), watermark(&greater("a.seq", "b.seq"), tables));
        let are_known =
            format!(" AND {} > {now} AND {} > {now}", end_of("a", tables, a), end_of("b", tables, b));
        let (columns, on, are_known) = (self.joined_columns(), self.partners(), both("", are_known));
        let (hint, left, right) =
            (format!("/*+ STATE_TTL('a' = '{a}s', 'b' = '{b}s') */"), left.from, right.from);
        self.add(
            format!("SELECT {hint} {columns}, a.ts FROM {left} a JOIN {right} b ON {on}{are_known}"),
            Time::Plain,
        )
    }

    /// The result of a key is that of its rows since it was last forgotten. Only a sink replaces the result
    /// from before that, so no step follows.
    pub(super) fn group_with_ttl(&mut self) -> Relation {
        let input = self.arriving();
        let (tables, ttl, name) = (self.in_lockstep(&[&input]), self.dice.between(1, 3), &input.name);
        let (end, now) = (end_of("x", tables, ttl), watermark("y.seq", tables));
        let is_before = "(x.k IS NOT DISTINCT FROM y.k) AND x.seq < y.seq";
        let is_known = format!("EXISTS (SELECT 1 FROM {name} x WHERE {is_before} AND {end} > {now})");
        let begins = format!("SELECT * FROM {name} y WHERE NOT {is_known}");
        let is_forgotten = format!("EXISTS (SELECT 1 FROM ({begins}) y WHERE {is_before})");
        let from = both(&input.from, format!("(SELECT * FROM {name} x WHERE NOT {is_forgotten})"));
        // If nobody read an aggregate, a key that comes again would be a new row.
        let text = format!(
            "SELECT /*+ STATE_TTL('a' = '{ttl}s') */ a.k, SUM(a.v) AS v, COUNT(*) AS w, MIN(a.s) AS s, \
             MAX(a.ts) AS ts FROM {from} a GROUP BY a.k HAVING COUNT(*) > 0"
        );
        self.add(text, Time::Plain)
    }

    /// Returns the tables whose watermarks count.
    fn in_lockstep(&mut self, inputs: &[&Relation]) -> u8 {
        self.query.needs.is_in_lockstep = true;
        self.tables_of(inputs).expect("these rows come straight from tables")
    }
}
