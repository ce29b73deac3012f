//! What a statement that is logged as text does to the table. *Pure*.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use crate::definition::{Alteration, Edit, Slot};
use crate::inspect::TableName;

/// The first group is a token. The rest is skipped: comments, texts, and what opens a comment that runs.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let skipped = r"/\*![0-9]*|/\*.*?\*/|\*/|(?:#|--[ \t])[^\n]*|--\r?\n|'(?:[^'\\]|\\.)*'";
    let token = r#"`(?:[^`]|``)*`|"(?:[^"\\]|\\.)*"|(?:[0-9A-Za-z_$]|[^\x00-\x7f])+|[!-~]"#;
    Regex::new(&format!("(?s){skipped}|({token})")).expect("the pattern is valid")
});

const REPLACED: &str = "was renamed or replaced";
/// After `ADD` or `DROP`, these reserved words begin something else than a column.
const NO_COLUMNS: &[&str] = &[
    "CHECK",
    "CONSTRAINT",
    "FOREIGN",
    "FULLTEXT",
    "INDEX",
    "KEY",
    "PARTITION",
    "PRIMARY",
    "SPATIAL",
    "UNIQUE",
];

/// From the least to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    None,
    /// The definition may be another. The rows stay, but for what its [`alteration`] does to columns.
    Migrates,
    /// Likewise, but only a scan tells whether the rows have stayed. With what has happened to the table.
    Converts(&'static str),
    /// Rows are gone.
    Truncates,
    /// Rows may be others. With what has happened to the table.
    Rewrites(&'static str),
}

/// What a foreign key does to its rows when their parent changes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Rule {
    Restrict,
    Cascade,
    SetNull,
}

#[derive(PartialEq, Debug)]
pub struct ForeignKey {
    pub columns: Vec<String>,
    pub parent: TableName,
    pub referenced: Vec<String>,
    pub on_delete: Rule,
    pub on_update: Rule,
}

struct Statement<'a> {
    /// In upper case, with their quotes.
    words: Vec<&'a str>,
    /// The same tokens as written, without quotes.
    names: Vec<String>,
    database: &'a str,
    table: &'a TableName,
}

