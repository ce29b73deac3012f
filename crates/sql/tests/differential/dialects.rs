//! A query is one text for both engines, with a choice wherever they differ. The generator writes such texts,
//! and each engine prints its own. It must not know SQL.

#[derive(Clone, Copy, PartialEq)]
pub enum Dialect {
    Flink,
    Sqlite,
}

/// A choice. Its two texts may have choices of their own.
pub fn both(flink: impl AsRef<str>, sqlite: impl AsRef<str>) -> String {
    format!("«{}¦{}»", flink.as_ref(), sqlite.as_ref())
}

impl Dialect {
    pub fn print(self, text: &str) -> String {
        let (mut printed, mut within) = (String::new(), Vec::new());
        for character in text.chars() {
            match character {
                '«' => within.push(Dialect::Flink),
                '¦' => *within.last_mut().expect("a choice is open") = Dialect::Sqlite,
                '»' => drop(within.pop()),
                _ if within.iter().all(|dialect| *dialect == self) => printed.push(character),
                _ => {}
            }
        }
        printed
    }
}
