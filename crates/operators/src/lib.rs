//! The built-in operators: filters, projections, watermarks, windows, joins and keyed state. `worker` builds
//! them from planned descriptors by [`create()`]. They must not know connectors, the network or the
//! coordinator.

pub mod create;
pub mod migrate;
pub mod planted;
pub mod retimed_output;
pub mod rewind;
pub mod state_view;

pub mod filter;
pub mod flat_map;
pub mod key_by;
pub mod project;
pub mod time;
pub mod union;
pub mod watermark;

pub mod top_n;
pub mod window;
pub mod window_join;

pub mod join;
pub mod lookup;

pub mod absence;
pub mod first_by_key;
pub mod last_by_key;
pub mod over;

pub mod geofence;
pub mod pattern;
pub mod process;
pub mod python_process;

pub mod quality;
pub mod quality_results;
pub mod rules;

pub mod final_rows;
pub mod group_aggregate;
pub mod running_top_n;
pub mod user_aggregate;

pub mod append_only;
pub mod call;
pub mod changelog;
pub mod last_rows;
pub mod newest_rows;

mod bad_rows;
mod broadcast;
mod correction;
#[cfg(test)]
mod cut_runs;
mod drained;
mod every_change;
mod forgotten;
mod functions;
mod held_output;
mod kept_ids;
mod kept_results;
mod kept_rows;
mod key_records;
mod leaps;
mod long_rows;
mod mini_batch;
mod reconcile;
mod restating;
mod retraction;
mod running_time;
mod sorted_rows;
mod time_order;
#[cfg(test)]
mod updating_runs;
mod versioned;
mod window_rows;

pub use bad_rows::row_texts;
pub use create::create;
