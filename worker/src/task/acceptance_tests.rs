//! When a sink counts as having accepted a row, and how long its rows wait.

use std::sync::atomic::Ordering::Relaxed;

use weir_connector_api::OperatorMetrics;
use weir_core::metric;

use super::*;
use crate::task::counters::OperatorCounters;

/// A task, and the counters in which its sinks note what they accept.
fn counted_task() -> (TestTask, [Arc<OperatorMetrics>; 2]) {
    let (mut task, metrics) = (task(), [Arc::default(), Arc::default()]);
    let counters = |metrics| OperatorCounters { uid: "sink".into(), kind: "test".to_owned(), metrics };
    let operators = metrics.clone().map(counters).into();
    task.runner.counters = Arc::new(TaskCounters::new(Arc::clone(&task.runner.clock), operators));
    (task, metrics)
}

#[tokio::test]
async fn rows_are_not_accepted_while_they_are_under_way_or_refused() {
    let (mut task, metrics) = counted_task();
    let accepted = || metrics.each_ref().map(|metrics| metrics.has_accepted.load(Relaxed));
    task.letters.change(|outside| outside.refuses = true);
    task.alerts.change(|outside| outside.refused = 1);
    task.runner.chain.process(0, rows(3)).expect("takes them");
    task.runner.send_output().await.expect("writes");
    assert_eq!(accepted(), [false, false]);
    task.letters.change(|outside| outside.refuses = false);
    task.alerts.change(|outside| (outside.has_delivered, outside.refused) = (true, 1));
    task.runner.cut(cut(1)).await.expect("saves");
    assert_eq!(accepted(), [true, true]);
}

#[tokio::test]
async fn restored_sink_has_accepted_the_rows_that_were_not_bad() {
    let (mut task, metrics) = counted_task();
    for (metrics, rows) in metrics.iter().zip([2, 3]) {
        metrics.records_in.store(rows, Relaxed);
        metrics.bad_records.store(2, Relaxed);
    }
    task.runner.begin().await.expect("begins");
    assert_eq!(metrics.map(|metrics| metrics.has_rejected_all()), [true, false]);
}

#[tokio::test]
async fn rows_under_way_and_a_call_that_does_not_return_are_undelivered() {
    let (mut task, _) = counted_task();
    let counters = Arc::clone(&task.runner.counters);
    let shown = |name: &str| -> Vec<Option<f64>> {
        let operators = counters.snapshot().operators.into_iter();
        operators.map(|of| of.gauges.iter().find(|of| of.name == name).map(|of| of.value)).collect()
    };
    task.runner.begin().await.expect("begins");
    task.alerts.change(|outside| (outside.undelivered_for, outside.is_full) = (Duration::from_secs(3), true));
    task.runner.flush_due().await.expect("flushes");
    assert_eq!(shown(metric::UNDELIVERED), [Some(3000.0), Some(0.0)]);
    let mut room = Box::pin(task.runner.room());
    assert!(futures::FutureExt::now_or_never(&mut room).is_none());
    task.clock.advance(Duration::from_secs(20));
    assert_eq!(shown(metric::UNDELIVERED), [Some(20_000.0), Some(0.0)]);
    assert_eq!(shown(metric::SPENT_TIME), [Some(20_000.0), None]);
    drop(room);
    task.clock.advance(Duration::from_secs(20));
    assert_eq!(shown(metric::SPENT_TIME), [Some(20_000.0), None], "the wait was given up");
}

#[tokio::test]
async fn processor_time_and_each_kind_of_wait_are_counted_apart() {
    use futures::FutureExt;

    use crate::task::counters::TaskActivity::{AwaitsMemory, BackPressured};

    let (task, metrics) = counted_task();
    let (counters, pass) = (&task.runner.counters, |ms| task.clock.advance(Duration::from_millis(ms)));
    counters.restart();
    counters.count_cpu(Box::pin(async { pass(5) })).await;
    metrics[0].gauges.set(metric::CALL_CPU_TIME, &[], 2.0);
    let never = std::future::pending::<()>;
    let waits = [
        counters.watch_operator(0, never()).boxed(),
        counters.watch(AwaitsMemory, never()).boxed(),
        counters.watch(BackPressured, never()).boxed(),
    ];
    for (mut wait, ms) in waits.into_iter().zip([100, 20, 3]) {
        assert!(counters.count_cpu(&mut wait).now_or_never().is_none());
        pass(ms);
    }
    let shown = counters.snapshot();
    assert_eq!((shown.operator_wait_ms, shown.memory_wait_ms, shown.back_pressured_ms), (100, 20, 123));
    assert_eq!(shown.cpu_us, Some(7000));
}
