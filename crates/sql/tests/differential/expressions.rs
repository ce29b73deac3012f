//! Random expressions over the columns of some relations, which are given by their aliases. The generator of
//! queries calls it. No expression can fail, and numbers stay small.

use crate::dialects::both;
use crate::dice::Dice;

/// A time, moved by some seconds. SQLite has times as milliseconds.
pub fn shifted(time: &str, seconds: i64) -> String {
    let (sign, length) = (if seconds < 0 { '-' } else { '+' }, seconds.abs());
    if seconds == 0 { time.to_owned() } else { format!("{time} {sign} {}", interval(length)) }
}

pub fn interval(seconds: i64) -> String {
    both(format!("INTERVAL '{seconds}' SECOND"), (seconds * 1000).to_string())
}

impl Dice {
    pub fn number(&mut self, of: &[&str], depth: u32) -> String {
        let Some(depth) = depth.checked_sub(1) else {
            return match self.below(24) {
                0 => "CAST(NULL AS INT)".to_owned(),
                1..=3 => self.between(0, 3).to_string(),
                _ => format!("{}.{}", self.pick(of), self.pick(&["k", "v", "v", "w"])),
            };
        };
        let (one, other) = (self.number(of, depth), self.number(of, 0));
        match self.below(13) {
            0 => format!("({one} + {other})"),
            1 => format!("({one} - {other})"),
            2 => format!("({one} {} 2)", self.pick(&["*", "/"])),
            3 => both(format!("MOD({one}, 3)"), format!("({one} % 3)")),
            4 => format!("ABS({one})"),
            5 => format!("COALESCE({one}, {other})"),
            6 => format!("NULLIF({one}, {other})"),
            7 => format!("CASE WHEN {} THEN {one} ELSE {other} END", self.condition(of, depth)),
            8 => format!("CASE {other} WHEN 1 THEN {one} WHEN 2 THEN 0 END"),
            9 => format!("{}({})", both("CHAR_LENGTH", "LENGTH"), self.text(of, depth)),
            _ => one,
        }
    }

    pub fn text(&mut self, of: &[&str], depth: u32) -> String {
        let Some(depth) = depth.checked_sub(1) else {
            return if self.one_in(8) { "'b'".to_owned() } else { format!("{}.s", self.pick(of)) };
        };
        let (one, other) = (self.text(of, depth), self.text(of, 0));
        match self.below(7) {
            0 => format!("({one} || {other})"),
            1 => format!("COALESCE({one}, 'a')"),
            2 => format!("CASE WHEN {} THEN {one} ELSE {other} END", self.condition(of, depth)),
            3 => format!("CAST({} AS {})", self.number(of, depth), both("STRING", "TEXT")),
            _ => one,
        }
    }

    /// True, false or unknown.
    pub fn condition(&mut self, of: &[&str], depth: u32) -> String {
        let Some(depth) = depth.checked_sub(1) else { return self.comparison(of) };
        let one = self.condition(of, depth);
        match self.below(9) {
            0 => format!("({one} AND {})", self.condition(of, depth)),
            1..=3 => format!("({one} OR {})", self.condition(of, depth)),
            4 => format!("(NOT {one})"),
            5 => format!("({one} IS {})", self.pick(&["TRUE", "NOT TRUE", "FALSE", "NOT FALSE", "NULL"])),
            _ => one,
        }
    }

    fn comparison(&mut self, of: &[&str]) -> String {
        let depth = u32::from(self.one_in(4));
        let (one, other, not) = (self.number(of, depth), self.number(of, 0), self.pick(&["", "NOT "]));
        let operator = self.pick(&["=", "<>", "<>", "<", "<=", "<=", ">", ">=", ">="]);
        match self.below(12) {
            0 => format!("({one} IS {not}NULL)"),
            1 => format!("({one} IS {not}DISTINCT FROM {other})"),
            2 => format!("({one} {not}BETWEEN 0 AND {other})"),
            3 => format!("({one} {not}IN (0, 2, {other}))"),
            4 => format!("({} {not}LIKE 'a%')", self.text(of, depth)),
            5 => format!("({} {operator} {})", self.text(of, depth), self.text(of, 0)),
            6 | 7 => format!("({one} {operator} {})", self.between(0, 2)),
            _ => format!("({one} {operator} {other})"),
        }
    }

    /// Once in so many times a condition after this word, and else nothing.
    pub fn clause(&mut self, word: &str, of: &[&str], one_in: usize) -> String {
        if self.one_in(one_in) { format!(" {word} {}", self.condition(of, 1)) } else { String::new() }
    }

    /// A call of an aggregate that gives a number.
    pub fn aggregate(&mut self, of: &str) -> String {
        let depth = u32::from(self.one_in(4));
        let (value, distinct) = (self.number(&[of], depth), self.pick(&["", "", "DISTINCT "]));
        let filter = match self.one_in(4) {
            true => format!(" FILTER (WHERE {})", self.condition(&[of], 1)),
            false => String::new(),
        };
        let call = |function: &str| format!("{function}({distinct}{value}){filter}");
        match self.below(9) {
            0 | 1 => format!("COUNT(*){filter}"),
            2 => call("COUNT"),
            3 => format!("COUNT({distinct}{of}.s){filter}"),
            4 | 5 => call("SUM"),
            6 => both(call("AVG"), format!("({} / {})", call("SUM"), call("COUNT"))),
            _ => format!("{}({value}){filter}", self.pick(&["MIN", "MAX"])),
        }
    }

    /// So many of these columns of `a`, as a list for `ORDER BY`.
    pub fn order(&mut self, columns: &[&str], count: usize) -> String {
        let mut columns = columns.to_vec();
        self.shuffle(&mut columns);
        let ordering = |column: &&str| {
            let nulls = self.pick(&["", "", " NULLS FIRST", " NULLS LAST"]);
            format!("a.{column}{}{nulls}", self.pick(&["", " ASC", " DESC", " DESC"]))
        };
        columns[..count].iter().map(ordering).collect::<Vec<_>>().join(", ")
    }
}
