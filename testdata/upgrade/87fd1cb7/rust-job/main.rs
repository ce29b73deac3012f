//! Weir with five process functions and an aggregate of its own, and a job that is built in code.
//!
//! ```text
//! rust-job trips-embedded INPUT OUTPUT                        runs the job in this process
//! rust-job trips-submit ADDRESS INPUT OUTPUT N [SAVEPOINT]    submits it at parallelism N, to watch INPUT
//! rust-job coordinator | worker | run | stop | ...            all commands of `weir`
//! ```

#![allow(clippy::print_stdout, reason = "a command prints its answer")]

mod count;
mod mean;
mod speeding;
mod tolls;
mod trips;
mod unpaid;

use std::path::absolute;
use std::time::Duration;

use anyhow::{Context, bail};
use weir::embedded::ClusterOptions;
use weir::job::Job;
use weir::{Engine, SubmittedJob};

#[global_allocator]
static ALLOCATOR: weir::Allocator = weir::ALLOCATOR;

fn main() -> anyhow::Result<()> {
    let engine = Engine::builder()
        .process_function("count", 1, count::Count::open)
        .process_function("trips", 1, trips::Trips::open)
        .process_function("unpaid", 1, unpaid::Unpaid::open)
        .process_function("speeding", 1, speeding::Speeding::open)
        .process_function("tolls", 1, tolls::Tolls::open)
        .aggregate_function("weighted_mean", mean::WeightedMean)
        .build()?;
    let arguments = Vec::from_iter(std::env::args_os().skip(1).map(|word| word.display().to_string()));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["trips-embedded", input, output] => embedded(&engine, &job(input, output, 1, false)?),
        ["trips-submit", address, input, output, parallelism, ref savepoint @ ..] if savepoint.len() < 2 => {
            let parallelism = parallelism.parse().context("read the parallelism")?;
            submit(address, &job(input, output, parallelism, true)?, savepoint.first().copied())
        }
        ["trips-embedded", ..] => bail!("usage: rust-job trips-embedded INPUT OUTPUT"),
        ["trips-submit", ..] => bail!("usage: rust-job trips-submit ADDRESS INPUT OUTPUT N [SAVEPOINT]"),
        _ => weir_cli::main_with(engine),
    }
}

/// Reads the files of one directory, and writes trips, late reports and dead letters below another.
fn job(input: &str, output: &str, parallelism: u32, is_endless: bool) -> anyhow::Result<SubmittedJob> {
    // Workers have their own working directories.
    let (input, output) = (absolute(input)?, absolute(output)?);
    let mut job = Job::new("trips");
    job.config("parallelism.default", parallelism);
    let mut source = job
        .source("reports", "file_source")
        .set("path", input)
        .set("format", "json")
        .set("schema", ["vehicle STRING", "t TIMESTAMP", "speed DOUBLE"])
        .set("time_ordered", true)
        .set("parallelism", 1);
    if is_endless {
        source = source.set("watch", Duration::from_secs(1));
    }
    let reports = source.stream();
    let timed = job
        .operator("timed", "watermark", &[&reports])
        .set("column", "t")
        .set("max_out_of_orderness", "1 min")
        .set("parallelism", 1)
        .stream();
    let trips =
        job.process("trips", &timed, &["vehicle"], ("trips", 1)).set("config", [("gap", "5 min")]).stream();
    for (name, rows) in [("trips", trips.clone()), ("late", trips.side_output("late"))] {
        job.sink(&format!("{name}-out"), "file_sink", &rows)
            .set("path", output.join(name))
            .set("format", "json");
    }
    job.dead_letters("file_sink").set("path", output.join("dead-letters")).set("format", "json");
    if is_endless {
        job.config("execution.checkpointing.interval", "5 s");
    }
    job.build()
}

#[tokio::main]
async fn embedded(engine: &Engine, job: &SubmittedJob) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let cluster = engine.start(ClusterOptions::new(directory.path())).await?;
    let result = cluster.run(job).await;
    result.and(cluster.stop().await)
}

#[tokio::main]
async fn submit(address: &str, job: &SubmittedJob, savepoint: Option<&str>) -> anyhow::Result<()> {
    let accepted = weir::job::submit(address, job, savepoint).await?;
    accepted.risks.iter().for_each(|risk| eprintln!("warning: {risk}"));
    println!("{}", accepted.job_id);
    Ok(())
}
