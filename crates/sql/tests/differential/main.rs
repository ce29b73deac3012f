//! Random queries over random small tables, computed by Weir's planner and operators and by SQLite. Both must
//! give the same rows. A seed decides the query, the rows and the timing. How it works, and what it leaves
//! out: `docs/internals/design/testing.md`.
//!
//! ```text
//! WEIR_DIFFERENTIAL_SEEDS=10000 cargo test -p weir-sql --test differential     more seeds
//! WEIR_DIFFERENTIAL_FIRST=17 WEIR_DIFFERENTIAL_SEEDS=1 cargo test ...          one of them again
//! WEIR_DIFFERENTIAL_CASES=FILE cargo test ...                                  for `datafusion_check.py`
//! ```

mod attempt;
mod batch;
mod catalog;
mod changelogs;
mod changes;
mod dialects;
mod dice;
mod expressions;
mod growth;
mod job;
mod known;
mod lateness;
mod ledger;
mod queries;
mod reference;
mod tables;

use std::fs::File;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use weir_core::ChangeKind;

use crate::dialects::Dialect;
use crate::dice::Dice;
use crate::queries::{COLUMNS, Query};
use crate::reference::Reference;
use crate::tables::{Arrival, Needs, Row, Tables};

/// So many failures are printed in full. Of all others one line is.
const REPORTS_MAX: usize = 3;

/// What a seed decides.
struct Case {
    seed: u64,
    query: Query,
    tables: Tables,
    reference: Reference,
}

/// Why a part of a case has failed.
struct Failure {
    reason: String,
    /// The script, the tables and both results.
    details: String,
}

impl Case {
    fn draw(seed: u64) -> Case {
        let mut dice = Dice::new(seed).fork();
        loop {
            let query = Query::draw(&mut dice);
            let tables = Tables::draw(&mut dice, query.needs);
            if let Some(reference) = Reference::compute(&query, &tables) {
                return Case { seed, query, tables, reference };
            }
        }
    }

    /// Returns how many rows the result has.
    fn check(&self) -> Result<usize, Failure> {
        self.check_step(self.query.steps.len() - 1, &self.query.columns)
    }

    fn check_step(&self, step: usize, columns: &[&str]) -> Result<usize, Failure> {
        let script = self.tables.declarations() + &self.query.script(step, columns);
        let expected = self.reference.rows(&self.query.steps[step].name, columns);
        let run = || job::run(&script, &self.tables, Dice::new(!self.seed));
        let found = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            Err(format!("panic: {}", message.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default()))
        });
        let (reason, found) = match found {
            Ok(found) if found == expected => return Ok(found.len()),
            Ok(found) => ("the rows differ".to_owned(), found),
            Err(reason) => (reason, Vec::new()),
        };
        let steps = self.query.steps[..=step].iter().map(|step| format!("{} = {};\n", step.name, step.text));
        let sqlite = Dialect::Sqlite.print(&steps.collect::<String>());
        let (tables, found, expected) = (&self.tables, found.join(" | "), expected.join(" | "));
        let details =
            format!("{script}\nIn SQLite:\n{sqlite}\n{tables}\nWeir:   {found}\nSQLite: {expected}");
        Err(Failure { reason, details })
    }

    /// What `datafusion_check.py` needs of a case that has passed, so that SQLite's rows are Weir's.
    fn json(&self) -> serde_json::Value {
        let (Query { steps, columns, .. }, reference) = (&self.query, &self.reference);
        let texts: Vec<_> =
            steps.iter().map(|step| (&step.name, Dialect::DataFusion.print(&step.text))).collect();
        serde_json::json!({
            "seed": self.seed,
            "arrivals": reference.json("arrivals", &[&COLUMNS[..], &["seq", "tab", "is_deleted"]].concat()),
            "marks": reference.json("marks", &["seq", "tab", "mark"]),
            "steps": texts,
            "result": reference.json(&steps[steps.len() - 1].name, columns),
        })
    }

    /// Tells of the first step that fails by itself, which is often far smaller than the query.
    fn report(&self, whole: Failure) -> String {
        let first = (0..self.query.steps.len()).find_map(|step| self.check_step(step, &COLUMNS).err());
        let (Failure { reason, details }, seed) = (first.unwrap_or(whole), self.seed);
        format!(
            "seed {seed}: {reason}\n{details}\n\
             Again: WEIR_DIFFERENTIAL_FIRST={seed} WEIR_DIFFERENTIAL_SEEDS=1 \
             cargo test -p weir-sql --test differential random_queries\n"
        )
    }
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("the variable is a number"))
}

