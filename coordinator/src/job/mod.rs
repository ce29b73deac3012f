//! Jobs, from submission to the archive. Each has a master of its own; the decisions are in pure files.

pub(crate) mod archive;
mod attempt;
mod background;
pub mod budget;
mod checkpointing;
pub(crate) mod claims;
pub(crate) mod counters;
mod discovery;
pub(crate) mod dispose;
pub(crate) mod documents;
pub(crate) mod failure;
pub(crate) mod launch;
pub(crate) mod letters;
pub mod lifecycle;
pub(crate) mod master;
pub(crate) mod orders;
pub mod outbox;
mod plans;
pub(crate) mod preflight;
pub mod publication;
mod publishing;
pub(crate) mod record;
mod regression;
mod rejections;
mod remains;
pub(crate) mod replacing;
pub(crate) mod request_key;
mod restore;
mod retention;
mod rules;
mod scaling;
mod slots;
pub(crate) mod submit;
pub(crate) mod table;
pub(crate) mod vitals;

pub use crate::states as state;
