//! The configuration that `WEIR_JOB_DEFAULTS` gives to jobs that do not set it. It is written into a job at
//! submission, so a later change, or a leader with other defaults, moves no running job's checkpoints.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use weir_checkpoint::StoreOptions;
use weir_core::error::report;
use weir_graph::JobOptions;

type Config = BTreeMap<String, String>;

const VARIABLE: &str = "WEIR_JOB_DEFAULTS";
/// A job with another value for such a key gets no defaults with that prefix: they would not fit.
const FAMILIES: [(&str, &str); 3] =
    [("s3.endpoint", "s3."), ("s3.sse.type", "s3.sse."), ("restart-strategy.type", "restart-strategy.")];

static DEFAULTS: LazyLock<Result<Config, String>> = LazyLock::new(|| {
    let text = std::env::var_os(VARIABLE).unwrap_or_default();
    parse(&text.to_string_lossy()).map_err(|reason| format!("{VARIABLE} of the coordinator: {reason}"))
});

/// Checks `WEIR_JOB_DEFAULTS`. A coordinator with wrong defaults refuses every job.
///
/// **Errors**: a sentence that names the wrong entry.
pub fn check_job_defaults() -> Result<(), String> {
    DEFAULTS.clone().map(drop)
}

/// A job's configuration with the defaults that it lacks.
///
/// **Errors**: as [`check_job_defaults`].
pub(crate) fn completed(config: Config) -> Result<Config, String> {
    Ok(merged(DEFAULTS.clone()?, config))
}

fn merged(defaults: Config, own: Config) -> Config {
    let mut all = defaults.clone();
    for (key, prefix) in FAMILIES {
        if own.contains_key(key) && own.get(key) != defaults.get(key) {
            all.retain(|name, _| !name.starts_with(prefix));
        }
    }
    all.extend(own);
    all
}

/// Reads `KEY=VALUE` entries between semicolons or line ends.
pub(crate) fn entries(text: &str) -> Result<Config, String> {
    let mut config = Config::new();
    for entry in text.split([';', '\n']).map(str::trim).filter(|entry| !entry.is_empty()) {
        let (key, value) = entry.split_once('=').ok_or_else(|| format!("'{entry}' is not KEY=VALUE"))?;
        if config.insert(key.trim().to_owned(), value.trim().to_owned()).is_some() {
            return Err(format!("{} is given twice", key.trim()));
        }
    }
    Ok(config)
}

fn parse(text: &str) -> Result<Config, String> {
    let config = entries(text)?;
    let mut values = config.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect();
    // A coordinator must start with the defaults that it had before its upgrade.
    weir_graph::config::migrate_budget(&mut values);
    let mut problems = Vec::new();
    let options = JobOptions::read(&values, &mut problems);
    if let Some(problem) = problems.first() {
        return Err(problem.to_string());
    }
    StoreOptions::from_config(&options.checkpoints.store).map_err(|error| report(&error))?;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_overrides_defaults_and_another_endpoint_gets_none_of_s3() {
        let store = "s3.endpoint = http://127.0.0.1:1\r\ns3.region=lab;";
        let check = |own: &str, expected: &str| {
            let defaults = parse(&format!("{store}parallelism.default=2")).unwrap();
            assert_eq!(merged(defaults, parse(own).unwrap()), parse(expected).unwrap(), "{own}");
        };
        check("parallelism.default=3", &format!("{store}parallelism.default=3"));
        check("s3.endpoint=http://127.0.0.1:1", &format!("{store}parallelism.default=2"));
        check("s3.endpoint=http://127.0.0.1:2", "s3.endpoint=http://127.0.0.1:2;parallelism.default=2");
    }

    #[test]
    fn wrong_default_is_named() {
        for (text, expected) in [
            ("s3.region: lab", "'s3.region: lab' is not KEY=VALUE"),
            ("s3.regoin=lab", "did you mean 's3.region'?"),
            ("parallelism.default=many", "parallelism.default: "),
            ("s3.region=a;s3.region=b", "s3.region is given twice"),
        ] {
            let reason = parse(text).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
