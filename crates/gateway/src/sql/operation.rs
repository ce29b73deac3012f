//! The result of one statement, as numbered pages. The last page is kept, so that a client whose answer was
//! lost gets the same rows again.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_sql::{Column, SqlType};

use super::commands::{SAVEPOINT_PATH, START_TIME};
use super::left_out::LeftOut;
use super::query::{Query, has_finished};
use super::rows::{self, RowFormat};
use super::{Outcome, Run};
use crate::cluster::Cluster;
use crate::error::{ApiError, Result};

/// How long a request waits before it hears that an awaited job still runs.
const AWAIT_PAUSE: Duration = Duration::from_millis(200);

/// Where the next page comes from.
enum Source {
    /// A statement that takes long, like a stop with a savepoint.
    Pending(AbortOnDropHandle<Result<Operation>>),
    Rows(Vec<v1::ResultRow>),
    /// The job of an `INSERT`, whose row follows when it has finished.
    Awaited,
    Query(Query),
    Ended,
    Canceled,
    Failed(ApiError),
}

pub(super) struct Operation {
    source: Source,
    columns: Vec<Column>,
    zone: TimeZone,
    job_id: Option<String>,
    is_query: bool,
    has_content: bool,
    left_out: Option<LeftOut>,
    /// The number of the next new page.
    next_token: u64,
    /// The page before it; `None` if that was the end.
    last_rows: Option<Vec<v1::ResultRow>>,
}

/// A column of `SHOW` or `DESCRIBE`, with the type that it has in Flink.
fn shown_column(name: String) -> Column {
    let sql_type = match name.as_str() {
        "null" => SqlType::Boolean,
        START_TIME => SqlType::TimestampLtz(3),
        _ => SqlType::String,
    };
    Column { name, sql_type, is_nullable: true }
}

impl Operation {
    pub(super) fn pending(statement: AbortOnDropHandle<Result<Operation>>) -> Operation {
        Operation { source: Source::Pending(statement), ..Operation::of_texts(Vec::new(), Vec::new()) }
    }

    pub(super) fn of_texts(columns: Vec<String>, rows: Vec<Vec<String>>) -> Operation {
        let row = |texts: Vec<String>| v1::ResultRow {
            change: v1::RowChange::Insert.into(),
            values: texts.into_iter().map(|text| v1::ResultValue { text, is_null: false }).collect(),
        };
        Operation {
            source: Source::Rows(rows.into_iter().map(row).collect()),
            columns: columns.into_iter().map(shown_column).collect(),
            zone: TimeZone::parse("UTC").expect("UTC is a time zone"),
            job_id: None,
            is_query: false,
            has_content: true,
            left_out: None,
            next_token: 0,
            last_rows: None,
        }
    }

    fn of_text(column: &str, text: String) -> Operation {
        Operation::of_texts(vec![column.to_owned()], vec![vec![text]])
    }

    pub(super) fn of_query(query: Query) -> Operation {
        let (columns, zone, job_id) = (query.columns.clone(), query.zone, Some(query.job_id.clone()));
        let plain = Operation::of_texts(Vec::new(), Vec::new());
        Operation { source: Source::Query(query), columns, zone, job_id, is_query: true, ..plain }
    }

    /// The result of the last statement of a script. As in Flink, a client learns of problems when it
    /// fetches.
    pub(super) fn of_run(mut run: Run, zone: TimeZone) -> Operation {
        let done = || Operation { has_content: false, ..Operation::of_text("result", "OK".to_owned()) };
        if !run.problems.is_empty() {
            let stops = run.outcomes.iter().filter_map(|outcome| match outcome {
                Outcome::Rows { columns, rows } if *columns == [SAVEPOINT_PATH] => Some(format!(
                    "before that, a job was stopped with the savepoint {}",
                    rows.concat().concat()
                )),
                _ => None,
            });
            let errors = run.problems.iter().map(ToString::to_string).chain(stops).collect();
            return Operation {
                source: Source::Failed(ApiError { status: StatusCode::BAD_REQUEST, errors }),
                ..done()
            };
        }
        match run.outcomes.pop() {
            None | Some(Outcome::Done(_)) => done(),
            Some(Outcome::Text(text)) => Operation::of_text("result", text),
            Some(Outcome::Rows { columns, rows }) => Operation { zone, ..Operation::of_texts(columns, rows) },
            Some(Outcome::Query(query)) => Operation::of_query(query),
            Some(Outcome::Job { job_id, is_awaited }) => {
                let started = Operation::of_text("job id", job_id.clone());
                let source = if is_awaited { Source::Awaited } else { started.source };
                Operation { source, job_id: Some(job_id), ..started }
            }
        }
    }

