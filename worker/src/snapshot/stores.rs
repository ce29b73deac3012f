//! The open checkpoint stores of a worker, and the buffer pool for state objects. Each job has its own handle
//! of a store, so that its requests do not queue behind those of others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use weir_checkpoint::{CheckpointError, CheckpointStore, OpenStore, StoreOptions};
use weir_core::random::SplitMix64;
use weir_core::{Clock, JobId};

use super::buffers::ObjectBuffers;
use super::copies::LocalCopies;
use super::recent_output::RecentOutput;
use crate::seed::Seeds;

type Handles = BTreeMap<(Option<JobId>, String, Vec<(String, String)>), Weak<dyn CheckpointStore>>;

/// Open stores; cheap to clone.
#[derive(Clone)]
pub struct CheckpointStores {
    job: Option<JobId>,
    open: OpenStore,
    seeds: Seeds,
    handles: Arc<Mutex<Handles>>,
    copies: Option<Arc<LocalCopies>>,
    buffers: ObjectBuffers,
    output: RecentOutput,
}

/// Memory for state objects when the worker sets none (tests). **Units**: bytes.
const ALLOWANCE_BYTES: usize = 128 << 20;

impl CheckpointStores {
    /// Stores that are opened with `open`. Names of objects are random, from `seeds`.
    pub fn new(open: OpenStore, seeds: Seeds) -> Self {
        let buffers = ObjectBuffers::of_allowance(ALLOWANCE_BYTES);
        let (handles, output) = Default::default();
        CheckpointStores { job: None, open, seeds, handles, copies: None, buffers, output }
    }

    /// The same with the handles of a job, and with a claim to a buffer.
    pub fn of_job(&self, job: JobId) -> Self {
        CheckpointStores { job: Some(job), buffers: self.buffers.of_another_job(), ..self.clone() }
    }

    /// Uses this buffer pool for uploads.
    pub fn with_buffers(mut self, buffers: ObjectBuffers) -> Self {
        self.buffers = buffers;
        self
    }

    /// The buffer pool of all tasks.
    pub fn buffers(&self) -> &ObjectBuffers {
        &self.buffers
    }

    /// The write-ahead output that need not be read from a store.
    pub(crate) fn recent_output(&self) -> RecentOutput {
        self.output.clone()
    }

    /// Keeps local copies of uploaded objects, and reads them first.
    pub fn with_copies(mut self, copies: Option<Arc<LocalCopies>>) -> Self {
        self.copies = copies;
        self
    }

    /// The local copies of the objects in the store at `url`. A local directory needs none.
    pub fn copies(&self, url: &str) -> Option<Arc<LocalCopies>> {
        self.copies.clone().filter(|_| !url.starts_with("file:"))
    }

    /// Stores at real addresses, with the credentials of this process.
    pub fn of_process(clock: Arc<dyn Clock>, seeds: Seeds) -> Self {
        let own = seeds.clone();
        let open: OpenStore = Arc::new(move |url, keys| {
            let options = StoreOptions::from_config(keys)?;
            weir_checkpoint::open(url, &options, Arc::clone(&clock), Box::new(own.random()))
        });
        CheckpointStores::new(open, seeds)
    }

    /// A random source for the names of objects.
    pub fn random(&self) -> SplitMix64 {
        self.seeds.random()
    }

    /// The store at `url`.
    ///
    /// **Errors**: an invalid address or setting.
    pub fn get(
        &self,
        url: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        let key = (
            self.job,
            url.to_owned(),
            options.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
        );
        let mut handles = self.handles.lock();
        if let Some(store) = handles.get(&key).and_then(Weak::upgrade) {
            return Ok(store);
        }
        handles.retain(|_, store| store.strong_count() > 0);
        let store = (self.open)(url, options)?;
        handles.insert(key, Arc::downgrade(&store));
        Ok(store)
    }
}

#[cfg(test)]
mod tests {
    use weir_testkit::FakeClock;

    use super::*;

    /// Each savepoint has its own directory. Workers once kept a client for each of them, for ever.
    #[test]
    fn store_that_nobody_uses_is_forgotten() {
        let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
        let stores = CheckpointStores::of_process(Arc::clone(&clock), Seeds::new(Some(1), clock));
        let open = |url: &str| stores.get(url, &BTreeMap::new()).expect("a directory");
        let of_job = open("/checkpoints");
        for savepoint in 0..10 {
            open(&format!("/savepoints/{savepoint}"));
        }
        assert!(Arc::ptr_eq(&of_job, &open("/checkpoints")), "tasks share it, and its bound on requests");
        assert_eq!(stores.handles.lock().len(), 2, "the one in use, and the last one");
    }
}
