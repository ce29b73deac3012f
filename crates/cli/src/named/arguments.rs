//! The arguments of the commands for named jobs. Doc comments are the help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use weir_client::named::rebuild::parse_since;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_core::settings::parse_duration;

use crate::arguments::{Target, definition, parallelism};

/// They exclude `--rebuild`. clap then no longer asks for that, so its options must exclude them too.
const OTHER_STARTS: [&str; 2] = ["fresh", "from_savepoint"];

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
    /// Apply an earlier revision of a named job: to its newest state, or with --rewind to its own.
    Rollback(RollbackOptions),
    /// Read one source table of a named job again while it runs, and correct its keyed sinks.
    Reread(RereadOptions),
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
    /// How long to wait. The change goes on after that. Default: 30 min, counted anew whenever a rebuild
    /// advances.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct Replay {
    /// Accept a history that begins only at this time: `2026-01-31 12:00:00` in UTC, a duration like `7d`, or
    /// `earliest` for whatever is left. Keyed sinks then lose no rows.
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub(super) since: Option<i64>,
    /// Leave the rows in this keyed sink that the query does not give, like those of other writers. The
    /// job remembers the list, except that of a rewind; '' clears it.
    #[arg(long, value_name = "UID", value_delimiter = ',')]
    pub(super) keep_rows: Vec<String>,
}

fn since(text: &str) -> Result<i64, String> {
    parse_since(text, SystemClock::default().wall_unix_us() / 1000)
}

#[derive(Args, Debug)]
pub(crate) struct Change {
    /// Check the job, its state and its connectors, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Drop the state of this operator if it is gone, or if its state does not fit.
    #[arg(long, value_name = "UID", value_delimiter = ',')]
    pub(super) discard: Vec<String>,
    /// Keep the state although this query would have computed another: the change holds only for later rows.
    #[arg(long, conflicts_with = "rebuild")]
    pub(super) from_now_on: bool,
    /// Wait until the revision has passed its probation, and not only for its first checkpoint.
    #[arg(long, conflicts_with = "detached")]
    pub(super) until_stable: bool,
    #[command(flatten)]
    pub(super) wait: Wait,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("new_state").args(["rewind", "rebuild"])))]
#[command(mut_arg("since", |since| since.requires("new_state").conflicts_with("rewind")))]
#[command(mut_arg("keep_rows", |keep_rows| keep_rows.requires("new_state")))]
pub(crate) struct RollbackOptions {
    #[command(flatten)]
    pub(super) job: Named,
    /// The revision. Default: the one that ran before the present one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) to: Option<u32>,
    /// Go back to the state that the revision has left, correct the keyed sinks, and read the input since
    /// then again.
    #[arg(long)]
    pub(super) rewind: bool,
    /// With --rewind: accept that appending sinks get the rows for that input a second time.
    #[arg(long, requires = "new_state", conflicts_with = "rebuild")]
    pub(super) allow_duplicates: bool,
    /// Compute the revision's state anew from the sources while the job runs, and correct the keyed sinks.
    #[arg(long)]
    pub(super) rebuild: bool,
    #[command(flatten)]
    pub(super) replay: Replay,
    #[command(flatten)]
    pub(super) change: Change,
}

#[derive(Args, Debug)]
pub(crate) struct RereadOptions {
    #[command(flatten)]
    pub(super) job: Named,
    /// The source table as the script names it, or the uid of its source.
    pub(super) table: String,
    /// Check that the table can be read again, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) replay: Replay,
    #[command(flatten)]
    pub(super) wait: Wait,
}

#[derive(Args, Debug)]
#[command(arg(crate::rewind::flag().conflicts_with("fresh")))]
#[command(mut_arg("since", |since| since.requires("rebuild").conflicts_with_all(OTHER_STARTS)))]
pub(crate) struct ApplyOptions {
    #[command(flatten)]
    pub(super) target: Target,
    /// The job: a SQL script, a job file in YAML or JSON, or a PyFlink program; `-` is standard input.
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
    /// Compute the state anew from the sources while the job runs, and correct the keyed sinks. Appending
    /// sinks get no row twice.
    #[arg(long, conflicts_with_all = OTHER_STARTS)]
    pub(super) rebuild: bool,
    #[command(flatten)]
    pub(super) replay: Replay,
    /// How long the state from before this revision is kept for `weir rollback --rewind`. Default: 1 d.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) keep_cut: Option<Duration>,
    /// Try the file although it has failed before.
    #[arg(long)]
    pub(super) retry: bool,
    /// How long after its first checkpoint a failing revision is rolled back. Default: 5 min.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) probation: Option<Duration>,
    #[command(flatten)]
    pub(super) change: Change,
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::command_line::parse;

    #[test]
    fn options_of_a_rebuild_or_rewind_need_their_flag() {
        let is_valid = |line: &str| {
            parse(&Vec::from_iter(format!("weir {line}").split(' ').map(OsString::from))).is_ok()
        };
        for right in [
            "apply a.sql --rebuild --since 7d --keep-rows a --keep-rows b",
            "apply a.sql --keep-cut 2h --keep-rows a",
            "rollback a --rewind --allow-duplicates --keep-rows a",
            "rollback a --rebuild --since earliest --keep-rows a",
            "reread a t --since 2020-01-31 --keep-rows a --dry-run",
            "cancel a --rebuild",
        ] {
            assert!(is_valid(right), "{right}");
        }
        for wrong in [
            "apply a.sql --since 7d",
            "apply a.sql --fresh --since 7d",
            "apply a.sql --rebuild --fresh",
            "apply a.sql --rebuild --from-now-on",
            "apply a.sql --rebuild --since soon",
            "rollback a --rewind --rebuild",
            "rollback a --allow-duplicates",
            "rollback a --rebuild --allow-duplicates",
            "rollback a --rewind --since 7d",
            "rollback a --keep-rows a",
            "reread a",
            "cancel a --rebuild --abandon-output",
        ] {
            assert!(!is_valid(wrong), "{wrong}");
        }
    }
}
