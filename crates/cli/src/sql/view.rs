//! What a person sees of the result of a query: its rows as they come, its changes, or the table that they
//! lead to. `query.rs` passes the rows in and writes out the text that it gets back.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use anyhow::{Context, bail};
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_sql::{Column, PreparedJob, ResultStream};

use super::cells::{Cell, cell, heading};
use super::grid::{Grid, cut, row_count};
use crate::output::number;
use crate::table::Align;

const RESULT_MODE: &str = "sql-client.execution.result-mode";
const ROWS_MAX: &str = "sql-client.execution.max-table-result.rows";
const WIDTH_MAX: &str = "sql-client.display.max-column-width";

/// Rows of a table that is kept in memory, unless the session says otherwise.
const ROWS_MAX_DEFAULT: usize = 1_000_000;
/// Rows that are gathered to find the widths of the columns.
const GATHERED_MAX: usize = 10_000;
/// Rows that are printed of a table whose query has not ended.
const UNFINISHED_ROWS_MAX: usize = 100;
/// Lines of a live table that are not rows: three borders, the names, the status and the cursor's.
const FRAME_LINES: usize = 6;

/// Switches a terminal to its second screen, and back.
const LIVE_SCREEN: (&str, &str) = ("\x1b[?1049h", "\x1b[?1049l");

/// How a result is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// Each row as it comes.
    Rows,
    /// Each change as it comes, with its kind.
    Changelog,
    /// The table, when it is final.
    Table,
    /// The table, again and again while it changes.
    LiveTable,
}

/// Whether all rows of a result have come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    Complete,
    BrokenOff,
}

/// The result of one query.
pub(super) struct View {
    mode: Mode,
    columns: Vec<Column>,
    zone: TimeZone,
    grid: Grid,
    width_max: usize,
    rows_max: usize,
    /// Whether rows are printed at the next tick. Otherwise many are gathered, so that the same result is
    /// always drawn the same way.
    is_eager: bool,
    gathered: Vec<Vec<String>>,
    /// Rows and changes so far.
    received: u64,
    /// Their number when something was last written.
    written: u64,
    /// The rows of a table, and how often it has each.
    table: BTreeMap<Vec<Cell>, i64>,
}

impl View {
    /// Chooses how a result is shown, by the settings of the session and by where standard output goes.
    ///
    /// **Errors**: a setting that cannot be read.
    pub(super) fn new(job: &PreparedJob, result: &ResultStream) -> anyhow::Result<View> {
        let is_terminal = std::io::stdout().is_terminal();
        let mode = match job.settings.get(RESULT_MODE).map(str::to_ascii_lowercase).as_deref() {
            Some("changelog" | "tableau") => Mode::Changelog,
            None | Some("table") if !result.is_updating => Mode::Rows,
            None | Some("table") if is_terminal => Mode::LiveTable,
            None | Some("table") if job.is_bounded => Mode::Table,
            None | Some("table") => Mode::Changelog,
            Some(other) => bail!("'{RESULT_MODE}' is '{other}': expected table, changelog or tableau"),
        };
        let limit = |key: &str, default: usize| match job.settings.get(key) {
            Some(text) => text.parse().with_context(|| format!("'{key}' is '{text}': expected a number")),
            None => Ok(default),
        };
        let zone = job.settings.time_zone();
        let zone = TimeZone::parse(zone).with_context(|| format!("'{zone}' is not a time zone"))?;
        Ok(View {
            width_max: limit(WIDTH_MAX, usize::MAX)?,
            rows_max: limit(ROWS_MAX, ROWS_MAX_DEFAULT)?,
            is_eager: is_terminal || !job.is_bounded,
            ..View::of(mode, result.columns.clone(), zone)
        })
    }

    fn of(mode: Mode, columns: Vec<Column>, zone: TimeZone) -> View {
        let kind = (mode == Mode::Changelog).then(|| ("op".to_owned(), Align::Left));
        let grid = Grid::new(kind.into_iter().chain(columns.iter().map(heading)).collect());
        View {
            mode,
            columns,
            zone,
            grid,
            width_max: usize::MAX,
            rows_max: ROWS_MAX_DEFAULT,
            is_eager: false,
            gathered: Vec::new(),
            received: 0,
            written: 0,
            table: BTreeMap::new(),
        }
    }

