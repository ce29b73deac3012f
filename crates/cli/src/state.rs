//! `weir state`: shows what a checkpoint or savepoint holds. Doc comments of options are the help texts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use weir_client::named::NamedJobs;
use weir_client::{connection, jobs};
use weir_connector_api::OperatorError;
use weir_proto::v1;
use weir_state_reader::summary::Summary;
use weir_state_reader::{NOT_FOUND, StateReader};

use crate::arguments::{Arguments, Command, LogFormat, Target, TlsOptions, definition};
use crate::engine;
use crate::output::{bytes, line, number, wall_ms};
use crate::table::Align::{Left, Right};
use crate::table::Table;

pub(crate) const NAME: &str = "state";
/// How many checkpoints of a job are tried, since it may delete the one that is being read.
const TRIES: usize = 3;
const KEY_CHARS_MAX: usize = 100;

/// Show the state in a checkpoint or savepoint: keys and bytes by operator, and the largest keys.
#[derive(Parser, Debug)]
#[command(name = NAME)]
struct StateOptions {
    #[command(flatten)]
    target: Target,
    /// A job's name or id, for its latest checkpoint; or the path or URL of a checkpoint or savepoint.
    #[arg(value_name = "JOB_OR_PATH")]
    place: String,
    /// Only this operator.
    #[arg(long, value_name = "UID")]
    operator: Option<String>,
    /// How many of the largest keys are shown; with --json, of each table.
    #[arg(long, value_name = "N", default_value_t = 10)]
    top: u16,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print a CREATE TABLE for each table, to query it with `weir sql`.
    #[arg(long, conflicts_with = "json")]
    sql: bool,
    /// A configuration key of the store, like s3.endpoint.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    definitions: Vec<(String, String)>,
}

/// The command.
pub(crate) fn command() -> clap::Command {
    StateOptions::command()
}

/// The options of all commands. Log and network are set up as for `weir list`.
pub(crate) fn common_arguments(own: &ArgMatches) -> Result<Arguments, clap::Error> {
    // `weir test` has no coordinator.
    let coordinator = own.try_get_one::<String>("coordinator").ok().flatten().cloned().unwrap_or_default();
    Ok(Arguments {
        command: Command::List(Target { coordinator }),
        log_format: own.get_one::<LogFormat>("log_format").copied().unwrap_or(LogFormat::Text),
        log_level: own.get_one::<String>("log_level").cloned(),
        token_file: own.get_one::<PathBuf>("token_file").cloned(),
        tls: TlsOptions::from_arg_matches(own)?,
    })
}

pub(crate) async fn run(own: &ArgMatches) -> anyhow::Result<()> {
    let options = StateOptions::from_arg_matches(own)?;
    let scratch = crate::scratch::directory("weir-state-").context("make a scratch directory")?;
    let reader = StateReader::new(engine().catalog(), engine().functions().clone())
        .with_directory(scratch.path().join("state"));
    // The directory may have gigabytes, so an interrupt must not skip its removal.
    tokio::select! {
        text = find_and_read(&reader, &options) => line(&text?),
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
    }
    Ok(())
}

