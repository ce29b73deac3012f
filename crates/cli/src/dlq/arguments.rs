//! The arguments of `weir dlq`. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::arguments::{COORDINATOR_DEFAULT, definition};

/// Commands for dead letters.
#[derive(Subcommand, Debug)]
pub enum DlqCommand {
    /// Count dead letters by code and operator.
    List(ListOptions),
    /// Show one dead letter with its original record.
    Show(ShowOptions),
    /// Have the original records processed again: write them to their topic, or to a file.
    Replay(ReplayOptions),
}

/// Where dead letters are.
#[derive(Args, Debug)]
pub struct PlaceOptions {
    /// The job file or script, for the letters that its sinks write; or the job's name or id, for all others.
    #[arg(required_unless_present = "letters")]
    pub job: Option<PathBuf>,
    /// Fills ${name} in the job file, as for `weir run`.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    pub definitions: Vec<(String, String)>,
    /// Read the dead letters in this file or directory (JSON lines or CSV) instead.
    #[arg(long, value_name = "PATH")]
    pub letters: Option<PathBuf>,
    /// With a job's name or id: the address of its coordinator.
    #[arg(short = 'm', long, value_name = "HOST:PORT", default_value = COORDINATOR_DEFAULT)]
    pub coordinator: String,
}

/// Which dead letters are meant; all without it.
#[derive(Args, Clone, Debug, Default)]
pub struct FilterOptions {
    /// Only with this code, like bad-record-json. Can be given several times.
    #[arg(long, value_name = "CODE")]
    pub code: Vec<String>,
    /// Only of this operator. Can be given several times.
    #[arg(long, value_name = "UID")]
    pub operator: Vec<String>,
}

/// Arguments of `weir dlq list`.
#[derive(Args, Debug)]
pub struct ListOptions {
    /// Where they are.
    #[command(flatten)]
    pub place: PlaceOptions,
    /// Which ones.
    #[command(flatten)]
    pub filter: FilterOptions,
}

/// Arguments of `weir dlq show`.
#[derive(Args, Debug)]
pub struct ShowOptions {
    /// Where it is.
    #[command(flatten)]
    pub place: PlaceOptions,
    /// The letter's id, or enough of its beginning.
    #[arg(long, value_name = "ID")]
    pub id: String,
    /// Print only the original record.
    #[arg(long)]
    pub original: bool,
}

/// Arguments of `weir dlq replay`.
#[derive(Args, Debug)]
pub struct ReplayOptions {
    /// Where they are.
    #[command(flatten)]
    pub place: PlaceOptions,
    /// Which ones.
    #[command(flatten)]
    pub filter: FilterOptions,
    /// Only the letter with this id, or whose id begins like this. Can be given several times.
    #[arg(long, value_name = "ID")]
    pub id: Vec<String>,
    /// Write the records to this new file, which `file_source` reads, and not to their topic.
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// With --to: the first line of the file, for CSV with the names of the columns.
    #[arg(long, value_name = "LINE", requires = "to")]
    pub header: Option<String>,
    /// Also the records of rows that an operator or sink has refused. The rest of the job gets them a second
    /// time. A row without the bytes of its record is written as it is, with the columns that it had there.
    #[arg(long)]
    pub rows: bool,
    /// Also letters that were replayed before.
    #[arg(long)]
    pub again: bool,
    /// Also letters whose replay was killed, so that nobody knows whether their records were written, and
    /// kept letters that came after the last checkpoint of a failed run.
    #[arg(long)]
    pub in_doubt: bool,
    /// Only say what would be replayed.
    #[arg(long)]
    pub dry_run: bool,
}
