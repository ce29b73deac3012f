//! Ends a worker in order: its tasks move to other workers first, so that nothing has to be read or
//! computed twice. The session tells the coordinator with every heartbeat that the worker is leaving, and
//! hears when it may. Used by `session.rs`.

use std::convert::Infallible;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use weir_core::Random;

use super::Worker;

/// Without a coordinator nobody moves tasks. A new leader answers earlier.
const ALONE_MAX: Duration = Duration::from_secs(3);
/// The file that names the data directory.
const HOME: &str = "home";

/// What the session knows of the coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Coordinator {
    /// It cannot help: no tasks run here.
    Useless,
    /// There is none at the moment.
    Away,
    /// It is connected.
    Connected,
}

/// How far the end of a worker is.
#[derive(Debug)]
pub(super) struct Leaving {
    /// Cancelled when the worker was asked to end.
    pub(super) asked: CancellationToken,
    /// Cancelled when the coordinator says that no job needs the worker.
    pub(super) allowed: CancellationToken,
    /// Who could move the tasks.
    pub(super) coordinator: watch::Sender<Coordinator>,
}

impl Default for Leaving {
    fn default() -> Self {
        let (asked, allowed) = (CancellationToken::new(), CancellationToken::new());
        Leaving { asked, allowed, coordinator: watch::Sender::new(Coordinator::Useless) }
    }
}

impl Leaving {
    /// After `shutdown`, cancels `end` when no job needs the worker, and at the latest after `timeout`.
    pub(super) async fn end_in_order(
        &self,
        worker: &Worker,
        timeout: Duration,
        shutdown: &CancellationToken,
        end: &CancellationToken,
    ) -> Infallible {
        shutdown.cancelled().await;
        if !timeout.is_zero() {
            tracing::info!(
                worker = %worker.id, ?timeout,
                "its tasks move away before it ends; another signal ends it at once"
            );
            self.asked.cancel();
            tokio::select! {
                () = self.allowed.cancelled() => tracing::info!("no job needs this worker any more"),
                () = self.until_alone(worker) => tracing::info!("nobody could move its tasks"),
                () = worker.environment.clock.sleep(timeout) => {
                    tracing::warn!("its tasks could not be moved in time; their jobs restart elsewhere");
                }
            }
        }
        end.cancel();
        std::future::pending().await
    }

    /// Completes when there is nobody who could move the tasks, or there are none.
    async fn until_alone(&self, worker: &Worker) {
        let mut coordinator = self.coordinator.subscribe();
        loop {
            // The sender is part of `self`.
            let _ = coordinator.wait_for(|now| *now != Coordinator::Connected).await;
            if *coordinator.borrow() == Coordinator::Useless || !worker.lease.is_held() {
                return;
            }
            tokio::select! {
                _ = coordinator.wait_for(|now| *now != Coordinator::Away) => {}
                () = worker.environment.clock.sleep(ALONE_MAX) => return,
            }
        }
    }
}

/// The name of a data directory, which is the same for each process that is started there.
/// Empty if it cannot be kept: then each process is a stranger.
pub(super) fn home_of(data_dir: &Path, random: &mut dyn Random) -> String {
    let path = data_dir.join(HOME);
    if let Err(error) = weir_durable::close_file(&path) {
        tracing::warn!("other users may read {}: run `chmod 600` as its owner ({error})", path.display());
    }
    let is_whole = |name: &String| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    if let Some(name) = fs::read_to_string(&path).ok().filter(is_whole) {
        return name;
    }
    let name = format!("{:016x}", random.next_u64());
    let file = weir_durable::private_file(&path).write(true).truncate(true).open(&path);
    match file.and_then(|mut file| file.write_all(name.as_bytes())) {
        Ok(()) => name,
        // Nothing is kept there.
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "a cordon will not outlive this process");
            String::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_core::random::SplitMix64;

    use super::*;

    #[test]
    fn home_stays_and_a_torn_one_is_made_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let (data_dir, mut random) = (directory.path(), SplitMix64::new(1));
        let home = home_of(data_dir, &mut random);
        assert_eq!(home_of(data_dir, &mut random), home);
        fs::write(data_dir.join(HOME), &home[..7]).expect("tear");
        let next = home_of(data_dir, &mut random);
        assert!(next != home && next == home_of(data_dir, &mut random));
        assert_eq!(home_of(&data_dir.join("missing"), &mut random), "");
    }
}
