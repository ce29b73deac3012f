//! Reads the result of a query from the worker that has its sink, and writes it to standard output. However
//! it ends, the job of the query does not run on. It must not know how rows are drawn.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tonic::Streaming;
use weir_client::results;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1;
use weir_sql::submission::RESULT_UID;

use super::view::{Ending, View};
use crate::client::{self, Client};
use crate::output::{number, warning};
use crate::progress::dropped;
use crate::report::is_terminal;
use crate::run::{print_outcome, print_warning};
use crate::signals::Signals;

/// Pause between two questions about a job that begins or ends.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time between two updates of what is shown.
const TICK: Duration = Duration::from_millis(250);
/// How long a job may wait for slots before that is said.
const WAITING_NOTICE: Duration = Duration::from_secs(1);
/// How long the coordinator may take to learn how a job has ended.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// The same if the result is worth nothing without the counters of its job.
const COUNTERS_TIMEOUT: Duration = Duration::from_secs(60);
/// Columns and lines of a screen whose size is not known.
const SCREEN_DEFAULT: (usize, usize) = (80, 24);

const NOT_COMPLETE: &str = "the result is not complete, and a query is not restarted: run it again";

/// Why no more rows are read.
enum End {
    /// All have come.
    Complete,
    /// Nobody reads standard output any more, as with `| head`.
    OutputClosed,
    /// The job has ended before, or its worker is gone.
    Broken(anyhow::Error),
}

/// What takes the rows of a result. Both methods return what is to be written now.
pub(super) trait Rows {
    fn add(&mut self, rows: &[v1::ResultRow]) -> anyhow::Result<String>;

    fn tick(&mut self, _screen: (usize, usize)) -> String {
        String::new()
    }
}

impl Rows for View {
    fn add(&mut self, rows: &[v1::ResultRow]) -> anyhow::Result<String> {
        View::add(self, rows)
    }

    fn tick(&mut self, screen: (usize, usize)) -> String {
        View::tick(self, screen)
    }
}

/// Shows the result of a job until it is complete, or a signal comes.
///
/// **Errors**: the result is not complete.
pub(super) async fn show(
    address: &str,
    job_id: &str,
    mut view: View,
    sampled_files: &[String],
    signals: &mut Signals,
) -> anyhow::Result<()> {
    let mut query = Query { client: client::connect(address).await?, job_id, clock: SystemClock::default() };
    // Open until the job is cancelled: a sink that loses its reader before that fails the job.
    let mut pages = None;
    let end = tokio::select! {
        end = query.read(&mut pages, &mut view) => end,
        () = signals.next() => Err(anyhow!("the query was cancelled")),
    };
    let written = write(&view.end(match end {
        Ok(End::Complete) => Ending::Complete,
        _ => Ending::BrokenOff,
    }));
    let ended = query.close(&end, END_TIMEOUT).await;
    if let Some(failed) = ended.as_ref().filter(|job| job.failure.is_some()) {
        print_advice_on_types(failed, sampled_files);
    } else if !matches!(end, Ok(End::Broken(_))) {
        // The rows that were shown of a cancelled query can have gaps too.
        let job = if ended.is_some() { ended.clone() } else { query.ended(END_TIMEOUT).await };
        let job = job.filter(|job| job.failure.is_none()).inspect(print_warning);
        if let Some(job) = job.filter(|job| job.late_records + job.bad_records > 0) {
            let (late, bad) = (number(job.late_records), number(job.bad_records));
            warning(&format!("Left out: {late} late and {bad} bad records{}.", dropped(&job)));
            print_advice_on_types(&job, sampled_files);
        }
    }
    match (end?, ended) {
        (End::Broken(error), ended) => {
            ended.map_or(Ok(()), |job| print_outcome(&job, None))?;
            Err(error.context(NOT_COMPLETE))
        }
        // All rows have come when the job fails because its source has rejected every record.
        (End::Complete, Some(job)) if job.failure.is_some() => print_outcome(&job, None),
        _ => written.map(drop),
    }
}

/// Says how to keep the bad records of a job, if it reads files whose types were guessed from a sample.
pub(super) fn print_advice_on_types(job: &v1::JobDetails, sampled_files: &[String]) {
    let has_failed_at_one = job.failure.as_ref().is_some_and(|cause| cause.code.starts_with("bad-record-"));
    if job.bad_records == 0 && !has_failed_at_one {
        return;
    }
    for path in sampled_files {
        warning(&format!(
            "The types of '{path}' are guessed from a sample. To keep a row whose cell does not fit, correct \
             the cell, or declare a table with that column as STRING and without a date pattern: start from \
             SHOW CREATE TABLE '{}'. For a field that the sample lacks, add its column there, or name the \
             columns in place of *.",
            path.replace('\'', "''")
        ));
    }
}

