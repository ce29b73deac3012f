//! Refuses the values of earlier settings that Weir does not follow (pure). Later steps accept or convert
//! them, because stored jobs must open.

use weir_core::{Problem, Value};
use weir_graph::config::former_budget_problem;
use weir_proto::{convert, v1};

const STRICT: &str = "strict_booleans";
const IGNORE: &str = "ignore_refused_updates";
const IGNORE_PREFIX: &str = "ignore_id_prefix";

/// A graph that a user has just sent.
///
/// **Errors**: one problem for each such value.
pub(crate) fn only_followed(graph: v1::JobGraph) -> Result<v1::JobGraph, Vec<Problem>> {
    let config = graph.config.iter().map(|(name, text)| (name.clone(), text.as_str().into())).collect();
    let mut problems = Vec::from_iter(former_budget_problem(&config));
    problems.extend(graph.operators.iter().filter_map(problem));
    if problems.is_empty() { Ok(graph) } else { Err(problems) }
}

fn problem(operator: &v1::Operator) -> Option<Problem> {
    let settings = convert::struct_to_map(operator.settings.clone()).ok()?;
    let truth = |name: &str| match settings.get(name)? {
        Value::Bool(truth) => Some(*truth),
        other => other.as_text()?.to_ascii_lowercase().parse::<bool>().ok(),
    };
    let is_guessed = truth("strict_booleans_by_default") == Some(true);
    let (field, reason) = match truth(STRICT) {
        Some(true) if !is_guessed => (
            STRICT,
            "a declared BOOLEAN is true for any number but 0: remove the option, and declare the column as \
             TINYINT if its numbers matter",
        ),
        Some(false) if is_guessed => (
            STRICT,
            "a BOOLEAN from a catalog must be 0 or 1: remove the option, and declare the table without LIKE \
             to read other numbers as true",
        ),
        _ if truth(IGNORE) == Some(true) => (
            IGNORE,
            "the job stops rather than lose the row of a refused update: remove the option, and make the \
             target take the row, or correct it in the job",
        ),
        _ if truth(IGNORE_PREFIX) == Some(true) => (
            IGNORE_PREFIX,
            "a sink uses the prefix that it names: remove this setting, and to keep the ids that begin with \
             'weir-', remove 'transactional_id_prefix' too",
        ),
        _ => return None,
    };
    let (field, reason) = (field.to_owned(), reason.to_owned());
    Some(Problem { operator: operator.uid.clone(), field, reason, nearest: None })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_values_that_are_not_followed_are_refused() {
        for (name, value, is_guessed, is_refused) in [
            (STRICT, Value::Bool(true), false, true),
            (STRICT, Value::from("false"), true, true),
            (STRICT, Value::from("true"), true, false),
            (STRICT, Value::Bool(false), false, false),
            (IGNORE, Value::from("TRUE"), false, true),
            (IGNORE, Value::Bool(false), false, false),
            (IGNORE_PREFIX, Value::Bool(true), false, true),
            (IGNORE_PREFIX, Value::Bool(false), false, false),
        ] {
            let settings = BTreeMap::from([
                (name.to_owned(), value),
                ("strict_booleans_by_default".to_owned(), Value::Bool(is_guessed)),
            ]);
            let operator =
                v1::Operator { settings: Some(convert::map_to_struct(&settings)), ..Default::default() };
            let graph = v1::JobGraph { operators: vec![operator], ..Default::default() };
            let field = only_followed(graph).err().map(|problems| problems[0].field.clone());
            assert_eq!(field.as_deref(), is_refused.then_some(name), "{settings:?}");
        }
    }
}
