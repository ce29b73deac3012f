//! The size of the cluster for a user's job, and the settings that the job has there (pure).

use anyhow::{Context, ensure};
use weir_core::Value;
use weir_core::settings::parse_duration;
use weir_graph::{Catalog, SubmittedJob};

use crate::scenario::Scenario;

pub(super) const PARALLELISM: &str = "parallelism.default";
/// Keys that begin so lose the job's values, with which it would wait for long, give up after some faults,
/// leave checkpoints behind or rescale itself.
const REPLACED: [&str; 9] = [
    INTERVAL,
    "execution.checkpointing.timeout",
    "execution.checkpointing.min-pause",
    "execution.checkpointing.cpu-share",
    "execution.checkpointing.tolerable-failed-checkpoints",
    "execution.checkpointing.externalized-checkpoint-retention",
    "restart-strategy",
    "slot.request.timeout",
    "job.autoscaler.",
];
const INTERVAL: &str = "execution.checkpointing.interval";

fn is_replaced(key: &str) -> bool {
    REPLACED.iter().any(|start| key.starts_with(start))
}

/// Fits a job and its scenario to each other. `definitions` are those of `-D`, which win over the test's own
/// settings.
///
/// **Errors**: a setting with which the job cannot be tested.
pub fn fit(
    job: &mut SubmittedJob,
    scenario: &mut Scenario,
    definitions: &[(String, String)],
) -> anyhow::Result<()> {
    job.config.retain(|key, _| !is_replaced(key));
    scenario.config.extend(definitions.iter().filter(|(key, _)| is_replaced(key)).cloned());
    let is_zero = |text: &String| text == "0" || parse_duration(text).is_ok_and(|time| time.is_zero());
    ensure!(
        !scenario.config.get(INTERVAL).is_some_and(is_zero),
        "the test needs checkpoints: leave -D {INTERVAL} out"
    );
    let own = job.config.entry(PARALLELISM.to_owned()).or_insert(Value::Integer(2));
    let own = own.as_text().map_or_else(|| own.to_string(), str::to_owned);
    let parallelism: u16 = own.trim().parse().with_context(|| format!("{PARALLELISM} is '{own}'"))?;
    scenario.parallelism = parallelism.into();
    // Enough after a rescale with one worker down, and no more, so that tasks spread over the workers.
    let fixed = job.operators.iter().filter_map(|operator| operator.parallelism);
    let most = fixed.fold(u32::from(parallelism) + 1, u32::max);
    scenario.slots = most.div_ceil(scenario.workers.saturating_sub(1).max(1) as u32);
    Ok(())
}

/// The job's own parallelism, and one more and one less where its operators allow that.
pub(super) fn parallelisms(job: &SubmittedJob, scenario: &Scenario, catalog: &dyn Catalog) -> Vec<u32> {
    let (own, mut job) = (scenario.parallelism as u32, job.clone());
    Vec::from_iter((own.max(2) - 1..=own + 1).filter(|count| {
        job.config.insert(PARALLELISM.to_owned(), i64::from(*count).into());
        weir_graph::plan::plan(&job, catalog).is_ok()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_loses_its_restart_strategy_and_the_command_line_wins() {
        let config = [("restart-strategy.type", "none"), (INTERVAL, "1 h"), (PARALLELISM, "4")];
        let config = config.map(|(key, value)| (key.to_owned(), value.into())).into();
        let (mut job, mut scenario) =
            (SubmittedJob { config, ..SubmittedJob::default() }, Scenario::default());
        let given = |interval: &str| [(INTERVAL.into(), interval.into()), ("topic".into(), "a".into())];
        fit(&mut job, &mut scenario, &given("2 s")).unwrap();
        assert_eq!(Vec::from_iter(job.config.keys()), [PARALLELISM]);
        assert_eq!(Vec::from_iter(scenario.config.values()), ["2 s"]);
        assert_eq!((scenario.parallelism, scenario.slots), (4, 3));
        assert!(fit(&mut job, &mut scenario, &given("0")).is_err());
    }
}