/// Reads the whole result of a job, and returns the job with its final counters.
///
/// **Errors**: the result is not complete, or the job is not known to have finished.
pub(super) async fn read_all(
    address: &str,
    job_id: &str,
    rows: &mut impl Rows,
    signals: &mut Signals,
) -> anyhow::Result<v1::JobDetails> {
    let mut query = Query { client: client::connect(address).await?, job_id, clock: SystemClock::default() };
    let mut pages = None;
    let end = tokio::select! {
        end = query.read(&mut pages, rows) => end,
        () = signals.next() => Err(anyhow!("the query was cancelled")),
    };
    let timeout = if matches!(end, Ok(End::Complete)) { COUNTERS_TIMEOUT } else { END_TIMEOUT };
    let ended = query.close(&end, timeout).await;
    ended.as_ref().map_or(Ok(()), |job| print_outcome(job, None))?;
    match end? {
        End::Complete => ended.context("the coordinator does not say how the query has ended: run it again"),
        End::Broken(error) => Err(error.context(NOT_COMPLETE)),
        End::OutputClosed => bail!("standard output is closed"),
    }
}

/// Writes to standard output. Returns whether somebody still reads it.
fn write(text: &str) -> anyhow::Result<bool> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("write the result"),
    }
}

fn screen() -> (usize, usize) {
    terminal_size::terminal_size().map_or(SCREEN_DEFAULT, |(width, height)| (width.0.into(), height.0.into()))
}

struct Query<'a> {
    client: Client,
    job_id: &'a str,
    clock: SystemClock,
}

impl Query<'_> {
    async fn read(
        &mut self,
        stream: &mut Option<Streaming<v1::ResultPage>>,
        view: &mut impl Rows,
    ) -> anyhow::Result<End> {
        let pages = match self.open().await? {
            Some(pages) => stream.insert(pages),
            None => return Ok(End::Broken(anyhow!("the job has ended before its first row"))),
        };
        let mut tick = self.clock.sleep(TICK);
        loop {
            let text = tokio::select! {
                biased;
                () = &mut tick => {
                    tick = self.clock.sleep(TICK);
                    view.tick(screen())
                }
                page = pages.message() => match page {
                    Ok(Some(page)) if page.is_last => return Ok(End::Complete),
                    Ok(Some(page)) => view.add(&page.rows)?,
                    Ok(None) => return Ok(End::Broken(anyhow!("the worker sends no more rows"))),
                    Err(status) => return Ok(End::Broken(client::refused(&status))),
                },
            };
            if !write(&text)? {
                return Ok(End::OutputClosed);
            }
            // While pages come faster than they are written, nothing else lets the caller see a signal.
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the sink runs, and asks its worker for the rows. `None` if the job ends before.
    async fn open(&mut self) -> anyhow::Result<Option<Streaming<v1::ResultPage>>> {
        let mut notice_at = Some(self.clock.monotonic() + WAITING_NOTICE);
        loop {
            let job = self.details().await?;
            if has_ended(&job) {
                return Ok(None);
            }
            if !job.waiting_for.is_empty() && notice_at.take_if(|at| *at <= self.clock.monotonic()).is_some()
            {
                warning(&format!("The query waits: {}", job.waiting_for));
            }
            if let Some(address) = self.worker_of_sink(&job).await? {
                let channel = client::channel(&address).await.map_err(|error| {
                    let cause = error.root_cause();
                    anyhow!("cannot reach the worker at {address}, from which the result is read: {cause}")
                })?;
                match results::open(channel, self.job_id, RESULT_UID).await {
                    Ok(None) => {}
                    Ok(pages) => return Ok(pages),
                    Err(status) => bail!("the worker at {address} refuses: {}", client::refused(&status)),
                }
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// The data address of the worker that has the sink, if it is placed.
    async fn worker_of_sink(&mut self, job: &v1::JobDetails) -> anyhow::Result<Option<String>> {
        let cluster = self.client.get_cluster(v1::GetClusterRequest {}).await;
        let cluster = cluster.map_err(|status| client::refused(&status))?.into_inner();
        Ok(results::addresses_of(job, RESULT_UID, &cluster).pop().map(|(_, address)| address))
    }

    async fn details(&mut self) -> anyhow::Result<v1::JobDetails> {
        let answer = self.client.get_job(v1::GetJobRequest { job_id: self.job_id.to_owned() }).await;
        Ok(answer.map_err(|status| client::refused(&status))?.into_inner())
    }

    /// The job after its end, if that comes by itself and in time. Otherwise the job is cancelled.
    async fn close(&mut self, end: &anyhow::Result<End>, timeout: Duration) -> Option<v1::JobDetails> {
        let ended = match end {
            Ok(End::Complete | End::Broken(_)) => self.ended(timeout).await,
            _ => None,
        };
        if ended.is_none() {
            // If this does not arrive, the job fails at its next rows.
            let request = v1::CancelJobRequest { job_id: self.job_id.to_owned(), ..Default::default() };
            let _ = self.client.cancel_job(client::signed(request)).await;
        }
        ended
    }

    async fn ended(&mut self, timeout: Duration) -> Option<v1::JobDetails> {
        let deadline = self.clock.monotonic() + timeout;
        while self.clock.monotonic() < deadline {
            let job = self.details().await.ok()?;
            if has_ended(&job) {
                return Some(job);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
        None
    }
}

fn has_ended(job: &v1::JobDetails) -> bool {
    job.summary.as_ref().is_some_and(|summary| is_terminal(summary.state()))
}
