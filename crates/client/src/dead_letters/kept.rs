//! Fetches the dead letters that a job keeps in its checkpoint store. Only the cluster may reach that store,
//! so they come through the coordinator, into a temporary file that is read like any other place.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, anyhow};
use tempfile::TempDir;
use weir_graph::SubmittedJob;
use weir_proto::convert::job_from_proto;
use weir_proto::v1;

use super::place::{self, LetterPlace, Places};
use crate::connection::{Client, refused};
use crate::jobs;

/// A copy of the kept letters of a job. It is removed when this is dropped.
#[derive(Debug)]
#[non_exhaustive]
pub struct KeptLetters {
    /// The copy, and as much of the job as a replay needs. The marks of a replay end with the copy.
    pub places: Places,
    /// Where they are kept.
    pub directory: String,
    /// How many there are, with those that a restart has repeated.
    pub count: u64,
    _copy: TempDir,
}

impl KeptLetters {
    /// Fetches those of a job that the cluster lists.
    ///
    /// **Errors**: an unknown job, a caller who is no operator, a store that cannot be read.
    pub async fn fetch(client: &mut Client, job_id: &str) -> anyhow::Result<KeptLetters> {
        KeptLetters::fetch_with_runs(client, job_id, &[]).await
    }

    /// The same, together with those of the job's other runs.
    ///
    /// **Errors**: as for [`KeptLetters::fetch`].
    pub async fn fetch_with_runs(
        client: &mut Client,
        job_id: &str,
        other_ids: &[String],
    ) -> anyhow::Result<KeptLetters> {
        const COPYING: &str = "copy the dead letters to a temporary file (TMPDIR)";
        let copy = TempDir::new().context(COPYING)?;
        // Only this user may read it.
        let file = tempfile::Builder::new().prefix("letters").suffix(".jsonl").tempfile_in(&copy);
        let (mut file, path) = file.context(COPYING)?.keep().context(COPYING)?;
        let (mut runs, mut directory, mut count) = (BTreeMap::new(), String::new(), 0);
        for id in other_ids.iter().map(String::as_str).chain([job_id]) {
            let request = v1::GetJobRequest { job_id: id.to_owned() };
            let mut pages = jobs::answer(client.read_dead_letters(request).await)?;
            directory.clear();
            while let Some(page) = pages.message().await.map_err(|status| refused(&status))? {
                let outline = page.job.map(job_from_proto).transpose().map_err(|error| anyhow!("{error}"))?;
                runs.extend(outline.map(|outline| (id.to_owned(), outline)));
                directory += &page.directory;
                count += page.lines.iter().filter(|byte| **byte == b'\n').count() as u64;
                file.write_all(&page.lines).context(COPYING)?;
            }
        }
        let mut places = Places::find(runs.remove(job_id), Some(&path))?;
        places.runs = runs;
        Ok(KeptLetters { places, directory, count, _copy: copy })
    }

    /// Where the job's own sinks write its other letters.
    ///
    /// **Errors**: it has such sinks, and they cannot be read.
    pub fn sinks(&self) -> anyhow::Result<Vec<LetterPlace>> {
        let has_sinks = |job: &&SubmittedJob| !place::takers(job).is_empty();
        self.places.job.as_ref().filter(has_sinks).map_or(Ok(Vec::new()), place::of_job)
    }
}
