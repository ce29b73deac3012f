//! The nouns of Weir: typed ids, batches, stream elements, watermarks, key groups, settings, clocks, errors.
//!
//! Every crate uses this one. It must not know tokio, prost, the network or any sibling crate. The only files
//! that it reads are the rules of time zones.

pub mod address;
pub mod aggregate;
pub mod backoff;
pub mod batch;
pub mod boolean_text;
pub mod buckets;
pub mod changes;
pub mod clock;
pub mod data_type;
#[doc(hidden)]
pub mod date_pattern;
pub mod element;
pub mod error;
pub mod fail_point;
pub mod feature_level;
pub mod hex;
pub mod ids;
pub mod key_group;
pub mod key_hash;
pub mod memory_budget;
pub mod metric;
mod operator_error;
pub mod planted;
pub mod present;
pub mod provenance;
pub mod quantity;
pub mod random;
pub mod residency;
pub mod row_table;
pub mod settings;
pub mod time;
#[doc(hidden)]
pub mod time_text;
pub mod time_zone;
pub mod value;
pub mod widening;
pub mod wildcard;

pub use aggregate::{AggregateFunction, OrderItem, TypedAggregate, TypedExpression, TypedItem};
pub use backoff::Backoff;
pub use batch::{Batch, ChangeKind};
pub use changes::{Changes, Inserts, RowKeys, SinkInput};
pub use clock::Clock;
pub use element::{Barrier, OutputTag, Passage, StreamElement};
pub use error::{ErrorDomain, RetryHint};
pub use feature_level::FeatureLevel;
pub use ids::{
    AttemptNumber, CheckpointId, EdgeId, FencingToken, Incarnation, JobId, OperatorUid, SplitIndex,
    SubtaskIndex, VertexId, WorkerId,
};
pub use key_group::{KeyGroup, KeyGroupRange};
pub use operator_error::OperatorError;
pub use present::Present;
pub use provenance::{ArrivalTimes, Provenance, ProvenanceBuilder, SourceRecord};
pub use random::Random;
pub use settings::{Problem, Settings};
pub use time::EventTime;
pub use value::Value;
