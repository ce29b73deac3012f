//! Reads job files and applies `-D` and `-p`.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use weir_graph::SubmittedJob;
use weir_graph::document;
use weir_proto::v1::JobDocument;

use crate::arguments::JobFile;
use crate::output::{RefusedJob, line};

/// Reads a job file.
///
/// **Errors**: a file that cannot be read, a name that is given twice, or all problems of the file
/// ([`RefusedJob`]).
pub fn read(options: &JobFile) -> anyhow::Result<SubmittedJob> {
    Ok(read_with_text(options)?.0)
}

fn read_with_text(options: &JobFile) -> anyhow::Result<(SubmittedJob, JobDocument)> {
    let given = definitions(&options.definitions, options.parallelism)?;
    let name = options.file.display().to_string();
    let text =
        std::fs::read_to_string(&options.file).with_context(|| format!("read the job file '{name}'"))?;
    let document = document::read(&text, &given, &name).map_err(|problems| RefusedJob { problems })?;
    Ok((document.job, weir_client::documents::of_job_file(text, given)))
}

/// Reads a job file for a submission: with the code and the models of its functions.
pub async fn complete(options: &JobFile) -> anyhow::Result<SubmittedJob> {
    Ok(complete_with_text(options).await?.0)
}

/// As [`complete`], with the file as it was read. A pipe cannot be read twice.
pub(crate) async fn complete_with_text(options: &JobFile) -> anyhow::Result<(SubmittedJob, JobDocument)> {
    let (mut job, text) = read_with_text(options)?;
    tokio::task::spawn_blocking(move || crate::engine().complete(&mut job).map(|()| (job, text))).await?
}

/// What `-D` and `-p` say, by name.
///
/// **Errors**: a name that is given twice.
pub fn definitions(
    definitions: &[(String, String)],
    parallelism: Option<u32>,
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut given = BTreeMap::new();
    for (name, value) in definitions {
        if given.insert(name.clone(), value.clone()).is_some() {
            bail!("-D {name} is given twice");
        }
    }
    if let Some(parallelism) = parallelism
        && given.insert("parallelism.default".to_owned(), parallelism.to_string()).is_some()
    {
        bail!("-p and -D parallelism.default say the same thing; give one of them");
    }
    Ok(given)
}

/// `weir validate`.
pub fn validate(options: &JobFile) -> anyhow::Result<()> {
    let job = read(options)?;
    line(&format!(
        "'{}' reads as a job: {} operators. Kinds, columns and expressions are checked when it is submitted.",
        job.name,
        job.operators.len()
    ));
    Ok(())
}
