//! Fetches the dead letters that a job keeps in its checkpoint store. Only the cluster may reach that store,
//! so they come through the coordinator, into a temporary file that is read like any other place.

use std::collections::BTreeMap;
use std::io::{BufWriter, Write};

use anyhow::{Context, anyhow};
use tempfile::TempDir;
use weir_graph::SubmittedJob;
use weir_proto::convert::job_from_proto;
use weir_proto::v1;

use super::place::{self, LetterPlace, Places};
use super::restarts::Restarts;
use crate::connection::{Client, refused};
use crate::jobs;

const LATE_ROW: &str = "late-row";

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
    /// How many of the bad records that the job's counters include have a letter.
    pub bad_count: u64,
    /// The same of its late rows.
    pub late_count: u64,
    /// How many are left out of the copy, because the job reads their records again.
    pub left_out: u64,
    _copy: TempDir,
}

/// All runs that have the name of this one.
async fn namesakes_of(client: &mut Client, job_id: &str) -> anyhow::Result<Vec<v1::JobDetails>> {
    let all = jobs::list(client).await?;
    let name = all.iter().find(|run| run.job_id == job_id).map(|run| &run.name);
    let mut namesakes = Vec::new();
    for run in &all {
        if Some(&run.name) == name {
            namesakes.push(jobs::details(client, &run.job_id).await?);
        }
    }
    Ok(namesakes)
}

impl KeptLetters {
    /// Fetches those of a job that the cluster lists, together with those of its other runs. With
    /// `only_passed`, it leaves out the letters of records that the job reads again.
    ///
    /// **Errors**: an unknown job, a caller who is no operator, a store that cannot be read.
    pub async fn fetch_with_runs(
        client: &mut Client,
        job_id: &str,
        other_ids: &[String],
        only_passed: bool,
    ) -> anyhow::Result<KeptLetters> {
        const COPYING: &str = "copy the dead letters to a temporary file (TMPDIR)";
        let copy = TempDir::new().context(COPYING)?;
        // Only this user may read it.
        let file = tempfile::Builder::new().prefix("letters").suffix(".jsonl").tempfile_in(&copy);
        let (file, path) = file.context(COPYING)?.keep().context(COPYING)?;
        let mut file = BufWriter::new(file);
        let (mut bad_count, mut late_count, mut left_out) = (0, 0, 0);
        let (mut runs, mut directory, mut count) = (BTreeMap::new(), String::new(), 0);
        let namesakes = if only_passed { namesakes_of(client, job_id).await? } else { Vec::new() };
        for id in other_ids.iter().map(String::as_str).chain([job_id]) {
            let restarts = Restarts::of(id, &jobs::details(client, id).await?, &namesakes);
            let request = v1::GetJobRequest { job_id: id.to_owned() };
            let mut pages = jobs::answer(client.read_dead_letters(request).await)?;
            directory.clear();
            while let Some(page) = pages.message().await.map_err(|status| refused(&status))? {
                let outline = page.job.map(job_from_proto).transpose().map_err(|error| anyhow!("{error}"))?;
                runs.extend(outline.map(|outline| (id.to_owned(), outline)));
                directory += &page.directory;
                for line in page.lines.split_inclusive(|byte| *byte == b'\n') {
                    // The reader of the copy reports a line that is no letter.
                    let letter: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
                    let is_read_again = restarts.read_again(&letter);
                    // Counters go from run to run in checkpoints.
                    let counted = if letter["code"] == LATE_ROW { &mut late_count } else { &mut bad_count };
                    *counted += u64::from(id == job_id || !is_read_again);
                    count += 1;
                    if only_passed && is_read_again {
                        left_out += 1;
                    } else {
                        file.write_all(line).context(COPYING)?;
                    }
                }
            }
        }
        file.flush().context(COPYING)?;
        let mut places = Places::find(runs.remove(job_id), Some(&path))?;
        places.runs = runs;
        Ok(KeptLetters { places, directory, count, bad_count, late_count, left_out, _copy: copy })
    }

    /// Where the job's own sinks write its other letters.
    ///
    /// **Errors**: it has such sinks, and they cannot be read.
    pub fn sinks(&self) -> anyhow::Result<Vec<LetterPlace>> {
        let has_sinks = |job: &&SubmittedJob| !place::takers(job).is_empty();
        self.places.job.as_ref().filter(has_sinks).map_or(Ok(Vec::new()), place::of_job)
    }
}
