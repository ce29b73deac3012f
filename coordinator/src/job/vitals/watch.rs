//! Looks at a job with each sample, and keeps what is wrong with it (pure). The diagnosis and the metric
//! behind the alerts both show these findings, so they agree.

use weir_graph::JobPlan;
use weir_proto::v1::{JobFinding, Scaling, VertexDetails};

use super::failures::Streak;
use super::finding::Kind;
use super::growth::StateGrowth;
use super::holds::Holds;
use super::losses::Losses;
use super::shortage::ShortageReports;
use super::untimely::PinnedSteps;
use super::{bottleneck, delivery, figures};
use crate::timeline::{EventKind, Timeline};

/// Nothing ends a warning, so a running job is healthy again after this time.
const WARNING_MS: i64 = 86_400_000;

/// What is remembered of a job from one look to the next.
#[derive(Debug)]
pub(crate) struct Watch {
    streak: Streak,
    losses: Losses,
    holds: Holds,
    pinned: PinnedSteps,
    /// It outlasts attempts, as the state does.
    pub(in crate::job) growth: StateGrowth,
    /// Sinks whose output no checkpoint will publish.
    pub(in crate::job) withheld_sinks: Vec<String>,
    /// Why output is late at present; empty if only the timeline knows.
    pub(in crate::job) output_delay: String,
    /// What the autoscaler advises, while the job runs.
    pub(crate) scaling: Option<Scaling>,
    /// What its workers say that it is short of.
    pub(crate) shortages: ShortageReports,
    findings: Vec<JobFinding>,
}

impl Watch {
    pub(in crate::job) fn new(plan: &JobPlan) -> Self {
        let (streak, losses, holds) = (Streak::default(), Losses::new(plan), Holds::new(plan));
        let pinned = PinnedSteps::new(plan);
        Watch {
            streak,
            losses,
            holds,
            pinned,
            growth: StateGrowth::default(),
            withheld_sinks: Vec::new(),
            output_delay: String::new(),
            scaling: None,
            shortages: ShortageReports::default(),
            findings: Vec::new(),
        }
    }

    /// Another attempt begins, maybe with another plan.
    pub(in crate::job) fn begin_attempt(&mut self, plan: &JobPlan) {
        (self.losses, self.holds) = (Losses::new(plan), Holds::new(plan));
        self.pinned = PinnedSteps::new(plan);
    }

    /// Tasks are deployed without state: all that they count is recent.
    pub(in crate::job) fn begin_empty(&mut self, now_unix_ms: i64) {
        self.losses.begin_empty(now_unix_ms);
    }

    /// A task begins again while others go on.
    pub(in crate::job) fn begin_task(&mut self) {
        self.losses.forget();
    }

    /// Replaces the findings. Causes come before what may follow from them.
    pub(in crate::job) fn look(
        &mut self,
        vertices: &[VertexDetails],
        timeline: &Timeline,
        slots_awaited: Option<u32>,
        now_unix_ms: i64,
    ) {
        let [bad, late] = self.losses.look(vertices, now_unix_ms);
        let [neighbour, shortage] = self.shortages.look(now_unix_ms);
        let all = [
            self.streak.look(timeline, now_unix_ms),
            slots_awaited
                .map(|count| Kind::WaitsForSlots.found(format!("waits for slots: it needs {count}"))),
            delivery::of_publication(timeline, &self.output_delay, now_unix_ms)
                .or_else(|| delivery::of_sinks(vertices))
                .or_else(|| delivery::of_withheld(vertices, &self.withheld_sinks)),
            bad,
            late,
            self.holds.look(vertices, now_unix_ms),
            neighbour,
            shortage,
            bottleneck::of_pace(vertices, figures(vertices).lag_ms),
            self.pinned.look(vertices),
            self.losses.of_result(vertices).filter(|_| self.losses.has_dropped_much(vertices)),
            self.growth.look(),
            warning_since(timeline, now_unix_ms - WARNING_MS),
        ];
        self.findings = all.into_iter().flatten().collect();
    }

    /// Those of the last look.
    pub(crate) fn findings(&self) -> &[JobFinding] {
        &self.findings
    }

    /// What stays wrong after the job has ended. It is archived with the job.
    pub(in crate::job) fn final_findings(
        &self,
        vertices: &[VertexDetails],
        timeline: &Timeline,
    ) -> Vec<JobFinding> {
        self.losses.of_result(vertices).into_iter().chain(warning_since(timeline, i64::MIN)).collect()
    }
}

fn warning_since(timeline: &Timeline, unix_ms: i64) -> Option<JobFinding> {
    let warning = timeline.newest(EventKind::Warning).filter(|event| event.at_unix_ms >= unix_ms)?;
    Some(Kind::Warning.found(warning.text.clone()))
}
