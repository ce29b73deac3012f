//! Starts a cluster of real processes, injects faults while a job runs, and judges the result. `weir chaos`
//! does that to a user's job, and `weir-chaos` to the project's workloads.
//!
//! It is part of the packages, so it knows no checkout and no test server.

#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

pub mod scenario;
pub mod subject;

pub mod fault;
pub mod schedule;

pub mod ground;

pub mod device;
pub mod network;
pub mod packet;
pub mod proxy;

pub mod cluster;
pub mod ending;
pub mod inject;
pub mod lag;
pub mod run;
pub mod watch;
pub mod watermarks;

pub mod own;
pub mod tally;

pub mod chart;
pub mod html;
pub mod junit;
pub mod markdown;
pub mod report;
pub mod verdict;
