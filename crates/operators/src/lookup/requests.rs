//! The requests of a lookup to its table: a bounded number at a time, each with a timeout, and made again
//! after a failure. They run while the task polls them, and end with it. They know nothing of rows or caches.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arrow_array::RecordBatch;
use weir_core::backoff::Backoff;
use weir_core::{Clock, RetryHint};
use weir_graph::lookup::LookupRequests;
use weir_operator_api::lookup::{FoundRows, LookupTable};
use weir_operator_api::{BadRecord, OperatorError, Result};

/// The table does not answer.
const UNAVAILABLE: &str = "lookup-unavailable";
/// Pauses between tries.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(5));

/// The numbers of some keys, and their rows.
type Answer = Result<(Vec<u32>, FoundRows)>;

pub(super) struct Requests {
    table: Arc<dyn LookupTable>,
    limits: LookupRequests,
    clock: Arc<dyn Clock>,
    waiting: VecDeque<(Vec<u32>, RecordBatch)>,
    running: Vec<Pin<Box<dyn Future<Output = Answer> + Send>>>,
    answers: Vec<Answer>,
}

impl Requests {
    pub(super) fn new(table: Arc<dyn LookupTable>, limits: LookupRequests, clock: Arc<dyn Clock>) -> Self {
        Requests { table, limits, clock, waiting: VecDeque::new(), running: Vec::new(), answers: Vec::new() }
    }

    /// Adds a request for some keys, given by their numbers and as columns.
    pub(super) fn push(&mut self, ids: Vec<u32>, keys: RecordBatch) {
        self.waiting.push_back((ids, keys));
    }

    /// Whether all requests are answered.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// An answer that has come, in no order.
    pub(super) fn take_answer(&mut self) -> Option<Answer> {
        self.answers.pop()
    }

    /// Lets the requests run. Ready when there is an answer, or nothing to wait for.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.running.len() < self.limits.in_flight {
            let Some((ids, keys)) = self.waiting.pop_front() else { break };
            let (table, clock, limits) = (Arc::clone(&self.table), Arc::clone(&self.clock), self.limits);
            self.running
                .push(Box::pin(async move { Ok((ids, ask(&*table, &keys, limits, &*clock).await?)) }));
        }
        self.running.retain_mut(|request| match request.as_mut().poll(context) {
            Poll::Ready(answer) => {
                self.answers.push(answer);
                false
            }
            Poll::Pending => true,
        });
        if self.answers.is_empty() && !self.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }
}

/// Asks until there is an answer, or no try is left.
async fn ask(
    table: &dyn LookupTable,
    keys: &RecordBatch,
    limits: LookupRequests,
    clock: &dyn Clock,
) -> Result<FoundRows> {
    let (mut failures, mut bad) = (0, Vec::new());
    loop {
        let error = match try_once(table, keys, (limits.timeout, clock), &mut bad).await {
            Ok(mut found) => {
                found.bad.append(&mut bad);
                return Ok(found);
            }
            Err(error) if error.retry == RetryHint::GiveUp => return Err(error),
            Err(error) => error,
        };
        failures += 1;
        if failures > limits.retries {
            let message = format!("the table of the lookup has not answered in {failures} tries");
            return Err(OperatorError::external(UNAVAILABLE, message).because(error));
        }
        tracing::warn!(failures, "a lookup is tried again: {}", weir_core::error::report(&error));
        // Any spread will do: it only keeps the subtasks of a job apart.
        let draw = f64::from(clock.wall_unix_us().unsigned_abs() as u32 % 1024) / 1024.0;
        clock.sleep(BACKOFF.pause(failures, draw)).await;
    }
}

async fn try_once(
    table: &dyn LookupTable,
    keys: &RecordBatch,
    (timeout, clock): (Duration, &dyn Clock),
    bad: &mut Vec<BadRecord>,
) -> Result<FoundRows> {
    bad.extend(table.prepare().await?);
    let (mut answer, mut deadline) = (table.find(keys), clock.sleep(timeout));
    let too_late = |()| Err(OperatorError::external(UNAVAILABLE, format!("no answer within {timeout:?}")));
    let found = poll_fn(|context| match answer.as_mut().poll(context) {
        Poll::Pending => deadline.as_mut().poll(context).map(too_late),
        ready => ready,
    });
    let found = found.await?;
    let rows: usize = found.counts.iter().map(|count| *count as usize).sum();
    if (found.counts.len(), rows) != (keys.num_rows(), found.rows.num_rows()) {
        return Err(OperatorError::internal("a lookup table has answered for other keys than it was asked")
            .permanent());
    }
    Ok(found)
}
