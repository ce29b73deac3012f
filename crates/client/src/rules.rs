//! Reads and changes the rules of a job. The topic or directory that the job reads them from is their only
//! store, and it only grows: every change, also a rollback, is a new version written there.

mod backtest;
mod figures;
mod history;
mod job;
mod labels;
mod records;
mod store;
mod words;

pub use backtest::{Backtest, backtest_job};
pub use figures::Figures;
pub use history::History;
pub use job::RulesJob;
pub use labels::{Accuracy, Hits, Labelled};
pub use records::{converted_records_of, records_of};
pub use words::{condition, state};
