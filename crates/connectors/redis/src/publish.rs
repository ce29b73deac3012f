//! Brings the increments of a checkpoint to Redis when it is complete. Built by `sink` for the one sink slot
//! of counters.
//!
//! Redis keeps a fence, the last checkpoint that was published, and what was added to each counter in all.
//! Each script compares them in the same step as it adds (`claim.lua`, `count.lua`). So a publisher that was
//! given up, a lost answer, and a server that comes back with old data change nothing in the result. While
//! Redis is down, the publisher waits: its output is safe in the checkpoint.

use async_trait::async_trait;
use redis::{Cmd, Value as Answer};
use weir_connector_api::{
    CommitContext, Committable, CommittedCut, Gauges, OperatorError, Result, SinkCommitter,
};
use weir_core::{CheckpointId, Incarnation};

use crate::connect::Believe;
use crate::failure::REFUSED;
use crate::increments::{Origin, is_whole, read_arguments};
use crate::link::Link;
use crate::sink_settings::Address;
use crate::writer::{one, read, token_text};
use crate::{retire, scripts};

/// Arguments of one increment.
const ARGUMENTS: usize = 7;

/// Where Redis keeps the newest attempt of a job that counts.
pub fn fence_key(context: &CommitContext) -> String {
    format!("weir:fence:{}:{}", context.incarnation, context.sink)
}

/// Publishes counters.
pub struct CounterCommitter {
    context: CommitContext,
    link: Link,
    /// Increments that one script adds.
    pipeline: usize,
    fence: String,
}

/// The publisher of other sinks. They write at once, so it only gets output from the time when the sink
/// counted.
pub struct NothingToPublish;

#[async_trait]
impl SinkCommitter for NothingToPublish {
    async fn publish(&mut self, _: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        if committables.is_empty() {
            return Ok(());
        }
        let message = "the savepoint has increments of counters that were not published, and the sink does \
                       not count any more: give the counters back to it, and the new commands to another one";
        Err(OperatorError::user("sink-state", message))
    }
}

/// A part of the increments of a checkpoint.
struct Part<'p> {
    /// The checkpoint before it that Redis has.
    after: CheckpointId,
    checkpoint: CheckpointId,
    /// From 1.
    number: usize,
    is_last: bool,
    is_whole: bool,
    arguments: &'p [&'p [u8]],
}

impl CounterCommitter {
    /// A publisher for one order.
    pub fn new(context: CommitContext, address: Address, pipeline: usize) -> CounterCommitter {
        let link = Link::new(address, context.clock.clone(), Gauges::default());
        let fence = fence_key(&context);
        CounterCommitter { context, link, pipeline, fence }
    }

    fn token(&self) -> String {
        token_text(self.context.token)
    }

    fn owner(&self) -> Incarnation {
        self.context.incarnation
    }

    /// Asks until Redis answers. The order may be cancelled meanwhile.
    async fn ask(&mut self, call: Cmd) -> Result<Vec<String>> {
        loop {
            self.context.control.advance()?;
            match self.link.try_ask(std::slice::from_ref(&call)).await? {
                Ok(answers) => return one(answers).and_then(read::<Answer>).and_then(read),
                Err(error) => self.link.wait(&error).await,
            }
        }
    }

