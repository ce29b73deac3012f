//! Asks the sources and sinks of a job what a promotion does to their rows, and fences the other site.

use std::sync::Arc;

use futures::future::join_all;
use weir_checkpoint::{Manifest, SplitState};
use weir_connector_api::promotion::{Effect, OnMirror, Outlook, PrimarySink, RETIRED, Step};
use weir_connector_api::{
    CommitContext, Committable, MemoryBudget, OperatorError, PinnedOutput, SinkState, Split,
};
use weir_core::error::report;
use weir_core::{CheckpointId, Incarnation, JobId, OperatorUid};
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::v1::{self, PromotionEffect};

use super::Site;
use crate::config::seconds;
use crate::job::last_output;
use crate::standby_bucket::Trouble;

/// A run of the other site that may have published after the copy.
pub(super) struct ForeignRun {
    pub(super) job: JobId,
    pub(super) incarnation: Incarnation,
    /// With the addresses of this site.
    pub(super) plan: JobPlan,
    /// The copied checkpoint, if this run has taken it.
    pub(super) copied: Option<Manifest>,
    /// Whether no row came after that.
    pub(super) has_stopped: bool,
}

/// Adds the way on to the reason why a job cannot run here as it is.
pub(super) fn unfit(reason: impl Into<Trouble>) -> Trouble {
    Trouble(format!("{}; to change the job first, promote it with --suspended", reason.into()))
}

fn shown(operator: &PlannedOperator, outlook: Result<Outlook, String>) -> v1::PromotionOutlook {
    let effect = match outlook.as_ref().map(|outlook| outlook.effect) {
        Ok(Effect::Exact) => PromotionEffect::Exact,
        Ok(Effect::Repeats) => PromotionEffect::Repeats,
        Ok(Effect::MayLack) => PromotionEffect::MayLack,
        Err(_) => PromotionEffect::Unspecified,
    };
    let (text, is_unfenced) = outlook.map_or_else(|cause| (cause, true), |of| (of.text, of.is_unfenced));
    let (operator, kind) = (operator.uid.0.clone(), operator.kind.clone());
    v1::PromotionOutlook { operator, kind, effect: effect.into(), text, is_unfenced }
}

/// Markers prove nothing at another address: the replication of a bucket has no order, and a fence there does
/// not stop the other site.
pub(super) fn of_replica(sink: &PlannedOperator) -> v1::PromotionOutlook {
    let text = "it has another address here, and may be a replica that lags";
    shown(sink, Ok(Outlook::new(Effect::MayLack, text).unfenced()))
}

/// The effects that a request has not agreed to. `runs` are those of the other site.
pub(super) fn objections(
    outlooks: &[v1::PromotionOutlook],
    runs: &[ForeignRun],
    request: &v1::PromoteJobRequest,
) -> Vec<String> {
    let has = |effect| outlooks.iter().any(|outlook| outlook.effect() == effect);
    let (is_unknown, may_run) = (has(PromotionEffect::Unspecified), runs.iter().any(|run| !run.has_stopped));
    // A sink that does not answer may come back as a replica.
    let may_lack = is_unknown || has(PromotionEffect::MayLack);
    let repeats = has(PromotionEffect::Repeats) || may_run && may_lack;
    let is_unfenced = is_unknown || may_run && outlooks.iter().any(|outlook| outlook.is_unfenced);
    let consents = [
        (repeats, request.allow_duplicates, "rows may count twice", "--allow-duplicates"),
        (may_lack, request.allow_missing, "rows may be missing", "--allow-missing"),
        (
            is_unfenced,
            request.allow_unfenced,
            "the other site may still use a sink or session",
            "--allow-unfenced",
        ),
    ];
    let lacking = consents.into_iter().filter(|(is_needed, is_given, ..)| *is_needed && !is_given);
    lacking.map(|(_, _, what, flag)| format!("{what}: {flag} accepts that")).collect()
}

fn output_in(manifest: &Manifest, sink: &OperatorUid) -> PinnedOutput {
    let (mut committables, mut states) = (Vec::new(), Vec::new());
    for saved in manifest.operators.iter().filter(|of| of.uid == *sink).flat_map(|of| &of.subtasks) {
        let subtask = saved.subtask_index;
        states.push(SinkState { subtask, values: saved.sink_states.clone(), tables: Vec::new() });
        committables.extend(saved.committables.iter().map(|output| Committable {
            sink: sink.clone(),
            subtask,
            checkpoint: output.checkpoint,
            sequence: output.sequence,
            description: output.description.clone(),
            pieces: Vec::new(),
        }));
    }
    PinnedOutput {
        job: manifest.job,
        sink: sink.clone(),
        checkpoint: manifest.checkpoint,
        committables,
        states,
    }
}

