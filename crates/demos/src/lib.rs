//! What the drivers of the demos, `weir-trucks` and `weir-fraud`, put around the `weir` binary. It must not
//! know Weir's internals.

pub mod cluster;
#[cfg(feature = "services")]
pub mod kafka;
pub mod system;
pub mod webhook;