async fn find_and_read(reader: &StateReader, options: &StateOptions) -> anyhow::Result<String> {
    let place = &options.place;
    let mut keys: BTreeMap<String, String> = options.definitions.iter().cloned().collect();
    if let Some(key) = keys.keys().find(|key| !weir_core::buckets::is_store_key(key)) {
        anyhow::bail!("'{key}' is no key of a store: those are s3.*, gs.storage.root.url and azure.endpoint");
    }
    if Path::new(place).exists() || place.contains('/') {
        return read(reader, &jobs::absolute_directory(place)?, &keys, options).await;
    }
    let named = NamedJobs::connect(&options.target.coordinator).await?.list().await?;
    if let Some(stopped) = named.iter().find(|job| job.name == *place && !job.state_path.is_empty()) {
        return read(reader, &stopped.state_path, &keys, options).await;
    }
    let mut client = connection::connect(&options.target.coordinator).await?;
    let job_id = jobs::find(&mut client, place).await?;
    // Unlike the details, this takes the role operator.
    let config = jobs::graph(&mut client, &job_id).await?.config;
    for (key, value) in config.into_iter().filter(|(key, _)| weir_core::buckets::is_store_key(key)) {
        keys.entry(key).or_insert_with(|| value.as_text().map_or_else(|| value.to_string(), str::to_owned));
    }
    let is_gone = |error: &anyhow::Error| {
        error.downcast_ref::<OperatorError>().is_some_and(|error| error.code == NOT_FOUND)
    };
    let mut tries = 1;
    loop {
        let latest = jobs::details(&mut client, &job_id).await?.checkpoints.unwrap_or_default().latest;
        let newest = latest.iter().find(|of| of.status() == v1::CheckpointStatus::Completed);
        let newest = newest.with_context(|| {
            format!("job {job_id} has no recent checkpoint: take one with `weir savepoint`, or name a path")
        })?;
        match read(reader, &newest.path, &keys, options).await {
            Err(error) if is_gone(&error) && tries < TRIES => tries += 1,
            Err(error) if is_gone(&error) => {
                return Err(error.context("read a savepoint instead, in a place that this machine reaches"));
            }
            outcome => return outcome,
        }
    }
}

async fn read(
    reader: &StateReader,
    path: &str,
    keys: &BTreeMap<String, String>,
    options: &StateOptions,
) -> anyhow::Result<String> {
    let (snapshot, operator) = (reader.open(path, keys).await?, options.operator.as_deref());
    if options.sql {
        return Ok(snapshot.create_tables(operator).await?.join("\n\n"));
    }
    let summary = snapshot.summary(operator, options.top.into()).await?;
    if options.json {
        return Ok(serde_json::to_string_pretty(&summary)?);
    }
    Ok(format!("{}\n{}", overview(&summary), largest_keys(&summary, options.top.into())))
}

fn overview(summary: &Summary) -> String {
    let of_operator = [("OPERATOR", Left), ("KIND", Left), ("STORED", Right)];
    let of_table = [("TABLE", Left), ("KEYS", Right), ("ROWS", Right), ("BYTES", Right)];
    let mut text = Table::new(&[&of_operator[..], &of_table[..]].concat());
    for operator in &summary.operators {
        let mut front = vec![operator.uid.clone(), operator.kind.clone(), bytes(operator.stored_bytes)];
        if operator.tables.is_empty() {
            text.row(front.clone());
        }
        for table in &operator.tables {
            front.extend([table.name.clone(), number(table.keys), number(table.rows), bytes(table.bytes)]);
            text.row(std::mem::replace(&mut front, vec![String::new(); of_operator.len()]));
        }
    }
    let Summary { path, job_id, job_name, checkpoint_id, .. } = summary;
    let kind = if summary.is_savepoint { "Savepoint" } else { "Checkpoint" };
    let time = wall_ms(summary.created_unix_ms);
    format!("{kind} {checkpoint_id} of job {job_id} ({job_name}), {time} UTC\n{path}\n\n{}", text.text())
}

fn largest_keys(summary: &Summary, top: usize) -> String {
    let mut keys = Vec::new();
    for operator in &summary.operators {
        for table in &operator.tables {
            keys.extend(table.largest_keys.iter().map(|key| (&operator.uid, &table.name, key)));
        }
    }
    if keys.is_empty() {
        return String::new();
    }
    keys.sort_by_key(|(.., key)| Reverse(key.bytes));
    let mut text =
        Table::new(&[("OPERATOR", Left), ("TABLE", Left), ("ROWS", Right), ("BYTES", Right), ("KEY", Left)]);
    for (uid, table, key) in keys.into_iter().take(top) {
        let mut shown = key.key.to_string();
        if let Some((end, _)) = shown.char_indices().nth(KEY_CHARS_MAX) {
            shown.replace_range(end.., "...");
        }
        text.row(vec![uid.clone(), table.clone(), number(key.rows), bytes(key.bytes), shown]);
    }
    format!("Largest keys\n{}", text.text())
}
