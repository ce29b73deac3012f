//! The control plane (Flink: JobManager): accepts jobs, schedules them onto workers, and monitors them. It
//! decides, and never processes a record.
//!
//! ```text
//! service/admin  -> job/submit (planner, splits) -> job/master <-> job/lifecycle, job/outbox, checkpoint
//!                                                      |  ^  |
//!                  cluster (schedule/slots, recovery)  |  |  +-> meta: durable metadata, read at a start
//!                                                      v  |
//!   service/worker_facing <- reports    schedule/deploy -> worker_link -> orders
//! ```
//! The wiring of the `weir` binary calls [`Coordinator::bind`]. It must not know workers' insides, state,
//! operator code or the contents of records; connectors are named by the wiring alone.

mod access;
mod alignment;
mod catalog;
pub mod checkpoint;
mod cluster;
mod config;
mod cordons;
mod data_dir;
mod drains;
mod election;
mod error;
mod export;
mod feature_level;
mod gauges;
mod http;
mod inherited;
pub mod job;
mod job_defaults;
mod killers;
mod leading;
mod members;
mod meta;
mod named;
mod named_book;
mod pins;
mod places;
mod ready;
pub mod recovery;
pub mod schedule;
mod sealing;
mod server;
mod service;
pub mod splits;
mod sql_catalog;
mod standby;
mod standby_bucket;
pub mod states;
mod timeline;
mod wire;
mod worker_link;

pub use catalog::ConnectorCatalog;
pub use config::{AtShutdown, CoordinatorConfig, MetricsRender, WhenReady};
pub use error::CoordinatorError;
pub use job_defaults::check_job_defaults;
pub use members::Replication;
pub use server::{BoundCoordinator, Coordinator};
pub use sql_catalog::ask_catalog;
pub use standby::check_standby;
