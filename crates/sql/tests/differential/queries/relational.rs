//! Writes the steps that know no time and are no joins: projections, groups, ranks and set operations.

use super::{COLUMNS, Generator, Relation, Time};
use crate::dialects::{both, or_sqlite};

/// The columns that rows with a window have after the usual five.
pub(super) const BOUNDS: &str = "a.window_start, a.window_end";

/// What rows are grouped by, apart from their window.
pub(super) struct Grouping {
    /// The value of the key `k`. The other key is `a.s`.
    number: &'static str,
    /// For each grouping set: has it `k`, has it `s`?
    sets: Vec<[bool; 2]>,
    /// How Flink says that, if there are several.
    clause: Option<&'static str>,
    /// Whether the rows must meet a condition first.
    has_filter: bool,
}

impl Grouping {
    pub(super) fn by(keys: [bool; 2]) -> Grouping {
        Grouping { number: "a.k", sets: vec![keys], clause: None, has_filter: false }
    }
}

impl Generator<'_> {
    pub(super) fn project(&mut self, input: &Relation) -> Relation {
        let dice = &mut *self.dice;
        let [k, v, w] = ["a.k", "a.v", "a.w"].map(|own| match dice.one_in(3) {
            true => dice.number(&["a"], 2),
            false => own.to_owned(),
        });
        let (s, filter) = (dice.text(&["a"], 1), dice.clause("WHERE", &["a"], 2));
        let (seq, from) = (input.time.seq(), &input.from);
        let text = format!("SELECT {k} AS k, {v} AS v, {w} AS w, {s} AS s, a.ts{seq} FROM {from} a{filter}");
        self.add(text, input.time)
    }

    pub(super) fn group(&mut self, input: &Relation) -> Relation {
        let grouping = self.grouping();
        let text = self.aggregates(&input.from, &grouping, None);
        self.add(text, Time::Plain)
    }

    pub(super) fn grouping(&mut self) -> Grouping {
        let (all, k, s, none) = ([true, true], [true, false], [false, true], [false, false]);
        let (sets, clause) = match self.dice.below(12) {
            0 => (vec![all, k, none], Some("ROLLUP (a.k, a.s)")),
            1 => (vec![all, k, s, none], Some("CUBE (a.k, a.s)")),
            2 => (vec![k, s], Some("GROUPING SETS ((a.k), (a.s))")),
            _ => (vec![self.dice.pick(&[all, k, k, k, s, none])], None),
        };
        let number = self.dice.pick(&["a.k", "a.k", "a.v", "a.w", "COALESCE(a.v, 0) / 2"]);
        let number = if clause.is_some() { "a.k" } else { number };
        Grouping { number, sets, clause, has_filter: self.dice.one_in(4) }
    }

    /// `window` has the columns of the rows' window, if they are grouped by it. SQLite has no grouping sets,
    /// and a stream has no result for no rows.
    pub(super) fn aggregates(&mut self, from: &str, grouping: &Grouping, window: Option<&str>) -> String {
        let dice = &mut *self.dice;
        let [k, v, w, tested] = [(); 4].map(|()| dice.aggregate("a"));
        // The order of collected values depends on timing; their number and length do not.
        let distinct = dice.pick(&["", "DISTINCT "]);
        let v = match dice.below(10) {
            0 => both(
                format!("CHAR_LENGTH(LISTAGG({distinct}a.s))"),
                or_sqlite(
                    format!("LENGTH(STRING_AGG({distinct}a.s, ','))"),
                    format!("LENGTH(GROUP_CONCAT({distinct}a.s))"),
                ),
            ),
            1 => both("CARDINALITY(ARRAY_AGG(a.v))", "COUNT(*)"),
            2 => both("CARDINALITY(COLLECT(a.v))", "COUNT(DISTINCT a.v)"),
            _ => v,
        };
        let [s, ts] = ["s", "ts"].map(|column| format!("{}(a.{column})", dice.pick(&["MIN", "MAX"])));
        let ts = window.map_or(format!("{ts} AS ts"), str::to_owned);
        let filter = if grouping.has_filter { dice.clause("WHERE", &["a"], 1) } else { String::new() };
        let having = dice.one_in(4).then(|| format!("{tested} {} 1", dice.pick(&[">", "<=", "<>", ">="])));
        let shows_set = grouping.clause.is_some() && dice.one_in(2);
        let (keys, others) = ([grouping.number, "a.s"], [k, s]);
        let select = |shown: [bool; 2], bits: &str, by: Vec<&str>, having: Option<String>| {
            let [k, s] = [0, 1].map(|key| match (shown[key], grouping.clause) {
                (true, _) => keys[key],
                (false, None) => others[key].as_str(),
                (false, Some(_)) => "NULL",
            });
            let w = if shows_set { bits } else { &w };
            let by = window.into_iter().chain(by).collect::<Vec<_>>().join(", ");
            let by = if by.is_empty() { by } else { format!(" GROUP BY {by}") };
            let having = having.map_or(String::new(), |having| format!(" HAVING {having}"));
            format!("SELECT {k} AS k, {v} AS v, {w} AS w, {s} AS s, {ts} FROM {from} a{filter}{by}{having}")
        };
        let by = |set: [bool; 2]| [0, 1].into_iter().filter(|key| set[*key]).map(|key| keys[key]).collect();
        let flink = match grouping.clause {
            Some(clause) => select([true; 2], "GROUPING(a.k, a.s)", vec![clause], having.clone()),
            None => select(grouping.sets[0], "", by(grouping.sets[0]), having.clone()),
        };
        let of_set = |set: &[bool; 2]| {
            let bits = (2 * u8::from(!set[0]) + u8::from(!set[1])).to_string();
            let having = format!("COUNT(*) > 0 AND {}", having.as_deref().unwrap_or("TRUE"));
            select(*set, &bits, by(*set), Some(having))
        };
        both(flink, grouping.sets.iter().map(of_set).collect::<Vec<_>>().join(" UNION ALL "))
    }

    pub(super) fn distinct(&mut self, input: &Relation) -> Relation {
        let text = format!("SELECT DISTINCT {} FROM {} a", self.few_columns(), input.from);
        self.add(text, Time::Plain)
    }

    /// A select list in which rows are often equal.
    fn few_columns(&mut self) -> String {
        let no_time = both("CAST(NULL AS TIMESTAMP(3)) AS ts", "NULL AS ts");
        match self.dice.below(4) {
            0 => "a.k, a.v, a.w, a.s, a.ts".to_owned(),
            1 => format!("a.k, 1 AS v, a.w, 'a' AS s, {no_time}"),
            2 => format!("a.k, 1 AS v, 2 AS w, a.s, {no_time}"),
            _ => format!("a.k, a.k AS v, 2 AS w, 'a' AS s, {no_time}"),
        }
    }

    pub(super) fn top_n(&mut self, input: &Relation) -> Relation {
        let partition = self.dice.pick(&["", "a.k", "a.k", "a.s", "a.k, a.w"]);
        let text = self.ranks(&input.from, partition, &COLUMNS, "");
        self.add(text, Time::Plain)
    }

    /// `ROW_NUMBER` orders by all of these columns, so that only equal rows tie. `more` ends the select list.
    pub(super) fn ranks(&mut self, from: &str, partition: &str, columns: &[&str], more: &str) -> String {
        let function = self.dice.pick(&["ROW_NUMBER", "ROW_NUMBER", "RANK", "DENSE_RANK"]);
        let count = if function == "ROW_NUMBER" { columns.len() } else { 1 + self.dice.below(2) };
        let (order, w) = (self.dice.order(columns, count), self.dice.pick(&["a.w", "a.place"]));
        let bound = self.dice.pick(&["= 1", "<= 1", "<= 2", "<= 3", "< 3", "= 2", "BETWEEN 2 AND 3"]);
        let (partition, filter) = (partition_by(partition), self.dice.clause("AND", &["a"], 6));
        format!(
            "SELECT a.k, a.v, {w} AS w, a.s, a.ts{more} FROM (SELECT a.*, {function}() OVER \
             ({partition}ORDER BY {order}) AS place FROM {from} a) a WHERE a.place {bound}{filter}"
        )
    }

    /// Functions with `OVER` in an order that is not that of time. Where ties count, only equal rows tie.
    pub(super) fn over_values(&mut self, input: &Relation) -> Relation {
        let dice = &mut *self.dice;
        let partition = partition_by(dice.pick(&["", "a.k", "a.k", "a.s", "a.k, a.w"]));
        let frame = dice.pick(&["", "", " ROWS UNBOUNDED PRECEDING", " ROWS 2 PRECEDING"]);
        let order = match (frame, 1 + dice.below(2)) {
            ("", count) => dice.order(&COLUMNS[..4], count),
            _ => dice.order(&COLUMNS, COLUMNS.len()),
        };
        let calls = ["SUM(a.v)", "COUNT(*)", "COUNT(a.s)", "MIN(a.w)", "MAX(a.v) FILTER (WHERE a.w > 0)"];
        let [v, w] =
            [(); 2].map(|()| format!("{} OVER ({partition}ORDER BY {order}{frame})", dice.pick(&calls)));
        let w = match dice.below(4) {
            0 => format!("{}() OVER ({partition}ORDER BY {order})", dice.pick(&["RANK", "DENSE_RANK"])),
            1 => format!("SUM(a.w) OVER ({partition})"),
            2 if !frame.is_empty() => {
                let lag = dice.pick(&["LAG(a.v)", "LAG(a.w, 2, 7)"]);
                return self.add(
                    format!(
                        "SELECT a.k, a.v, {lag} OVER ({partition}ORDER BY {order}) AS w, a.s, a.ts FROM {} a",
                        input.from
                    ),
                    Time::Plain,
                );
            }
            _ => w,
        };
        self.add(format!("SELECT a.k, {v} AS v, {w} AS w, a.s, a.ts FROM {} a", input.from), Time::Plain)
    }

    pub(super) fn limit(&mut self, input: &Relation) -> Relation {
        let (order, count) = (self.dice.order(&COLUMNS, COLUMNS.len()), self.dice.between(1, 6));
        let (from, offset) = (&input.from, self.dice.pick(&["", "", " OFFSET 2"]));
        let text =
            format!("SELECT a.k, a.v, a.w, a.s, a.ts FROM {from} a ORDER BY {order} LIMIT {count}{offset}");
        self.add(text, Time::Plain)
    }

    pub(super) fn union_all(&mut self, one: &Relation, other: &Relation) -> Relation {
        let time = match (one.time, other.time) {
            (Time::Plain, _) | (_, Time::Plain) => Time::Plain,
            _ => match self.tables_of(&[one, other]) {
                Some(tables) => Time::Arriving { tables, has_order: false },
                None => Time::Punctual,
            },
        };
        let select = |from: &str| format!("SELECT a.k, a.v, a.w, a.s, a.ts{} FROM {from} a", time.seq());
        self.add(format!("{} UNION ALL {}", select(&one.from), select(&other.from)), time)
    }

    pub(super) fn set_operation(&mut self, one: &Relation, other: &Relation) -> Relation {
        let (columns, operator) = (self.few_columns(), self.dice.pick(&["UNION", "INTERSECT", "EXCEPT"]));
        let [one, other] = [one, other].map(|input| format!("SELECT {columns} FROM {} a", input.from));
        if operator == "UNION" || self.dice.one_in(2) {
            return self.add(format!("{one} {operator} {other}"), Time::Plain);
        }
        // SQLite has no ALL here. Equal rows become distinct by a number.
        let copies =
            |rows| format!("SELECT *, ROW_NUMBER() OVER (PARTITION BY k, v, w, s, ts) FROM ({rows})");
        let sqlite = format!("SELECT k, v, w, s, ts FROM ({} {operator} {})", copies(&one), copies(&other));
        self.add(both(format!("{one} {operator} ALL {other}"), sqlite), Time::Plain)
    }
}

/// The clause for these columns, if there are any.
pub(super) fn partition_by(columns: &str) -> String {
    if columns.is_empty() { String::new() } else { format!("PARTITION BY {columns} ") }
}
