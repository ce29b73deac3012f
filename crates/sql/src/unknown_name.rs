//! The problems of names that stand for nothing. A session treats them apart from others, to report all wrong
//! names of a statement at once.
//!
//! [`SqlProblem`] is public and cannot gain a field for a code. So these problems are both made and
//! recognised here, by the same constants, and no other module depends on their wording.

use std::fmt::Display;

use crate::problem::{Position, SqlProblem};

const UNKNOWN: &str = "there is no ";
const FUNCTION: &str = "function ";
const NOT_IN_TABLE: &str = "' has no column '";

/// `what` is a noun with the name, like `window 'w'`.
pub(crate) fn problem(at: impl Into<Position>, what: impl Display) -> SqlProblem {
    SqlProblem::new(at, format!("{UNKNOWN}{what}"))
}

/// The problem of a call. It gets its place from the expression around it.
pub(crate) fn function(name: &str) -> SqlProblem {
    problem(Position::default(), format!("{FUNCTION}{name}"))
}

/// The problem of `table.column`, where the table is known.
pub(crate) fn column_of_table(at: impl Into<Position>, table: &str, column: &str) -> SqlProblem {
    SqlProblem::new(at, format!("'{table}{NOT_IN_TABLE}{column}'"))
}

/// Whether the problem was made here.
pub(crate) fn is_cause_of(problem: &SqlProblem) -> bool {
    problem.reason.starts_with(UNKNOWN) || problem.reason.contains(NOT_IN_TABLE)
}

/// The name that [`function`] was given, also if the problem has since got a prefix, such as its table.
pub(crate) fn function_in(problem: &SqlProblem) -> Option<&str> {
    problem.reason.rsplit_once(&format!("{UNKNOWN}{FUNCTION}")).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_names_are_told_from_other_problems() {
        let at = Position::default();
        let names = [problem(at, "window 'w'"), function("UPER"), column_of_table(at, "t", "x")];
        assert!(names.iter().all(is_cause_of));
        assert_eq!(Vec::from_iter(names.iter().map(function_in)), [None, Some("UPER"), None]);
        assert!(!is_cause_of(&SqlProblem::new(at, "'async' has no effect")));
    }
}
