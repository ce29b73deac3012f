//! Puts the check of rules or fences between an operator and its second input (pure).

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::{OutputTag, Problem, Settings, Value};

use super::{ResolvedInput, ResolvedOperator};
use crate::catalog::Catalog;
use crate::config::JobOptions;
use crate::descriptor::OperatorKind;
use crate::geofence::{FENCES_CHECK, Fence, WAIT_FOR_FENCES};
use crate::rules::{RULE_INPUT, RULES_CHECK, RULES_SAMPLE, record_column, rule_column, verdict_schema};
use crate::submitted::SubmittedOperator;

/// Inserts the check, and for rules the sample, if this operator gets versions by a second input. It then
/// reads the verdicts of the check.
pub(super) fn insert_check(
    operators: &mut Vec<ResolvedOperator>,
    (submitted, kind): (&SubmittedOperator, &OperatorKind),
    inputs: &mut [ResolvedInput],
    problems: &mut Vec<Problem>,
) {
    let [events, offered] = &*inputs else { return };
    let (kind_name, kind, column) = match kind {
        OperatorKind::Rules(rules) => {
            (RULES_CHECK, OperatorKind::RulesCheck(rules.clone()), rule_column(&offered.schema))
        }
        OperatorKind::Geofence(geofence) => (
            FENCES_CHECK,
            OperatorKind::FencesCheck(geofence.clone()),
            record_column::<Fence>(&offered.schema),
        ),
        _ => return,
    };
    if let Err(reason) = column {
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
        aggregates: None,
        reads: None,
        projection: None,
        can_project: false,
        partition_by: None,
    };
    let output_of = |from, schema| ResolvedInput { from, output: OutputTag::Main, also: Vec::new(), schema };
    let mut check = ResolvedOperator {
        uid: format!("{}~check", submitted.uid),
        kind_name: kind_name.to_owned(),
        kind,
        settings: submitted.settings.clone(),
        parallelism: 1,
        inputs: vec![offered.clone()],
        output: verdict_schema(),
        ..sample()
    };
    if kind_name == RULES_CHECK {
        let sample = sample();
        check.inputs.insert(0, output_of(operators.len(), Arc::clone(&events.schema)));
        operators.push(sample);
    }
    operators.push(check);
    inputs[RULE_INPUT] = output_of(operators.len() - 1, verdict_schema());
}

/// A job without checkpoints has no barriers that versions could wait for.
pub(super) fn choose_switch(operator: &mut ResolvedOperator, options: &JobOptions) {
    let has_versions = matches!(operator.kind, OperatorKind::Rules(_) | OperatorKind::Geofence(_));
    if has_versions && options.checkpoints.interval.is_none() {
        operator.settings.insert("switch".to_owned(), "on_arrival".into());
    }
}

/// Positions wait for the end of the fences if all their sources end, whatever the job says.
pub(super) fn choose_wait(
    operator: &mut ResolvedOperator,
    before: &[ResolvedOperator],
    catalog: &dyn Catalog,
) {
    let (OperatorKind::Geofence(_), [_, verdicts]) = (&operator.kind, operator.inputs.as_slice()) else {
        return;
    };
    let mut ends = Vec::new();
    for step in before {
        let source = || catalog.source(&step.kind_name, &Settings::new(&step.uid, &step.settings));
        ends.push(match step.kind {
            OperatorKind::Source => source().is_some_and(|source| source.is_bounded),
            _ => step.inputs.iter().all(|input| ends.get(input.from) == Some(&true)),
        });
    }
    if ends[verdicts.from] {
        operator.settings.insert(WAIT_FOR_FENCES.to_owned(), Value::Bool(true));
    } else {
        operator.settings.remove(WAIT_FOR_FENCES);
    }
}
