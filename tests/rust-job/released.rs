//! Programs that follow the manual of the last release, `87fd1cb7`. They must compile unchanged, unless the
//! changelog has the upgrade step.

#![allow(warnings, reason = "nothing calls a released program")]

#[path = "../../testdata/upgrade/87fd1cb7/rust-job/main.rs"]
mod example;
mod manual;
