//! `--check` of `weir run` and `weir sql`: shows what would become of each operator's state if a job started
//! from a savepoint. The coordinator judges that, as it does at a submission, and starts nothing.

use weir_core::Problem;
use weir_graph::SubmittedJob;
use weir_proto::convert::problem_from_proto;
use weir_proto::v1;

use crate::arguments::{JobFile, RestoreOptions};
use crate::job_file::JobText;
use crate::output::{RefusedJob, line, warning};
use crate::table::{Align, Table};
use crate::{job_file, run};

/// `--check` with a job file.
///
/// **Errors**: the job would be refused.
pub(crate) async fn job(
    options: &JobFile,
    file: JobText,
    restore: &RestoreOptions,
    address: &str,
) -> anyhow::Result<()> {
    let (job, _) = job_file::complete_text(options, file).await?;
    let problems = show(&job, restore, address, None).await?;
    if problems.is_empty() { Ok(()) } else { Err(RefusedJob { problems }.into()) }
}

/// Prints the verdicts, and returns why the job would be refused. `place` finds a uid in a script.
pub(crate) async fn show(
    job: &SubmittedJob,
    restore: &RestoreOptions,
    address: &str,
    place: Option<&dyn Fn(&str) -> String>,
) -> anyhow::Result<Vec<Problem>> {
    let answer = weir_client::submission::check(address, run::request(job, restore)?).await?;
    print_verdicts(&answer.verdicts, place);
    for risk in answer.risks.into_iter().map(problem_from_proto) {
        warning(&format!("Risk: {risk}"));
    }
    if answer.problems.is_empty() {
        line("The job can start from this savepoint. Nothing was started.");
    }
    Ok(answer.problems.into_iter().map(problem_from_proto).collect())
}

/// Prints what becomes of the state of each operator.
pub(crate) fn print_verdicts(verdicts: &[v1::StateVerdict], place: Option<&dyn Fn(&str) -> String>) {
    let names = ["OPERATOR", "KIND", "STATE", "REMARKS"];
    let names = place.map(|_| "PLACE").into_iter().chain(names);
    let mut table = Table::new(&Vec::from_iter(names.map(|name| (name, Align::Left))));
    for verdict in verdicts {
        let (uid, state) = (&verdict.operator, fate(verdict.fate()).to_owned());
        let cells = [uid.clone(), verdict.kind.clone(), state, verdict.remarks.join("; ")];
        table.row(place.map(|place| place(uid)).into_iter().chain(cells).collect());
    }
    if !verdicts.is_empty() {
        line(table.text().trim_end());
    }
}

fn fate(fate: v1::StateFate) -> &'static str {
    match fate {
        v1::StateFate::Restored => "restored",
        v1::StateFate::Empty => "starts empty",
        v1::StateFate::Discarded => "discarded",
        v1::StateFate::Refused => "refused",
        v1::StateFate::Unchecked | v1::StateFate::Unspecified => "unchecked",
    }
}