    /// Takes rows. Returns what is to be written now.
    ///
    /// **Errors**: the table has too many rows.
    pub(super) fn add(&mut self, rows: &[v1::ResultRow]) -> anyhow::Result<String> {
        for row in rows {
            self.received += 1;
            let values = row.values.iter().zip(&self.columns);
            let cells = values.map(|(value, column)| cell(value, &column.sql_type, self.zone));
            let (symbol, count) = match row.change() {
                v1::RowChange::Unspecified | v1::RowChange::Insert => ("+I", 1),
                v1::RowChange::UpdateAfter => ("+U", 1),
                v1::RowChange::UpdateBefore => ("-U", -1),
                v1::RowChange::Delete => ("-D", -1),
            };
            if matches!(self.mode, Mode::Rows | Mode::Changelog) {
                let kind = (self.mode == Mode::Changelog).then(|| symbol.to_owned());
                let texts = cells.map(|cell| cut(cell.text, self.width_max));
                self.gathered.push(kind.into_iter().chain(texts).collect());
                continue;
            }
            let cells: Vec<Cell> = cells.collect();
            let count = self.table.remove(&cells).unwrap_or(0) + count;
            if count != 0 {
                self.table.insert(cells, count);
            }
        }
        if self.table.len() > self.rows_max {
            bail!(
                "the result has more than {} rows: raise '{ROWS_MAX}', or SET '{RESULT_MODE}' = 'changelog'",
                number(self.rows_max as u64)
            );
        }
        Ok(if self.gathered.len() >= GATHERED_MAX { self.draw_gathered() } else { String::new() })
    }

    /// Returns what is to be written after a short while, to a screen of so many columns and lines.
    pub(super) fn tick(&mut self, screen: (usize, usize)) -> String {
        match self.mode {
            _ if self.written == self.received => String::new(),
            Mode::Rows | Mode::Changelog if self.is_eager => self.draw_gathered(),
            Mode::LiveTable => self.draw_live(screen),
            _ => String::new(),
        }
    }

    /// Returns the rest that is to be written.
    pub(super) fn end(mut self, ending: Ending) -> String {
        if ending == Ending::BrokenOff && (self.received == 0 || self.mode == Mode::Table) {
            return String::new();
        }
        if matches!(self.mode, Mode::Rows | Mode::Changelog) {
            let rest = self.draw_gathered();
            let border = if self.received == 0 { String::new() } else { self.grid.border() };
            return rest + &border + &row_count(self.received);
        }
        let back = if self.written > 0 { LIVE_SCREEN.1 } else { "" };
        let limit = if ending == Ending::Complete { usize::MAX } else { UNFINISHED_ROWS_MAX };
        back.to_owned() + &self.draw_table(limit)
    }

    fn draw_gathered(&mut self) -> String {
        let rows = std::mem::take(&mut self.gathered);
        rows.iter().for_each(|row| self.grid.fit(row));
        let header = if self.written == 0 { self.grid.header() } else { String::new() };
        self.written = self.received;
        rows.iter().fold(header, |text, row| text + &self.grid.row(row))
    }

    /// The first rows of the table, in the order of their values.
    fn draw_table(&self, limit: usize) -> String {
        let counted = self.table.iter().map(|(row, count)| (row, (*count).max(0) as usize));
        let total: usize = counted.clone().map(|(_, count)| count).sum();
        let rows = counted.flat_map(|(row, count)| std::iter::repeat_n(row, count)).take(limit);
        let texts = |row: &Vec<Cell>| row.iter().map(|cell| cut(cell.text.clone(), self.width_max)).collect();
        let rows: Vec<Vec<String>> = rows.map(texts).collect();
        let part = if rows.len() < total { format!("the first {} of ", rows.len()) } else { String::new() };
        self.grid.clone().whole(rows.iter()) + &part + &row_count(total as u64)
    }

