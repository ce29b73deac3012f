//! The rules that every source and sink keeps toward its outside system:
//!
//! 1. A valid value arrives, also after an ordinary migration.
//! 2. A failure never corrupts an updating result, and a fault of the set-up is no bad record.
//! 3. A position knows its history: a restore goes on if nothing is lost, and stops otherwise.
//!
//! A connector calls [`source_rules!`](crate::source_rules) or [`sink_rules!`](crate::sink_rules) for each
//! kind in its `rules_tests.rs`, which a test of the registry demands. Each entry is a text that says why the
//! rule cannot apply, or an `async fn` that sets the outside system up and returns a proof. Only the checks
//! of [`SourceCheck`] and [`SinkCheck`] make proofs.

mod sink;
mod source;

use std::time::Duration;

use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_core::RetryHint;
use weir_core::batch::change_field;
use weir_core::error::report;

pub use sink::SinkCheck;
pub use source::SourceCheck;

/// How long a check waits for a connector.
const DEADLINE: Duration = Duration::from_secs(90);

/// Proof that valid values arrive.
#[derive(Debug)]
pub struct Values(());
/// Proof that a migration beside a running job costs no row.
#[derive(Debug)]
pub struct Migration(());
/// Proof that a refused update deletes nothing.
#[derive(Debug)]
pub struct RefusedUpdate(());
/// Proof that keys are equal when the target says so.
#[derive(Debug)]
pub struct EqualKeys(());
/// Proof that a fault of the set-up fails the job.
#[derive(Debug)]
pub struct FaultySetup(());
/// Proof that a restore notices a changed history.
#[derive(Debug)]
pub struct History(());

/// What a restored job must do after the outside system has changed.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// It fails for good, with a message that contains this cause.
    Stops(&'a str),
    /// Nothing is lost, and these rows are the result.
    GoesOn(&'a [&'a str]),
}

/// As [`crate::schema`], for a stream that retracts its rows.
pub fn updating(columns: &str) -> SchemaRef {
    let plain = crate::schema(columns);
    let fields: Vec<_> = plain.fields().iter().cloned().chain([change_field().into()]).collect();
    Schema::new_with_metadata(fields, plain.metadata().clone()).into()
}

/// Runs the scenario of a rule. For the macros.
#[doc(hidden)]
pub fn prove<Proof>(scenario: impl Future<Output = Proof>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(scenario);
}

#[track_caller]
fn assert_rows(mut found: Vec<String>, shown: &[impl AsRef<str>]) {
    let mut shown: Vec<&str> = shown.iter().map(AsRef::as_ref).collect();
    found.sort();
    shown.sort_unstable();
    assert_eq!(found, shown);
}

#[track_caller]
fn assert_fails(result: Result<()>, cause: &str) -> OperatorError {
    let error = result.expect_err("the job must fail");
    assert!(!cause.is_empty() && report(&error).contains(cause), "'{cause}' is not named: {error:?}");
    error
}

#[track_caller]
fn assert_stops(result: Result<()>, cause: &str) {
    let error = assert_fails(result, cause);
    assert_eq!(error.retry, RetryHint::GiveUp, "no restart helps: {error:?}");
}

/// The test of one rule, or the reason for having none.
#[doc(hidden)]
#[macro_export]
macro_rules! rule {
    ($test:ident, $proof:ident, $reason:literal) => {
        const _: () = assert!(!$reason.is_empty(), "say why the rule cannot apply");
    };
    ($(#[$attribute:meta])* $test:ident, $proof:ident, $scenario:ident) => {
        #[test]
        $(#[$attribute])*
        fn $test() {
            $crate::rules::prove::<$crate::rules::$proof>(super::$scenario());
        }
    };
}

/// The tests of the [rules](crate::rules) for one kind of source.
#[macro_export]
macro_rules! source_rules {
    ($kind:ident {
        $(#[$v:meta])* values: $values:tt,
        $(#[$m:meta])* migration: $migration:tt,
        $(#[$r:meta])* refused_update: $refused:tt,
        $(#[$f:meta])* faulty_setup: $faulty:tt,
        $(#[$h:meta])* history: $history:tt $(,)?
    }) => {
        mod $kind {
            $crate::rule!($(#[$v])* valid_values_arrive, Values, $values);
            $crate::rule!($(#[$m])* migration_costs_no_row, Migration, $migration);
            $crate::rule!($(#[$r])* refused_update_deletes_nothing, RefusedUpdate, $refused);
            $crate::rule!($(#[$f])* faulty_setup_fails_the_job, FaultySetup, $faulty);
            $crate::rule!($(#[$h])* position_knows_its_history, History, $history);
        }
    };
}

/// The tests of the [rules](crate::rules) for one kind of sink.
#[macro_export]
macro_rules! sink_rules {
    ($kind:ident {
        $(#[$v:meta])* values: $values:tt,
        $(#[$m:meta])* migration: $migration:tt,
        $(#[$r:meta])* refused_update: $refused:tt,
        $(#[$k:meta])* equal_keys: $keys:tt,
        $(#[$f:meta])* faulty_setup: $faulty:tt,
        $(#[$h:meta])* history: $history:tt $(,)?
    }) => {
        mod $kind {
            $crate::rule!($(#[$v])* valid_values_arrive, Values, $values);
            $crate::rule!($(#[$m])* migration_costs_no_row, Migration, $migration);
            $crate::rule!($(#[$r])* refused_update_deletes_nothing, RefusedUpdate, $refused);
            $crate::rule!($(#[$k])* keys_are_equal_when_the_target_says_so, EqualKeys, $keys);
            $crate::rule!($(#[$f])* faulty_setup_fails_the_job, FaultySetup, $faulty);
            $crate::rule!($(#[$h])* position_knows_its_history, History, $history);
        }
    };
}
