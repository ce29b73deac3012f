//! Metadata in the replicated log, of one coordinator or several. Each job is one value of the log's table,
//! and so is each ended job of the archive.
//!
//! The value is the state of the job, and not the command that led to it: a command is checked and applied
//! once, by the leader. So members of two versions may differ in what a command means, and still have the
//! same state. The log carries only the bytes that have changed, a few hundred for a checkpoint.
//!
//! A write either is committed or belongs to a leadership that is over. So its outcome is never unknown to a
//! leader, and only the next one knows what became of the last writes of the one before.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use weir_core::fail_point::{self, reached};
use weir_core::{FeatureLevel, JobId};
use weir_proto::v1::JobDetails;
use weir_raft::{Change, Command, Effect, Handle, MemberId, NotChanged, Table};

use super::files::{from_value, to_value};
use super::{ClusterValue, JobMeta, MetaLog, NotDurable, decode_level};
use crate::error::CoordinatorError;

const JOBS: &str = "job/";
const ENDED: &str = "ended/";
/// Written with the feature level, of which 0.3 knows nothing. A leader of 0.3 takes this for a job that it
/// cannot read, and ends with an error that quotes the key.
const BARRIER_TO_0_3: &str = "job/this-cluster-needs-weir-0.4-or-later";
/// Before the key of a value that was taken over from files.
const INHERITED: &str = "inherited/";
/// So many bytes of them go into one command. A sync for each of a thousand ended jobs could outlast the
/// lease.
const INHERITED_BYTES: usize = 1024 * 1024;
/// How often a write is tried when others change the same value. Only a master that has panicked leaves any.
const TRIES_MAX: u32 = 16;

/// The feature level in a table, as any member sees it.
pub(crate) fn feature_level(table: &Table) -> FeatureLevel {
    let stored = table.get(ClusterValue::FeatureLevel.name());
    stored.and_then(|stored| decode_level(stored)).unwrap_or(FeatureLevel::OLDEST)
}

/// The replicated metadata, as the leader of a term writes it.
#[derive(Clone, Debug)]
pub(crate) struct ReplicatedMeta {
    /// The log.
    pub(crate) log: Handle,
    /// The term that this coordinator leads in.
    pub(crate) term: u64,
    /// Whether it has written anything in this term.
    has_written: Arc<AtomicBool>,
}

impl ReplicatedMeta {
    /// The metadata for the leader of `term`.
    pub(crate) fn new(log: Handle, term: u64) -> Self {
        ReplicatedMeta { log, term, has_written: Arc::default() }
    }

    async fn put(&self, key: String, value: Option<Vec<u8>>) -> Result<(), NotDurable> {
        self.commit(&key, |table| {
            let is_new = table.get(&key).map(|present| present.as_ref()) != value.as_deref();
            is_new.then(|| vec![table.change(&key, value.as_deref())])
        })
        .await
    }

