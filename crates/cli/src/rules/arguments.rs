//! The arguments of `weir rules`. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::arguments::{Target, definition};

/// Commands for rules.
#[derive(Subcommand, Debug)]
pub enum RulesCommand {
    /// Check new rules or new versions against the job, and write them to where it reads its rules.
    Put {
        /// Whose rules.
        #[command(flatten)]
        job: JobChoice,
        /// One rule or a list of them, as YAML or JSON. A rule without a version gets the next one.
        file: PathBuf,
        /// Run them in shadow, beside the versions that decide.
        #[arg(long)]
        shadow: bool,
    },
    /// Show the versions that count; of a running job also how often they fired, and what shadows found.
    List(JobChoice),
    /// Show all versions that were written.
    History {
        /// Whose rules.
        #[command(flatten)]
        job: JobChoice,
        /// Only those of this rule.
        rule: Option<String>,
    },
    /// Let the shadow of a rule decide, as a new version.
    Promote {
        /// Whose rules.
        #[command(flatten)]
        job: JobChoice,
        /// The id of the rule.
        rule: String,
    },
    /// Undo the last change of a rule: write the version before it again, as a new one.
    Rollback {
        /// Whose rules.
        #[command(flatten)]
        job: JobChoice,
        /// The id of the rule.
        rule: String,
        /// Write this version again instead.
        #[arg(long, value_name = "VERSION")]
        to: Option<i64>,
    },
    /// Let a rule no longer run.
    Off {
        /// Whose rules.
        #[command(flatten)]
        job: JobChoice,
        /// The id of the rule.
        rule: String,
    },
    /// Run rules in shadow over old events, in this process. Nothing is written to the job's sinks.
    Backtest(BacktestOptions),
}

/// Which rules operator of which job.
#[derive(Args, Debug)]
pub struct JobChoice {
    /// The name or id of a running job, or a job file.
    pub job: String,
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// Fills ${name} in the job file, as for `weir run`.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    pub definitions: Vec<(String, String)>,
    /// The rules operator, if the job has several.
    #[arg(long, value_name = "UID")]
    pub operator: Option<String>,
}

/// Arguments of `weir rules backtest`.
#[derive(Args, Debug)]
pub struct BacktestOptions {
    /// Whose rules.
    #[command(flatten)]
    pub job: JobChoice,
    /// The rules to try, as for `put`. Without it, the shadows that the job has.
    pub file: Option<PathBuf>,
    /// Read the topic of the events from this time on, like 2026-03-01T06:00:00Z, not from its beginning.
    #[arg(long, value_name = "TIME")]
    pub from: Option<String>,
    /// Read it up to this time, not to its present end.
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Read these files in the place of a source. Can be given several times.
    #[arg(long, value_name = "UID=PATH", value_parser = definition)]
    pub read: Vec<(String, String)>,
    /// Write the rows of the shadow output to this file, like differences.jsonl.
    #[arg(long, value_name = "PATH")]
    pub output: Option<String>,
    /// Print precision and recall by this column of the events, which is true or 1 where rules should fire.
    #[arg(long, value_name = "COLUMN")]
    pub label: Option<String>,
}