    fn draw_live(&mut self, (width, height): (usize, usize)) -> String {
        let mut text = if self.written == 0 { LIVE_SCREEN.0.to_owned() } else { String::new() };
        self.written = self.received;
        let table = self.draw_table(height.saturating_sub(FRAME_LINES).max(1));
        let table =
            format!("{} after {} changes; Ctrl-C ends the query", table.trim_end(), number(self.received));
        // From the top, and each line over the old one: to clear the screen first would flicker.
        text += "\x1b[H";
        table.lines().for_each(|line| text += &format!("\x1b[K{}\n", cut(line.to_owned(), width)));
        text + "\x1b[J"
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use weir_sql::SqlType;

    use super::*;
    use v1::RowChange::*;

    fn view(mode: Mode, columns: &[(&str, SqlType)]) -> View {
        let column = |(name, sql_type): &(&str, SqlType)| Column {
            name: (*name).to_owned(),
            sql_type: sql_type.clone(),
            is_nullable: true,
        };
        View::of(
            mode,
            columns.iter().map(column).collect(),
            TimeZone::parse("Europe/Berlin").expect("a zone"),
        )
    }

    fn row(change: v1::RowChange, texts: &[&str]) -> v1::ResultRow {
        let value = |text: &&str| v1::ResultValue { text: (*text).to_owned(), is_null: *text == "-" };
        v1::ResultRow { change: change.into(), values: texts.iter().map(value).collect() }
    }

    fn counts(mode: Mode) -> View {
        let mut view = view(mode, &[("n", SqlType::BigInt), ("k", SqlType::String)]);
        let changes =
            [(Insert, "1", "a"), (Insert, "9", "-"), (UpdateBefore, "1", "a"), (UpdateAfter, "10", "a")];
        let rows = changes.map(|(change, n, k)| row(change, &[n, k]));
        assert_eq!(view.add(&rows).expect("few rows"), "");
        view
    }

    #[test]
    fn values_are_shown_by_their_types_and_give_no_orders_to_the_terminal() {
        let types = [SqlType::Timestamp(0), SqlType::TimestampLtz(3), SqlType::Boolean, SqlType::String];
        let mut view = view(Mode::Rows, &types.map(|sql_type| ("c", sql_type)));
        let time = "2025-03-30T01:00:00Z";
        view.add(&[row(Insert, &[time, time, "true", "東京\n\x1b[2J"])]).expect("few rows");
        expect![[r#"
            +---------------------+-------------------------+------+-----------------+
            | c                   | c                       | c    | c               |
            +---------------------+-------------------------+------+-----------------+
            | 2025-03-30 01:00:00 | 2025-03-30 03:00:00.000 | TRUE | 東京\n\u{1b}[2J |
            +---------------------+-------------------------+------+-----------------+
            1 row
        "#]]
        .assert_eq(&view.end(Ending::Complete));
    }

    #[test]
    fn changes_are_shown_or_applied() {
        expect![[r#"
            +----+----+--------+
            | op |  n | k      |
            +----+----+--------+
            | +I |  1 | a      |
            | +I |  9 | <NULL> |
            | -U |  1 | a      |
            | +U | 10 | a      |
            +----+----+--------+
            4 rows
            +----+--------+
            |  n | k      |
            +----+--------+
            |  9 | <NULL> |
            | 10 | a      |
            +----+--------+
            2 rows
        "#]]
        .assert_eq(&[Mode::Changelog, Mode::Table].map(|mode| counts(mode).end(Ending::Complete)).concat());
        assert_eq!(counts(Mode::Table).end(Ending::BrokenOff), "", "it could be taken for the result");
    }

    #[test]
    fn live_table_fits_the_screen_and_gives_it_back() {
        let mut view = counts(Mode::LiveTable);
        let screen = view.tick((80, FRAME_LINES + 1));
        assert!(screen.starts_with(LIVE_SCREEN.0) && screen.contains("the first 1 of 2 rows"), "{screen}");
        assert_eq!(view.tick((80, 24)), "", "nothing has changed");
        view.rows_max = 2;
        assert!(view.add(&[row(Insert, &["1", "b"])]).is_err());
        assert!(view.end(Ending::BrokenOff).starts_with(LIVE_SCREEN.1));
    }
}
