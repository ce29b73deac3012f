//! The sink that hands the rows of a query to the client that asked, and the service by which the client
//! reads them. `agent` adds the sink to the connectors of its worker, and serves it at the data address. It
//! must not know SQL or how rows are shown.
//!
//! Sink and client share a queue of a few pages, so a client that does not read holds the job up. Rows are
//! sent at once and never again: each attempt has a queue of its own, and each queue has one reader
//! (`docs/internals/design/sql.md`).

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Schema;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::json_rows::write_quoted;
use weir_connector_api::places::Places;
use weir_connector_api::text::{TextColumn, TimeStyle, can_write, list_range, text_columns};
use weir_connector_api::{
    BadRecord, OperatorError, PreparedOutput, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkWriter,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Clock, FencingToken, Settings, SinkInput};
use weir_proto::v1::result_service_server::{ResultService, ResultServiceServer};
use weir_proto::{NESTED_AS_JSON, v1};

/// A page is full at this size.
const PAGE_BYTES: usize = 1 << 20;
/// What a value takes in memory besides its text.
const VALUE_BYTES: usize = size_of::<v1::ResultValue>();
/// Pages that wait for the client.
const PAGES_MAX: usize = 2;
/// How long a sink waits for a client that has not come yet.
const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// The same while it has room for its rows: longer than a SQL session may be idle.
const QUIET_READER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How often a sink without rows looks whether its client has gone.
const READER_INTERVAL: Duration = Duration::from_secs(1);

/// The job and the uid of a sink.
type SinkName = (String, String);

/// Creates result sinks, and knows those whose client has not come yet. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ResultSink {
    unread: Arc<Mutex<BTreeMap<SinkName, UnreadResult>>>,
}

#[derive(Debug)]
struct UnreadResult {
    attempt: FencingToken,
    pages: mpsc::Receiver<v1::ResultPage>,
}

impl ResultSink {
    /// The service as a server takes it.
    pub(crate) fn service(&self) -> ResultServiceServer<Self> {
        ResultServiceServer::new(self.clone())
    }

    fn open(&self, name: SinkName, attempt: FencingToken, clock: Arc<dyn Clock>) -> ResultWriter {
        let (tx, pages) = mpsc::channel(PAGES_MAX);
        self.unread.lock().insert(name.clone(), UnreadResult { attempt, pages });
        let open_since = Some(clock.monotonic());
        ResultWriter { sinks: self.clone(), name, attempt, tx, clock, nests_as_json: false, open_since }
    }
}

impl SinkFactory for ResultSink {
    fn kind(&self) -> &'static str {
        weir_proto::RESULT_SINK
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(self.clone()))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }
}

#[async_trait]
impl Sink for ResultSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        for field in input.fields().iter().filter(|field| !can_write(field.data_type())) {
            let (name, data_type) = (field.name(), field.data_type());
            settings.problem("", format!("column '{name}' of type {data_type} cannot be shown; cast it"));
        }
        settings.boolean(NESTED_AS_JSON);
        let (parallelism_max, takes) = (Some(1), SinkInput::FullChanges);
        Some(SinkProperties { parallelism_max, takes, ..SinkProperties::default() })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let mut writer = self.open((context.job.to_string(), context.uid.0), context.token, context.clock);
        writer.nests_as_json = Settings::new("", &context.settings).boolean(NESTED_AS_JSON).unwrap_or(false);
        Ok(Box::new(writer))
    }
}

#[async_trait]
impl ResultService for ResultSink {
    type ReadResultsStream = BoxStream<'static, Result<v1::ResultPage, Status>>;

    async fn read_results(
        &self,
        request: Request<v1::ReadResultsRequest>,
    ) -> Result<Response<Self::ReadResultsStream>, Status> {
        let v1::ReadResultsRequest { job_id, sink } = request.into_inner();
        let Some(unread) = self.unread.lock().remove(&(job_id, sink)) else {
            return Err(Status::not_found("this worker has no such result that waits for its reader"));
        };
        // The queue is dropped with the last page, which tells the sink that it was read.
        let pages = futures::stream::unfold(Some(unread.pages), |pages| async move {
            let mut pages = pages?;
            Some(match pages.recv().await {
                Some(page) if page.is_last => (Ok(page), None),
                Some(page) => (Ok(page), Some(pages)),
                None => (Err(Status::aborted("the task of the result has ended before its input")), None),
            })
        });
        Ok(Response::new(pages.boxed()))
    }
}

