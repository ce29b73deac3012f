//! What is wrong with a script, and where. Every part of this crate reports with it, so that no message
//! reaches a user without its line and column.

use std::fmt;

use sqlparser::tokenizer::Span;

/// The result of reading or planning a part of a script.
pub type Result<T> = std::result::Result<T, SqlProblem>;

/// A place in a script. **Units**: lines and characters, both from 1; 0 where the place is not known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    /// The line.
    pub line: u32,
    /// The character within the line.
    pub column: u32,
}

impl From<Span> for Position {
    fn from(span: Span) -> Self {
        Position { line: span.start.line as u32, column: span.start.column as u32 }
    }
}

/// One thing that is wrong with a script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SqlProblem {
    /// Where it is.
    pub position: Position,
    /// What is wrong and what would be right.
    pub reason: String,
    /// The nearest right name, where it can be known.
    pub nearest: Option<String>,
}

impl SqlProblem {
    /// A problem at a place.
    pub fn new(at: impl Into<Position>, reason: impl Into<String>) -> Self {
        SqlProblem { position: at.into(), reason: reason.into(), nearest: None }
    }

    /// Suggests the candidate that is most similar to a wrong name.
    pub fn near<'a>(mut self, name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Self {
        self.nearest = weir_core::settings::nearest(name, candidates);
        self
    }

    /// Gives the problem the place of what encloses it, if it has none of its own.
    pub fn or_at(mut self, at: impl Into<Position>) -> Self {
        if self.position.line == 0 {
            self.position = at.into();
        }
        self
    }
}

impl fmt::Display for SqlProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.position.line > 0 {
            write!(f, "line {}, column {}: ", self.position.line, self.position.column)?;
        }
        f.write_str(&self.reason)?;
        match &self.nearest {
            Some(nearest) => write!(f, " (did you mean '{nearest}'?)"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for SqlProblem {}
