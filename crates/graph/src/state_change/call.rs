//! What the results of a `call` mean (pure).
//!
//! New code under the old name is the same function, so that it can be mended without losing the state behind
//! it. Not where it would be called for retractions: they must get the results that their rows had.

use weir_core::Value;

use super::lineage::{Lineage, Step};
use super::meaning::{Columns, Digest, Meaning, digest};
use crate::call::{Call, SAME_RESULTS_AS};
use crate::descriptor::OperatorKind;
use crate::join::visible;
use crate::plan::PlannedOperator;

/// The function, with its arguments and its condition.
pub(super) fn rule(call: &Call, columns: &Columns) -> Digest {
    let of = |sql: &String| Meaning::of(sql, columns).digest;
    let arguments = Vec::from_iter(call.arguments.iter().map(of));
    digest((call.title(), arguments, call.when.as_ref().map(of), format!("{:?}", call.join_type)))
}

/// Why a step may take back other results than the job `before` has emitted, and what to do, if its code is
/// the cause.
pub(super) fn new_code(step: &Step<'_>, before: &Lineage<'_>) -> Option<String> {
    let OperatorKind::Call(call) = &step.kind else { return None };
    if !step.inputs[0].has_old_updates || step.has_all_results_of(before) && call.keeping.is_complete() {
        return None;
    }
    // SQL numbers its steps, so the same call may have had another uid.
    let alike = before.steps.iter().filter(|old| old.rule == step.rule && old.keeping().is_some());
    let old = alike.max_by_key(|old| old.operator.uid == step.operator.uid)?;
    let OperatorKind::Call(old) = &old.kind else { return None };
    let version: Option<String> = ["sha256", "installed_sha256"].into_iter().find_map(|name| {
        let [was, is] = [old, call].map(|of| of.function.get(name).and_then(Value::as_text));
        // The letter keeps YAML from reading a number.
        (was? != is?).then_some("v".chars().chain(was?.chars().take(12)).collect())
    });
    // To its results, the parameters that a function reads are a part of its code.
    let [was, is] = [old, call].map(|of| of.function.get("job_parameters").and_then(Value::as_text));
    let version = version.or((was.is_some() && was != is).then(|| format!("v{:x}", digest(was))))?;
    let mut stated = call.same_results_as.iter().flat_map(|versions| versions.split(','));
    (!stated.any(|stated| stated.trim() == version)).then(|| {
        format!(
            "the code of {} has changed, and '{}' has not kept the results of all earlier rows, so it might \
             take back other results than it has emitted; if the results are the same, set \
             '{SAME_RESULTS_AS}: {version}' on it (in SQL, 'python.same-results-as' = '{version}')",
            call.title(),
            step.operator.uid
        )
    })
}

/// Whether it is written as a join, as SQL writes every table function. A scalar one passes each row on.
pub(super) fn chooses_rows(operator: &PlannedOperator) -> bool {
    operator.settings.contains_key("join")
}

/// The columns that it adds. Two joins with the same function give different ones.
pub(super) fn results(call: &Call, operator: &PlannedOperator, rule: Digest, joined_count: u64) -> Columns {
    let rule = (rule, chooses_rows(operator).then_some(joined_count));
    let (output, text) = (visible(&operator.output), format!("a result of {}", call.title()));
    let added = output.iter().skip(visible(&operator.inputs[0]).len()).enumerate();
    added.map(|(place, field)| (field.name().clone(), Meaning::new((rule, place), &text))).collect()
}
