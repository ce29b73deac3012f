//! Turns scripts in Flink's SQL into the job graphs that a user could have written by hand. The shell and the
//! coordinator call it. It must not know the code of operators or connectors, nor the wire: what it plans is
//! checked and run like any other job.

pub mod catalog;
mod every_change;
pub mod job;
pub mod lateness;
mod limits;
pub mod query;
pub mod scalar;
pub mod session;
pub mod settings;
pub mod submission;
pub mod syntax;
pub mod tables;
mod unknown_name;

pub use problem::{Position, Result, SqlProblem};
pub use session::{ClusterCatalog, JobCommand, PreparedJob, ResultStream, Session, Step};
pub use settings::SessionSettings;
pub use sql_type::{Column, SqlType};
pub use weir_connector_spec::{problem, sql_type};