fn open_splits<'m>(manifest: &'m mut Manifest, source: &OperatorUid) -> Vec<&'m mut SplitState> {
    let subtasks =
        manifest.operators.iter_mut().filter(|of| of.uid == *source).flat_map(|of| &mut of.subtasks);
    subtasks.flat_map(|subtask| &mut subtask.splits).filter(|split| !split.is_finished).collect()
}

impl Site {
    async fn ask(
        &self,
        call: impl Future<Output = Result<Outlook, OperatorError>>,
    ) -> Result<Outlook, String> {
        let limit = self.context.enumerate_timeout;
        let answer = self.within(limit, call).await;
        let answer = answer.ok_or_else(|| format!("it did not answer within {}", seconds(limit)))?;
        answer.map_err(|error| format!("{} [{}]", report(&error), error.code))
    }

    /// Lets each source check its positions in the manifest, or find them again in a mirror.
    pub(super) async fn resume_sources(
        &self,
        plan: &JobPlan,
        manifest: &mut Manifest,
        request: &v1::PromoteJobRequest,
    ) -> Result<Vec<v1::PromotionOutlook>, Trouble> {
        let (sources, mut outlooks) = (Vec::from_iter(plan.operators_in(PlannedRole::Source)), Vec::new());
        let on_mirror =
            if request.resume_by_timestamp { OnMirror::ResumeByTimestamp } else { OnMirror::Refuse };
        for source in sources {
            let configured = self.context.registry.configured_source(&source.kind, &source.settings);
            let saved = open_splits(manifest, &source.uid);
            let mut splits = Vec::from_iter(saved.iter().map(|of| Split {
                index: of.index,
                description: of.description.clone(),
                position: of.position.clone(),
            }));
            let asked = self.ask(async { configured?.resume_at_standby(&mut splits, on_mirror).await });
            let outlook = match asked.await {
                Ok(outlook) => outlook,
                Err(cause) if request.suspend => {
                    outlooks.push(shown(source, Ok(Outlook::new(Effect::MayLack, cause))));
                    continue;
                }
                Err(cause) => return Err(unfit(Trouble(format!("source '{}': {cause}", source.uid)))),
            };
            for (saved, split) in saved.into_iter().zip(splits) {
                (saved.description, saved.position) = (split.description, split.position);
            }
            outlooks.push(shown(source, Ok(outlook)));
        }
        Ok(outlooks)
    }

    /// Retires these runs in all their sinks, or only asks what that would find.
    pub(super) async fn retire(&self, runs: &[ForeignRun], step: Step) -> Vec<v1::PromotionOutlook> {
        let mut outlooks = Vec::new();
        for run in runs {
            let asked = Vec::from_iter(
                run.plan.operators_in(PlannedRole::Sink).map(|sink| self.retire_in(sink, run, step)),
            );
            for outlook in join_all(asked).await.into_iter().flatten() {
                if !outlooks.contains(&outlook) {
                    outlooks.push(outlook);
                }
            }
        }
        outlooks
    }

    async fn retire_in(
        &self,
        sink: &PlannedOperator,
        run: &ForeignRun,
        step: Step,
    ) -> Option<v1::PromotionOutlook> {
        let context = CommitContext {
            job: run.job,
            sink: sink.uid.clone(),
            settings: sink.settings.clone(),
            incarnation: run.incarnation,
            token: RETIRED,
            slot: None,
            published: run.copied.as_ref().map_or(CheckpointId(0), |manifest| manifest.checkpoint),
            control: Default::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::clone(&self.context.clock),
        };
        let mut primary = PrimarySink::new(context, run.copied.as_ref().map(|of| output_in(of, &sink.uid)));
        primary.has_stopped = run.has_stopped;
        if let Some(manifest) = &run.copied {
            primary.last_output = last_output::of(manifest, &sink.uid);
        }
        let configured = self.context.registry.sink(&sink.kind)?.configure_checked(&primary.context.settings);
        Some(shown(sink, self.ask(async { configured?.retire(&primary, step).await }).await))
    }
}