    /// Ends the wait for a statement that is done, and for an `INSERT` whose job has ended.
    pub(super) async fn follow_job(&mut self, cluster: &Cluster) -> Result<()> {
        if let Source::Pending(statement) = &mut self.source
            && statement.is_finished()
        {
            match statement.await.map_err(ApiError::internal).flatten() {
                Ok(done) => *self = done,
                Err(error) => self.source = Source::Failed(error),
            }
        }
        let (Source::Awaited, Some(job_id)) = (&self.source, self.job_id.clone()) else { return Ok(()) };
        let job = cluster.job(&job_id).await?;
        match has_finished(&job) {
            Ok(false) => {}
            Ok(true) => {
                // Left-out records are no error: a client that tried again would double the other rows.
                self.left_out = LeftOut::of(&job);
                self.source = Operation::of_text("job id", job_id).source;
            }
            Err(error) => self.source = Source::Failed(error),
        }
        Ok(())
    }

    /// Its state, by Flink's name.
    pub(super) fn status(&self) -> &'static str {
        match self.source {
            Source::Pending(_) | Source::Awaited => "RUNNING",
            // In Flink, a query is finished once its rows can be fetched.
            Source::Rows(_) | Source::Query(_) | Source::Ended => "FINISHED",
            Source::Canceled => "CANCELED",
            Source::Failed(_) => "ERROR",
        }
    }

    pub(super) fn is_running(&self) -> bool {
        match &self.source {
            Source::Pending(statement) => !statement.is_finished(),
            other => matches!(other, Source::Query(_) | Source::Awaited),
        }
    }

    /// Ends a query. The job of an `INSERT` runs on.
    pub(super) fn cancel(&mut self) {
        self.source = Source::Canceled;
    }

    /// A page. `uri` gives the address of the page with a number.
    pub(super) async fn fetch(
        &mut self,
        (token, format): (u64, RowFormat),
        cluster: &Cluster,
        uri: impl Fn(u64) -> String,
    ) -> Result<Value> {
        if token == self.next_token {
            if !self.advance(cluster).await? {
                return Ok(json!({"resultType": "NOT_READY", "nextResultUri": uri(token)}));
            }
        } else if token.checked_add(1) != Some(self.next_token) {
            let next = self.next_token;
            return Err(ApiError::bad_request(format!(
                "page {token} cannot be fetched: the next one is {next}"
            )));
        }
        let data =
            self.last_rows.iter().flatten().map(|row| rows::row(row, &self.columns, format, self.zone));
        let mut page = json!({
            "resultType": if self.last_rows.is_some() { "PAYLOAD" } else { "EOS" },
            "isQueryResult": self.is_query,
            "resultKind": if self.has_content { "SUCCESS_WITH_CONTENT" } else { "SUCCESS" },
            "results": {
                "columns": Value::from_iter(self.columns.iter().map(rows::column)),
                "rowFormat": format,
                "data": Value::from_iter(data),
            },
        });
        // Flink's client cannot read a null in these.
        if let Some(job_id) = &self.job_id {
            page["jobID"] = json!(job_id);
        }
        if let Some(left_out) = &self.left_out {
            page["leftOut"] = json!(left_out);
        }
        if self.last_rows.is_some() {
            page["nextResultUri"] = json!(uri(self.next_token));
        }
        Ok(page)
    }

    /// Returns whether there is a new page.
    async fn advance(&mut self, cluster: &Cluster) -> Result<bool> {
        self.follow_job(cluster).await?;
        let rows = match &mut self.source {
            Source::Pending(_) | Source::Awaited => {
                cluster.gateway.config.clock.sleep(AWAIT_PAUSE).await;
                return Ok(false);
            }
            Source::Rows(rows) => Some(std::mem::take(rows)),
            Source::Query(query) => match query.next().await {
                // During a change of the leader the client may try again.
                Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => return Err(error),
                Err(error) => {
                    self.source = Source::Failed(error.clone());
                    return Err(error);
                }
                Ok(rows) => {
                    self.left_out = query.left_out.as_deref().cloned();
                    rows
                }
            },
            Source::Ended => None,
            Source::Canceled => return Err(ApiError::conflict("the operation was cancelled")),
            Source::Failed(error) => return Err(error.clone()),
        };
        if rows.is_none() || !self.is_query {
            self.source = Source::Ended;
        }
        (self.last_rows, self.next_token) = (rows, self.next_token + 1);
        Ok(true)
    }
}
