//! Lets a time to live bound what is kept before a sink that does not go by the key of its rows (pure). It
//! looks at a whole job: a query is planned before its sinks, and may have several.
//!
//! Behind an operator that forgets keys, `upsert_by_key` forgets them too. A group that has no other readers
//! takes its rows back itself, as it does before a join, so that no `changelog` keeps them.
//!
//! `weir_graph` bounds the other changelogs.

use weir_core::Value;
use weir_graph::SubmittedOperator;

use crate::job::text;

const UPSERT: &str = "upsert_by_key";

/// Gives each `upsert_by_key` the time to live of the operator that makes its rows.
pub(super) fn bound_upserts(operators: &mut [SubmittedOperator]) {
    for upsert in 0..operators.len() {
        let Some((sender, ttl)) = forgetful_sender(operators, &operators[upsert]) else { continue };
        if operators[sender].kind != "join" {
            operators[sender].settings.insert("changes".to_owned(), text("full"));
        }
        operators[upsert].settings.insert("state_ttl".to_owned(), ttl);
    }
}

/// The operator that makes the rows of an `upsert_by_key`, and its time to live. `None` where a `changelog`
/// would stay between the two: that takes rows back after any time.
fn forgetful_sender(operators: &[SubmittedOperator], upsert: &SubmittedOperator) -> Option<(usize, Value)> {
    let input_of = |reader: &SubmittedOperator| {
        operators.iter().position(|operator| reader.inputs.first() == Some(&operator.uid))
    };
    let mut at = input_of(Some(upsert).filter(|upsert| upsert.kind == UPSERT)?)?;
    while passes_changes_on(&operators[at]) {
        at = input_of(&operators[at])?;
    }
    let (sender, get) = (&operators[at], |name: &str| operators[at].settings.get(name));
    let ttl = match sender.kind.as_str() {
        "join" => get("left_state_ttl").filter(|left| get("right_state_ttl") == Some(left)),
        "group_aggregate" => get("state_ttl").filter(|_| feeds_only_upserts(operators, sender)),
        _ => None,
    };
    Some((at, ttl?.clone()))
}

fn passes_changes_on(operator: &SubmittedOperator) -> bool {
    matches!(operator.kind.as_str(), "project" | "filter")
}

/// Other readers may count on the key of its rows, which full changes with a time to live do not have.
fn feeds_only_upserts(operators: &[SubmittedOperator], sender: &SubmittedOperator) -> bool {
    let mut reached = vec![&sender.uid];
    for operator in operators {
        if operator.inputs.iter().any(|input| reached.contains(&input)) && operator.kind != UPSERT {
            if !passes_changes_on(operator) {
                return false;
            }
            reached.push(&operator.uid);
        }
    }
    true
}
