//! The command line as users see it: [`Arguments`], with the file of a job in both spellings, and with a help
//! that groups the commands.

mod groups;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, CommandFactory, value_parser};

use crate::arguments::Arguments;

/// The commands that take the file of a job, with or without `-f`. Each declares one of the two spellings.
const JOB_COMMANDS: [&str; 9] = [
    "weir apply",
    "weir chaos",
    "weir dlq list",
    "weir dlq replay",
    "weir dlq show",
    "weir local run",
    "weir run",
    "weir sql",
    "weir validate",
];
/// The id of the spelling that a command does not declare.
const OTHER_SPELLING: &str = "other_spelling";

/// All commands and their arguments.
pub(crate) fn definition() -> Command {
    groups::with_grouped_help(with_both_spellings(Arguments::command(), "weir", None))
}

/// Parses a whole command line. The file of a job is in the declared argument, however it was spelled.
pub(crate) fn parse(words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let matches = definition().try_get_matches_from(words)?;
    let innermost =
        std::iter::successors(Some(&matches), |outer| outer.subcommand().map(|(_, own)| own)).last();
    let file = innermost.and_then(|own| own.try_get_one::<PathBuf>(OTHER_SPELLING).ok()?.cloned());
    let Some(file) = file else { return Ok(matches) };
    // Parsed again with the file as the default of the declared argument, so that commands read one field.
    let file: &'static Path = Box::leak(file.into_boxed_path());
    with_both_spellings(Arguments::command(), "weir", Some(file)).try_get_matches_from(words)
}

/// Adds the other spelling to the job commands at and below `command`, whose full name is `name`.
fn with_both_spellings(command: Command, name: &str, file: Option<&'static Path>) -> Command {
    let is_file = |argument: &&Arg| matches!(argument.get_id().as_str(), "file" | "job");
    let declared = command.get_arguments().find(is_file).cloned();
    let Some(declared) = declared.filter(|_| JOB_COMMANDS.contains(&name)) else {
        return command.mut_subcommands(|child| {
            let child_name = format!("{name} {}", child.get_name());
            with_both_spellings(child, &child_name, file)
        });
    };
    let id = declared.get_id().clone();
    let other = Arg::new(OTHER_SPELLING).value_name("FILE").value_parser(value_parser!(PathBuf));
    let mut other = match declared.is_positional() {
        true => other.short('f').long("file").help("The same as the file without -f"),
        false => other.help("The same as -f FILE"),
    };
    // Only `weir sql` runs without a file: it has a shell, and -e.
    let is_sql = name == "weir sql";
    if is_sql {
        other = other.conflicts_with("execute");
    }
    command.arg(other.conflicts_with(id.clone())).mut_args(|mut argument| {
        if *argument.get_id() != id {
            return argument;
        }
        if !is_sql {
            argument = argument.required(false).required_unless_present(OTHER_SPELLING);
        }
        match file {
            Some(file) => argument.default_value(file.as_os_str()),
            None => argument,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<ArgMatches, clap::Error> {
        parse(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn definition_is_consistent() {
        definition().debug_assert();
    }

    #[test]
    fn file_of_a_job_comes_with_or_without_its_flag() {
        for name in JOB_COMMANDS.into_iter().filter(|name| cfg!(target_os = "linux") || *name != "weir chaos")
        {
            let id = if name.contains("dlq") { "job" } else { "file" };
            let more = if name.ends_with("show") { " --id 3f" } else { "" };
            for spelling in ["a.sql", "-f a.sql", "--file=a.sql"] {
                let line = format!("{name} {spelling} -D a=b{more}");
                let matches = parsed(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
                let mut own = &matches;
                while let Some((_, inner)) = own.subcommand() {
                    own = inner;
                }
                assert_eq!(own.get_one::<PathBuf>(id), Some(&PathBuf::from("a.sql")), "{line}");
            }
            assert!(parsed(&format!("{name} a.sql -f b.sql{more}")).is_err(), "{name}");
            assert_eq!(parsed(&format!("{name}{more}")).is_ok(), name == "weir sql", "{name}");
        }
        assert!(parsed("weir sql a.sql -e HELP").is_err());
        assert!(parsed("weir dlq list --letters letters.jsonl").is_ok());
    }
}
