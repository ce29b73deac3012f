//! The flag `--rewind-watermark`. It sets a configuration key of the job.

use clap::{Arg, ArgAction, ArgMatches};
use weir_graph::config::REWIND_WATERMARK;

use crate::arguments::{Command, LocalCommand};

const NAME: &str = "rewind-watermark";

pub(crate) fn flag() -> Arg {
    Arg::new(NAME).long(NAME).action(ArgAction::SetTrue).help(
        "Reset restored watermarks that lie in the future, and keep the state. Windows can fire again \
         (`weir explain watermark-ahead`)",
    )
}

/// Adds the key to the definitions of a command that has the flag.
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
    if is_given(matches) {
        definitions.push((REWIND_WATERMARK.to_owned(), "true".to_owned()));
    }
}

/// Whether the command or one of its subcommands has the flag.
pub(crate) fn is_given(matches: &ArgMatches) -> bool {
    let mut commands = std::iter::successors(Some(matches), |outer| outer.subcommand().map(|(_, own)| own));
    commands.any(|command| matches!(command.try_get_one(NAME), Ok(Some(true))))
}
