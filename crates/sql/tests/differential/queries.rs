//! Random queries, as trees of steps that print both Flink's SQL and SQLite's. It must not know the planner
//! or the operators: what a step means is written in SQLite's half, from the documents. DataFusion gets that
//! half too, but for the choices of `or_sqlite`.
//!
//! Every step has the columns `k`, `v`, `w` (numbers), `s` (text) and `ts` (a time), so any step fits on any
//! other. A step reads its inputs as `a` and `b`. This file chooses the steps; the files below write them.

mod joins;
mod lifetimes;
mod relational;
mod timed;
mod windows;

use crate::dialects::{Dialect, both};
use crate::dice::Dice;
use crate::tables::{CHANGELOG, NAMES, Needs};

pub const COLUMNS: [&str; 5] = ["k", "v", "w", "s", "ts"];

pub struct Query {
    /// Each comes after those that it reads. The last one is the result.
    pub steps: Vec<Step>,
    /// The columns of the result that are read.
    pub columns: Vec<&'static str>,
    pub needs: Needs,
    /// `table.exec.state.ttl`. **Units**: seconds.
    ttl: Option<i64>,
}

pub struct Step {
    pub name: String,
    /// In both dialects.
    pub text: String,
    /// Whether Flink's script declares it. Else it is a subquery there.
    is_view: bool,
}

/// A table or a step, for those that read it.
#[derive(Clone)]
struct Relation {
    name: String,
    /// What stands after `FROM`.
    from: String,
    time: Time,
}

/// What `ts` is.
#[derive(Clone, Copy, PartialEq)]
enum Time {
    /// A value like any other.
    Plain,
    /// A time attribute of rows that have waited nowhere, so that they may be late. SQLite has their `seq`.
    Arriving {
        /// One bit for each table whose watermark counts.
        tables: u8,
        /// Whether they come from one table, each at most once.
        has_order: bool,
    },
    /// A time attribute of the results of an operator. They are never late.
    Punctual,
}

struct Generator<'a> {
    dice: &'a mut Dice,
    query: Query,
    /// The steps that may be read a second time.
    made: Vec<Relation>,
}

impl Query {
    pub fn draw(dice: &mut Dice) -> Query {
        let mut columns = COLUMNS.to_vec();
        if dice.one_in(3) {
            dice.shuffle(&mut columns);
            columns.truncate(1 + dice.below(3));
        }
        let query = Query { steps: Vec::new(), columns, needs: Needs::default(), ttl: None };
        let depth = dice.pick(&[1, 2, 2, 2, 3, 3]);
        let mut generator = Generator { dice, query, made: Vec::new() };
        match generator.dice.below(25) {
            0 => generator.with_session_ttl(),
            24 => generator.timed_step_over_changes(),
            9 => generator.group_with_ttl(),
            1..=8 => generator.timed_step(depth - 1),
            _ => generator.any_step(depth - 1),
        };
        generator.query
    }

    /// The script that gives these columns of a step, but for the declarations of tables.
    pub fn script(&self, step: usize, columns: &[&str]) -> String {
        let ttl = self.ttl.map(|seconds| format!("SET 'table.exec.state.ttl' = '{seconds} s';\n"));
        let views = self.steps[..step].iter().filter(|step| step.is_view);
        let views = views.map(|view| format!("CREATE TEMPORARY VIEW {} AS {};\n", view.name, view.text));
        let result = format!("SELECT {} FROM ({}) r;\n", columns.join(", "), self.steps[step].text);
        Dialect::Flink.print(&ttl.into_iter().chain(views).chain([result]).collect::<String>())
    }
}

