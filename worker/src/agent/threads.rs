//! The data threads. Each job has its own, so the operating system divides the cores: a long batch or a wait
//! for the disk holds up no other job.
//!
//! The threads of an ended job serve the next one, and end only with the worker. Connections that jobs share
//! may have been opened on them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use weir_core::JobId;

/// Time that the threads of a job get to end at a shutdown, after their tasks have ended.
const THREADS_END: Duration = Duration::from_secs(2);
/// Threads that must be left for files, uploads and compactions.
const SPARE_THREADS: usize = 16;

/// The data threads of a worker.
pub(crate) struct DataThreads {
    /// Most threads of one job; `None` in a simulation, whose tasks run on the caller's thread.
    count_max: Option<usize>,
    pools: Mutex<Vec<ThreadPool>>,
}

struct ThreadPool {
    runtime: Runtime,
    count: usize,
    /// The job that has it, or had it last.
    job: JobId,
    /// The pool is free while this is the only reference.
    handle: Arc<Handle>,
}

impl DataThreads {
    pub(crate) fn new(count_max: Option<usize>) -> Self {
        DataThreads { count_max, pools: Mutex::default() }
    }

    /// Threads for so many tasks of a job, which keeps them until it drops the result.
    ///
    /// **Errors**: the system allows no more threads or open files, and there are none to share.
    pub(crate) fn lease(&self, job: JobId, task_count: usize) -> std::io::Result<Arc<Handle>> {
        let Some(count_max) = self.count_max else { return Ok(Arc::new(Handle::current())) };
        // One more serves the connections of tasks that compute. With few sizes, pools fit later jobs.
        let count = (task_count + 1).next_power_of_two().min(count_max).max(1);
        let mut pools = self.pools.lock();
        let usable = pools.iter_mut().filter(|pool| pool.job == job || Arc::strong_count(&pool.handle) == 1);
        let fitting = usable.filter(|pool| pool.count >= count);
        if let Some(pool) = fitting.min_by_key(|pool| (pool.job != job, pool.count)) {
            pool.job = job;
            return Ok(Arc::clone(&pool.handle));
        }
        let runtime = match start_threads(count) {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::warn!(%job, "the job gets no threads of its own: {error}");
                let least_used = pools.iter().min_by_key(|pool| Arc::strong_count(&pool.handle));
                return least_used.map(|pool| Arc::clone(&pool.handle)).ok_or(error);
            }
        };
        let handle = Arc::new(runtime.handle().clone());
        pools.push(ThreadPool { runtime, count, job, handle: Arc::clone(&handle) });
        Ok(handle)
    }

    /// Ends all threads. Blocks its own.
    pub(crate) fn shut_down(&self) {
        let pools = std::mem::take(&mut *self.pools.lock());
        pools.into_iter().for_each(|pool| pool.runtime.shutdown_timeout(THREADS_END));
    }
}

impl Drop for DataThreads {
    /// Tokio forbids waiting for threads within a runtime.
    fn drop(&mut self) {
        self.pools.get_mut().drain(..).for_each(|pool| pool.runtime.shutdown_background());
    }
}

fn start_threads(count: usize) -> std::io::Result<Runtime> {
    try_threads(count + SPARE_THREADS)?;
    Builder::new_multi_thread()
        .worker_threads(count)
        .thread_stack_size(crate::task::STACK_BYTES)
        .thread_name("weir-data")
        .enable_all()
        .build()
}

/// Checks that so many threads can run at once. Tokio panics if it gets none, and leaves the others running.
fn try_threads(count: usize) -> std::io::Result<()> {
    let gate = Mutex::new(());
    std::thread::scope(|scope| {
        let closed = gate.lock();
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, || drop(gate.lock()));
        let started: std::io::Result<Vec<_>> = (0..count).map(start).collect();
        drop(closed);
        started?.into_iter().for_each(|thread| _ = thread.join());
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    fn job_that_blocks_its_threads_holds_up_no_other() {
        let threads = DataThreads::new(Some(1));
        let (sender, receiver) = sync_channel(1);
        let busy = threads.lease(JobId(1), 4).unwrap();
        let blocked = busy.spawn(async move { receiver.recv_timeout(Duration::from_secs(10)) });
        threads.lease(JobId(2), 1).unwrap().spawn(async move { sender.send(()) });
        assert_eq!(busy.block_on(blocked).unwrap(), Ok(()));
    }

    #[test]
    fn threads_serve_later_attempts_and_later_jobs() {
        let threads = DataThreads::new(Some(8));
        let _attempts = [3, 1, 20].map(|task_count| threads.lease(JobId(1), task_count).unwrap());
        (2..50).for_each(|job| drop(threads.lease(JobId(job), 1)));
        assert_eq!(Vec::from_iter(threads.pools.lock().iter().map(|pool| pool.count)), [4, 8, 2]);
    }
}
