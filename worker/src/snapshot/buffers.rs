//! The buffer pool for state objects, shared by all tasks of a worker. `objects` acquires a buffer for each
//! object that it fills. The buffer returns to the pool when the object is uploaded or dropped. The pool
//! knows nothing of checkpoints.
//!
//! An object needs only one buffer, also for its upload. So a task that waits for a buffer holds none, and
//! tasks cannot deadlock. Buffers are reused, so that their pages are allocated once.
//!
//! Uploads to a failing store hold their buffers for minutes. So a job that has no buffer never waits for the
//! pool: it gets a small one of its own.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

/// Smallest and largest target size of an object, whatever the memory of the worker. **Units**: bytes.
const OBJECT_BYTES: (usize, usize) = (4 << 20, 32 << 20);
/// An object takes at most this fraction of the memory for objects.
const OBJECTS_OF_ALLOWANCE: usize = 4;
/// Least number of buffers: one is filled while another is uploaded.
const BUFFERS_MIN: usize = 2;
/// Empty buffers that are kept for reuse.
const IDLE_MAX: usize = 8;
/// A closed object exceeds its target size by at most this, unless a single row is larger. **Units**: bytes.
const SLACK_BYTES: usize = 256 << 10;

/// The pool; cheap to clone.
#[derive(Clone, Debug)]
pub struct ObjectBuffers {
    shared: Arc<Shared>,
    /// How many buffers the job has.
    held_count: watch::Sender<usize>,
}

#[derive(Debug)]
struct Shared {
    object_bytes: usize,
    count: usize,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Vec<u8>>>,
}

/// The right to one buffer.
#[derive(Debug)]
pub struct BufferPermit {
    shared: Arc<Shared>,
    held_count: watch::Sender<usize>,
    /// `None` for a buffer of the job's own.
    pooled: Option<OwnedSemaphorePermit>,
}

/// The bytes of a full object. Its buffer returns to the pool when they are dropped.
struct PooledBytes {
    bytes: Vec<u8>,
    /// Start of the object in the buffer.
    start: usize,
    /// `None` for small objects, which need no buffer of the pool.
    permit: Option<BufferPermit>,
}

impl ObjectBuffers {
    /// A pool of `allowance` bytes: an eighth of a worker's memory.
    pub fn of_allowance(allowance: usize) -> Self {
        let (least, most) = OBJECT_BYTES;
        let object_bytes = (allowance / OBJECTS_OF_ALLOWANCE).clamp(least, most);
        ObjectBuffers::new(object_bytes, allowance / object_bytes)
    }

    /// A pool of `count` buffers of this size, and at least two.
    pub fn new(object_bytes: usize, count: usize) -> Self {
        let count = count.clamp(BUFFERS_MIN, Semaphore::MAX_PERMITS);
        let permits = Arc::new(Semaphore::new(count));
        let shared = Arc::new(Shared { object_bytes, count, permits, idle: Mutex::default() });
        ObjectBuffers { shared, held_count: watch::Sender::new(0) }
    }

    /// The same pool, for another job.
    pub fn of_another_job(&self) -> Self {
        ObjectBuffers { shared: Arc::clone(&self.shared), held_count: watch::Sender::new(0) }
    }

    /// Target size of an object. **Units**: bytes.
    pub fn object_bytes(&self) -> usize {
        self.shared.object_bytes
    }

    /// The number of buffers in use.
    pub fn in_use(&self) -> usize {
        self.shared.count - self.shared.permits.available_permits()
    }

    /// Whether a buffer can be had without waiting.
    pub fn has_unused(&self) -> bool {
        self.shared.permits.available_permits() > 0
    }

    /// Waits for a buffer, first come, first served. `None` when the receiver of full objects is gone.
    /// Blocks: never call it on a thread of a runtime.
    pub fn acquire<T>(&self, runtime: &Handle, full: &mpsc::Sender<T>) -> Option<(Vec<u8>, BufferPermit)> {
        let permit = self.try_permit().or_else(|| {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = full.closed() => None,
                    pooled = Arc::clone(&self.shared.permits).acquire_owned() => self.permit(pooled.ok()),
                    own = self.own_permit() => own,
                }
            })
        })?;
        let idle = permit.pooled.as_ref().and_then(|_| self.shared.idle.lock().pop());
        Some((idle.unwrap_or_else(|| Vec::with_capacity(permit.object_bytes() + SLACK_BYTES)), permit))
    }

    fn try_permit(&self) -> Option<BufferPermit> {
        self.permit(Arc::clone(&self.shared.permits).try_acquire_owned().ok())
    }

    /// Waits until the job has no buffer.
    async fn own_permit(&self) -> Option<BufferPermit> {
        let mut counts = self.held_count.subscribe();
        loop {
            if let Some(permit) = self.permit(None) {
                return Some(permit);
            }
            counts.changed().await.ok()?;
        }
    }

    /// Counts a buffer of the pool, or else one of the job's own if it has no other.
    fn permit(&self, pooled: Option<OwnedSemaphorePermit>) -> Option<BufferPermit> {
        let is_granted = self.held_count.send_if_modified(|count| {
            let is_granted = pooled.is_some() || *count == 0;
            *count += usize::from(is_granted);
            is_granted
        });
        let shared = Arc::clone(&self.shared);
        is_granted.then(|| BufferPermit { shared, held_count: self.held_count.clone(), pooled })
    }
}

