//! From what a user submitted to what workers run, as data: submitted job -> operator descriptors -> stream
//! graph with schemas -> job graph (chained vertices and edges).
//!
//! The coordinator plans jobs with it, workers read operator descriptors with it. It must not know operator
//! code, SQL, the wire format or slots. What it needs to know about expressions and connectors it asks
//! through the [`catalog`] trait.

pub mod bad_records;
pub mod call;
pub mod catalog;
mod changes;
pub mod column_lineage;
pub mod config;
pub mod correction;
pub mod descriptor;
pub mod document;
pub mod feature_level;
pub mod geofence;
pub mod join;
pub mod join_schema;
pub mod late_rows;
pub mod limits;
pub mod lookup;
pub mod notation;
pub mod over;
pub mod pattern;
pub mod plan;
pub mod process;
pub mod properties;
pub mod push;
pub mod python_process;
pub mod quality;
pub mod rebuild;
pub mod reconcile;
pub mod resolve;
pub mod row_schema;
pub mod rules;
pub mod state_change;
pub mod submitted;
pub mod time;
#[doc(hidden)]
pub use weir_connector_spec::catalog as outside_catalog;
pub use weir_connector_spec::time_zone;
#[doc(hidden)]
pub use weir_connector_spec::written_secret;
pub mod topology;
pub mod updating;
pub mod window;
pub mod window_schema;

pub use catalog::{Catalog, SinkDescription, SourceDescription};
pub use changes::unproved_key;
pub use config::JobOptions;
pub use descriptor::OperatorKind;
pub use plan::{Edge, JobPlan, OutputTag, Partitioning, Phase, PlannedOperator, Route, Target, Vertex};
pub use properties::Properties;
pub use rules::rule::json as value_as_json;
pub use submitted::{SubmittedJob, SubmittedOperator};
pub use window::WindowSpec;
