//! Errors of an expression (found at submission, while compiling) and of a row (found while running).

use arrow_schema::DataType;
use datafusion_common::DataFusionError;
use weir_core::{ErrorDomain, RetryHint};

/// What stands before the failure in the text of [`ExpressionError::ConstantFails`].
const BEFORE_CONSTANT_FAILURE: &str = "' fails for every row: ";

/// The failure, if a text has an [`ExpressionError::ConstantFails`] at its end. The check of a job gives its
/// problems only as text.
pub fn constant_failure(reason: &str) -> Option<&str> {
    reason.split_once(BEFORE_CONSTANT_FAILURE).map(|(_, failure)| failure)
}

/// Why a text is not an expression over a schema. The user can fix all of these except
/// [`ExpressionError::Internal`].
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ExpressionError {
    /// Nothing but blanks and comments.
    #[error("the expression is empty; write a column or a SQL expression")]
    Empty,
    /// Larger than [`crate::TEXT_BYTES_MAX`].
    #[error(
        "the expression has {bytes} bytes, and more than the {} words and signs allowed; compute parts of it \
         in a project before, or look a long list up in a table",
        crate::TEXT_BYTES_MAX
    )]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// Nested deeper than [`crate::DEPTH_MAX`].
    #[error(
        "the expression nests deeper than {} levels; compute parts of it in a project before",
        crate::DEPTH_MAX
    )]
    TooDeep,
    /// More `AND`s and `OR`s than [`crate::CONDITIONS_MAX`].
    #[error(
        "the expression has more than {} ANDs and ORs in one chain; write a long list of values as \
         x IN (...), or put groups of conditions in parentheses",
        crate::CONDITIONS_MAX
    )]
    TooManyConditions,
    /// Grows beyond [`crate::PARTS_MAX`].
    #[error(
        "the expression nests BETWEEN or CASE in each other so often that it has more than {} parts to \
         compute; compute parts of it in a project before",
        crate::PARTS_MAX
    )]
    TooManyParts,
    /// Not SQL.
    #[error("syntax error: {message}")]
    Syntax {
        /// The message of the parser, with line and column.
        message: String,
    },
    /// More text after a complete expression.
    #[error("one expression is expected, but after it comes '{rest}' (line {line}, column {column})")]
    Trailing {
        /// The beginning of that text.
        rest: String,
        /// Counted from 1.
        line: u64,
        /// Counted from 1.
        column: u64,
    },
    /// No such column or field.
    #[error("no {what} '{name}'{}; there are: {known}", did_you_mean(.nearest))]
    UnknownColumn {
        /// `column`, or `field` of a struct.
        what: &'static str,
        /// As written.
        name: String,
        /// A similar name that exists.
        nearest: Option<String>,
        /// The names that exist.
        known: String,
    },
    /// No such function.
    #[error("no function '{name}'{}", did_you_mean(.nearest))]
    UnknownFunction {
        /// As written.
        name: String,
        /// A similar name that exists.
        nearest: Option<String>,
    },
    /// No such aggregate function.
    #[error("no aggregate function '{name}'{}; there are: {known}", did_you_mean(.nearest))]
    UnknownAggregate {
        /// As written.
        name: String,
        /// A similar name that exists.
        nearest: Option<String>,
        /// The names that exist.
        known: String,
    },
    /// A function whose result changes from call to call.
    #[error(
        "{function} gives another result each time it is called, and after a recovery the same records must \
         give the same results; use a column of the record, such as its event time"
    )]
    NotRepeatable {
        /// The function.
        function: String,
    },
    /// Something that SQL has, but not in an expression over one row.
    #[error("{what} cannot be used here: {why}")]
    NotAllowed {
        /// What it is.
        what: String,
        /// The reason, and what to write instead.
        why: String,
    },
    /// Types that do not fit.
    #[error("{message}")]
    Type {
        /// What does not fit.
        message: String,
    },
    /// A part without columns that fails for every row.
    #[error("'{part}{BEFORE_CONSTANT_FAILURE}{message}")]
    ConstantFails {
        /// The part.
        part: String,
        /// The failure.
        message: String,
    },
    /// A condition that is not true or false.
    #[error("a condition must be BOOLEAN, but this is {}", weir_core::data_type::name(.data_type))]
    NotBoolean {
        /// What it is.
        data_type: DataType,
    },
    /// A result without a name.
    #[error("'{text}' needs a name: write '{text} AS name'")]
    MissingName {
        /// The expression.
        text: String,
    },
    /// A bug in Weir or in a library.
    #[error("the expression compiler failed: {message}")]
    Internal {
        /// Its message.
        message: String,
    },
}

