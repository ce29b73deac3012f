//! `SHOW JOBS` and `STOP JOB`, with Flink's columns.

use weir_client::jobs::state_name;
use weir_client::stop::stop_job;
use weir_connector_api::text::{TimeStyle, write_timestamp};
use weir_proto::v1;
use weir_sql::JobCommand;

use super::Outcome;
use crate::cluster::Cluster;
use crate::error::{ApiError, Result};

pub(super) const SAVEPOINT_PATH: &str = "savepoint path";
pub(super) const START_TIME: &str = "start time";

pub(super) async fn carry_out(cluster: &Cluster, command: JobCommand) -> Result<Outcome> {
    let JobCommand::Stop { job, savepoint_directory, drain } = command else {
        let columns = ["job id", "job name", "status", START_TIME].map(str::to_owned).into();
        return Ok(Outcome::Rows {
            columns,
            rows: cluster.summaries().await?.into_iter().map(row).collect(),
        });
    };
    let (shows_path, mut client) = (savepoint_directory.is_some(), cluster.jobs()?);
    Ok(match stop_job(&mut client, &job, savepoint_directory, drain).await.map_err(ApiError::conflict)? {
        Some(path) if shows_path => {
            Outcome::Rows { columns: vec![SAVEPOINT_PATH.to_owned()], rows: vec![vec![path]] }
        }
        Some(path) => Outcome::Done(format!("job '{job}' has stopped with the savepoint {path}")),
        None => Outcome::Done(format!("job '{job}' has stopped")),
    })
}

fn row(job: v1::JobSummary) -> Vec<String> {
    let (state, mut start) = (state_name(job.state()), Vec::new());
    write_timestamp(job.submitted_at_unix_ms * 1000, TimeStyle::Rfc3339, &mut start);
    vec![job.job_id, job.name, state.to_owned(), String::from_utf8_lossy(&start).into_owned()]
}
