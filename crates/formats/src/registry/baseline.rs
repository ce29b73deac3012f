//! The versions of subjects that a job was written for. `writers` judges only later ones: a change from
//! before is nothing new to the job, and a topic may have years of them.
//!
//! They are the newest ones when the job is submitted, unless the user names them. The source keeps them in
//! its splits, so they are the same on all subtasks and after every restart.

use weir_connector_api::Result;
use weir_connector_kit::pattern::{is_pattern, matches};

use super::client::SubjectVersion;
use super::settings::VERSION_MAX;
use super::{Registry, RegistrySettings};
use crate::SchemaVersions;

/// The versions for a job that is submitted now. What was looked for and has no version yet is there as 0,
/// also a name with `*`: all versions of such subjects come after the job. `all` is not kept: it would
/// outlast the setting, and nothing would be looked for ever again.
///
/// **Errors**: those of the registry.
pub async fn at_submission(settings: &RegistrySettings) -> Result<SchemaVersions> {
    let is_open = |name: &&String| version_for(&settings.accepted_versions, name).is_none();
    let open: Vec<&String> = settings.subjects.iter().filter(is_open).collect();
    let mut versions = settings.accepted_versions.clone();
    versions.retain(|_, version| *version != VERSION_MAX);
    if open.is_empty() {
        return Ok(versions);
    }
    let newest = newest(&Registry::new(settings)?, &open).await.map_err(|mut error| {
        error.message += ". A new job asks it which versions it is written for, unless 'accepted_versions' \
                          of 'schema_registry' names one for each subject";
        error
    })?;
    for (subject, version) in newest {
        let accepted = version_for(&settings.accepted_versions, &subject);
        versions.insert(subject, accepted.filter(|accepted| *accepted != VERSION_MAX).unwrap_or(version));
    }
    Ok(versions)
}

async fn newest(registry: &Registry, names: &[&String]) -> Result<SchemaVersions> {
    let mut versions: SchemaVersions = names.iter().map(|name| ((*name).clone(), 0)).collect();
    if names.iter().any(|name| is_pattern(name)) {
        let all = registry.subjects().await?.into_iter();
        let named = all.filter(|subject| names.iter().any(|name| matches(name, subject)));
        versions.extend(named.map(|subject| (subject, 0)));
    }
    for (subject, version) in versions.iter_mut().filter(|(subject, _)| !is_pattern(subject)) {
        *version = registry.newest_version(subject).await?.unwrap_or(0);
    }
    Ok(versions)
}

/// By the name of the subject, or else by the longest one with `*`.
fn version_for(versions: &SchemaVersions, subject: &str) -> Option<i64> {
    let fitting = versions.iter().filter(|(name, _)| matches(name, subject));
    let by_pattern = || fitting.max_by_key(|(name, _)| name.len()).map(|(_, version)| version);
    versions.get(subject).or_else(by_pattern).copied()
}

/// What the user has accepted, which may have changed with a restore, and what was found at submission.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline {
    pub(super) accepted: SchemaVersions,
    pub(super) submitted: SchemaVersions,
}

impl Baseline {
    /// Whether nothing is known of any subject, as in a checkpoint of an older Weir.
    pub(super) fn is_empty(&self) -> bool {
        self.accepted.is_empty() && self.submitted.is_empty()
    }

    /// The version of this subject that the job was written for; `None` if nobody has looked for it.
    pub(super) fn of(&self, of: &SubjectVersion) -> Option<i64> {
        let version = version_for(&self.accepted, &of.subject);
        version.or_else(|| version_for(&self.submitted, &of.subject)).map(|version| version.max(1))
    }
}
