//! Named jobs as text (pure).

use weir_proto::v1;

use crate::output::{duration_ms, wall_ms};
use crate::table::Align::{Left, Right};
use crate::table::Table;

pub(super) fn phase(job: &v1::NamedJob) -> String {
    job.phase().as_str_name().trim_start_matches("NAMED_JOB_PHASE_").to_lowercase()
}

/// The lines that `weir info` and `weir history` begin with.
pub(crate) fn status(job: &v1::NamedJob) -> String {
    let mut text = format!("Revision   {} of '{}': {}\n", job.target_revision, job.name, phase(job));
    for (title, value) in [("Kept       ", &job.state_path), ("Alarm      ", &job.alarm)] {
        if !value.is_empty() {
            text += &format!("{title}{value}\n");
        }
    }
    text
}

/// For `weir list`.
pub(crate) fn jobs(jobs: &[v1::NamedJob]) -> String {
    let mut table = Table::new(&[("NAMED JOB", Left), ("REVISION", Right), ("PHASE", Left), ("ALARM", Left)]);
    for job in jobs {
        let alarm = job.alarm.split(':').next().unwrap_or_default().to_owned();
        table.row(vec![job.name.clone(), job.target_revision.to_string(), phase(job), alarm]);
    }
    table.text()
}

pub(super) fn history(job: &v1::NamedJob) -> String {
    let names = ["REVISION", "STATUS", "APPLIED (UTC)", "BY", "LAST RUN", "PAUSE", "REMARKS"];
    let mut table = Table::new(&names.map(|name| (name, Left)));
    for revision in &job.revisions {
        let remarks = [
            (revision.copy_of > 0).then(|| format!("as revision {}", revision.copy_of)),
            (!revision.one_way.is_empty()).then(|| "one-way".to_owned()),
            revision.failure.lines().next().map(str::to_owned),
        ];
        table.row(vec![
            format!("{}{}", revision.number, if revision.number == job.target_revision { " *" } else { "" }),
            revision.status().as_str_name().trim_start_matches("REVISION_STATUS_").to_lowercase(),
            wall_ms(revision.applied_at_unix_ms),
            revision.applied_by.clone(),
            revision.job_id.get(..8).unwrap_or("-").to_owned(),
            if revision.pause_ms == 0 { "-".to_owned() } else { duration_ms(revision.pause_ms) },
            Vec::from_iter(remarks.into_iter().flatten()).join("; "),
        ]);
    }
    format!("{}\n{}", status(job), table.text())
}