    /// Shuts older attempts out. Returns the last checkpoint that was published; `home` is empty when nothing
    /// is to be published.
    async fn claim(&mut self, home: &str) -> Result<CheckpointId> {
        let mut call = scripts::call(&scripts::CLAIM, &[&self.fence, home]);
        call.arg(self.token()).arg(self.owner().to_string());
        let answer = self.ask(call).await?;
        match answer.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["ok", checkpoint] => Ok(CheckpointId(checkpoint.parse().unwrap_or(0))),
            ["taken", owner] => {
                let message = format!(
                    "another job ({owner}) has started from a savepoint of this one, and goes on with its \
                     counters"
                );
                Err(OperatorError::external("sink-fenced", message).permanent())
            }
            words => {
                let message = "a newer attempt of the job publishes its counters";
                Err(retire::fenced(words.get(1).copied(), message.to_owned()))
            }
        }
    }

    /// Adds one part. `false` if something was lost since the last call.
    async fn add(&mut self, origin: &Origin, part: &Part<'_>) -> Result<bool> {
        let (home, totals) = (origin.home(), origin.totals());
        let mut call = scripts::call(&scripts::COUNT, &[&self.fence, &home, &totals]);
        call.arg(self.token()).arg(self.owner().to_string()).arg(part.after.0);
        call.arg(self.context.published.0).arg(part.checkpoint.0).arg(part.number);
        call.arg(u8::from(part.is_last)).arg(u8::from(part.is_whole));
        part.arguments.iter().for_each(|argument| _ = call.arg(*argument));
        let answer = self.ask(call).await?;
        match answer.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["ok"] => Ok(true),
            ["refused", key, reason] => {
                let message = format!(
                    "Redis cannot add to '{key}' ({reason}): remove or rename what is there, then publish \
                     again"
                );
                Err(OperatorError::user(REFUSED, message))
            }
            _ => Ok(false),
        }
    }

    /// Publishes what is missing. `false` if something was lost meanwhile.
    async fn publish_once(
        &mut self,
        cut: &CommittedCut,
        (origin, committables): (&Origin, &[Committable]),
    ) -> Result<bool> {
        let mut after = self.claim(&origin.home()).await?;
        // A cut repeats output whose publication was confirmed meanwhile, and whose pieces may be deleted. If
        // Redis has lost that output, the gap makes the next checkpoint bring all totals.
        let has_done =
            if cut.incarnation == self.owner() { after.max(self.context.published) } else { after };
        for committable in committables.iter().filter(|committable| committable.checkpoint > has_done) {
            let (pieces, is_whole) = (&committable.pieces, is_whole(&committable.description));
            let checkpoint = committable.checkpoint;
            let empty = Part { after, checkpoint, number: 1, is_last: true, is_whole, arguments: &[] };
            let mut number = 0;
            for (index, piece) in pieces.iter().enumerate() {
                let piece = piece.read().await?;
                let arguments = read_arguments(&piece)?;
                let parts = arguments.chunks(self.pipeline * ARGUMENTS);
                let part_count = parts.len();
                for (at, arguments) in parts.enumerate() {
                    number += 1;
                    let is_last = index + 1 == pieces.len() && at + 1 == part_count;
                    if !self.add(origin, &Part { number, is_last, arguments, ..empty }).await? {
                        return Ok(false);
                    }
                }
            }
            if number == 0 && !self.add(origin, &empty).await? {
                return Ok(false);
            }
            after = checkpoint;
        }
        // Also a cut without output moves the mark: the next one follows it.
        let (checkpoint, arguments) = (cut.checkpoint, &[][..]);
        let mark = Part { after, checkpoint, number: 1, is_last: true, is_whole: false, arguments };
        if after >= checkpoint { Ok(true) } else { self.add(origin, &mark).await }
    }
}

#[async_trait]
impl SinkCommitter for CounterCommitter {
    async fn fence(&mut self) -> Result<()> {
        self.claim("").await.map(drop)
    }

    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        self.context.control.advance()?;
        // Output with all totals may be the last. What other output loses, a later checkpoint brings.
        let may_be_last = committables.iter().any(|output| is_whole(&output.description));
        self.link.doubt_primary(if may_be_last { Believe::Latest } else { Believe::Fastest });
        let origin = |output: &Committable| Origin::read(&output.description);
        // Each checkpoint has output, so there is none only where the sink did not count before.
        if committables.iter().all(|output| origin(output).is_none()) {
            return self.fence().await;
        }
        // Nearly always there is one.
        for committables in committables.chunk_by(|one, next| origin(one) == origin(next)) {
            let Some(origin) = committables.first().and_then(origin) else { continue };
            while !self.publish_once(cut, (&origin, committables)).await? {
                self.context.control.advance()?;
            }
        }
        Ok(())
    }
}
