//! `weir diff`: compares two tables of a script by key. The comparison is a query, which is planned and run
//! as those of `weir sql` are. `lib.rs` calls [`run`]. It must not know where the rows of a table come from.

pub mod arguments;
mod comparison;
mod findings;
mod statement;

use anyhow::{Context, bail};
use weir_graph::SubmittedOperator;
use weir_graph::bad_records::SHARE_OF_REPLAYS;
use weir_graph::config::BUDGET_SHARE;
use weir_graph::time_zone::TimeZone;
use weir_sql::{Column, PreparedJob, ResultStream, Step};

use self::arguments::DiffOptions;
use self::comparison::Comparison;
use self::findings::Findings;
use super::arguments::SqlOptions;
use super::grid::printable;
use super::{Runner, check_definitions, query, read};
use crate::arguments::RestoreOptions;
use crate::output::{line, number, warning};
use crate::progress::dropped;

/// What a comparison sets whatever its script says: no row is late, and no key expires before its match.
/// A bad record does not fail the job, since the verdict says that the comparison is incomplete.
const SETTINGS: [(&str, &str); 3] =
    [("execution.runtime-mode", "batch"), ("table.exec.state.ttl", "0"), (BUDGET_SHARE, SHARE_OF_REPLAYS)];
/// The uid of the operator that holds the result back until it is final. Those of the planner have a hyphen.
const FINAL_UID: &str = "final";

/// How a comparison ends that has read every record, if the tables are not equal.
#[derive(Debug, thiserror::Error)]
#[error("the tables differ")]
pub struct Different;

/// `weir diff`.
///
/// **Errors**: [`Different`], or anything that keeps it from a verdict.
pub async fn run(options: DiffOptions) -> anyhow::Result<()> {
    let script = read(&options.file)?;
    check_definitions(&options.definitions, None, Some(&script))?;
    let mut runner = Runner::new(SqlOptions {
        definitions: options.definitions.clone(),
        parallelism: options.parallelism,
        coordinator: options.coordinator.clone(),
        memory: options.memory,
        ..SqlOptions::default()
    })?;
    runner.parameters.extend(SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let result = compare(&mut runner, &script, &options).await;
    // Trouble in stopping counts for more than a difference, and for less than earlier trouble.
    let stopped = runner.cluster.stop().await;
    let is_equal = result?;
    stopped?;
    if is_equal { Ok(()) } else { Err(Different.into()) }
}

/// Prints what the tables have in common and what not. Returns whether they are equal.
async fn compare(
    runner: &mut Runner,
    (name, text): &(String, String),
    options: &DiffOptions,
) -> anyhow::Result<bool> {
    declare(runner, name, text).await?;
    let left = columns(runner, &options.left).await?;
    let right = columns(runner, &options.right).await?;
    let comparison = Comparison::new(options, &left, &right)?;
    let (mut job, mut result) = plan(runner, "the comparison", &statement::query(&comparison)).await?;
    // The client cannot take back a sample that has pushed out another, so it gets only final rows.
    job.job.operators.push(SubmittedOperator {
        uid: FINAL_UID.to_owned(),
        kind: "final_rows".to_owned(),
        inputs: vec![std::mem::replace(&mut result.uid, FINAL_UID.to_owned())],
        ..SubmittedOperator::default()
    });
    job.job.name = "diff".to_owned();
    job.send_result(&result, weir_proto::RESULT_SINK);
    let zone = job.settings.time_zone();
    let zone = TimeZone::parse(zone).with_context(|| format!("'{zone}' is not a time zone"))?;
    let mut findings = Findings::new(&comparison, zone, options.samples as usize);

    let job_id = runner.submit(&job, &RestoreOptions::default()).await?;
    let address = runner.cluster.address().await?;
    let ended = query::read_all(&address, &job_id, &mut findings, &mut runner.signals).await?;
    (findings.bad_records, findings.late_records) = (ended.bad_records, ended.late_records);
    line(&if options.json { findings.json() } else { findings.text() });
    if !findings.is_complete() {
        bail!(
            "{} bad and {} late records were not compared{}: correct them or the declaration of their \
             table; with SET 'dead-letters.table' the script keeps them",
            number(ended.bad_records),
            number(ended.late_records),
            printable(&dropped(&ended)),
        );
    }
    if findings.is_empty() {
        warning("warning: both tables are empty");
    } else {
        for name in findings.null_columns.iter().map(|name| printable(name)) {
            warning(&format!(
                "warning: '{name}' has only nulls in both tables: is it spelled as in the data?"
            ));
        }
    }
    Ok(findings.is_equal())
}

/// Takes the tables, views and settings of a script.
async fn declare(runner: &mut Runner, name: &str, text: &str) -> anyhow::Result<()> {
    let script = runner.transcript.add(name, text);
    for step in runner.prepare(script).await? {
        match step {
            Step::Done(..) => runner.transcript.warnings_of(&step).iter().for_each(|text| warning(text)),
            Step::Text(_) | Step::Rows { .. } => {}
            Step::Command(..) => bail!("'{name}' lists or stops jobs, which a comparison does not"),
            Step::Insert(_) | Step::Select(..) => bail!(
                "'{name}' has an INSERT or a query, and a comparison runs none: give it a script that only \
                 declares tables and views, which `weir sql -i` can share"
            ),
        }
    }
    Ok(())
}

/// The columns of a table or view that ends.
async fn columns(runner: &mut Runner, table: &str) -> anyhow::Result<Vec<Column>> {
    let (job, result) = plan(runner, "the arguments", &statement::all_of(table)).await?;
    if !job.is_bounded {
        bail!(
            "'{}' is unbounded, so the comparison would never end: give its source an end, such as \
             'scan.bounded.mode' = 'latest-offset' for Kafka or 'number-of-rows' for datagen, or leave out \
             the option that follows new data, such as 'mode' = 'streaming' for Delta",
            printable(table)
        );
    }
    Ok(result.columns)
}

async fn plan(runner: &mut Runner, name: &str, query: &str) -> anyhow::Result<(PreparedJob, ResultStream)> {
    let script = runner.transcript.add(name, query);
    match runner.prepare(script).await?.pop() {
        Some(Step::Select(job, result)) => Ok((job, result)),
        _ => bail!("no query was planned for {name}"),
    }
}
