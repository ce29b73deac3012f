//! The arguments of the commands for named jobs. Doc comments are the help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use weir_core::settings::parse_duration;

use crate::arguments::{Target, definition, parallelism};

// These are no variants of `Command`, which other programs match exhaustively.
#[derive(Subcommand, Debug)]
pub(crate) enum NamedCommand {
    /// Declare a named job: start it, or upgrade it with its state. The same file again does nothing.
    Apply(ApplyOptions),
    /// Show the revisions of a named job, or print one.
    History {
        #[command(flatten)]
        job: Named,
        /// Print the script or job file of this revision.
        #[arg(long, value_name = "N")]
        revision: Option<u32>,
    },
    /// Apply an earlier revision of a named job to its newest state.
    Rollback {
        #[command(flatten)]
        job: Named,
        /// The revision. Default: the one that ran before the present one.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        to: Option<u32>,
        #[command(flatten)]
        change: Change,
    },
    /// Stop a named job at a checkpoint, and keep its state.
    Suspend {
        #[command(flatten)]
        job: Named,
        #[command(flatten)]
        wait: Wait,
    },
    /// Start a suspended or failed named job from its state, and clear its alarm.
    Resume {
        #[command(flatten)]
        job: Named,
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop a named job, and retire its name. Its state stays for a later apply.
    Delete {
        #[command(flatten)]
        job: Named,
        /// Also remove its state and revisions, for good.
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Named {
    #[command(flatten)]
    pub(super) target: Target,
    /// The job's name.
    pub(super) name: String,
}

#[derive(Args, Debug)]
pub(crate) struct Wait {
    /// Return when the order is accepted.
    #[arg(short = 'd', long)]
    pub(super) detached: bool,
    /// How long to wait. The change goes on after that.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30 min")]
    pub(super) timeout: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct Change {
    /// Check the job, its state and its connectors, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Drop the state of this operator if it is gone, or if its state does not fit.
    #[arg(long, value_name = "UID", value_delimiter = ',')]
    pub(super) discard: Vec<String>,
    /// Wait until the revision has passed its probation, and not only for its first checkpoint.
    #[arg(long, conflicts_with = "detached")]
    pub(super) until_stable: bool,
    #[command(flatten)]
    pub(super) wait: Wait,
}

#[derive(Args, Debug)]
#[command(arg(crate::rewind::flag().conflicts_with("fresh")))]
pub(crate) struct ApplyOptions {
    #[command(flatten)]
    pub(super) target: Target,
    /// The job: a SQL script, or a job file in YAML or JSON; `-` is standard input.
    #[arg(short = 'f', long)]
    pub(super) file: PathBuf,
    /// Default: `pipeline.name` of the script or `name` of the job file, or else the file's name.
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Sets parallelism.default. A rescale holds until this changes.
    #[arg(short = 'p', long, value_name = "N", value_parser = parallelism())]
    pub(super) parallelism: Option<u32>,
    /// Fills ${name} in the file, or sets a configuration key (docs/reference/configuration.md).
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    pub(super) definitions: Vec<(String, String)>,
    /// Start from this savepoint or checkpoint, unless the job has done so before.
    #[arg(short = 's', long = "fromSavepoint", value_name = "PATH")]
    pub(super) from_savepoint: Option<String>,
    /// Start without any state. Sources begin at their configured start, so sinks may get rows again.
    #[arg(long, conflicts_with = "from_savepoint")]
    pub(super) fresh: bool,
    /// Try the file although it has failed before.
    #[arg(long)]
    pub(super) retry: bool,
    /// How long after its first checkpoint a failing revision is rolled back. Default: 5 min.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) probation: Option<Duration>,
    #[command(flatten)]
    pub(super) change: Change,
}
