//! `weir run`, `weir local run`, `weir sql` and `weir validate` take SQL and YAML alike. Each reads its file,
//! and passes it with its options to the code for that language.

use std::path::PathBuf;

use anyhow::bail;

use crate::arguments::{JobFile, LocalRunOptions, RunOptions, Target};
use crate::job_file::{self, JobText, Language};
use crate::sql::arguments::SqlOptions;
use crate::{check, run, sql};

/// `weir run`.
pub(crate) async fn remote(options: RunOptions) -> anyhow::Result<()> {
    let file = job_file::text_of(&options.job)?;
    if file.language == Language::Yaml {
        return remote_job_file(options, file).await;
    }
    let RunOptions { target, job, restore, check, detached, summary } = options;
    let coordinator = Some(target.coordinator);
    let options = SqlOptions { coordinator, restore, check, detached, summary, ..script_options(job) };
    Box::pin(sql::run_input(options, Some(file))).await
}

/// `weir local run`.
pub(crate) async fn local(options: LocalRunOptions) -> anyhow::Result<()> {
    let file = job_file::text_of(&options.job)?;
    if file.language == Language::Yaml {
        return Box::pin(run::local_text(options, file)).await;
    }
    let LocalRunOptions { job, summary, restore, memory, http } = options;
    let options = SqlOptions { summary, restore, memory, http, ..script_options(job) };
    Box::pin(sql::run_input(options, Some(file))).await
}

/// `weir validate`.
pub(crate) async fn validate(options: JobFile) -> anyhow::Result<()> {
    let file = job_file::text_of(&options)?;
    match file.language {
        Language::Yaml => job_file::validate_text(&options, file),
        Language::Sql => sql::validate(script_options(options), file).await,
    }
}

/// `weir sql`.
pub(crate) async fn sql(options: SqlOptions) -> anyhow::Result<()> {
    let file = match sql::input(&options)? {
        Some(file) if file.language == Language::Yaml => file,
        script => return Box::pin(sql::run_input(options, script)).await,
    };
    if options.init.is_some() {
        bail!("-i prepares a SQL session, and '{}' is a job file: leave -i out", file.name);
    }
    let SqlOptions {
        definitions,
        parallelism,
        coordinator,
        detached,
        restore,
        check,
        summary,
        memory,
        http,
        ..
    } = options;
    let job = JobFile { file: PathBuf::from(&file.name), parallelism, definitions };
    match coordinator {
        Some(coordinator) => {
            let target = Target { coordinator };
            remote_job_file(RunOptions { target, job, restore, check, detached, summary }, file).await
        }
        None if check => {
            let (cluster, _directory) = Box::pin(run::start_temporary_cluster(memory, http)).await?;
            let checked = check::job(&job, file, &restore, &cluster.address.to_string()).await;
            let stopped = cluster.stop().await;
            checked.and(stopped)
        }
        None => {
            Box::pin(run::local_text(LocalRunOptions { job, summary, restore, memory, http }, file)).await
        }
    }
}

async fn remote_job_file(options: RunOptions, file: JobText) -> anyhow::Result<()> {
    match options.check {
        true => check::job(&options.job, file, &options.restore, &options.target.coordinator).await,
        false => run::remote_text(options, file).await,
    }
}

fn script_options(job: JobFile) -> SqlOptions {
    SqlOptions { definitions: job.definitions, parallelism: job.parallelism, ..SqlOptions::default() }
}
