//! Sums of the counters of tasks. Pure. Counters come over the network, so sums saturate and never overflow.

use weir_proto::v1::{OperatorMetrics, TaskMetrics};

/// Name of the counter of a sink's rows in checkpoints.
pub(crate) const RECORDS_IN: &str = "records-in";
/// The same of an operator's bad records.
pub(crate) const BAD_RECORDS: &str = "bad-records";

/// Counters of a task that has not reported yet: all operators, with zeros.
pub(crate) fn none_yet<'a>(operators: impl IntoIterator<Item = (&'a str, &'a str)>) -> TaskMetrics {
    let zero = |(uid, kind): (&str, &str)| OperatorMetrics {
        operator: uid.to_owned(),
        kind: kind.to_owned(),
        watermark_in_unix_us: i64::MIN,
        watermark_out_unix_us: i64::MIN,
        ..OperatorMetrics::default()
    };
    TaskMetrics { operators: operators.into_iter().map(zero).collect(), ..TaskMetrics::default() }
}

/// Sum over the subtasks of a vertex. Watermarks are combined by their minimum.
pub(crate) fn sum<'a>(subtasks: impl IntoIterator<Item = &'a TaskMetrics>) -> TaskMetrics {
    let mut subtasks = subtasks.into_iter();
    let mut total = subtasks.next().cloned().unwrap_or_default();
    (total.hot_key, total.hot_key_percent) = Default::default();
    total.untimely_keys.clear();
    for subtask in subtasks {
        total.cpu_us = total.cpu_us.zip(subtask.cpu_us).map(|(sum, more)| sum.saturating_add(more));
        total.operator_wait_ms = total.operator_wait_ms.saturating_add(subtask.operator_wait_ms);
        total.memory_wait_ms = total.memory_wait_ms.saturating_add(subtask.memory_wait_ms);
        total.busy_ms = total.busy_ms.saturating_add(subtask.busy_ms);
        total.idle_ms = total.idle_ms.saturating_add(subtask.idle_ms);
        total.back_pressured_ms = total.back_pressured_ms.saturating_add(subtask.back_pressured_ms);
        total.state_bytes = total.state_bytes.saturating_add(subtask.state_bytes);
        for (into, from) in total.operators.iter_mut().zip(&subtask.operators) {
            add(into, from);
        }
    }
    total
}

/// Sum over the subtasks of one operator.
pub(crate) fn sum_operator<'a>(subtasks: impl IntoIterator<Item = &'a OperatorMetrics>) -> OperatorMetrics {
    let mut subtasks = subtasks.into_iter();
    let mut total = subtasks.next().cloned().unwrap_or_default();
    subtasks.for_each(|subtask| add(&mut total, subtask));
    total
}

/// Sum of counts.
pub(crate) fn total(counts: impl IntoIterator<Item = u64>) -> u64 {
    counts.into_iter().fold(0, u64::saturating_add)
}

fn add(into: &mut OperatorMetrics, from: &OperatorMetrics) {
    let may_have_good_rows =
        |part: &OperatorMetrics| !part.has_rejected_all && (part.records_in > 0 || part.records_out > 0);
    into.has_rejected_all = (into.has_rejected_all || from.has_rejected_all)
        && !may_have_good_rows(into)
        && !may_have_good_rows(from);
    for reason in &from.bad_reasons {
        match into.bad_reasons.iter_mut().find(|known| known.code == reason.code) {
            Some(known) => known.count = known.count.saturating_add(reason.count),
            None => into.bad_reasons.push(reason.clone()),
        }
    }
    into.records_in = into.records_in.saturating_add(from.records_in);
    into.records_out = into.records_out.saturating_add(from.records_out);
    into.bytes_in = into.bytes_in.saturating_add(from.bytes_in);
    into.bytes_out = into.bytes_out.saturating_add(from.bytes_out);
    into.batches_out = into.batches_out.saturating_add(from.batches_out);
    into.late_records = into.late_records.saturating_add(from.late_records);
    into.bad_records = into.bad_records.saturating_add(from.bad_records);
    into.watermark_in_unix_us = into.watermark_in_unix_us.min(from.watermark_in_unix_us);
    into.watermark_out_unix_us = into.watermark_out_unix_us.min(from.watermark_out_unix_us);
    into.gauges.extend(from.gauges.iter().cloned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up_and_the_least_watermark_holds() {
        let task = |records_in, watermark_in_unix_us| TaskMetrics {
            busy_ms: 10,
            operators: vec![OperatorMetrics {
                records_in,
                watermark_in_unix_us,
                ..OperatorMetrics::default()
            }],
            ..TaskMetrics::default()
        };
        let total = sum([&task(1, 70), &task(2, 50), &task(3, 60)]);
        assert_eq!((total.busy_ms, total.operators[0].records_in), (30, 6));
        assert_eq!(total.operators[0].watermark_in_unix_us, 50);
    }

    #[test]
    fn subtask_without_a_report_holds_the_watermark_at_the_beginning() {
        let silent = none_yet([("f", "filter")]);
        let mut reported = silent.clone();
        reported.operators[0].watermark_in_unix_us = 9;
        assert_eq!(sum([&reported, &silent]).operators[0].watermark_in_unix_us, i64::MIN);
    }
}
