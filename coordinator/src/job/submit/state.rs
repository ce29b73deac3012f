//! Judges whether a submitted job can restore the state in a manifest, operator by operator. A submission and
//! `CheckJob` get the same verdicts.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{Manifest, TaskState};
use weir_core::error::report;
use weir_core::{EventTime, OperatorUid, Problem};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::{PaddedColumn, Verdict, operators_with_state, rewired, verdicts_with_padding};
use weir_proto::v1::{self, StateFate};

use super::migrate::problems_of_old_steps;
use super::padded::remembered;
use super::{PreparedJob, RestorePoint, plan, whole_job};
use crate::catalog::ConnectorCatalog;
use crate::job::failure;
use crate::job::master::CoordinatorContext;
use crate::job::plans::as_it_was;
use crate::recovery::plan::{UnclaimedState, check, sink_values_for_slots};
use crate::sealing::OwnSecrets;
use crate::splits::restored::sources_fit;
use crate::states::TaskKey;
use crate::wire;

/// What a restore would do.
#[derive(Default)]
pub(crate) struct Judgement {
    /// The sources that go on from their positions.
    pub(crate) known: BTreeSet<OperatorUid>,
    /// The plan of the job in the manifest, if that can be planned.
    pub(crate) before: Option<JobPlan>,
    /// One for each operator with state, in the job or in the manifest.
    pub(crate) verdicts: Vec<v1::StateVerdict>,
    /// The aggregates that restored operators lack, each behind the uid of its operator.
    pub(crate) new_aggregates: Vec<(String, String)>,
    /// The operators and sinks whose earlier results are not those of this job, each with the cause.
    pub(crate) outdated: Vec<Problem>,
    /// The columns that some stored rows lack after the restore.
    pub(crate) padded: Vec<PaddedColumn>,
    /// What the user must be warned of.
    pub(crate) risks: Vec<Problem>,
    /// Everything that does not fit, by operator and setting or column.
    pub(crate) problems: Vec<Problem>,
    /// Whether its state is to come from a build that has risks of its own.
    pub(crate) has_risky_build: bool,
    /// The keyed sinks from which that build deletes all rows that the query does not give.
    pub(crate) deleting_sinks: Vec<String>,
    /// Whether a watermark has run away, and is rewound.
    pub(crate) is_rewound: bool,
}

impl Judgement {
    /// The refusals of state that fits, but is that of another query, for all operators but the exempt ones.
    pub(crate) fn outdated_problems(&self, is_exempt: impl Fn(&str) -> bool) -> Vec<Problem> {
        let refusal = |cause: &Problem| Problem {
            reason: format!("{}; undo the change, or pass --from-now-on [state-incompatible]", cause.reason),
            ..cause.clone()
        };
        self.outdated.iter().filter(|cause| !is_exempt(&cause.operator)).map(refusal).collect()
    }

    /// Whether state is given up. Whoever asks for that has chosen to go on without the earlier rows.
    pub(crate) fn discards_state(&self) -> bool {
        self.verdicts.iter().any(|verdict| verdict.fate() == StateFate::Discarded)
    }
}

/// Refuses a start from a savepoint whose steps have the state of another query, unless other problems come
/// first. The rows that sinks have written are not judged, because only a named job can write them again.
pub(super) fn refuse_outdated_steps(plan: &JobPlan, judgement: &mut Judgement) {
    if judgement.problems.is_empty() && !judgement.discards_state() {
        let is_sink = |uid: &str| plan.operators_in(PlannedRole::Sink).any(|sink| sink.uid.as_str() == uid);
        judgement.problems = judgement.outdated_problems(is_sink);
    }
}

