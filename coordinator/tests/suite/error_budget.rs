//! The error budget of a job as clients and workers see it, with a worker that only speaks the protocol.

use std::time::Duration;

use crate::support::*;
use weir_connector_api::metrics::{BAD_BY_CODE, WARNING};
use weir_graph::rules;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState};
use weir_testkit::clock::FakeClock;

const CODE: &str = "bad-record-json";

fn nothing(_: &FakeClock) {}

/// Counters of the only task: the source has emitted `rows`, and met `bad` more records.
fn counted_bad(rows: u64, bad: u64) -> v1::TaskMetrics {
    let mut metrics = counted(rows);
    metrics.operators[0].gauges = vec![v1::Gauge {
        name: BAD_BY_CODE.to_owned(),
        labels: [("code".to_owned(), CODE.to_owned())].into_iter().collect(),
        value: bad as f64,
    }];
    metrics
}

async fn heartbeat(worker: &FakeWorker, deploy: &v1::Deploy, sequence: u64, metrics: v1::TaskMetrics) {
    let tasks = vec![v1::TaskReport {
        token: deploy.token.clone(),
        task: deploy.tasks.first().copied(),
        metrics: Some(metrics),
        ..v1::TaskReport::default()
    }];
    worker.send(Report::Heartbeat(v1::Heartbeat { sequence, tasks, ..v1::Heartbeat::default() })).await;
}

fn budget(then: &str) -> v1::JobGraph {
    job_with(1, 1, &[("dead-letters.budget.share", "5 %"), ("dead-letters.budget.then", then)])
}

#[tokio::test]
async fn job_fails_after_a_checkpoint_that_shows_the_letters() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(budget("fail")).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    heartbeat(&worker, &deploy, 1, counted_bad(90, 9)).await;
    let counted =
        |details: &v1::JobDetails| details.error_budget.as_ref().is_some_and(|now| now.records == 99);
    let details = served.until(&id, counted, nothing).await;
    assert_eq!(details.error_budget.expect("a budget").alarm, "", "9 bad records are few");
    heartbeat(&worker, &deploy, 2, counted_bad(90, 10)).await;
    let trigger = worker.trigger().await;
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    let publish = worker.publish().await;
    assert!(!publish.discard && publish.checkpoint_id == trigger.checkpoint_id, "the letters are shown");
    worker.cancel().await;
    worker.answer(&publish, None).await;
    worker.report_all(&deploy, TaskState::Canceled).await;
    // Nobody removes what is left; the job does not wait for it for ever.
    served.until_state(&id, JobState::Failed, |clock| clock.advance(Duration::from_millis(100))).await;
    let failure = served.details(&id).await.failure.expect("a failure");
    assert_eq!((failure.code.as_str(), failure.operator.as_str()), ("error-budget-spent", "in"));
    let sentence =
        "10 of the 100 records of the last 10 min were bad (10.00 %, 5 % may be): 10 bad-record-json in 'in'";
    assert_eq!(failure.chain, [sentence]);
    served.kill();
}

#[tokio::test]
async fn alarm_ends_when_the_bad_records_are_old() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(budget("alarm")).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    heartbeat(&worker, &deploy, 1, counted_bad(0, 50)).await;
    let is_alarmed = |details: &v1::JobDetails| {
        details.error_budget.as_ref().is_some_and(|budget| !budget.alarm.is_empty())
    };
    served.until(&id, is_alarmed, nothing).await;
    served.clock.advance(Duration::from_secs(660));
    heartbeat(&worker, &deploy, 2, counted_bad(1000, 50)).await;
    let details = served.until(&id, |details| !is_alarmed(details), nothing).await;
    let budget = details.error_budget.expect("a budget");
    assert_eq!((budget.records, budget.bad_records), (1000, 0));
    served.kill();
}

/// Ten wrong rules ended a quiet job; and a rule that one subtask had switched off ran on in all others.
#[tokio::test]
async fn wrong_rules_spend_no_budget_and_one_that_is_off_is_told_to_all() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(budget("fail")).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let with_gauge = |name: &str| {
        let mut metrics = counted_bad(7, 50);
        let operator = &mut metrics.operators[0];
        operator.gauges[0].labels.insert("code".to_owned(), rules::REFUSED.to_owned());
        let labels = [("rule", "r"), ("version", "2")].map(|(name, text)| (name.to_owned(), text.to_owned()));
        operator.gauges.push(v1::Gauge { name: name.to_owned(), labels: labels.into(), value: 1.0 });
        rules::RULES.clone_into(&mut operator.kind);
        metrics
    };
    for (sequence, name) in (1..).zip([rules::IS_SWITCHED_OFF, rules::IS_SWITCHED_OFF, rules::IS_RUNNING]) {
        heartbeat(&worker, &deploy, sequence, with_gauge(name)).await;
    }
    let Some(Order::Notify(order)) = worker.next().await else { panic!("it is not told") };
    assert_eq!((order.token, order.text), (deploy.token, rules::switch_off_notice("r", "2")));
    let details = served.details(&id).await;
    assert_eq!(details.error_budget.expect("a budget").bad_records, 0);
    let events = details.timeline.expect("a timeline").events;
    assert_eq!(events.iter().filter(|event| event.kind == "rule-switched-off").count(), 1);
    served.kill();
}

#[tokio::test]
async fn warning_of_an_operator_is_told_once_and_becomes_a_finding() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    for (sequence, (code, text)) in (1..).zip([("a", "first"), ("a", "again"), ("b", "last")]) {
        let (mut metrics, labels) = (counted(1), [(code.to_owned(), text.to_owned())].into());
        metrics.operators[0].gauges.push(v1::Gauge { name: WARNING.to_owned(), labels, value: 1.0 });
        heartbeat(&worker, &deploy, sequence, metrics).await;
    }
    let is_found = |details: &v1::JobDetails| {
        let mut findings = details.vitals.iter().flat_map(|vitals| &vitals.findings);
        findings.any(|found| found.kind == "warning" && found.text.ends_with("last"))
    };
    let tick = |clock: &FakeClock| clock.advance(Duration::from_millis(100));
    let events = served.until(&id, is_found, tick).await.timeline.expect("a timeline").events;
    let told = events.iter().filter(|event| event.kind == "warning").map(|event| event.text.as_str());
    assert_eq!(Vec::from_iter(told), ["`in` warns: first", "`in` warns: last"]);
    served.kill();
}
