//! Names the job and operator that hold the memory or disk of which a job is short (pure). Only its workers
//! know that, and they repeat it with each heartbeat.

use weir_proto::v1::{JobFinding, Shortage, Vitals};

use super::finding::Kind;

/// A shortage has ended when no worker has reported it for this time.
const REPORT_LASTS_MS: i64 = 4000;
/// In the place of a neighbour's name, for callers that may not see all jobs.
const UNNAMED_NEIGHBOUR: &str = "is slowed down by another job, which holds the memory or disk of its worker";

/// The newest findings about the job itself and about a neighbour, each with the time of its report. They may
/// come from different workers.
#[derive(Debug, Default)]
pub(crate) struct ShortageReports {
    own: Option<(JobFinding, i64)>,
    neighbour: Option<(JobFinding, i64)>,
}

impl ShortageReports {
    /// A worker has reported one.
    pub(crate) fn note(&mut self, shortage: &Shortage, now_unix_ms: i64) {
        let found = finding(shortage);
        let place = if found.kind == Kind::Neighbour.word() { &mut self.neighbour } else { &mut self.own };
        *place = Some((found, now_unix_ms));
    }

    /// Those that still hold.
    pub(super) fn look(&self, now_unix_ms: i64) -> [Option<JobFinding>; 2] {
        [&self.neighbour, &self.own].map(|report| {
            let (found, at_unix_ms) = report.as_ref()?;
            (now_unix_ms - at_unix_ms < REPORT_LASTS_MS).then(|| found.clone())
        })
    }
}

fn finding(shortage: &Shortage) -> JobFinding {
    let Some(holder) = &shortage.holder else {
        return Kind::Shortage.found("waits for its worker's disk, which other files have filled".to_owned());
    };
    let place = if shortage.is_disk { "its worker's full disk" } else { "its worker's memory" };
    let mib = holder.bytes >> 20;
    let held = match holder.operator.as_str() {
        "" => format!("{mib} MiB of {place}, mostly for checkpoints and sinks"),
        operator => format!("{mib} MiB of {place}, the largest part in `{operator}`"),
    };
    if holder.job_id != shortage.job_id {
        let text =
            format!("is slowed down by the job `{}` ({}), which holds", holder.job_name, holder.job_id);
        return Kind::Neighbour.found(format!("{text} {held}"));
    }
    let state = if shortage.is_disk { "holds" } else { "is slowed down, because it holds" };
    Kind::Shortage.found(format!("{state} {held}"))
}

/// Removes what the findings and the diagnosis say of another job.
pub(crate) fn hide_neighbours(vitals: &mut Vitals) {
    for found in vitals.findings.iter_mut().filter(|found| found.kind == Kind::Neighbour.word()) {
        vitals.diagnosis = vitals.diagnosis.replace(&found.text, UNNAMED_NEIGHBOUR);
        UNNAMED_NEIGHBOUR.clone_into(&mut found.text);
    }
}

#[cfg(test)]
mod tests {
    use weir_proto::v1::ResourceHolder;

    use super::*;

    fn shortage(job_id: &str, is_disk: bool) -> Shortage {
        let holder = ResourceHolder {
            job_id: "1".to_owned(),
            job_name: "orders".to_owned(),
            bytes: 300 << 20,
            operator: "join".to_owned(),
        };
        Shortage { job_id: job_id.to_owned(), is_disk, holder: Some(holder) }
    }

    #[test]
    fn holder_is_named_to_itself_and_to_its_neighbour_while_workers_report_it() {
        let said = |shortage: Shortage, now_unix_ms| {
            let mut reports = ShortageReports::default();
            reports.note(&shortage, 0);
            String::from_iter(reports.look(now_unix_ms).into_iter().flatten().map(|found| found.text))
        };
        assert_eq!(
            said(shortage("1", false), 0),
            "is slowed down, because it holds 300 MiB of its worker's memory, the largest part in `join`"
        );
        assert_eq!(
            said(shortage("2", true), 0),
            "is slowed down by the job `orders` (1), which holds 300 MiB of its worker's full disk, the \
             largest part in `join`"
        );
        assert_eq!(said(shortage("2", true), REPORT_LASTS_MS), "");
    }
}