impl Generator<'_> {
    fn add(&mut self, text: String, time: Time) -> Relation {
        let (name, is_view) = (format!("r{}", self.query.steps.len()), self.dice.one_in(3));
        let from = if is_view { name.clone() } else { both(format!("({text})"), &name) };
        self.query.steps.push(Step { name: name.clone(), text, is_view });
        Relation { name, from, time }
    }

    /// The name of a relation, where Flink takes no subquery.
    fn declared(&mut self, relation: &Relation) -> String {
        let steps = self.query.steps.iter_mut().filter(|step| step.name == relation.name);
        steps.for_each(|step| step.is_view = true);
        relation.name.clone()
    }

    fn table(&mut self, table: usize) -> Relation {
        let arriving = Time::Arriving { tables: 1 << table, has_order: true };
        let time = if table == CHANGELOG { Time::Plain } else { arriving };
        Relation { name: NAMES[table].to_owned(), from: NAMES[table].to_owned(), time }
    }

    /// Now and then a step that is there already.
    fn again(&mut self, fits: impl Fn(&Relation) -> bool) -> Option<Relation> {
        let fitting: Vec<Relation> = self.made.iter().filter(|made| fits(made)).cloned().collect();
        (!fitting.is_empty() && self.dice.one_in(3)).then(|| self.dice.pick(&fitting))
    }

    /// Any relation of at most this depth.
    fn any(&mut self, depth: u32) -> Relation {
        if let Some(relation) = self.again(|_| true) {
            return relation;
        }
        if depth == 0 || self.dice.one_in(6) {
            let table = self.dice.below(3);
            return self.table(table);
        }
        let relation =
            if self.dice.one_in(5) { self.timed_step(depth - 1) } else { self.any_step(depth - 1) };
        self.made.push(relation.clone());
        relation
    }

    /// A relation of at most this depth that has a time attribute.
    fn timed(&mut self, depth: u32) -> Relation {
        if let Some(relation) = self.again(|made| made.time != Time::Plain) {
            return relation;
        }
        if depth == 0 || self.dice.one_in(4) {
            return self.arriving();
        }
        let relation = self.timed_step(depth - 1);
        self.made.push(relation.clone());
        relation
    }

    /// Rows of the tables that append, which no operator has held back.
    fn arriving(&mut self) -> Relation {
        let (one, other) = (self.dice.below(2), self.dice.below(2));
        let (one, other) = (self.table(one), self.table(other));
        match self.dice.below(8) {
            0 => self.project(&one),
            1 => self.union_all(&one, &other),
            _ => one,
        }
    }

    /// A step over inputs of at most this depth.
    fn any_step(&mut self, depth: u32) -> Relation {
        match self.dice.below(26) {
            0 => return self.join_with_ttl(),
            1 | 2 => return self.full_timed_join(depth),
            3 | 4 => {
                let input = self.timed(depth);
                return self.keep_last(&input);
            }
            _ => {}
        }
        let input = self.any(depth);
        match self.dice.below(25) {
            24 => self.over_values(&input),
            0 => self.project(&input),
            1 => self.unnest(&input),
            2..=6 => self.group(&input),
            7 => self.distinct(&input),
            8..=10 => self.top_n(&input),
            11 => self.limit(&input),
            choice => {
                let other = self.any(depth);
                match choice {
                    12..=15 => self.regular_join(&input, &other),
                    16..=18 => self.subquery(&input, &other),
                    19 => self.union_all(&input, &other),
                    20 | 21 => self.chain_of_joins(&input, &other),
                    _ => self.set_operation(&input, &other),
                }
            }
        }
    }

    /// A step that keeps a time attribute, over inputs of at most this depth.
    fn timed_step(&mut self, depth: u32) -> Relation {
        if self.dice.one_in(3) {
            return self.of_windows(depth);
        }
        let input = self.timed(depth);
        match self.dice.below(13) {
            0 => self.project(&input),
            12 => self.unnest(&input),
            1..=3 => self.over(&input),
            4 | 5 => self.keep_first(&input),
            6 | 7 => self.temporal_join(&input),
            choice => {
                let other = self.timed(depth);
                if choice == 8 { self.union_all(&input, &other) } else { self.interval_join(&input, &other) }
            }
        }
    }
}
