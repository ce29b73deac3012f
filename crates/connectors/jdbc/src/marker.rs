//! The row of a sink slot in the table `weir_commits`: who may publish, and what is published. It is changed
//! in the transaction of the output. Both texts are formats that outlive the program.
//!
//! ```text
//! slot     <incarnation>/<slot>/<sink>/<table>
//! marker   weir-jdbc 1 <newest attempt> [<incarnation> <attempt> <checkpoint> of the last cut]
//! ```

use arrow_schema::DataType;
use weir_connector_api::{CommittedCut, OperatorError, Result};
use weir_core::{AttemptNumber, CheckpointId, FencingToken, Incarnation};

use crate::dialect::Statement;
use crate::link::Link;
use crate::own_table::OwnTable;
use crate::piece::{Action, Piece};
use crate::table::Target;

/// What a marker begins with: format and version.
const MAGIC: &str = "weir-jdbc 1 ";

/// The table of markers.
pub const COMMITS: OwnTable = OwnTable {
    name: "weir_commits",
    columns: &["slot", "marker"],
    key_width: 1,
    types: &["VARCHAR(700) PRIMARY KEY", "VARCHAR(200)"],
    rights: &["SELECT", "INSERT", "UPDATE"],
};

/// The state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Marker {
    /// The newest attempt that has taken the slot over.
    pub newest: FencingToken,
    /// The last cut, with or without output.
    pub cut: Option<CommittedCut>,
}

impl Marker {
    /// Locks the row of a slot until the transaction ends, and reads it. That waits for a transaction in
    /// doubt. A row that is missing is created first, or there would be nothing to lock.
    pub async fn lock(link: &mut Link, commits: &Target, slot: &str) -> Result<Marker> {
        let only_key = Target { columns: commits.columns[..1].to_vec(), ..commits.clone() };
        link.write(&only_key, &Piece::of_row(Action::Upsert, &[slot])).await?;
        Marker::select(link, commits, slot, " FOR UPDATE").await?.ok_or_else(|| changed(slot))
    }

    /// Reads the committed row of a slot, and locks nothing.
    pub async fn peek(link: &mut Link, commits: &Target, slot: &str) -> Result<Marker> {
        Ok(Marker::select(link, commits, slot, "").await?.unwrap_or_default())
    }

    async fn select(link: &mut Link, commits: &Target, slot: &str, lock: &str) -> Result<Option<Marker>> {
        let (dialect, mut values) = (link.dialect, Vec::new());
        let marker = dialect.printed(&commits.columns[1], &DataType::Utf8);
        let bound = dialect.bind(&mut values, &commits.columns[0], slot.into());
        let sql = format!("SELECT {marker} FROM {} t WHERE t.slot = {bound}{lock}", commits.table.quoted);
        let Some(text) = link.rows(Statement { sql, values }).await?.concat().pop() else { return Ok(None) };
        let marker = text.map_or(Some(Marker::default()), |text| Marker::read(&text));
        marker.map(Some).ok_or_else(|| changed(slot))
    }

    /// The committed markers of the sinks of a job that write one of these tables.
    pub async fn of_tables(
        link: &mut Link,
        commits: &Target,
        job: Incarnation,
        tables: &[String],
    ) -> Result<Vec<Marker>> {
        let (dialect, mut values) = (link.dialect, Vec::new());
        let pattern = dialect.bind(&mut values, &commits.columns[0], format!("{job}/%").into());
        let sql =
            format!("SELECT t.slot, t.marker FROM {} t WHERE t.slot LIKE {pattern}", commits.table.quoted);
        let mut rows = link.rows(Statement { sql, values }).await?;
        let is_named = |slot: &str| tables.iter().any(|table| slot.ends_with(&format!("/{table}")));
        rows.retain(|row| row[0].as_deref().is_some_and(is_named));
        Ok(rows.iter().filter_map(|row| Marker::read(row[1].as_deref()?)).collect())
    }

    /// Writes the row of a slot that is locked.
    pub async fn store(&self, link: &mut Link, commits: &Target, slot: &str) -> Result<()> {
        let token = |token: FencingToken| format!("{} {}", token.term, token.attempt.0);
        let mut text = format!("{MAGIC}{}", token(self.newest));
        if let Some(CommittedCut { incarnation, attempt, checkpoint }) = self.cut {
            text += &format!(" {incarnation} {} {}", token(attempt), checkpoint.0);
        }
        link.write(commits, &Piece::of_row(Action::Upsert, &[slot, &text])).await
    }

    fn read(text: &str) -> Option<Marker> {
        let words: Vec<&str> = text.strip_prefix(MAGIC)?.split(' ').collect();
        let token = |term: &str, attempt: &str| {
            Some(FencingToken { term: term.parse().ok()?, attempt: AttemptNumber(attempt.parse().ok()?) })
        };
        let [term, attempt, cut @ ..] = words.as_slice() else { return None };
        let cut = match cut {
            [] => None,
            [incarnation, term, attempt, checkpoint] => Some(CommittedCut {
                incarnation: incarnation.parse().ok()?,
                attempt: token(term, attempt)?,
                checkpoint: CheckpointId(checkpoint.parse().ok()?),
            }),
            _ => return None,
        };
        Some(Marker { newest: token(term, attempt)?, cut })
    }
}

fn changed(slot: &str) -> OperatorError {
    let message = format!("the row '{slot}' of weir_commits was changed, or is of a newer version of Weir");
    OperatorError::external("sink-marker-lost", message).permanent()
}