impl ExpressionError {
    /// Whose fault it is.
    pub fn domain(&self) -> ErrorDomain {
        match self {
            ExpressionError::Internal { .. } => ErrorDomain::Internal,
            _ => ErrorDomain::User,
        }
    }

    /// What to do. The same text never compiles later.
    pub fn retry_hint(&self) -> RetryHint {
        RetryHint::GiveUp
    }

    pub(crate) fn not_allowed(what: impl Into<String>, why: impl Into<String>) -> Self {
        ExpressionError::NotAllowed { what: what.into(), why: why.into() }
    }

    pub(crate) fn typing(message: impl Into<String>) -> Self {
        ExpressionError::Type { message: message.into() }
    }
}

impl From<DataFusionError> for ExpressionError {
    fn from(error: DataFusionError) -> Self {
        match error.find_root() {
            DataFusionError::Internal(message) => ExpressionError::Internal { message: message.clone() },
            _ => ExpressionError::Type { message: message(&error) },
        }
    }
}

/// A row, or the whole batch, could not be evaluated.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum EvaluationError {
    /// The expression fails on this row, whatever other rows are in the batch. Send it to the dead-letter
    /// output.
    #[error("row {row}: {message}")]
    Row {
        /// Index of the first such row in the batch.
        row: u32,
        /// What failed.
        message: String,
    },
    /// The batch has another schema than the expression was compiled for. This is a bug of the caller.
    #[error(
        "the batch does not fit the expression '{expression}': column {index} is {found}, expected {expected}"
    )]
    Schema {
        /// The text of the expression.
        expression: String,
        /// The first column that differs.
        index: usize,
        /// Its type, or `missing`.
        found: String,
        /// The type that it was compiled for.
        expected: DataType,
    },
}

impl EvaluationError {
    /// Whose fault it is.
    pub fn domain(&self) -> ErrorDomain {
        match self {
            EvaluationError::Row { .. } => ErrorDomain::User,
            EvaluationError::Schema { .. } => ErrorDomain::Internal,
        }
    }

    /// What to do. The same rows always fail.
    pub fn retry_hint(&self) -> RetryHint {
        RetryHint::GiveUp
    }
}

/// The message of a DataFusion error on one line, without its kind and without suggestions that do not apply
/// here.
pub(crate) fn message(error: &DataFusionError) -> String {
    let text = match error.find_root() {
        DataFusionError::ArrowError(error, _) => match error.as_ref() {
            arrow_schema::ArrowError::DivideByZero => "division by zero".to_owned(),
            arrow_schema::ArrowError::ComputeError(text)
            | arrow_schema::ArrowError::CastError(text)
            | arrow_schema::ArrowError::ParseError(text)
            | arrow_schema::ArrowError::InvalidArgumentError(text)
            | arrow_schema::ArrowError::ArithmeticOverflow(text) => text.clone(),
            other => other.to_string(),
        },
        other => other.message().into_owned(),
    };
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let line = lines.join(" ");
    // The planner wraps the message of a function in its own.
    let line = line.rsplit_once("Error during planning: ").map_or(line.as_str(), |(_, words)| words);
    line.trim_end_matches('.').to_owned()
}

fn did_you_mean(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|name| format!("; did you mean '{name}'?")).unwrap_or_default()
}