fn parsed<T>(sql: &str, database: &str, table: &TableName, read: impl FnOnce(&Statement<'_>) -> T) -> T {
    let tokens: Vec<&str> =
        TOKEN.captures_iter(sql).filter_map(|found| Some(found.get(1)?.as_str())).collect();
    let upper: Vec<String> = tokens.iter().map(|token| token.to_ascii_uppercase()).collect();
    let names = tokens.iter().map(|token| token.trim_matches(['`', '"']).replace("``", "`")).collect();
    let words = upper.iter().map(String::as_str).collect();
    read(&Statement { words, names, database, table })
}

/// `database` is the default of the statement's session.
pub fn effect(sql: &str, database: &str, table: &TableName) -> Effect {
    parsed(sql, database, table, |statement| statement.effect())
}

/// What a statement does to the columns; `None` if it leaves the table's definition alone.
pub fn alteration(sql: &str, database: &str, table: &TableName) -> Option<Alteration> {
    parsed(sql, database, table, |statement| statement.alteration())
}

/// Whether a table may be there after the statement whose name passes the test.
pub fn may_create(sql: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
    parsed(sql, "", &TableName::default(), |statement| {
        matches!(statement.words[..], ["CREATE" | "RENAME" | "ALTER", "TABLE" | "TABLES", ..])
            && statement.names.iter().any(|name| is_wanted(name))
    })
}

/// The name that the table has after the statement, if that gives it another.
pub fn new_name(sql: &str, database: &str, table: &TableName) -> Option<TableName> {
    let renames = parsed(sql, database, table, |statement| statement.renames());
    let follow = |name: TableName, [old, new]: [TableName; 2]| {
        if name.is(&old.database, &old.table) { new } else { name }
    };
    let name = renames.into_iter().fold(table.clone(), follow);
    (!table.is(&name.database, &name.table)).then_some(name)
}

/// Those in the answer to `SHOW CREATE TABLE`.
pub fn foreign_keys(sql: &str, table: &TableName) -> Vec<ForeignKey> {
    parsed(sql, &table.database, table, |statement| {
        let starts =
            (0..statement.words.len()).filter(|at| statement.words[*at..].starts_with(&["FOREIGN", "KEY"]));
        starts.filter_map(|at| statement.foreign_key(at + 2)).collect()
    })
}

impl Statement<'_> {
    /// The name of any table that begins here, and where it ends.
    fn name_at(&self, at: usize) -> Option<(TableName, usize)> {
        let (database, table, end) = match self.names.get(at..)? {
            [database, dot, table, ..] if dot == "." => (database.as_str(), table, at + 3),
            [table, ..] => (self.database, table, at + 1),
            [] => return None,
        };
        Some((TableName { database: database.to_owned(), table: table.clone(), ..*self.table }, end))
    }

    /// The old and the new names of tables, in the order in which the server changes them.
    fn renames(&self) -> Vec<[TableName; 2]> {
        match self.words[..] {
            ["RENAME", "TABLE" | "TABLES", ..] => {
                let pair = |item: Range<usize>| {
                    let (old, end) = self.name_at(item.start)?;
                    Some([old, self.name_at(end + 1)?.0])
                };
                self.items(2..self.words.len()).into_iter().filter_map(pair).collect()
            }
            ["ALTER", "TABLE", ..] => {
                let Some((old, end)) = self.name_at(2) else { return Vec::new() };
                let target = |at: usize| match self.words[at..] {
                    ["RENAME", "INDEX" | "KEY" | "COLUMN", ..] => None,
                    ["RENAME", "TO" | "AS" | "=", ..] => self.name_at(at + 2),
                    ["RENAME", ..] => self.name_at(at + 1),
                    _ => None,
                };
                Vec::from_iter((end..self.words.len()).rev().find_map(target).map(|(new, _)| [old, new]))
            }
            _ => Vec::new(),
        }
    }

    /// If the name of the table begins here, where it ends.
    fn table_at(&self, at: usize) -> Option<usize> {
        match &self.names[at..] {
            _ if self.words[at - 1] == "." => None,
            [database, dot, name, ..] if dot == "." => self.table.is(database, name).then_some(at + 3),
            [name, ..] => self.table.is(self.database, name).then_some(at + 1),
            [] => None,
        }
    }

    fn effect(&self) -> Effect {
        let places: Vec<usize> = (1..self.words.len()).filter(|at| self.table_at(*at).is_some()).collect();
        match self.words[..] {
            ["DROP", "DATABASE" | "SCHEMA", ..]
                if self.names[2..].iter().any(|name| self.table.is(name, &self.table.table)) =>
            {
                Effect::Rewrites("was dropped")
            }
            // A view, a trigger or a function can lead from any other table to this one.
            ["INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "LOAD" | "WITH" | "SELECT", ..]
                if !self.is_housekeeping() =>
            {
                Effect::Rewrites("may have been written by a session without binlog_format = ROW")
            }
            _ if places.is_empty() => Effect::None,
            ["TRUNCATE", ..] => Effect::Truncates,
            ["DROP", "TABLE" | "TABLES", ..] => Effect::Rewrites("was dropped"),
            ["DROP", "INDEX", ..] => Effect::Migrates,
            ["RENAME", "TABLE" | "TABLES", ..] if places.iter().any(|at| self.is_swap(*at)) => {
                Effect::Converts("was swapped for a copy")
            }
            ["RENAME", "TABLE" | "TABLES", ..] => Effect::Rewrites(REPLACED),
            ["ALTER", "TABLE", ..] if self.words.windows(2).any(|two| two == ["EXCHANGE", "PARTITION"]) => {
                Effect::Rewrites("has exchanged a partition")
            }
            ["ALTER", "TABLE", ..] => self.table_at(2).map_or(Effect::None, |end| {
                (end..self.words.len()).filter_map(|at| self.clause(at)).max().unwrap_or(Effect::Migrates)
            }),
            _ => Effect::None,
        }
    }

    /// Hosted servers and pt-table-checksum log the writes of their own tables as statements.
    fn is_housekeeping(&self) -> bool {
        let at = if self.words[0] == "UPDATE" { 1 } else { 2 };
        let (database, rest) = match self.words.get(at..) {
            Some([_, ".", _, rest @ ..]) => (self.names[at].as_str(), rest),
            Some([_, rest @ ..]) => (self.database, rest),
            _ => return false,
        };
        let has_one_target = matches!(
            (&self.words[..at], rest),
            (["INSERT" | "REPLACE", "INTO"], _)
                | (["DELETE", "FROM"], [] | ["WHERE", ..])
                | (["UPDATE"], ["SET", ..])
        );
        has_one_target && ["mysql", "percona"].contains(&database) && self.table_at(at).is_none()
    }

    /// gh-ost and pt-online-schema-change put a copy in its place.
    fn is_swap(&self, at: usize) -> bool {
        let is_copy = |end: &&str| self.names[at - 2] == format!("_{}_{end}", self.table.table);
        self.words[at - 1] == "TO" && ["gho", "new"].iter().any(is_copy)
    }

    /// What a clause of `ALTER TABLE` that begins here does to rows.
    fn clause(&self, at: usize) -> Option<Effect> {
        let altered = Effect::Converts("was altered");
        match self.words[at..] {
            // Rows outside the new lists are deleted.
            ["REORGANIZE", "PARTITION", ..] if self.words.contains(&"IN") => Some(altered),
            ["CONVERT", "TO", ..] => Some(altered),
            ["DROP" | "TRUNCATE", "PARTITION", ..] => Some(Effect::Truncates),
            ["DISCARD" | "IMPORT", "TABLESPACE" | "PARTITION", ..] => {
                Some(Effect::Rewrites("got other files"))
            }
            ["RENAME", "INDEX" | "KEY" | "COLUMN", ..] => None,
            ["RENAME", ..] => Some(Effect::Rewrites(REPLACED)),
            _ => None,
        }
    }

    fn alteration(&self) -> Option<Alteration> {
        let is_named = (1..self.words.len()).any(|at| self.table_at(at).is_some());
        match (&self.words[..], self.effect()) {
            (["ALTER", "TABLE", ..], effect) => match self.table_at(2) {
                Some(_) if effect == Effect::Rewrites(REPLACED) => Some(Alteration::Replaces),
                Some(end) => {
                    let clauses = self.items(end..self.words.len());
                    Some(Alteration::Edits(
                        clauses.into_iter().flat_map(|clause| self.edits(clause)).collect(),
                    ))
                }
                None => self.is_renamed_to_table().then_some(Alteration::Replaces),
            },
            (["CREATE", "TABLE", "IF", ..], _) => None,
            (["CREATE", "TABLE", ..], _) => self.table_at(2).map(|_| Alteration::Replaces),
            (["RENAME", "TABLE" | "TABLES", ..], _) => is_named.then_some(Alteration::Replaces),
            (["DROP", ..], Effect::Rewrites(_)) => Some(Alteration::Replaces),
            _ => None,
        }
    }

    fn is_renamed_to_table(&self) -> bool {
        let is_target = |at: usize| matches!(self.words[..at], [.., "RENAME"] | [.., "RENAME", "TO" | "AS"]);
        (1..self.words.len()).any(|at| is_target(at) && self.table_at(at).is_some())
    }

    /// The tokens of a range that are outside all parentheses, up to one that closes the range itself.
    fn outermost(&self, range: Range<usize>) -> Vec<usize> {
        let mut depth = 0;
        let mut found = Vec::new();
        for at in range {
            depth += i32::from(self.words[at] == "(");
            found.extend((depth == 0).then_some(at));
            depth -= i32::from(self.words[at] == ")");
            if depth < 0 {
                break;
            }
        }
        found
    }

    /// The parts of a list, which ends with the range or with its parenthesis.
    fn items(&self, range: Range<usize>) -> Vec<Range<usize>> {
        let mut items = Vec::new();
        let mut start = range.start;
        for at in self.outermost(range.clone()).into_iter().filter(|at| matches!(self.words[*at], "," | ")"))
        {
            items.push(start..at);
            start = at + 1;
            if self.words[at] == ")" {
                return items;
            }
        }
        items.push(start..range.end);
        items
    }

    fn column(&self, at: usize) -> Option<String> {
        self.names.get(at).map(|name| name.to_lowercase())
    }

    /// What one clause of `ALTER TABLE` does to columns.
    fn edits(&self, clause: Range<usize>) -> Vec<Edit> {
        let (start, end) = (clause.start, clause.end);
        let first = start + 1 + usize::from(self.words.get(start + 1) == Some(&"COLUMN"));
        if first >= end || NO_COLUMNS.contains(&self.words[first]) {
            return Vec::new();
        }
        let defines = |old: Option<usize>, new: usize| Edit {
            old: old.and_then(|old| self.column(old)),
            new: self.column(new),
            is_redefined: true,
            slot: self.slot(new + 1..end),
        };
        let moves = |new| Edit { old: self.column(first), new, is_redefined: false, slot: None };
        match self.words[clause] {
            ["ADD", ..] if self.words[first] == "(" => {
                let items = self.items(first + 1..end).into_iter().filter(|item| !item.is_empty());
                let columns = items.filter(|item| !NO_COLUMNS.contains(&self.words[item.start]));
                columns.map(|item| Edit { slot: None, ..defines(None, item.start) }).collect()
            }
            ["ADD", ..] => vec![defines(None, first)],
            ["MODIFY", ..] => vec![defines(Some(first), first)],
            ["CHANGE", ..] => vec![defines(Some(first), first + 1)],
            ["DROP", ..] => vec![moves(None)],
            ["RENAME", "COLUMN", ..] => vec![moves(self.column(first + 2))],
            _ => Vec::new(),
        }
    }

    fn slot(&self, definition: Range<usize>) -> Option<Slot> {
        let outermost = self.outermost(definition);
        let find = |word: &str| outermost.iter().rfind(|at| self.words[**at] == word);
        // The other column can be called `after` too.
        let after = find("AFTER").map(|&at| at - usize::from(self.words[at - 1] == "AFTER"));
        after.and_then(|at| self.column(at + 1)).map(Slot::After).or(find("FIRST").map(|_| Slot::First))
    }

    /// The key whose list of columns opens here.
    fn foreign_key(&self, open: usize) -> Option<ForeignKey> {
        let list = |open: usize| {
            let items = self.items(open + 1..self.words.len());
            let names: Option<Vec<String>> = items.iter().map(|item| self.column(item.start)).collect();
            Some((names?, items.last()?.end + 1))
        };
        let (columns, references) = list(open)?;
        let (parent, open) = self.name_at(references + 1)?;
        let (referenced, end) = list(open)?;
        let rules = &self.words[self.items(end.min(self.words.len())..self.words.len()).remove(0)];
        let rule = |event: &str| match rules.windows(3).find(|three| three[..2] == ["ON", event]) {
            Some([_, _, "CASCADE"]) => Rule::Cascade,
            Some([_, _, "SET"]) => Rule::SetNull,
            _ => Rule::Restrict,
        };
        Some(ForeignKey { columns, parent, referenced, on_delete: rule("DELETE"), on_update: rule("UPDATE") })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn table() -> TableName {
        TableName { database: "d".into(), table: "t".into(), ignores_case: false }
    }

    pub fn alter(sql: &str) -> Option<Alteration> {
        alteration(sql, "d", &table())
    }

    #[test]
    fn table_under_the_same_name_has_unknown_columns() {
        for sql in
            ["DROP TABLE t", "CREATE TABLE t LIKE u", "RENAME TABLE u TO t", "ALTER TABLE u RENAME TO t"]
        {
            assert_eq!(alter(sql), Some(Alteration::Replaces), "{sql}");
        }
        for sql in
            ["CREATE TABLE u LIKE t", "TRUNCATE t", "ALTER TABLE u RENAME COLUMN a TO t", "DELETE FROM t"]
        {
            assert_eq!(alter(sql), None, "{sql}");
        }
    }

    #[test]
    fn table_is_followed_through_the_renames_of_a_statement() {
        for (sql, expected) in [
            ("RENAME TABLE t TO u, v TO t", "`d`.`u`"),
            ("rename table d.t to x, u to t, `x` to e.u", "`e`.`u`"),
            ("ALTER TABLE t RENAME COLUMN a TO b, RENAME AS u", "`d`.`u`"),
            ("ALTER TABLE t RENAME e.t, RENAME INDEX a TO b", "`e`.`t`"),
            ("RENAME TABLE t TO x, x TO t", ""),
            ("ALTER TABLE u RENAME t", ""),
            ("RENAME TABLE", ""),
        ] {
            let found = new_name(sql, "d", &table()).map(|name| name.to_string());
            assert_eq!(found.unwrap_or_default(), expected, "{sql}");
        }
    }

    #[test]
    fn foreign_keys_have_their_parents_and_rules() {
        let sql = "CREATE TABLE `t` (`a` int COMMENT 'FOREIGN KEY',
            CONSTRAINT `x` FOREIGN KEY (`A`, `b`) REFERENCES `e`.`p` (`i`, `j`) ON DELETE SET NULL,
            CONSTRAINT `y` FOREIGN KEY (`a`) REFERENCES `q` (`i`) ON DELETE RESTRICT ON UPDATE CASCADE
            ) ENGINE=InnoDB";
        let shown = |key: &ForeignKey| {
            let ForeignKey { columns, parent, referenced, on_delete, on_update } = key;
            format!("{} {parent} {} {on_delete:?} {on_update:?}", columns.concat(), referenced.concat())
        };
        let keys = Vec::from_iter(foreign_keys(sql, &table()).iter().map(shown));
        assert_eq!(keys, ["ab `e`.`p` ij SetNull Restrict", "a `d`.`q` i Restrict Cascade"]);
    }

    #[test]
    fn only_statements_that_change_the_table_count() {
        let table = table();
        for (sql, expected) in [
            ("", "None"),
            ("/* t */ truncate other.t -- t", "None"),
            ("TRUNCATE T", "None"),
            ("CREATE TABLE _t_gho LIKE t", "None"),
            ("ALTER TABLE u DROP n, ADD t int", "None"),
            ("REPLACE INTO percona.sums SELECT count(*) FROM t", "None"),
            ("UPDATE `mysql`.u SET a = 'it\\'s t'", "None"),
            ("UPDATE u SET a = 1", "binlog_format"),
            ("SELECT `d`.`f`()", "binlog_format"),
            ("/* x */ truncate `d` . \"t\"", "Truncates"),
            ("ALTER TABLE t /*!50100 DROP PARTITION p */", "Truncates"),
            ("ALTER TABLE t DROP m, CHANGE n N bigint, RENAME INDEX n TO m", "Migrates"),
            ("ALTER TABLE t CONVERT TO CHARSET latin1", "altered"),
            ("ALTER TABLE t MODIFY n bigint, RENAME u", "renamed"),
            ("DELETE FROM mysql.rds_monitor", "None"),
            ("DELETE FROM mysql.u, t USING mysql.u, t", "binlog_format"),
            ("rename /* gh-ost */ table d.t to d._t_del, `d`.`_t_gho` to d.t", "swapped"),
            ("RENAME TABLE t TO old, u TO t", "replaced"),
            ("ALTER TABLE t RENAME u", "renamed"),
            ("ALTER TABLE d.t RENAME COLUMN n TO m", "Migrates"),
            ("ALTER TABLE u EXCHANGE PARTITION p WITH TABLE t", "exchanged"),
            ("DROP TABLE u, `t`", "dropped"),
            ("DROP SCHEMA IF EXISTS d", "dropped"),
            ("insert into t values (1)", "binlog_format"),
        ] {
            let found = format!("{:?}", effect(sql, "d", &table));
            assert!(found.contains(expected), "{sql}: {found}");
        }
        assert_eq!(effect("INSERT INTO rds_heartbeat2(id) VALUES (1)", "mysql", &table), Effect::None);
    }
}
