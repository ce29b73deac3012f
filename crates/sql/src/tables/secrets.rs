//! Wraps the passwords and keys of a table in references, which the cluster seals
//! (`docs/internals/design/security.md`).

use weir_connector_spec::check::is_secret;
use weir_connector_spec::written_secret::{CARRIED, CURE, STARS, carried, hidden};
use weir_connector_spec::{Options, SqlTable};

use crate::problem::SqlProblem;

/// The reference that carries an empty password.
fn empty_password() -> String {
    format!("${{env:{CARRIED}}}")
}

/// The options as the connector gets them.
pub(super) fn wrapped(table: &SqlTable<'_>) -> Options {
    let mut options = table.options.clone();
    for (key, (value, _)) in options.iter_mut().filter(|_| table.rules().looks_up_secrets()) {
        if key == "password" && value.is_empty() {
            *value = empty_password();
        } else if !key.ends_with("id") || is_secret(table, key) {
            // Connectors differ on whether the id of a key is secret.
            *value = carried(key, value);
        }
    }
    options
}

/// Adds to the problems and the warnings of a table, and takes the secrets out of them.
pub(super) fn check(table: &SqlTable<'_>, problems: &mut Vec<SqlProblem>, warnings: &mut Vec<SqlProblem>) {
    for (key, (value, _)) in table.options {
        // A kept text has stars also in options that are not wrapped.
        if carried(key, value).contains(&carried("password", STARS)) {
            problems.push(table.wrong(key, format!("the stars hide a secret: write it again, or {CURE}")));
        } else if value.contains(CARRIED) && *value != empty_password() {
            warnings
                .push(table.wrong(key, format!("whoever reads the script has this secret: prefer {CURE}")));
        }
    }
    problems.iter_mut().chain(warnings).for_each(|problem| problem.reason = hidden(&problem.reason));
}