#[test]
fn random_queries_give_the_rows_of_a_batch_engine() {
    let first = variable("WEIR_DIFFERENTIAL_FIRST", 0);
    let seeds = first..first + variable("WEIR_DIFFERENTIAL_SEEDS", weir_testkit::quick_or_long(100, 2000));
    println!("seeds {seeds:?}");
    let (mut failed, mut with_rows) = (Vec::new(), 0);
    let mut passed = std::env::var_os("WEIR_DIFFERENTIAL_CASES")
        .map(|path| File::create(path).expect("the file can be written"));
    for seed in seeds.clone() {
        let case = Case::draw(seed);
        match case.check() {
            Ok(row_count) => {
                with_rows += u64::from(row_count > 0);
                if let Some(file) = &mut passed {
                    file.write_all(format!("{}\n", case.json()).as_bytes()).expect("the disk has room");
                }
            }
            Err(failure) => {
                println!("seed {seed} fails: {}", failure.reason);
                if failed.len() < REPORTS_MAX {
                    println!("{}", case.report(failure));
                }
                failed.push(seed);
            }
        }
    }
    let count = seeds.end - seeds.start;
    println!("{} of {count} queries pass; {with_rows} of them have rows", count - failed.len() as u64);
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    assert!(count < 100 || with_rows > count / 2, "most results are empty, and so they prove little");
}

/// Random queries seldom show where a frame has its nulls.
#[test]
fn frames_in_the_order_of_a_value_have_nulls_and_ties_at_their_place() {
    let mut tables = Tables::draw(&mut Dice::new(0), Needs { is_unsplit: true, ..Needs::default() });
    let row = |v| Row { kind: ChangeKind::Insert, numbers: [None, v, None], s: None, ts: 0 };
    let rows = [Some(2), None, Some(1), Some(2)].map(|v| (0, Some(row(v))));
    let arrival = |(table, row)| Arrival { table, split: 0, row, is_alone: false, marks: [0; 3] };
    tables.arrivals = rows.into_iter().chain((0..3).map(|table| (table, None))).map(arrival).collect();
    // The first digit is the value, with 9 for null; the second is the number of rows in its frame.
    for (order, expected) in [
        ("v", "12 24 24 91"),
        ("v NULLS LAST", "11 23 23 94"),
        ("v DESC", "13 22 22 94"),
        ("v DESC NULLS FIRST", "14 23 23 91"),
        ("k, v NULLS LAST", "11 23 23 94"),
        ("v DESC NULLS FIRST ROWS UNBOUNDED PRECEDING", "14 22 23 91"),
    ] {
        let query = format!("SELECT COALESCE(v, 9) * 10 + COUNT(*) OVER (ORDER BY {order}) AS v FROM t0");
        let found = job::run(&(tables.declarations() + &query), &tables, Dice::new(0));
        assert_eq!(found.map(|rows| rows.join(" ")).as_deref(), Ok(expected), "{order}");
    }
}

/// A bug counts as found when a seed fails with it and passes without it.
#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    use weir_core::planted::plant_here;
    use weir_operators::planted::*;

    // To save time, only queries with these words are run.
    let words = ["FROM c ", " JOIN ", "PRECEDING", "STATE_TTL('a' = '1s', "];
    let bugs = [RETRACTION_LOST, NULL_EQUALS_NULL, LATE_ROW_COUNTED, TTL_ONE_STEP_EARLY];
    for (bug, word) in bugs.into_iter().zip(words) {
        let is_found = |seed: &u64| {
            let query = Query::draw(&mut Dice::new(*seed).fork());
            if !query.script(query.steps.len() - 1, &COLUMNS).contains(word) {
                return false;
            }
            let case = Case::draw(*seed);
            plant_here(Some(bug));
            let fails = case.check().is_err();
            plant_here(None);
            fails && case.check().is_ok()
        };
        let seed = (0..2_000).find(is_found).unwrap_or_else(|| panic!("no seed finds '{bug}'"));
        println!("seed {seed} finds '{bug}'");
    }
}
