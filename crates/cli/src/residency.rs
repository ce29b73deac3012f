//! The flag `--residency`. Several servers have it, and it holds for the whole process.

use clap::{Arg, ArgMatches};
use weir_core::residency::{self, Residency};

const NAME: &str = "residency";

pub(crate) fn flag() -> Arg {
    Arg::new(NAME).long(NAME).value_name("LIST").value_parser(str::parse::<Residency>).help(
        "The only endpoints and buckets that jobs may reach, like kafka:9092,s3://orders@minio:9000. Give \
         the same to all coordinators and gateways; workers get it from their leader",
    )
}

/// Puts the list in force, if the command has one.
pub(crate) fn enforce(matches: &ArgMatches) {
    if let Some(list) = matches.subcommand().and_then(|(_, own)| own.try_get_one(NAME).ok()?.cloned()) {
        residency::give(list);
    }
    if let Some(list) = residency::in_force() {
        tracing::info!(list = list.text(), "jobs may reach only what the residency list allows");
    }
}
