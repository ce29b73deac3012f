//! Scenarios: YAML files that say which cluster runs which workload, and what is broken. A directory is a
//! suite. `run.rs` plays them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::Deserialize;
use weir_core::settings::parse_duration;

use crate::fault::Kind;

/// A scenario. What a file leaves out is the default.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scenario {
    /// The name of the file.
    #[serde(skip)]
    pub name: String,
    /// One sentence for the report.
    pub about: String,
    /// The job and its truth: `bank`, `bank-kafka`, `bank-redis`, `trucks`, `positions`, `sessions`,
    /// `hot-items`, `large-state`, `orders-postgres`, or `bank-` or `scan-` with the name of a system.
    pub workload: String,
    /// Records per second of a bank, or changes per second of orders.
    pub rate: u64,
    /// One, or several by Raft.
    pub coordinators: usize,
    /// Workers.
    pub workers: usize,
    /// Slots of each worker.
    pub slots: u32,
    /// Parallelism of the job. The workers that are left when one dies need so many slots.
    pub parallelism: usize,
    /// Memory of each worker.
    pub memory: Option<String>,
    /// How long tasks run without a coordinator.
    pub lease: String,
    /// Where checkpoints are kept: `files` or `s3`.
    pub store: Store,
    /// Kinds of faults, or the beginnings of their names.
    pub faults: Vec<String>,
    /// How many faults are held at the same time, as far as their kinds go together.
    pub together: usize,
    /// How long faults come. Without it, each kind comes once.
    #[serde(rename = "for")]
    pub lasts: Option<String>,
    /// How long each fault lasts, for measurements; the job may then recover after each. Without it, the
    /// seed decides both.
    pub each_lasts: Option<String>,
    /// How long the job may take to recover after each fault.
    pub recovers_within: String,
    /// How often jobs may be started again in the whole run. Without it, that is not judged.
    pub restarts_at_most: Option<u64>,
    /// Settings of the job.
    pub config: BTreeMap<String, String>,
}

/// Where checkpoints are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Store {
    /// In a directory.
    #[default]
    Files,
    /// In an S3 server, behind a proxy that can break it.
    S3,
}

impl Default for Scenario {
    fn default() -> Scenario {
        Scenario {
            name: String::new(),
            about: String::new(),
            workload: "bank".to_owned(),
            rate: 2000,
            coordinators: 3,
            workers: 3,
            slots: 2,
            parallelism: 3,
            memory: None,
            lease: "2750 ms".to_owned(),
            store: Store::Files,
            faults: vec!["all".to_owned()],
            together: 1,
            lasts: None,
            each_lasts: None,
            recovers_within: "2 min".to_owned(),
            restarts_at_most: None,
            config: BTreeMap::new(),
        }
    }
}

impl Scenario {
    /// The scenarios of a file or a directory, by name. A path that is not here is looked for in `home`.
    ///
    /// **Errors**: it is nowhere, or a file is no scenario.
    pub fn load(path: &Path, home: &Path) -> anyhow::Result<Vec<Scenario>> {
        let ours = home.join(path);
        let places = [path.to_owned(), ours.clone(), ours.with_extension("yaml")];
        let found = places.into_iter().find(|place| place.exists());
        let found = found.with_context(|| format!("there is no scenario '{}'", path.display()))?;
        if found.is_file() {
            return Ok(vec![Scenario::read(&found)?]);
        }
        let entries = std::fs::read_dir(&found).with_context(|| format!("list {}", found.display()))?;
        let mut files: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
        files.sort();
        if files.is_empty() {
            bail!("{} has no scenarios", found.display());
        }
        files.iter().map(|file| Scenario::read(file)).collect()
    }

    fn read(file: &Path) -> anyhow::Result<Scenario> {
        let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let mut scenario: Scenario =
            serde_yaml_ng::from_str(&text).with_context(|| format!("read {}", file.display()))?;
        scenario.name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        scenario.check().with_context(|| format!("read {}", file.display()))?;
        Ok(scenario)
    }

    /// Finds mistakes before anything is started.
    ///
    /// **Errors**: the first one.
    pub fn check(&self) -> anyhow::Result<()> {
        self.kinds()?;
        self.recovers_within()?;
        self.lease()?;
        self.lasts()?;
        self.each_lasts()?;
        if !(1..=9).contains(&self.coordinators) || !(1..=50).contains(&self.workers) {
            bail!("expected 1 to 9 coordinators and 1 to 50 workers");
        }
        if self.together == 0 {
            bail!("expected `together` to be 1 or more");
        }
        Ok(())
    }

    /// The kinds of faults.
    ///
    /// **Errors**: a word names none.
    pub fn kinds(&self) -> anyhow::Result<Vec<Kind>> {
        Kind::chosen(&self.faults).map_err(|why| anyhow!(why))
    }

    /// How long faults come.
    ///
    /// **Errors**: it is no duration.
    pub fn lasts(&self) -> anyhow::Result<Option<Duration>> {
        self.lasts.as_deref().map(parse_duration).transpose().map_err(|why| anyhow!(why))
    }

    /// How long tasks run without a coordinator.
    ///
    /// **Errors**: it is no duration.
    pub fn lease(&self) -> anyhow::Result<Duration> {
        parse_duration(&self.lease).map_err(|why| anyhow!(why))
    }

    /// How long each fault lasts.
    ///
    /// **Errors**: it is no duration.
    pub fn each_lasts(&self) -> anyhow::Result<Option<Duration>> {
        self.each_lasts.as_deref().map(parse_duration).transpose().map_err(|why| anyhow!(why))
    }

    /// How long a recovery may take.
    ///
    /// **Errors**: it is no duration.
    pub fn recovers_within(&self) -> anyhow::Result<Duration> {
        parse_duration(&self.recovers_within).map_err(|why| anyhow!(why))
    }
}
