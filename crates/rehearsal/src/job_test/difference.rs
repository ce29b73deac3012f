//! Shows missing and unexpected rows as a table (pure). A row that is nearly right follows the one that was
//! expected, with its wrong values marked.

use super::record::yaml_value;
use crate::diff::Diff;

/// How many rows of each kind are shown.
const ROWS_MAX: usize = 20;
/// How many unexpected rows are tried for the nearest one.
const CANDIDATES_MAX: usize = 1000;

/// The values of each row as JSON.
type Cells = [Vec<String>];

pub fn table(columns: &[String], (expected, found): (&Cells, &Cells), diff: &Diff) -> String {
    if diff.is_empty() {
        return String::new();
    }
    let shown = |row: &[String]| Vec::from_iter(row.iter().map(|json| yaml_value(json)));
    let mut extra = Vec::from_iter(diff.extra.iter().map(|row| &found[*row as usize]));
    let mut lines = vec![("", columns.to_vec())];
    for missing in diff.missing.iter().take(ROWS_MAX).map(|row| &expected[*row as usize]) {
        let differing = |row: &[String]| Vec::from_iter(missing.iter().zip(row).map(|(a, b)| a != b));
        let distance = |row: &[String]| differing(row).into_iter().filter(|differs| *differs).count();
        let candidates = extra.iter().take(CANDIDATES_MAX).map(|row| distance(row)).zip(0..);
        let nearest = candidates.min().filter(|(distance, _)| *distance <= columns.len().div_ceil(2));
        let Some((_, place)) = nearest else {
            lines.push(("missing", shown(missing)));
            continue;
        };
        let row = extra.remove(place);
        let marks = differing(row).into_iter().zip(shown(row));
        let marks = marks.map(|(differs, value)| "^".repeat(if differs { value.chars().count() } else { 0 }));
        lines.extend([("expected", shown(missing)), ("found", shown(row)), ("", marks.collect())]);
    }
    lines.extend(extra.iter().take(ROWS_MAX).map(|row| ("extra", shown(row))));
    let left_out = diff.missing.len().saturating_sub(ROWS_MAX) + extra.len().saturating_sub(ROWS_MAX);
    let more = if left_out > 0 { format!("  ... and {left_out} more\n") } else { String::new() };
    aligned(&lines, columns.len()) + &more
}

fn aligned(lines: &[(&str, Vec<String>)], column_count: usize) -> String {
    let width = |column: usize| lines.iter().map(|(_, cells)| cells[column].chars().count()).max();
    let widths = Vec::from_iter((0..column_count).filter_map(width));
    let mut text = String::new();
    for (label, cells) in lines {
        let mut line = format!("  {label:8}");
        for (cell, width) in cells.iter().zip(&widths) {
            line += &format!("  {cell}{}", " ".repeat(width - cell.chars().count()));
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}
