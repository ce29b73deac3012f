//! The dead letters of a job, and the rules of a running one. As `weir dlq` and `weir rules` do, the gateway
//! reads the job's files or topics with the rights of its own process.

use std::collections::VecDeque;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use weir_client::dead_letters::{self, Chosen, Filter, KeptLetters, Letter};
use weir_client::rules::RulesJob;
use weir_connector_api::job_files;
use weir_core::metric;
use weir_graph::SubmittedJob;
use weir_graph::rules::{RULES, Rule};
use weir_proto::{convert, v1};

use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};

/// Requests that read files or topics at a time.
pub(crate) const SCANS_MAX: usize = 2;
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const LETTERS_MAX: usize = 200;
const TEXT_CHARS_MAX: usize = 4000;

/// The job as it was submitted, if this process may read its files.
pub(super) async fn submitted(call: &Call) -> Result<SubmittedJob> {
    let request = v1::GetJobRequest { job_id: call.job_id().to_owned() };
    let graph = call.cluster.jobs()?.get_job_graph(request).await?.into_inner();
    let job = convert::job_from_proto(graph).map_err(ApiError::internal)?;
    check_files(call, &job).map(|()| job)
}

fn check_files(call: &Call, job: &SubmittedJob) -> Result<()> {
    let connectors = call.gateway().config.catalog.descriptions();
    for operator in &job.operators {
        job_files::check(&connectors, &operator.kind, &operator.settings)
            .map_err(|error| ApiError::conflict(error.message))?;
    }
    Ok(())
}

/// `None` if it takes too long.
pub(super) async fn scan<T>(
    call: &Call,
    reading: impl Future<Output = anyhow::Result<T>>,
) -> Result<Option<T>> {
    let gateway = call.gateway();
    let turn = gateway.within(SCAN_TIMEOUT, gateway.scans.acquire()).await;
    let _turn = turn.ok_or_else(|| ApiError::too_many("others read files or topics now: try again"))?;
    gateway.within(SCAN_TIMEOUT, reading).await.transpose().map_err(ApiError::conflict)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DeadLetters {
    /// The files, directories or topics that were read.
    places: Vec<String>,
    /// How many letters were found. Those of other jobs in the same places are left out.
    count: u64,
    /// Whether reading ended after ten seconds, before the last letter.
    is_partial: bool,
    /// The last 200 that were read, newest first.
    letters: VecDeque<DeadLetter>,
}

#[derive(Serialize, JsonSchema)]
struct DeadLetter {
    id: String,
    code: String,
    operator: String,
    reason: String,
    /// The file or partition, and the line or offset.
    source: Option<String>,
    /// The record, up to 4,000 characters.
    original: Option<String>,
    failed_at_unix_ms: Option<i64>,
    is_replayed: bool,
}

impl DeadLetter {
    fn of(letter: &Letter, chosen: Chosen) -> DeadLetter {
        let cut = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect();
        let position = letter.position.map(|position| format!(":{position}")).unwrap_or_default();
        DeadLetter {
            id: letter.id().to_string(),
            code: letter.code.clone(),
            operator: letter.operator.clone(),
            reason: cut(letter.reason()),
            source: letter.source.as_ref().map(|source| format!("{source}{position}")),
            original: letter.original.as_deref().map(cut),
            failed_at_unix_ms: letter.failed_at_us.map(|us| us / 1000),
            is_replayed: chosen == Chosen::Replayed,
        }
    }
}

pub(super) async fn dead_letters(call: Call, _: Nothing) -> Result<Json<DeadLetters>> {
    let (name, mut client) = (call.job().await?.summary.unwrap_or_default().name, call.cluster.jobs()?);
    let kept = scan(&call, KeptLetters::fetch(&mut client, call.job_id())).await?;
    let mut kept = kept.ok_or_else(|| {
        ApiError::unavailable("the checkpoint store was not read within ten seconds: use `weir dlq`")
    })?;
    kept.places.job.iter().try_for_each(|job| check_files(&call, job))?;
    let sinks = match kept.sinks() {
        // `places` shows that they were not read.
        Err(_) if kept.count > 0 => Vec::new(),
        sinks => sinks.map_err(ApiError::conflict)?,
    };
    let mut places = Vec::from_iter(sinks.iter().map(|place| place.name.clone()));
    places.extend((kept.count > 0 || sinks.is_empty()).then(|| kept.directory.clone()));
    kept.places.letters.extend(sinks);
    let (filter, mut letters, mut count) = (Filter::default(), VecDeque::new(), 0);
    let reading = dead_letters::scan(&kept.places, &filter, |letter, chosen| {
        if chosen != Chosen::No && letter.job.as_ref().is_none_or(|of| *of == name) {
            count += 1;
            letters.push_front(DeadLetter::of(letter, chosen));
            letters.truncate(LETTERS_MAX);
        }
    });
    let is_partial = scan(&call, reading).await?.is_none();
    letters.make_contiguous().sort_by_key(|letter| std::cmp::Reverse(letter.failed_at_unix_ms));
    Ok(Json(DeadLetters { places, count, is_partial, letters }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Rules {
    /// By operator, rule and version.
    versions: Vec<RuleVersion>,
    /// Records among the rules that are none.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct RuleVersion {
    operator: String,
    rule: String,
    version: i64,
    mode: &'static str,
    action: Option<String>,
    condition: String,
    note: Option<String>,
    /// Whether it runs, was replaced or was refused, in words.
    state: String,
    /// Events for which it was evaluated since the job's last restart.
    records: u64,
    fired_records: u64,
    failed_records: u64,
}

pub(super) async fn rules(call: Call, _: Nothing) -> Result<Json<Rules>> {
    let (job, details) = tokio::try_join!(submitted(&call), call.job())?;
    let (mut versions, mut warnings) = (Vec::new(), Vec::new());
    for operator in job.operators.iter().filter(|operator| operator.kind == RULES) {
        let rules =
            RulesJob::of(job.clone(), Some(&details), Some(&operator.uid)).map_err(ApiError::internal)?;
        let history = scan(&call, rules.history(|text| warnings.push(text.to_owned()))).await?;
        let history =
            history.ok_or_else(|| ApiError::unavailable("the rules were not read within ten seconds"))?;
        let book = history.book();
        let sum =
            |metric, rule: &Rule| rules.figures.as_ref().map_or(0, |figures| figures.sum(metric, rule, None));
        versions.extend(history.versions.iter().map(|(rule, is_refused)| RuleVersion {
            operator: operator.uid.clone(),
            rule: rule.id.clone(),
            version: rule.version,
            mode: rule.mode.name(),
            action: rule.action.clone(),
            condition: weir_client::rules::condition(rule),
            note: rule.note.clone(),
            state: weir_client::rules::state((rule, *is_refused), &book, rules.figures.as_ref()),
            records: sum(metric::RULE_RECORDS, rule),
            fired_records: sum(metric::RULE_FIRED_RECORDS, rule),
            failed_records: sum(metric::RULE_FAILED_RECORDS, rule),
        }));
    }
    warnings.truncate(LETTERS_MAX);
    Ok(Json(Rules { versions, warnings }))
}