struct ResultWriter {
    sinks: ResultSink,
    name: SinkName,
    attempt: FencingToken,
    tx: mpsc::Sender<v1::ResultPage>,
    clock: Arc<dyn Clock>,
    nests_as_json: bool,
    /// When it began, monotonic; `None` once the result is complete.
    open_since: Option<Duration>,
}

fn reader_gone() -> OperatorError {
    OperatorError::user("result-unread", "the client that read the result has gone")
}

fn no_reader(timeout: Duration) -> OperatorError {
    let message = format!("no client has asked for the result for {} s", timeout.as_secs());
    OperatorError::user("result-unread", message)
}

impl ResultWriter {
    /// Forgets the result if no client has come for it. Returns whether that was so.
    fn withdraw(&self) -> bool {
        let mut unread = self.sinks.unread.lock();
        let is_own = unread.get(&self.name).is_some_and(|result| result.attempt == self.attempt);
        is_own && unread.remove(&self.name).is_some()
    }

    /// Waits for something that the client does: for ever if it has come, since it may be a person's pager.
    async fn wait_for_client<T>(&self, done: impl Future<Output = T>) -> Result<T> {
        let mut done = pin!(done);
        tokio::select! {
            biased;
            result = &mut done => return Ok(result),
            () = self.clock.sleep(READER_TIMEOUT) => {}
        }
        if self.withdraw() {
            return Err(no_reader(READER_TIMEOUT));
        }
        Ok(done.await)
    }

    async fn send(&self, page: v1::ResultPage) -> Result<()> {
        let sent = self.wait_for_client(self.tx.send(page)).await?;
        sent.map_err(|_| reader_gone())
    }
}

impl Drop for ResultWriter {
    fn drop(&mut self) {
        self.withdraw();
    }
}

#[async_trait]
impl SinkWriter for ResultWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let columns = text_columns(&batch.records, CHANGE_COLUMN)?;
        let changes = batch.changes();
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for row in 0..batch.num_rows() {
            let values: Vec<_> = columns.iter().map(|column| self.value(column, row)).collect();
            bytes += values.iter().map(|value| value.text.len() + VALUE_BYTES).sum::<usize>();
            let change = match changes.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))) {
                None | Some(ChangeKind::Insert) => v1::RowChange::Insert,
                Some(ChangeKind::UpdateBefore) => v1::RowChange::UpdateBefore,
                Some(ChangeKind::UpdateAfter) => v1::RowChange::UpdateAfter,
                Some(ChangeKind::Delete) => v1::RowChange::Delete,
            };
            rows.push(v1::ResultRow { change: change.into(), values });
            if bytes >= PAGE_BYTES || row + 1 == batch.num_rows() {
                self.send(v1::ResultPage { rows: std::mem::take(&mut rows), is_last: false }).await?;
                bytes = 0;
            }
        }
        Ok(Vec::new())
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        self.open_since.map(|_| READER_INTERVAL)
    }

    /// A client that was killed, or whose token was revoked, cannot cancel its query.
    async fn flush(&mut self) -> Result<()> {
        match self.open_since {
            Some(_) if self.tx.is_closed() => Err(reader_gone()),
            Some(since) if self.clock.monotonic() >= since + QUIET_READER_TIMEOUT && self.withdraw() => {
                Err(no_reader(QUIET_READER_TIMEOUT))
            }
            _ => Ok(()),
        }
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if cut == SinkCut::End {
            self.open_since = None;
            self.send(v1::ResultPage { rows: Vec::new(), is_last: true }).await?;
            // A short query ends before its client has come.
            self.wait_for_client(self.tx.closed()).await?;
        }
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}

/// A nested value as JSON, in which arrays and rows are lists, and all other values texts.
fn write_nested(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    let parts: Vec<(&TextColumn, usize)> = match column {
        _ if column.is_null(row) => return out.extend_from_slice(b"null"),
        TextColumn::List(array, items) => list_range(array, row).map(|item| (&**items, item)).collect(),
        TextColumn::Row(_, columns) => columns.iter().map(|(_, column)| (column, row)).collect(),
        _ => return write_quoted(&value(column, row).text, out),
    };
    out.push(b'[');
    for (index, (column, row)) in parts.into_iter().enumerate() {
        out.extend_from_slice(if index > 0 { b"," } else { b"" });
        write_nested(column, row, out);
    }
    out.push(b']');
}

