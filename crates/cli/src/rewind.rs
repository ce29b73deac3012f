//! The flags that consent to a restore: `--rewind-watermark`, `--allow-duplicates` and `--from-now-on`. Each
//! sets a configuration key of the job.

use clap::{Arg, ArgAction, ArgMatches};
use weir_graph::config::{ALLOW_DUPLICATES, FROM_NOW_ON, REWIND_WATERMARK};

use crate::arguments::{Command, LocalCommand};

const NAME: &str = "rewind-watermark";
const DUPLICATES: &str = "allow-duplicates";
const CHANGED_QUERY: &str = "from-now-on";

pub(crate) fn flag() -> Arg {
    Arg::new(NAME).long(NAME).action(ArgAction::SetTrue).help(
        "Reset restored watermarks that lie in the future, and keep the state. Windows can fire again \
         (`weir explain watermark-ahead`)",
    )
}

pub(crate) fn duplicates_flag() -> Arg {
    Arg::new(DUPLICATES)
        .long(DUPLICATES)
        .action(ArgAction::SetTrue)
        .help("Start although the sinks have published rows after the savepoint, and will get them again")
}

pub(crate) fn from_now_on_flag() -> Arg {
    Arg::new(CHANGED_QUERY)
        .long(CHANGED_QUERY)
        .action(ArgAction::SetTrue)
        .help("Keep the state although the query has changed. The change holds only for later rows")
}

/// Adds the keys to the definitions of a command that has the flags.
pub(crate) fn define(command: &mut Command, matches: &ArgMatches) {
    let definitions = match command {
        Command::Run(options) => &mut options.job.definitions,
        Command::Sql(options) => &mut options.definitions,
        Command::Local(local) => match &mut local.command {
            Some(LocalCommand::Run(options)) => &mut options.job.definitions,
            None => return,
        },
        _ => return,
    };
    for (flag, key) in
        [(NAME, REWIND_WATERMARK), (DUPLICATES, ALLOW_DUPLICATES), (CHANGED_QUERY, FROM_NOW_ON)]
    {
        if has_flag(matches, flag) {
            definitions.push((key.to_owned(), "true".to_owned()));
        }
    }
}

/// Whether `--rewind-watermark` is given.
pub(crate) fn is_given(matches: &ArgMatches) -> bool {
    has_flag(matches, NAME)
}

/// Whether the command or one of its subcommands has a flag.
fn has_flag(matches: &ArgMatches, flag: &str) -> bool {
    let mut commands = std::iter::successors(Some(matches), |outer| outer.subcommand().map(|(_, own)| own));
    commands.any(|command| matches!(command.try_get_one(flag), Ok(Some(true))))
}
