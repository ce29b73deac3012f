//! Draws tables with borders, as Flink's client does (pure). Rows can be drawn one by one, as they come.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::table::Align;

/// The columns of a table and their widths so far.
#[derive(Clone, Debug)]
pub(super) struct Grid {
    columns: Vec<(String, Align)>,
    widths: Vec<usize>,
}

impl Grid {
    pub(super) fn new(columns: Vec<(String, Align)>) -> Self {
        let widths = columns.iter().map(|(name, _)| name.width()).collect();
        Grid { columns, widths }
    }

    /// Makes the columns wide enough for a row.
    pub(super) fn fit(&mut self, row: &[impl AsRef<str>]) {
        for (width, cell) in self.widths.iter_mut().zip(row) {
            *width = (*width).max(cell.as_ref().width());
        }
    }

    /// A horizontal line.
    pub(super) fn border(&self) -> String {
        self.widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>() + "+\n"
    }

    /// The names of the columns between two borders.
    pub(super) fn header(&self) -> String {
        let names: Vec<&String> = self.columns.iter().map(|(name, _)| name).collect();
        self.border() + &self.row(&names) + &self.border()
    }

    /// One line.
    pub(super) fn row(&self, row: &[impl AsRef<str>]) -> String {
        let mut line = String::new();
        for ((cell, width), (_, align)) in row.iter().zip(&self.widths).zip(&self.columns) {
            let (cell, gap) = (cell.as_ref(), " ".repeat(width.saturating_sub(cell.as_ref().width())));
            line.extend(match align {
                Align::Left => ["| ", cell, &gap, " "],
                Align::Right => ["| ", &gap, cell, " "],
            });
        }
        line + "|\n"
    }

    /// A whole table.
    pub(super) fn whole<'a, C: AsRef<str> + 'a>(
        mut self,
        rows: impl Iterator<Item = &'a Vec<C>> + Clone,
    ) -> String {
        rows.clone().for_each(|row| self.fit(row));
        let body: String = rows.map(|row| self.row(row)).collect();
        if body.is_empty() { self.header() } else { self.header() + &body + &self.border() }
    }
}

/// A table of texts, and how many rows it has.
pub(super) fn table(columns: &[String], rows: &[Vec<String>]) -> String {
    let grid = Grid::new(columns.iter().map(|name| (printable(name), Align::Left)).collect());
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|c| printable(c)).collect()).collect();
    grid.whole(rows.iter()) + &row_count(rows.len() as u64)
}

/// The line below a table.
pub(super) fn row_count(count: u64) -> String {
    match count {
        1 => "1 row\n".to_owned(),
        count => format!("{} rows\n", crate::output::number(count)),
    }
}

/// Escapes control characters: values come from outside, and must not give orders to a terminal.
pub(super) fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() {
            true => printable.extend(character.escape_default()),
            false => printable.push(character),
        }
    }
    printable
}

/// Cuts a text that is wider than this, and ends it with three dots.
pub(super) fn cut(text: String, width: usize) -> String {
    if text.len() <= width || text.width() <= width {
        return text;
    }
    let mut used = 0;
    let fits = |character: &char| {
        used += character.width().unwrap_or(0);
        used + 3 <= width
    };
    text.chars().take_while(fits).chain("...".chars()).collect()
}
