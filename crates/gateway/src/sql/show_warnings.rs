//! `SHOW WARNINGS`. Flink's protocol carries only rows and errors, so a session keeps what its client could
//! not be told, and gives it as rows on request.

use std::collections::VecDeque;

use axum::http::StatusCode;
use parking_lot::Mutex;

use super::left_out::LeftOut;
use super::operation::Operation;
use super::{Outcome, Run};
use crate::cluster::Cluster;
use crate::error::Result;

/// How many of its latest warnings, inserts and queries a session remembers, each.
const KEPT_MAX: usize = 64;

/// Flink's SQL client sends a statement with its semicolon, and with the comments before it.
pub(super) fn is_asked(statement: &str) -> bool {
    let code = statement.lines().filter_map(|line| line.split("--").next());
    let words = code.flat_map(|line| line.split([' ', '\t', ';'])).filter(|word| !word.is_empty());
    words.map(str::to_ascii_uppercase).eq(["SHOW", "WARNINGS"])
}

/// The warnings of one session.
#[derive(Default)]
pub(super) struct Warnings(Mutex<Kept>);

#[derive(Clone, Default)]
struct Kept {
    texts: VecDeque<String>,
    /// Ids of jobs. Queries are apart, so that many short ones do not displace an insert that runs on.
    inserts: VecDeque<String>,
    queries: VecDeque<String>,
}

fn keep(list: &mut VecDeque<String>, text: &str) {
    list.retain(|known| known != text);
    list.push_front(text.to_owned());
    list.truncate(KEPT_MAX);
}

impl Warnings {
    pub(super) fn record(&self, run: &Run) {
        let mut kept = self.0.lock();
        for warning in &run.warnings {
            keep(&mut kept.texts, &warning.reason);
        }
        for outcome in &run.outcomes {
            match outcome {
                Outcome::Job { job_id, .. } => keep(&mut kept.inserts, job_id),
                Outcome::Query(query) => keep(&mut kept.queries, &query.job_id),
                _ => {}
            }
        }
    }

    /// What the jobs have left out so far, and then the warnings of the statements.
    pub(super) async fn show(&self, cluster: &Cluster) -> Result<Operation> {
        let Kept { texts, inserts, queries } = self.0.lock().clone();
        let mut rows = Vec::new();
        for job_id in inserts.into_iter().chain(queries) {
            let warning = match cluster.job(&job_id).await {
                Ok(job) => LeftOut::of(&job).map(|left_out| left_out.to_string()),
                Err(error) if error.status == StatusCode::NOT_FOUND => Some(error.message()),
                Err(error) => return Err(error),
            };
            rows.extend(warning.map(|warning| vec![job_id, warning]));
        }
        rows.extend(texts.into_iter().map(|warning| vec![String::new(), warning]));
        Ok(Operation::of_texts(vec!["job id".to_owned(), "warning".to_owned()], rows))
    }
}
