//! A query is one text for all engines, with a choice wherever they differ. The generator writes such texts,
//! and each engine prints its own. It must not know SQL.

#[derive(Clone, Copy, PartialEq)]
pub enum Dialect {
    Flink,
    Sqlite,
    DataFusion,
}

/// A choice between the stream and the batch engines. Its two texts may have choices of their own.
pub fn both(flink: impl AsRef<str>, batch: impl AsRef<str>) -> String {
    format!("«{}¦{}»", flink.as_ref(), batch.as_ref())
}

/// A choice between the other engines and SQLite.
pub fn or_sqlite(others: impl AsRef<str>, sqlite: impl AsRef<str>) -> String {
    format!("‹{}¦{}›", others.as_ref(), sqlite.as_ref())
}

impl Dialect {
    pub fn print(self, text: &str) -> String {
        let (mut printed, mut is_chosen) = (String::new(), Vec::new());
        for character in text.chars() {
            match character {
                '«' => is_chosen.push(self == Dialect::Flink),
                '‹' => is_chosen.push(self != Dialect::Sqlite),
                '¦' => *is_chosen.last_mut().expect("a choice is open") ^= true,
                '»' | '›' => drop(is_chosen.pop()),
                _ if !is_chosen.contains(&false) => printed.push(character),
                _ => {}
            }
        }
        printed
    }
}
