//! Opens checkpoint stores: that of a job, or the coordinator's own directory if the job names none, and that
//! of a savepoint.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use weir_checkpoint::store::local_directory;
use weir_checkpoint::{CheckpointError, CheckpointStore, OpenStore, StoreOptions};
use weir_connector_api::job_files;
use weir_core::random::{Random, SplitMix64};
use weir_core::{Clock, FencingToken, Incarnation, JobId};
use weir_graph::config::CheckpointOptions;

/// Opens stores; cheap to clone.
#[derive(Clone)]
pub(crate) struct CheckpointStores {
    default_dir: String,
    open: OpenStore,
    random: Arc<Mutex<SplitMix64>>,
}

impl CheckpointStores {
    /// Jobs that name no directory keep their checkpoints in `default_dir`. `open` is for simulation.
    pub(crate) fn new(
        default_dir: String,
        clock: Arc<dyn Clock>,
        seed: u64,
        open: Option<OpenStore>,
    ) -> Self {
        let random = Arc::new(Mutex::new(SplitMix64::new(seed)));
        let own = Arc::clone(&random);
        let by_address = move |url: &str, keys: &BTreeMap<String, String>| {
            let random = Box::new(SplitMix64::new(own.lock().next_u64()));
            weir_checkpoint::open(url, &StoreOptions::from_config(keys)?, Arc::clone(&clock), random)
        };
        CheckpointStores { default_dir, open: open.unwrap_or_else(|| Arc::new(by_address)), random }
    }

    /// The store of a job. Does not access it yet.
    ///
    /// **Errors**: `StoreUrl`, for an address or a key that cannot be right.
    pub(crate) fn of_job(
        &self,
        options: &CheckpointOptions,
    ) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        self.reopen(options.dir.as_ref().unwrap_or(&self.default_dir), &options.store)
    }

    /// Where jobs that name no directory keep their checkpoints.
    pub(crate) fn default_dir(&self) -> &str {
        &self.default_dir
    }

    /// The store at an address that a request names, with the S3 keys of a job.
    pub(crate) fn open(
        &self,
        url: &str,
        keys: &BTreeMap<String, String>,
    ) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        self.check(url)?;
        self.reopen(url, keys)
    }

    /// A store of a job that was accepted. It keeps its checkpoints, even if `WEIR_JOB_FILES` has changed.
    pub(crate) fn reopen(
        &self,
        url: &str,
        keys: &BTreeMap<String, String>,
    ) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        (self.open)(url, keys)
    }

    /// Checks that jobs may use an address.
    pub(crate) fn check(&self, url: &str) -> Result<(), CheckpointError> {
        let real = |url| local_directory(url).map(|directory| job_files::resolved(&directory));
        // The cluster's own directory is allowed, so that jobs can start from the checkpoints in it.
        let is_own =
            |directory: &PathBuf| real(&self.default_dir).is_some_and(|own| directory.starts_with(own));
        if let Some(directory) = real(url).filter(|directory| !is_own(directory)) {
            job_files::check_path(&directory.to_string_lossy())
                .map_err(|reason| CheckpointError::StoreUrl { url: url.to_owned(), reason })?;
        }
        Ok(())
    }

    /// A new directory for a savepoint, below `directory`.
    pub(crate) fn savepoint_directory(&self, job: JobId, directory: &str) -> String {
        let name = weir_checkpoint::layout::savepoint_directory(job, &mut *self.random.lock());
        format!("{}/{name}", directory.trim_end_matches('/'))
    }

    /// A new path for an object that the coordinator adds to a checkpoint.
    pub(crate) fn state_object(&self, job: JobId, incarnation: Incarnation, token: FencingToken) -> String {
        weir_checkpoint::layout::state_object(job, incarnation, token, &mut *self.random.lock())
    }

    /// A random word.
    pub(crate) fn draw(&self) -> u64 {
        self.random.lock().next_u64()
    }

    /// A random number in `[0, 1)`.
    pub(crate) fn draw_unit(&self) -> f64 {
        self.random.lock().unit()
    }
}
