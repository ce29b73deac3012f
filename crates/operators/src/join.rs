//! Joins of two inputs without windows. Built by `create`. Why they are as they are:
//! `docs/internals/design/joins.md`.
//!
//! ```text
//! regular, interval, temporal   the three operators: which rows meet, and when they are forgotten
//!   unindexed   in front of inner joins: rows that few look for stay in their batches
//!   probe       the candidate pairs of a batch, piece by piece
//!   pairs       columns of candidate pairs and of results; `condition` judges a piece at once
//!   store       the rows of both sides by key: in memory (`rows`), on disk, in checkpoints
//!     shelves   rows of keys that are too large to move whole; the key keeps a `shelf`
//!     cutoffs   which rows of a checkpoint had expired
//!     codec     rows as bytes
//!     timers    when a key has to be looked at
//! ```

use weir_graph::descriptor::JoinType;
use weir_graph::join::{Join, JoinTiming, LEFT};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Result};

mod arrivals;
pub(crate) mod codec;
pub(crate) mod condition;
pub(crate) mod cutoffs;
mod input;
mod interval;
pub(crate) mod late;
mod pairs;
mod probe;
mod regular;
mod rows;
mod shelf;
mod shelves;
pub(crate) mod store;
mod temporal;
mod timers;
mod unindexed;
pub(crate) mod unpack;

/// Builds the operator of one subtask.
pub fn create(join: &Join, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    if context.inputs.len() != 2 {
        return Err(OperatorError::internal("a join was planned without two inputs"));
    }
    Ok(match &join.timing {
        JoinTiming::Regular { state_ttls } => {
            boxed(regular::RegularJoin::new(join, *state_ttls, context)?, join, context)?
        }
        JoinTiming::Interval { lower, upper, event_time } => {
            boxed(interval::IntervalJoin::new(join, (*lower, *upper), *event_time, context)?, join, context)?
        }
        JoinTiming::Temporal { max_wait, flag_column, is_on_arrival, history } => {
            let temporal =
                temporal::TemporalJoin::new(join, *max_wait, *history, flag_column.as_deref(), context)?;
            Box::new(if *is_on_arrival { temporal.on_arrival() } else { temporal })
        }
    })
}

/// Other joins than inner ones count partners in their rows. Without a key every row looks for all others.
fn boxed(
    indexed: impl unindexed::IndexedJoin + 'static,
    join: &Join,
    context: &OperatorContext,
) -> Result<Box<dyn Operator>> {
    if join.join_type != JoinType::Inner || join.keys[LEFT].is_empty() {
        return Ok(Box::new(indexed));
    }
    Ok(Box::new(unindexed::UnindexedJoin::new(indexed, join, context)?))
}

#[cfg(test)]
mod tests;
