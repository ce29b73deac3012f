//! Writes the steps that follow event time without windows: `OVER`, deduplication, interval joins and
//! temporal joins. It also says which rows are late: those behind the watermark at their arrival.

use super::joins::{Kind, TIMED_KINDS};
use super::relational::partition_by;
use super::{Generator, Relation, Time};
use crate::dialects::{both, or_sqlite};
use crate::expressions::{interval, shifted};
use crate::tables::CHANGELOG;

/// The longest frame of `OVER`. **Units**: seconds.
pub(super) const RANGE_MAX: i64 = 3;

impl Time {
    /// Of the same rows, if each may come several times.
    pub(super) fn repeated(self) -> Time {
        match self {
            Time::Arriving { tables, .. } => Time::Arriving { tables, has_order: false },
            other => other,
        }
    }

    /// What a select list ends with that passes such rows on.
    pub(super) fn seq(self) -> String {
        if matches!(self, Time::Arriving { .. }) { both("", ", a.seq") } else { String::new() }
    }
}

/// The first time that the watermark of these tables had not passed at an arrival, for the batch engines.
pub(super) fn mark(seq: &str, tables: u8) -> String {
    let sqlite = format!("(SELECT MIN(m.mark) FROM marks m WHERE m.seq = {seq} AND (1 << m.tab) & {tables})");
    or_sqlite(format!("mark({seq}, {tables})"), sqlite)
}

/// In SQLite, the rows with a number `run` that grows in a partition after each gap of more than `gap_ms`.
pub(super) fn runs(from: &str, partition: &str, gap_ms: i64) -> String {
    let over = format!("OVER ({}ORDER BY a.ts)", partition_by(partition));
    let begins = format!("CASE WHEN a.ts - LAG(a.ts) {over} > {gap_ms} THEN 1 ELSE 0 END");
    let begins = format!("SELECT a.*, {begins} AS begins FROM {from} a");
    format!("(SELECT a.*, SUM(a.begins) {over} AS run FROM ({begins}) a)")
}

/// The rows, each with its own `id`: DataFusion has correlated values only by equal columns. Ids must be
/// the same wherever the text is read; `more` ends their order.
fn with_ids(from: &str, more: &str) -> String {
    format!("(SELECT a.*, ROW_NUMBER() OVER (ORDER BY k, v, w, s, ts{more}) AS id FROM {from} a)")
}

