//! Writes joins without time, and subqueries. Joins by time add their conditions to these.

use super::{Generator, Relation, Time};
use crate::dialects::{both, or_sqlite};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Inner,
    Left,
    Right,
    Semi,
    Anti,
    Full,
}

/// The kinds of joins by time whose results still have a time attribute.
pub(super) const TIMED_KINDS: [Kind; 6] =
    [Kind::Inner, Kind::Inner, Kind::Left, Kind::Right, Kind::Semi, Kind::Anti];

impl Generator<'_> {
    pub(super) fn regular_join(&mut self, left: &Relation, right: &Relation) -> Relation {
        let kind = self.dice.pick(&[Kind::Inner, Kind::Inner, Kind::Left, Kind::Right, Kind::Full]);
        let (side, not) = (self.dice.pick(&["a", "b"]), self.dice.pick(&["", "NOT "]));
        let more = match self.dice.one_in(6) {
            true => {
                format!(" AND {side}.v {not}IN (SELECT d.w FROM {} d WHERE d.k = {side}.k)", self.any(0).from)
            }
            false => String::new(),
        };
        let text = self.join([&left.from, &right.from], kind, &more, &["ts"]);
        self.add(text, Time::Plain)
    }

    /// Three relations in one `FROM`, or two with `USING`.
    pub(super) fn chain_of_joins(&mut self, left: &Relation, right: &Relation) -> Relation {
        let [one, other] =
            [(); 2].map(|()| self.dice.pick(&["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]));
        let (first, third) = (format!("{} a {one} {} b", left.from, right.from), self.any(0).from);
        let text = if self.dice.one_in(3) {
            let filter = self.dice.clause("WHERE", &["a", "b"], 2);
            format!("SELECT k, a.v, b.v AS w, b.s, a.ts FROM {first} USING (k){filter}")
        } else {
            let (on, key) = (self.partners(), self.dice.pick(&["a.k", "b.k", "b.w"]));
            let [more, filter] = ["AND", "WHERE"].map(|word| self.dice.clause(word, &["a", "b", "d"], 2));
            let from = format!("{first} ON {on} {other} {third} d ON d.k = {key}{more}{filter}");
            format!("SELECT a.k, b.v, d.v AS w, d.s, a.ts FROM {from}")
        };
        self.add(text, Time::Plain)
    }

    pub(super) fn unnest(&mut self, input: &Relation) -> Relation {
        let (items, from) = (["a.v".to_owned(), self.dice.number(&["a"], 1)], &input.from);
        let rows = both(
            format!("{from} a CROSS JOIN UNNEST(ARRAY[{}]) AS u (item)", items.join(", ")),
            format!(
                "({}) a",
                items.map(|item| format!("SELECT a.*, {item} AS item FROM {from} a")).join(" UNION ALL ")
            ),
        );
        let (item, seq, filter) =
            (both("u.item", "a.item"), input.time.seq(), self.dice.clause("WHERE", &["a"], 3));
        let text = format!("SELECT a.k, {item} AS v, a.w, a.s, a.ts{seq} FROM {rows}{filter}");
        self.add(text, input.time.repeated())
    }

    /// What two rows must have in common.
    pub(super) fn partners(&mut self) -> String {
        let key = match self.dice.below(16) {
            0 => "a.v < b.v",
            1 => "a.k IS NOT DISTINCT FROM b.k",
            2 => "a.k = b.v",
            3 => "b.s = a.s",
            4 => "a.k = b.k AND a.s = b.s",
            5 => "a.k + 1 = b.w",
            6 => "a.k = b.k AND a.w IS NOT DISTINCT FROM b.w",
            7 => "a.k = b.k AND a.k = b.w",
            8 => "(a.k = b.k OR (b.k IS NULL AND a.k IS NULL))",
            9 => "(a.k = b.k AND a.v > b.v OR a.s = b.s AND b.k = a.k)",
            _ => "a.k = b.k",
        };
        // DataFusion would read all that follows as the right side of IS NOT DISTINCT FROM.
        format!("{}{}", both(key, format!("({key})")), self.dice.clause("AND", &["a", "b"], 3))
    }

    /// The four columns before `ts`, from both sides.
    pub(super) fn joined_columns(&mut self) -> String {
        let k = self.dice.pick(&["a.k", "a.k", "b.k", "COALESCE(a.k, b.k)"]);
        let (v, w) = (self.dice.pick(&["a.v", "a.v", "a.v + b.w"]), self.dice.pick(&["b.v", "b.w"]));
        format!("{k} AS k, {v} AS v, {w} AS w, {}.s", self.dice.pick(&["a", "b"]))
    }

    /// `more` ends the condition. The columns `times` come from a side that the results always have.
    pub(super) fn join(
        &mut self,
        [left, right]: [&str; 2],
        kind: Kind,
        more: &str,
        times: &[&str],
    ) -> String {
        let on = format!("{}{more}", self.partners());
        let side = match kind {
            Kind::Inner | Kind::Full => self.dice.pick(&["a", "b"]),
            Kind::Right => "b",
            Kind::Left | Kind::Semi | Kind::Anti => "a",
        };
        let times = times.iter().map(|column| format!("{side}.{column}")).collect::<Vec<_>>().join(", ");
        let (columns, filter) = (self.joined_columns(), self.dice.clause("WHERE", &["a", "b"], 5));
        let word = match kind {
            Kind::Semi | Kind::Anti => {
                let not = if kind == Kind::Anti { "NOT " } else { "" };
                let exists = format!("{not}EXISTS (SELECT 1 FROM {right} b WHERE {on})");
                return format!("SELECT a.k, a.v, a.w, a.s, {times} FROM {left} a WHERE {exists}");
            }
            Kind::Inner if self.dice.one_in(3) => {
                return format!("SELECT {columns}, {times} FROM {left} a, {right} b WHERE {on}");
            }
            Kind::Inner => "JOIN",
            Kind::Left => "LEFT JOIN",
            Kind::Right => "RIGHT JOIN",
            Kind::Full => "FULL JOIN",
        };
        format!("SELECT {columns}, {times} FROM {left} a {word} {right} b ON {on}{filter}")
    }

    pub(super) fn subquery(&mut self, outer: &Relation, inner: &Relation) -> Relation {
        let (not, column) = (self.dice.pick(&["", "NOT "]), self.dice.pick(&["k", "v", "s"]));
        let is_whole = self.dice.one_in(2);
        let on = match self.dice.below(3) {
            0 => self.dice.clause("WHERE", &["b"], 2),
            _ => format!(" WHERE {}", self.partners()),
        };
        let rest = format!("FROM {} b{on}", inner.from);
        let question = match self.dice.below(8) {
            5 | 6 => self.quantified(column, &rest),
            7 => format!("{not}EXISTS (SELECT b.s {rest} GROUP BY b.s HAVING COUNT(*) > a.v)"),
            0 | 1 => format!("{not}EXISTS (SELECT * {rest})"),
            2 if is_whole => format!("(a.k, a.s) {not}IN (SELECT b.k, b.s {rest})"),
            _ => format!("a.{column} {not}IN (SELECT b.{column} {rest})"),
        };
        let value = match self.dice.below(6) {
            0 => {
                format!("(SELECT b.v {rest} ORDER BY b.v DESC LIMIT 1{})", self.dice.pick(&["", " OFFSET 1"]))
            }
            1 => format!("(SELECT DISTINCT 1 {rest})"),
            _ => format!("(SELECT {} {rest})", self.dice.aggregate("b")),
        };
        let (w, filter) = match self.dice.below(5) {
            4 => return self.lateral(outer, inner),
            _ if is_whole => ("a.w".to_owned(), format!(" WHERE {question}")),
            0 => ("a.w".to_owned(), format!(" WHERE a.v > 2 OR {question}")),
            1 => (format!("CASE WHEN {question} THEN 1 WHEN NOT ({question}) THEN 0 END"), String::new()),
            2 => ("a.w".to_owned(), format!(" WHERE a.v <= {value}")),
            _ => (value, String::new()),
        };
        self.add(format!("SELECT a.k, a.v, {w} AS w, a.s, a.ts FROM {} a{filter}", outer.from), Time::Plain)
    }

    /// SQLite has neither `ANY` nor `ALL`. A comparison that is `decisive` decides, else an unknown one.
    fn quantified(&mut self, column: &str, rest: &str) -> String {
        let (word, decisive) = self.dice.pick(&[("ANY", "TRUE"), ("SOME", "TRUE"), ("ALL", "FALSE")]);
        let test = format!("a.{column} {}", self.dice.pick(&["=", "<>", "<", "<=", ">", ">="]));
        let gives = |result| {
            format!("EXISTS (SELECT 1 FROM (SELECT b.{column} AS x {rest}) WHERE ({test} x) IS {result})")
        };
        let (decides, is_unknown) = (gives(decisive), gives("NULL"));
        or_sqlite(
            format!("({test} {word} (SELECT b.{column} {rest}))"),
            format!(
                "(CASE WHEN {decides} THEN {decisive} WHEN {is_unknown} THEN NULL ELSE NOT {decisive} END)"
            ),
        )
    }

    /// Each row with its best partners, or with aggregates over them. SQLite has no `LATERAL`.
    fn lateral(&mut self, outer: &Relation, inner: &Relation) -> Relation {
        let (on, [left, right]) = (self.partners(), [&outer.from, &inner.from]);
        let (word, rest) = (self.dice.pick(&["JOIN", "LEFT JOIN"]), format!("FROM {right} b WHERE {on}"));
        let (flink, sqlite) = if self.dice.one_in(2) {
            let call = self.dice.aggregate("b");
            (format!("{call} AS value {rest}"), format!("json_array((SELECT {call} {rest}))"))
        } else {
            let rows =
                format!("{}b.v AS value {rest} ORDER BY b.v LIMIT 2", self.dice.pick(&["", "DISTINCT "]));
            (rows.clone(), format!("(SELECT json_group_array(value) FROM (SELECT {rows}))"))
        };
        let rows = or_sqlite(format!("LATERAL (SELECT {flink})"), format!("json_each({sqlite})"));
        let text = format!("SELECT a.k, a.v, u.value AS w, a.s, a.ts FROM {left} a {word} {rows} u ON TRUE");
        self.add(text, Time::Plain)
    }
}