impl ResultWriter {
    fn value(&self, column: &TextColumn, row: usize) -> v1::ResultValue {
        let is_nested = matches!(column, TextColumn::List(..) | TextColumn::Row(..));
        if !(self.nests_as_json && is_nested) || column.is_null(row) {
            return value(column, row);
        }
        let mut text = Vec::new();
        write_nested(column, row, &mut text);
        v1::ResultValue { text: String::from_utf8_lossy(&text).into_owned(), is_null: false }
    }
}

/// A value as clients get it.
pub(crate) fn value(column: &TextColumn, row: usize) -> v1::ResultValue {
    if column.is_null(row) {
        return v1::ResultValue { text: String::new(), is_null: true };
    }
    let mut text = Vec::new();
    column.write(row, TimeStyle::Rfc3339, &mut text);
    v1::ResultValue { text: String::from_utf8_lossy(&text).into_owned(), is_null: false }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};
    use weir_testkit::{FakeClock, read_rows, schema};

    use super::*;

    fn open(sinks: &ResultSink, clock: &FakeClock) -> ResultWriter {
        sinks.open(("job".to_owned(), "out".to_owned()), FencingToken::default(), Arc::new(clock.clone()))
    }

    async fn read(sinks: &ResultSink) -> Result<BoxStream<'static, Result<v1::ResultPage, Status>>, Status> {
        let request = v1::ReadResultsRequest { job_id: "job".to_owned(), sink: "out".to_owned() };
        Ok(sinks.read_results(Request::new(request)).await?.into_inner())
    }

    fn row() -> Batch {
        Batch::new(read_rows(&schema("k STRING, n BIGINT"), "a -"), 0)
    }

    #[tokio::test]
    async fn slow_client_holds_the_job_up_and_gets_every_row() {
        let (sinks, clock) = (ResultSink::default(), FakeClock::default());
        let mut writer = open(&sinks, &clock);
        let pages = read(&sinks).await.expect("the first reader");
        assert!(read(&sinks).await.is_err(), "there is only one reader");
        let mut writing = pin!(async {
            for _ in 0..=PAGES_MAX {
                writer.write(row()).await?;
            }
            writer.prepare(SinkCut::End).await
        });
        assert!(poll!(&mut writing).is_pending());
        clock.advance(2 * READER_TIMEOUT);
        assert!(poll!(&mut writing).is_pending());
        let (written, pages) = tokio::join!(writing, pages.collect::<Vec<_>>());
        written.expect("the client has read all");
        let pages: Vec<_> = pages.into_iter().flatten().map(|page| (page.rows.len(), page.is_last)).collect();
        assert_eq!(pages, [(1, false), (1, false), (1, false), (0, true)]);
    }

    #[tokio::test]
    async fn job_fails_when_its_client_never_comes_or_goes() {
        let (sinks, clock) = (ResultSink::default(), FakeClock::default());
        let mut writer = open(&sinks, &clock);
        let mut ending = writer.prepare(SinkCut::End);
        assert!(poll!(&mut ending).is_pending());
        clock.advance(READER_TIMEOUT);
        assert_eq!(ending.await.expect_err("nobody has come").code, "result-unread");

        let mut writer = open(&sinks, &clock);
        drop(read(&sinks).await.expect("a reader"));
        assert_eq!(writer.write(row()).await.expect_err("it has gone").code, "result-unread");
    }

    #[tokio::test]
    async fn job_without_rows_lives_only_as_long_as_its_client() {
        let (sinks, clock) = (ResultSink::default(), FakeClock::default());
        let mut writer = open(&sinks, &clock);
        writer.flush().await.expect("it may still come");
        clock.advance(QUIET_READER_TIMEOUT);
        writer.flush().await.expect_err("nobody has come");

        let mut writer = open(&sinks, &clock);
        let pages = read(&sinks).await.expect("a reader");
        clock.advance(QUIET_READER_TIMEOUT);
        writer.flush().await.expect("it waits for rows");
        drop(pages);
        assert_eq!(writer.flush().await.expect_err("it has gone").code, "result-unread");
    }

    #[tokio::test]
    async fn result_of_a_task_that_broke_off_is_not_complete() {
        let sinks = ResultSink::default();
        let writer = open(&sinks, &FakeClock::default());
        let mut pages = read(&sinks).await.expect("a reader");
        drop(writer);
        let end = pages.next().now_or_never().flatten().expect("an answer");
        assert_eq!(end.expect_err("it is not the last page").code(), tonic::Code::Aborted);
    }
}
