//! SIGINT and SIGTERM: the first signal starts an orderly shutdown, the second ends the process at once.

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{exit, service_manager};

/// Exit code after a signal, as shells use it for SIGINT.
pub(crate) const EXIT_BY_SIGNAL: i32 = 130;

/// The two signals that end a process.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the handlers. From now on the signals no longer end the process by themselves.
    pub fn listen() -> anyhow::Result<Self> {
        let interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
        Ok(Signals { interrupt, terminate: signal(SignalKind::terminate()).context("listen for SIGTERM")? })
    }

    /// Waits for a signal.
    ///
    /// **Cancel safety**: safe; no signal is lost.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for `work`, and abandons it at a signal.
    ///
    /// **Errors**: a signal came first; the error says that it interrupted `what`.
    pub(crate) async fn unless<T>(&mut self, what: &str, work: impl Future<Output = T>) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.next() => anyhow::bail!("a signal has interrupted {what}"),
        }
    }

    /// Makes the next signal end the process at once.
    pub fn end_at_next(mut self) {
        tokio::spawn(async move {
            self.next().await;
            exit::now(EXIT_BY_SIGNAL);
        });
    }
}

/// Returns a token that the first signal cancels. The second signal ends the process at once.
pub fn shutdown() -> anyhow::Result<CancellationToken> {
    let mut signals = Signals::listen()?;
    let shutdown = CancellationToken::new();
    let token = shutdown.clone();
    tokio::spawn(async move {
        signals.next().await;
        tracing::info!("asked to end");
        service_manager::stopping();
        token.cancel();
        signals.end_at_next();
    });
    Ok(shutdown)
}