impl Generator<'_> {
    /// The tables whose watermarks decide which rows of an operator's inputs are late; `None` if none is.
    /// How far an operator holds watermarks back is its own matter, so its results meet no rows that may be.
    pub(super) fn tables_of(&mut self, inputs: &[&Relation]) -> Option<u8> {
        let of = |input: &&Relation| match input.time {
            Time::Arriving { tables, .. } => Some(tables),
            _ => None,
        };
        let all = inputs.iter().try_fold(0, |all, input| Some(all | of(input)?));
        self.query.needs.is_punctual |= all.is_none() && inputs.iter().any(|input| of(input).is_some());
        all
    }

    /// The inputs of one operator. SQLite reads them without their late rows.
    pub(super) fn on_time<const N: usize>(&mut self, inputs: [&Relation; N]) -> [String; N] {
        let tables = self.tables_of(&inputs);
        inputs.map(|Relation { name, from, .. }| match tables {
            Some(tables) => {
                both(from, format!("(SELECT * FROM {name} x WHERE x.ts >= {})", mark("x.seq", tables)))
            }
            None => from.clone(),
        })
    }

    /// Whether a step may count on the order of arrival among rows of the same time.
    fn relies_on_order(&mut self, input: &Relation) -> bool {
        let relies = matches!(input.time, Time::Arriving { has_order: true, .. }) && !self.dice.one_in(3);
        self.query.needs.is_unsplit |= relies;
        relies
    }

    /// The rows that an operator takes. In SQLite `run` counts how often it has forgotten their partition.
    fn remembered(&mut self, input: &Relation, partition: &str) -> String {
        let [from] = self.on_time([input]);
        both(&from, runs(&from, partition, self.query.ttl.map_or(i64::MAX, |seconds| seconds * 1000)))
    }

    /// SQLite computes each frame anew by a subquery, in which `o` is the current row.
    pub(super) fn over(&mut self, input: &Relation) -> Relation {
        let (partition, has_order) =
            (self.dice.pick(&["a.k", "a.k", "a.s", ""]), self.relies_on_order(input));
        let from = self.remembered(input, partition);
        let over = format!("{}ORDER BY a.ts", partition_by(partition));
        let same = if partition.is_empty() {
            "TRUE".to_owned()
        } else {
            format!("({partition} IS NOT DISTINCT FROM o{})", &partition[1..])
        };
        let of_frame = |call: &str, frame: &str| {
            let pairs = format!("numbered o JOIN numbered a ON {same} AND a.run = o.run AND {frame}");
            format!("(SELECT {call} FROM {pairs} WHERE o.id = r.id)")
        };
        let [v, other] = [(); 2].map(|()| {
            let (call, (flink, sqlite)) = (self.dice.aggregate("a"), self.frame(has_order));
            both(format!("{call} OVER ({over}{flink})"), of_frame(&call, &sqlite))
        });
        // The sum keeps a filter above from making a Top-N of a rank.
        let rank = |name: &str, count: &str, frame: &str| {
            both(format!("{name}() OVER ({over}) + 0"), of_frame(count, frame))
        };
        let w = match self.dice.below(9) {
            8 => {
                let (flink, sqlite) = self.frame(has_order);
                let length = of_frame("LENGTH(STRING_AGG(a.s, '--'))", &sqlite);
                both(format!("CHAR_LENGTH(LISTAGG(a.s, '--') OVER ({over}{flink}))"), length)
            }
            0 => rank("RANK", "COUNT(*) + 1", "a.ts < o.ts"),
            1 => rank("DENSE_RANK", "COUNT(DISTINCT a.ts)", "a.ts <= o.ts"),
            2 if has_order => rank("ROW_NUMBER", "COUNT(*)", "a.n <= o.n"),
            3 if has_order => both(format!("LAG(a.v) OVER ({over})"), of_frame("MAX(a.v)", "a.n = o.n - 1")),
            4 if has_order => {
                let [count, value] = ["COUNT(*)", "MAX(a.v)"].map(|call| of_frame(call, "a.n = o.n - 2"));
                let value = format!("CASE WHEN {count} > 0 THEN {value} ELSE r.w END");
                both(format!("LAG(a.v, 2, a.w) OVER ({over})"), value)
            }
            _ => other,
        };
        let seq = if has_order { ", a.seq" } else { "" };
        let numbered = format!(
            "WITH numbered AS (SELECT a.*, ROW_NUMBER() OVER ({over}{seq}) AS n FROM {} a) ",
            with_ids(&from, seq)
        );
        let (with, from) = (both("", numbered), both(format!("{from} a"), "numbered r"));
        // If nobody read its results, there would be no operator that finds rows late.
        let is_read = "WHERE a.v IS NULL OR a.v > -1000000";
        let text =
            format!("{with}SELECT * FROM (SELECT k, {v} AS v, {w} AS w, s, ts FROM {from}) a {is_read}");
        self.add(text, Time::Punctual)
    }

    /// A frame as Flink says it, and as a condition on its rows.
    fn frame(&mut self, has_order: bool) -> (String, String) {
        let between = |unit: &str, start: &str| format!(" {unit} BETWEEN {start} PRECEDING AND CURRENT ROW");
        let (length, count) = (interval(self.dice.between(1, RANGE_MAX)), self.dice.between(0, 3));
        let before = |unit: &str, start: &str, end: &str| {
            format!(" {unit} BETWEEN {start} PRECEDING AND {end} PRECEDING")
        };
        let second = interval(1);
        match self.dice.below(if has_order { 8 } else { 4 }) {
            0 => (String::new(), "a.ts <= o.ts".to_owned()),
            1 if count < 2 => (before("RANGE", "UNBOUNDED", &second), format!("a.ts <= o.ts - {second}")),
            1 => (between("RANGE", "UNBOUNDED"), "a.ts <= o.ts".to_owned()),
            2 => (
                before("RANGE", &length, &second),
                format!("a.ts BETWEEN o.ts - {length} AND o.ts - {second}"),
            ),
            3 => (between("RANGE", &length), format!("a.ts BETWEEN o.ts - {length} AND o.ts")),
            4 if count < 2 => (before("ROWS", "UNBOUNDED", "1"), "a.n < o.n".to_owned()),
            4 => (between("ROWS", "UNBOUNDED"), "a.n <= o.n".to_owned()),
            5 if count > 0 => {
                (before("ROWS", &count.to_string(), "1"), format!("a.n BETWEEN o.n - {count} AND o.n - 1"))
            }
            _ => (between("ROWS", &count.to_string()), format!("a.n BETWEEN o.n - {count} AND o.n")),
        }
    }

    pub(super) fn keep_first(&mut self, input: &Relation) -> Relation {
        let (partition, has_order) =
            (self.dice.pick(&["a.k", "a.k, a.s", "a.s"]), self.relies_on_order(input));
        let from = self.remembered(input, partition);
        let text = deduplicated(&from, &format!("{partition}{}", both("", ", a.run")), "ASC", has_order);
        self.add(text, Time::Punctual)
    }

    /// No row is late here.
    pub(super) fn keep_last(&mut self, input: &Relation) -> Relation {
        let (partition, has_order) =
            (self.dice.pick(&["a.k", "a.k, a.s", "a.s", ""]), self.relies_on_order(input));
        self.add(deduplicated(&input.from, partition, "DESC", has_order), Time::Plain)
    }

    /// Windows over rows that update. No change is late, since it has the time of the row that causes it.
    pub(super) fn timed_step_over_changes(&mut self) -> Relation {
        (self.query.needs.is_punctual, self.query.needs.is_unsplit) = (true, true);
        let table = self.dice.below(2);
        let table = self.table(table);
        let rows = self.add(deduplicated(&table.from, "a.s, a.ts", "DESC", true), Time::Plain);
        self.windows_of_changes(&rows)
    }

    pub(super) fn interval_join(&mut self, left: &Relation, right: &Relation) -> Relation {
        let kind = self.dice.pick(&TIMED_KINDS);
        let text = self.within_interval(left, right, kind);
        self.add(text, Time::Punctual)
    }

    pub(super) fn within_interval(&mut self, left: &Relation, right: &Relation, kind: Kind) -> String {
        let lower = self.dice.between(-4, 1);
        let upper = lower + self.dice.between(0, 5);
        let (from, to) = (shifted("a.ts", lower), shifted("a.ts", upper));
        let bounds = match self.dice.below(5) {
            4 => format!(
                " AND b.ts BETWEEN {} AND {to}",
                both(format!("TIMESTAMPADD(SECOND, {lower}, a.ts)"), &from)
            ),
            0 => format!(" AND b.ts > {from} AND b.ts <= {to}"),
            1 => format!(" AND {} >= a.ts AND b.ts < {to}", shifted("b.ts", -lower)),
            _ => format!(" AND b.ts BETWEEN {from} AND {to}"),
        };
        // What a late preserved row matches depends on the state. The operator's tests model that.
        self.query.needs.is_punctual |= matches!(kind, Kind::Left | Kind::Right | Kind::Full);
        let [left, right] = self.on_time([left, right]);
        self.join([&left, &right], kind, &bounds, &["ts"])
    }

    /// The versions are the changelog, or the newest rows of a table that appends.
    pub(super) fn temporal_join(&mut self, left: &Relation) -> Relation {
        let table = self.dice.pick(&[0, 1, CHANGELOG, CHANGELOG]);
        let mut rows =
            Relation { time: Time::Arriving { tables: 1 << table, has_order: true }, ..self.table(table) };
        let (name, is_there) = if table == CHANGELOG {
            (std::mem::replace(&mut rows.name, "versions".to_owned()), "NOT b.is_deleted")
        } else {
            self.query.needs.is_unsplit = true;
            rows = if self.dice.one_in(3) { self.project(&rows) } else { rows };
            let newest = self.add(deduplicated(&rows.from, "a.k", "DESC", true), Time::Plain);
            (self.declared(&newest), "TRUE")
        };
        // A late version counts for the rows that have not left yet.
        let is_known = self.tables_of(&[left, &rows]).map_or("TRUE".to_owned(), |tables| {
            format!("(x.seq < a.seq OR a.ts >= {})", mark("x.seq", tables))
        });
        let ([from, _], versions, key) =
            (self.on_time([left, &rows]), &rows.name, self.dice.pick(&["a.k", "a.v"]));
        let candidates = format!(
            "SELECT a.*, x.seq AS valid, \
             ROW_NUMBER() OVER (PARTITION BY a.id ORDER BY x.ts DESC, x.seq DESC) AS place \
             FROM {} a LEFT JOIN {versions} x ON x.k = {key} AND x.ts <= a.ts AND {is_known}",
            with_ids(&from, "")
        );
        let from = both(&from, format!("(SELECT * FROM ({candidates}) a WHERE a.place = 1)"));
        let right = both(
            format!("{name} FOR SYSTEM_TIME AS OF a.ts AS b ON {key} = b.k"),
            format!("{versions} b ON b.seq = a.valid AND {is_there}"),
        );
        let (columns, word) = (self.joined_columns(), self.dice.pick(&["JOIN", "LEFT JOIN"]));
        let (more, filter) =
            (self.dice.clause("AND", &["a", "b"], 3), self.dice.clause("WHERE", &["a", "b"], 5));
        self.add(format!("SELECT {columns}, a.ts FROM {from} a {word} {right}{more}{filter}"), Time::Punctual)
    }
}

/// The first row of each partition. Without an order of arrival only what all rows that tie have is shown.
fn deduplicated(from: &str, partition: &str, direction: &str, has_order: bool) -> String {
    let shown = |(column, other): (&str, &str)| match has_order || partition.contains(&format!("a.{column}"))
    {
        true => format!("a.{column}"),
        false => format!("{other} AS {column}"),
    };
    let columns = [("k", "0"), ("v", "1"), ("w", "2"), ("s", "'a'")].map(shown).join(", ");
    let ties = if has_order { both("", format!(", a.seq {direction}")) } else { String::new() };
    let place = format!("ROW_NUMBER() OVER ({}ORDER BY a.ts {direction}{ties})", partition_by(partition));
    format!("SELECT {columns}, a.ts FROM (SELECT a.*, {place} AS place FROM {from} a) a WHERE a.place = 1")
}