impl Drop for BufferPermit {
    fn drop(&mut self) {
        self.pooled = None;
        self.held_count.send_modify(|count| *count -= 1);
    }
}

impl BufferPermit {
    /// Target size of the object in its buffer. **Units**: bytes.
    pub fn object_bytes(&self) -> usize {
        let usual = self.shared.object_bytes;
        if self.pooled.is_some() { usual } else { usual.min(OBJECT_BYTES.0) }
    }

    /// The bytes of a finished object, which starts at `start` of the buffer. The buffer returns to the pool
    /// when the last clone of the bytes is dropped.
    pub fn into_bytes(permit: Option<BufferPermit>, bytes: Vec<u8>, start: usize) -> Bytes {
        match permit {
            Some(_) => Bytes::from_owner(PooledBytes { bytes, start, permit }),
            None => Bytes::from(bytes).slice(start..),
        }
    }

    /// Returns an empty buffer to the pool. One that has grown too large is freed.
    fn give_back(&self, mut buffer: Vec<u8>) {
        let most = self.shared.object_bytes + 2 * SLACK_BYTES;
        let mut idle = self.shared.idle.lock();
        if self.pooled.is_some() && buffer.capacity() <= most && idle.len() < IDLE_MAX.min(self.shared.count)
        {
            buffer.clear();
            idle.push(buffer);
        }
    }
}

impl AsRef<[u8]> for PooledBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl Drop for PooledBytes {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            permit.give_back(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn sizes_follow_from_the_allowance() {
        let of = |memory: usize| {
            let buffers = ObjectBuffers::of_allowance(memory / 8);
            (buffers.shared.object_bytes >> 20, buffers.shared.count)
        };
        assert_eq!(of(128 << 20), (4, 4), "the least memory of a worker");
        assert_eq!(of(512 << 20), (16, 4));
        assert_eq!(of(1 << 30), (32, 4));
        assert_eq!(of(16 << 30), (32, 64));
        assert_eq!(of(1 << 20), (4, 2), "one to fill and one to upload, however little there is");
    }

    #[test]
    fn job_gets_one_small_buffer_while_another_holds_the_pool() {
        let stuck = ObjectBuffers::new(32 << 20, 2);
        let held = Vec::from_iter(std::iter::from_fn(|| stuck.try_permit()));
        assert_eq!(held.len(), 2);
        let healthy = stuck.of_another_job();
        let first = healthy.try_permit().expect("it has none yet");
        assert_eq!(first.object_bytes(), 4 << 20);
        let mut second = Box::pin(healthy.own_permit());
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().flatten().is_some());
    }

    #[tokio::test]
    async fn buffers_return_to_the_pool_with_their_last_reader() {
        let buffers = ObjectBuffers::new(1 << 20, 2);
        let (full, _queue) = mpsc::channel::<()>(1);
        let (mut bytes, permit) = buffers.acquire(&Handle::current(), &full).expect("one is free");
        bytes.extend_from_slice(b"state");
        let place = bytes.as_ptr();
        let shared = BufferPermit::into_bytes(Some(permit), bytes, 1);
        let part = shared.slice(1..);
        drop(shared);
        assert_eq!((&part[..], buffers.in_use()), (&b"ate"[..], 1));
        drop(part);
        assert_eq!(buffers.in_use(), 0);
        let (bytes, _loan) = buffers.acquire(&Handle::current(), &full).expect("one is free");
        assert!(bytes.is_empty() && bytes.as_ptr() == place);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn waiting_task_gets_the_next_buffer_or_learns_that_the_uploader_is_gone() {
        let buffers = ObjectBuffers::new(1 << 20, 2);
        let (full, queue) = mpsc::channel::<()>(1);
        let mut permits: Vec<_> = (0..2).filter_map(|_| buffers.acquire(&Handle::current(), &full)).collect();
        let waiting = |full: mpsc::Sender<()>| {
            let buffers = buffers.clone();
            tokio::task::spawn_blocking(move || {
                buffers.acquire(&Handle::current(), &full).map(|(_, permit)| permit)
            })
        };
        let next = waiting(full.clone());
        permits.pop();
        assert!(next.await.expect("it ends").is_some());
        let permit = buffers.acquire(&Handle::current(), &full);
        let given_up = waiting(full.clone());
        drop(queue);
        let given_up = tokio::time::timeout(Duration::from_secs(30), given_up)
            .await
            .expect("it hears")
            .expect("it ends");
        assert!(given_up.is_none());
        drop((permits, permit));
        assert_eq!(buffers.in_use(), 0);
    }
}
