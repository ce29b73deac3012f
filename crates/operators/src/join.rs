//! Joins of two inputs without windows. Built by `create`. Why they are as they are:
//! `docs/decisions/0031-joins.md`.
//!
//! ```text
//! regular, interval, temporal   the three operators: which rows meet, and when they are forgotten
//!   probe       the candidate pairs of a batch, piece by piece
//!   pairs       columns of candidate pairs and of results; `condition` judges a piece at once
//!   store       the rows of both sides by key: in memory (`rows`), on disk, in checkpoints
//!     codec     rows as bytes
//!     timers    when a key has to be looked at
//! ```

use weir_graph::join::{Join, JoinTiming};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Result};

pub(crate) mod codec;
pub(crate) mod condition;
mod input;
mod interval;
pub(crate) mod late;
mod pairs;
mod probe;
mod regular;
mod rows;
mod store;
mod temporal;
mod timers;

/// Builds the operator of one subtask.
pub fn create(join: &Join, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    if context.inputs.len() != 2 {
        return Err(OperatorError::internal("a join was planned without two inputs"));
    }
    Ok(match &join.timing {
        JoinTiming::Regular { state_ttls } => {
            Box::new(regular::RegularJoin::new(join, *state_ttls, context)?)
        }
        JoinTiming::Interval { lower, upper, event_time } => {
            Box::new(interval::IntervalJoin::new(join, (*lower, *upper), *event_time, context)?)
        }
        JoinTiming::Temporal { max_wait, flag_column, is_on_arrival } => {
            let temporal = temporal::TemporalJoin::new(join, *max_wait, flag_column.as_deref(), context)?;
            Box::new(if *is_on_arrival { temporal.on_arrival() } else { temporal })
        }
    })
}

#[cfg(test)]
mod tests;
