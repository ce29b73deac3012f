//! The data plane: a worker runs the subtasks that the coordinator deploys to it and exchanges their data
//! with other workers. The binary calls [`run`]. A worker decides nothing: it carries out orders, and must
//! not know the coordinator, SQL or placement.

pub mod agent;
pub mod config;
pub mod crash_report;
pub mod disk;
pub mod error;
pub mod http;
pub mod inspect;
pub mod live;
pub mod memory;
pub mod push;

pub mod channel;
pub mod exchange;
pub mod input;
pub mod output;
pub mod results;
pub mod seed;
pub mod snapshot;
pub mod task;
pub mod task_key;
mod watermark_steps;

pub use agent::run;
pub use config::{Simulated, WorkerConfig};
pub use crash_report::write_crashes;
pub use error::{TaskError, WorkerError};
pub use http::install_recorder;
