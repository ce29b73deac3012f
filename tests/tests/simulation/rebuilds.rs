//! A named job is rebuilt with another key, and rewound after a faulty revision. Its leader is killed in
//! every phase. Its table ends with the rows of the last query, and its topic has each row once.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::Value;
use weir_graph::SubmittedOperator;
use weir_proto::convert::job_to_proto;
use weir_proto::v1::named_job_service_client::NamedJobServiceClient as NamedJobs;
use weir_proto::v1::{self, NamedJobPhase as Phase};

use crate::client::PAUSE;
use crate::golden::ROWS;
use crate::invariants::Checked;
use crate::invariants::Invariant::OrdersTakeEffect;
use crate::table::{SINK, is_table_whole};
use crate::upgrades::{NAME, control, next_step, refused, request, store_has_only};
use crate::user::{User, until};
use crate::world::{below, ms_below, world};

const PHASES: [&str; 4] = ["Building", "Cutting", "Reconciling", "Starting"];
const ALL_ROWS: &str = "id >= 0";

fn step(uid: &str, kind: &str, input: &str, settings: &[(&str, Value)]) -> SubmittedOperator {
    SubmittedOperator {
        uid: uid.to_owned(),
        kind: kind.to_owned(),
        parallelism: None,
        inputs: vec![input.to_owned()],
        settings: settings.iter().map(|(name, value)| (name.to_string(), value.clone())).collect(),
    }
}

fn texts(texts: &[&str]) -> Value {
    Value::List(texts.iter().map(|text| Value::from(*text)).collect())
}

/// Lets more rows in, and has the leader die in each phase of a build.
fn next_build() {
    next_step(u64::MAX);
    control(|upgrades| upgrades.deadly = PHASES.into());
}

impl User {
    /// Plays [`crate::scenario::Kind::Rebuilds`].
    pub async fn rebuilds(&self) -> Checked {
        // A rewind gives the topic rows twice, so that job has only its table.
        let rewinds = below(2) == 0;
        control(|upgrades| upgrades.has_builds = true);
        let revision = |modulus, predicate| self.with_totals(modulus, predicate, !rewinds);
        next_step(u64::MAX);
        let first = self.apply(request(revision(13, ALL_ROWS), 0)).await?;
        self.until_phase(first, Phase::Running).await?;
        world(|world| world.begun_at = Some(world.now));
        until("the table has keys that will vanish", |world| world.table.keys().any(|key| *key >= 7)).await;

        next_build();
        let rebuilt = self
            .apply(v1::ApplyJobRequest {
                rebuild: true,
                from_now_on: false,
                ..request(revision(7, ALL_ROWS), 0)
            })
            .await?;
        let mut last = self.until_phase(rebuilt, Phase::Running).await?.revision;
        if rewinds {
            next_step(4);
            let faulty = request(revision(7, "id % 2 = 0"), 0);
            let faulty = self.apply(v1::ApplyJobRequest { keep_cut_ms: Some(600_000), ..faulty }).await?;
            self.until_phase(faulty, Phase::Running).await?;
            next_step(u64::MAX);
            tokio::time::sleep(Duration::from_secs(1) + ms_below(2000)).await;
            next_build();
            last = self.rewind().await?;
            self.until_phase(last, Phase::Running).await?;
        }
        control(|upgrades| upgrades.rows_written = i64::MAX);
        self.until_phase(last, Phase::Finished).await?;
        let mut totals = BTreeMap::new();
        (0..ROWS).for_each(|id| *totals.entry(id % 7).or_default() += id);
        is_table_whole(&totals)?;
        if !rewinds {
            self.scenario.job.is_whole(&self.directory)?;
        }
        store_has_only(None).await
    }

    /// The golden job with the totals of the ids that pass a filter, by their remainder.
    fn with_totals(&self, modulus: i64, predicate: &str, has_topic: bool) -> v1::JobGraph {
        let mut job = self.scenario.job.document(&self.directory, 1 + below(2) as u32, "fixed-delay");
        job.operators.retain(|operator| has_topic || operator.inputs.is_empty());
        let key = format!("id % {modulus} AS key");
        let totals = [("key", texts(&["key"])), ("aggregates", texts(&["sum(id) AS total"]))];
        job.operators.extend([
            step("chosen", "filter", "rows", &[("predicate", predicate.into())]),
            step("remainders", "project", "chosen", &[("columns", texts(&[&key, "id"]))]),
            step("totals", "group_aggregate", "remainders", &totals),
            step("table", SINK, "totals", &[]),
        ]);
        let mut graph = job_to_proto(&job);
        // A cut that fails for a killed worker must be told from one that times out.
        graph.config.insert("execution.checkpointing.timeout".to_owned(), "30 s".to_owned());
        graph
    }

    /// Returns the number of the revision.
    async fn rewind(&self) -> Checked<u32> {
        let (name, key) = (NAME.to_owned(), below(u64::MAX).to_string());
        let request = v1::RollbackJobRequest { name, key, rewind: true, ..Default::default() };
        world(|world| world.waits_until("a rewind is accepted"));
        loop {
            let answer =
                self.client.request_on(async |to| NamedJobs::new(to).rollback_job(request.clone()).await);
            let answer = answer.await.map_err(refused)?;
            match answer.problems.as_slice() {
                [] => return Ok(answer.revision),
                [only] if only.reason.contains("start more workers") => tokio::time::sleep(PAUSE).await,
                _ => return Err(OrdersTakeEffect.broken(format!("the rewind is not accepted: {answer:?}"))),
            }
        }
    }
}
