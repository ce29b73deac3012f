//! Puts the check of rules between a rules operator and its second input (pure).

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::{OutputTag, Problem};

use super::{ResolvedInput, ResolvedOperator};
use crate::config::JobOptions;
use crate::descriptor::OperatorKind;
use crate::rules::{RULE_INPUT, RULES_CHECK, RULES_SAMPLE, rule_column, verdict_schema};
use crate::submitted::SubmittedOperator;

/// Inserts the sample and the check, if this is a rules operator with a second input. It then reads the
/// verdicts of the check.
pub(super) fn insert_check(
    operators: &mut Vec<ResolvedOperator>,
    (submitted, kind): (&SubmittedOperator, &OperatorKind),
    inputs: &mut [ResolvedInput],
    problems: &mut Vec<Problem>,
) {
    let (OperatorKind::Rules(rules), [events, offered]) = (kind, &*inputs) else { return };
    if let Err(reason) = rule_column(&offered.schema) {
        let (operator, field) = (submitted.uid.clone(), "inputs".to_owned());
        problems.push(Problem { operator, field, reason, nearest: None });
    }
    let sample = || ResolvedOperator {
        uid: format!("{}~sample", submitted.uid),
        kind_name: RULES_SAMPLE.to_owned(),
        kind: OperatorKind::RulesSample,
        settings: BTreeMap::new(),
        parallelism: operators[events.from].parallelism,
        inputs: vec![events.clone()],
        output: Arc::clone(&events.schema),
        aggregates: Vec::new(),
        reads: None,
        projection: None,
        can_project: false,
        partition_by: None,
    };
    let output_of = |from, schema| ResolvedInput { from, output: OutputTag::Main, also: Vec::new(), schema };
    let check = ResolvedOperator {
        uid: format!("{}~check", submitted.uid),
        kind_name: RULES_CHECK.to_owned(),
        kind: OperatorKind::RulesCheck(rules.clone()),
        settings: submitted.settings.clone(),
        parallelism: 1,
        inputs: vec![output_of(operators.len(), Arc::clone(&events.schema)), offered.clone()],
        output: verdict_schema(),
        ..sample()
    };
    let inserted = [sample(), check];
    operators.extend(inserted);
    inputs[RULE_INPUT] = output_of(operators.len() - 1, verdict_schema());
}

/// A job without checkpoints has no barriers that rules could wait for.
pub(super) fn choose_switch(operator: &mut ResolvedOperator, options: &JobOptions) {
    if matches!(operator.kind, OperatorKind::Rules(_)) && options.checkpoints.interval.is_none() {
        operator.settings.insert("switch".to_owned(), "on_arrival".into());
    }
}