    /// Writes what was in files, once: each value with a mark, in one command. A later leader may have
    /// changed or removed it since, and then it stays as it is.
    pub(crate) async fn inherit(
        &self,
        jobs: &[JobMeta],
        ended: &[(JobId, JobDetails)],
        values: Vec<(String, Bytes)>,
    ) -> Result<(), NotDurable> {
        let ended = ended.iter().map(|(job, details)| (format!("{ENDED}{job}"), details.encode_to_vec()));
        let jobs = jobs.iter().map(|job| (format!("{JOBS}{}", job.job), to_value(job)));
        let values = values.into_iter().map(|(key, value)| (key, value.into()));
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (key, value) in ended.chain(jobs).chain(values) {
            if bytes + value.len() > INHERITED_BYTES {
                self.inherit_batch(&std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += value.len();
            batch.push((key, value));
        }
        self.inherit_batch(&batch).await
    }

    async fn inherit_batch(&self, values: &[(String, Vec<u8>)]) -> Result<(), NotDurable> {
        self.commit(INHERITED, |table| {
            let mut changes = Vec::new();
            for (key, value) in values {
                let mark = format!("{INHERITED}{key}");
                if table.get(&mark).is_none() {
                    changes.extend([table.change(key, Some(value)), table.change(&mark, Some(b"1"))]);
                }
            }
            (!changes.is_empty()).then_some(changes)
        })
        .await
    }

    /// Commits the changes that `decide` computes from the present table; none if it returns `None`.
    async fn commit(
        &self,
        key: &str,
        decide: impl Fn(&Table) -> Option<Vec<Change>> + Send + Sync,
    ) -> Result<(), NotDurable> {
        self.has_written.store(true, Ordering::Release);
        for _ in 0..TRIES_MAX {
            let Some(changes) = self.log.read(&decide) else { return Ok(()) };
            match self.log.change(self.term, &Command::of(changes)).await {
                Ok(Effect::Changed) => return Ok(()),
                Ok(Effect::Outdated(_)) => {}
                Err(NotChanged::NotLeading(error)) => return Err(NotDurable::NotLeading(error.term)),
                Err(NotChanged::Refused(reason)) => return Err(NotDurable::Unknown(reason)),
            }
        }
        Err(NotDurable::Unknown(format!("'{key}' is changed by others again and again")))
    }

    /// Keeps an ended job, or forgets it.
    pub(crate) async fn archive(&self, job: JobId, details: Option<&JobDetails>) -> io::Result<()> {
        let kept = self.put(format!("{ENDED}{job}"), details.map(Message::encode_to_vec)).await;
        kept.map_err(io::Error::other)
    }

    /// All ended jobs.
    pub(crate) fn archived(&self) -> Vec<(JobId, JobDetails)> {
        let read = |(key, value): (&str, &Bytes)| {
            let job = key.strip_prefix(ENDED).and_then(|id| id.parse::<JobId>().ok());
            let details = JobDetails::decode(value.clone());
            job.zip(details.ok()).or_else(|| {
                tracing::warn!(key, "cannot read an ended job");
                None
            })
        };
        self.log.read(|table| table.with_prefix(ENDED).filter_map(read).collect())
    }
}

#[async_trait]
impl MetaLog for ReplicatedMeta {
    async fn keep(&self, job: JobId, state: Option<&JobMeta>) -> Result<(), NotDurable> {
        let kept = self.put(format!("{JOBS}{job}"), state.map(to_value)).await;
        reached(fail_point::METADATA_WRITTEN).await;
        kept
    }

    async fn load(&self) -> Result<Vec<JobMeta>, CoordinatorError> {
        // Whoever leads has all that earlier leaders have written. Of its own writes, one whose master has
        // panicked may still be on its way; an empty command comes after it.
        if self.has_written.load(Ordering::Acquire) {
            let last = self.log.change(self.term, &Command::of(Vec::new())).await;
            last.map_err(|source| CoordinatorError::Replicated { source })?;
        }
        let read = |(key, value): (&str, &Bytes)| {
            from_value(value, key)
                .map_err(|source| CoordinatorError::JobFile { path: key.to_owned().into(), source })
        };
        let jobs: Result<Vec<JobMeta>, _> = self.log.read(|table| {
            table.with_prefix(JOBS).filter(|(key, _)| *key != BARRIER_TO_0_3).map(read).collect()
        });
        let mut jobs = jobs?;
        jobs.sort_by_key(|job| (job.submitted_at_unix_ms, job.job));
        Ok(jobs)
    }

    async fn keep_entry(&self, key: &str, value: Option<Bytes>) -> Result<(), NotDurable> {
        self.put(key.to_owned(), value.map(Vec::from)).await
    }

    async fn entry_keys(&self, prefix: &str) -> Result<Vec<String>, CoordinatorError> {
        Ok(self.log.read(|table| table.with_prefix(prefix).map(|(key, _)| key.to_owned()).collect()))
    }

    async fn load_entry(&self, key: &str) -> Result<Option<Bytes>, CoordinatorError> {
        Ok(self.log.read(|table| table.get(key).cloned()))
    }

    async fn keep_feature_level(&self, level: FeatureLevel) -> Result<(), NotDurable> {
        let key = ClusterValue::FeatureLevel.name();
        let text = level.to_string();
        self.commit(key, |table| {
            let barrier = table.change(BARRIER_TO_0_3, Some(&[u8::MAX]));
            Some(vec![table.change(key, Some(text.as_bytes())), barrier])
        })
        .await
    }

    fn has_others(&self) -> bool {
        !self.log.status().borrow().is_alone()
    }

    fn others(&self) -> BTreeMap<MemberId, String> {
        let mut members = self.log.read(weir_raft::members);
        members.remove(&self.log.id());
        members
    }

    async fn leads(&self) -> Result<(), NotDurable> {
        self.log.confirm(self.term).await.map_err(|error| NotDurable::NotLeading(error.term))
    }
}