pub(super) async fn judge(
    job: &PreparedJob,
    point: &RestorePoint,
    context: &CoordinatorContext,
) -> Judgement {
    let (manifest, mut all) = (&point.manifest, Judgement::default());
    match check(manifest, &job.plan, point.unclaimed) {
        Ok(known) => all.known = known,
        Err(problems) => all.problems = problems,
    }
    // With the new password in the old plan, a wrong one would look like an old trouble.
    let own = OwnSecrets::read(&manifest.graph, &job.graph.name, &context.named).await;
    let before = match as_it_was(manifest, job) {
        Ok(graph) => plan(own.give_back(graph, |_| true), context).await.map(|before| before.plan),
        Err(problem) => Err(vec![problem]),
    };
    all.before = before.as_ref().ok().cloned();
    let mut restored = StateFate::Restored;
    // The state may fit all the same: the operators check every table when they restore it.
    if let Err(problems) = &before {
        restored = StateFate::Unchecked;
        let reason = format!(
            "the job in the checkpoint cannot be planned ({}), so only the names and types of its state are \
             checked: a changed job may give wrong results",
            failure::listed(problems)
        );
        all.risks = whole_job("fromSavepoint", reason);
    }
    let (now, catalog) = (
        job.plan.clone(),
        ConnectorCatalog::new(context.registry.clone()).with_functions(context.functions.clone()),
    );
    let saved: BTreeSet<String> = manifest.operators.iter().map(|state| state.uid.to_string()).collect();
    let padded = remembered(manifest);
    // It types expressions, as planning does.
    let judging = weir_blocking::spawn(move || match before {
        Ok(before) => verdicts_with_padding(&before, &padded, &now, &catalog),
        Err(_) => {
            let unchecked = |(uid, kind): (String, String)| Verdict {
                is_new: !saved.contains(&uid),
                padded: padded.iter().filter(|column| column.step == uid).cloned().collect(),
                uid,
                kind,
                ..Verdict::default()
            };
            operators_with_state(&now, &catalog).into_iter().map(unchecked).collect()
        }
    });
    let found = judging.await.unwrap_or_else(|error| {
        all.problems.extend(whole_job("fromSavepoint", format!("checking the state broke: {error}")));
        Vec::new()
    });
    all.problems.extend(found.iter().flat_map(|verdict| verdict.problems.iter().cloned()));
    all.problems.extend(problems_of_old_steps(manifest, job, &found));
    all.problems.extend(sources_fit(manifest, &job.plan, &context.registry).await);
    all.problems.extend(sinks_fit(manifest, job, context));
    for Verdict { uid, kind, is_new, new_aggregates, padded, outdated, notes, risks, .. } in found {
        all.outdated.extend(outdated.map(|reason| Problem {
            operator: uid.clone(),
            field: String::new(),
            reason,
            nearest: None,
        }));
        all.padded.extend(padded);
        all.new_aggregates.extend(new_aggregates.into_iter().map(|name| (uid.clone(), name)));
        let (fate, remarks) = match all.problems.iter().any(|problem| problem.operator == uid) {
            true => (StateFate::Refused, Vec::new()),
            false => (if is_new { StateFate::Empty } else { restored }, notes),
        };
        all.verdicts.push(v1::StateVerdict { operator: uid, kind, fate: fate.into(), remarks });
        all.risks.extend(risks);
    }
    all.verdicts.extend(unclaimed(point, job));
    all
}

/// The verdicts on state that no operator of the job takes.
fn unclaimed(point: &RestorePoint, job: &PreparedJob) -> Vec<v1::StateVerdict> {
    let fate = match point.unclaimed {
        UnclaimedState::Refused => StateFate::Refused,
        UnclaimedState::LeftOut => StateFate::Discarded,
    };
    let problems = check(&point.manifest, &job.plan, UnclaimedState::Refused).err().unwrap_or_default();
    let is_lost =
        |uid: &str| problems.iter().any(|problem| problem.operator == uid && problem.field.is_empty());
    let lost = point.manifest.operators.iter().filter(|state| is_lost(state.uid.as_str()));
    lost.map(|state| v1::StateVerdict {
        operator: state.uid.to_string(),
        kind: state.kind.clone(),
        fate: fate.into(),
        remarks: vec!["it is no longer in the job".to_owned()],
    })
    .collect()
}

/// Takes the restored watermark from each operator without state whose uid stood in another stream.
pub(crate) fn forget_foreign_watermarks(
    tasks: &mut BTreeMap<TaskKey, TaskState>,
    manifest: &Manifest,
    job: &PreparedJob,
) {
    let read = |graph| wire::submitted_job(graph).ok();
    let Some(old) = as_it_was(manifest, job).ok().and_then(read) else { return };
    let moved = read(job.graph.clone()).map(|new| rewired(&old, &new)).unwrap_or_default();
    let operators = tasks.values_mut().flat_map(|task| &mut task.operators);
    for operator in operators.filter(|operator| moved.contains(operator.uid.as_str())) {
        (operator.state.watermark_in, operator.state.watermark_out) = (EventTime::MIN, EventTime::MIN);
    }
}

/// Sinks that cannot restore their state.
fn sinks_fit(manifest: &Manifest, job: &PreparedJob, context: &CoordinatorContext) -> Vec<Problem> {
    let operators = job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let mut problems = Vec::new();
    for sink in operators.filter(|operator| operator.role == PlannedRole::Sink) {
        let Some(input) = sink.inputs.first() else { continue };
        let configured = context.registry.configured_sink(&sink.kind, &sink.settings);
        let fits = configured.and_then(|configured| {
            let slots = configured.slots().unwrap_or(u32::MAX);
            configured.check_restore(input, &sink_values_for_slots(manifest, sink, slots))
        });
        if let Err(error) = fits {
            let reason = format!("{} [{}]", report(&error), error.code);
            problems.push(Problem {
                operator: sink.uid.0.clone(),
                field: "path".to_owned(),
                reason,
                nearest: None,
            });
        }
    }
    problems
}
