//! The sink `http_sink`: each row a request to a webhook. `write` puts requests into a queue, from which
//! `courier` sends them in the background.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `url` | the address, with references to secrets | required |
//! | `method` | `post`, `put` or `patch` | `post` |
//! | `headers` | names and values, secrets by reference | `Content-Type: application/json` |
//! | `body` | the template of the JSON body | the row |
//! | `idempotency_key` | columns that tell events apart | the row and its place |
//! | `idempotency_header` | the header of the key | `Idempotency-Key` |
//! | `order_key` | columns: requests with equal values are sent one after another | no order |
//! | `in_flight` | most requests at a time, per subtask | 8 |
//! | `rate` | requests per second over all subtasks; 0 for no limit | 0 |
//! | `timeout` | longest time for a request | 10 s |
//! | `attempts` | failures, while others get through, before a request is refused | 5 |
//! | `give_up_after` | longest time that a request is tried | never |
//! | `retry_statuses` | statuses 4xx after which a request is tried again | see `settings` |
//! | `buffer_bytes` | requests that may wait, per subtask | 16 MiB |

use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use async_trait::async_trait;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::Instrument;
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, JsonRows, OperatorError, PreparedOutput, Result, Sink, SinkContext,
    SinkCut, SinkFactory, SinkWriter,
};
use weir_connector_kit::guard::hosts;
use weir_core::address::{AddressGuard, Reach};
use weir_core::random::SplitMix64;
use weir_core::{Batch, Provenance, Settings, SinkInput, key_hash};
use weir_formats::text::can_write;

use crate::client::{ADDRESS, Client};
use crate::courier::{Courier, SharedQueue};
use crate::idempotency::{KeyMaker, Round};
use crate::queue::{Queue, Request};
use crate::settings::HttpSettings;
use crate::template::Template;
use crate::{secrets, state};

/// Code of requests that the webhook does not take.
const REFUSED: &str = "bad-record-http";

const KEYS_MAY_CHANGE: &str = "requests that are repeated after a rescale can have other idempotency keys; \
                               set `idempotency_key`, or in SQL a primary key";

/// Makes sinks that call webhooks.
#[derive(Clone, Debug)]
pub struct HttpSink {
    /// Which addresses may be called, or what is wrong with the variable that says so.
    guard: std::result::Result<AddressGuard, String>,
}

impl HttpSink {
    /// A factory that allows the networks which the environment of this process names.
    pub fn of_environment() -> Self {
        HttpSink { guard: hosts::guard(Reach::Public) }
    }

    #[cfg(test)]
    pub(super) fn allowing(networks: &str) -> Self {
        HttpSink { guard: AddressGuard::new(Reach::Public, networks) }
    }
}

struct ConfiguredHttpSink {
    settings: HttpSettings,
    guard: Result<AddressGuard, String>,
}

impl SinkFactory for HttpSink {
    fn kind(&self) -> &'static str {
        "http_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(ConfiguredHttpSink {
            settings: HttpSettings::read(settings)?,
            guard: self.guard.clone(),
        }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }
}

#[async_trait]
impl Sink for ConfiguredHttpSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = &self.settings;
        read.check_columns(settings, input);
        for field in input.fields().iter().filter(|field| !can_write(field.data_type())) {
            let (name, data_type) = (field.name(), field.data_type());
            settings.problem("", format!("column '{name}' of type {data_type} cannot be written as JSON"));
        }
        let partition_by = (!read.order_columns.is_empty()).then(|| read.order_columns.clone());
        let rescale_risk = read.key_columns.is_empty().then_some(KEYS_MAY_CHANGE);
        Some(SinkProperties {
            takes: SinkInput::NewRows,
            partition_by,
            rescale_risk,
            ..SinkProperties::default()
        })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(state::divide(division))
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let guard = self.guard.map_err(|reason| OperatorError::user(ADDRESS, reason))?;
        let settings = self.settings;
        let template = Template::read(settings.body.as_ref(), &context.input)
            .map_err(|_| OperatorError::internal("the body of an HTTP sink was not checked"))?;
        let client = Client::new(settings.clone(), guard, Arc::clone(&context.clock))?;
        client.check(&template).await?;
        Ok(Box::new(HttpWriter::new(context, &settings, template, client)?))
    }
}

/// Some columns of the input as JSON, to tell rows apart.
struct RowTexts {
    columns: Vec<usize>,
    rows: JsonRows,
}

impl RowTexts {
    /// All columns if none are named.
    fn new(names: &[String], input: &Schema) -> Result<RowTexts> {
        let columns = match names {
            [] => (0..input.fields().len()).collect(),
            names => names.iter().map(|name| input.index_of(name)).collect::<Result<Vec<_>, _>>()?,
        };
        let rows = JsonRows::new(&input.project(&columns)?);
        Ok(RowTexts { columns, rows })
    }

    /// One line per row.
    fn lines(&self, records: &RecordBatch) -> Result<Vec<u8>> {
        let mut lines = Vec::new();
        self.rows.write(&records.project(&self.columns)?, &mut lines)?;
        Ok(lines)
    }
}

/// Writes the rows of one subtask.
struct HttpWriter {
    context: SinkContext,
    template: Template,
    keys: KeyMaker,
    key_texts: RowTexts,
    order_columns: Vec<usize>,
    buffer_bytes: usize,
    queue: Arc<SharedQueue>,
    /// What sends the requests, until the task runs.
    courier: Option<Courier>,
    /// The threads for network.
    runtime: Handle,
    sending: Option<JoinHandle<()>>,
}

impl HttpWriter {
    fn new(
        context: SinkContext,
        settings: &HttpSettings,
        template: Template,
        client: Client,
    ) -> Result<HttpWriter> {
        let (now, wall_us) = (context.clock.monotonic(), context.clock.wall_unix_us());
        let mut queue = Queue::new(settings.limits_of_subtask(context.parallelism));
        for request in state::requests(&context)? {
            secrets::check_restored(&request.body, template.fixed())?;
            let age = Duration::from_micros(u64::try_from(wall_us - request.created_us).unwrap_or(0));
            queue.add(request, now, age);
        }
        let queue = Arc::new(SharedQueue::new(queue, context.memory.buffer()));
        // Counts what was restored.
        queue.with(|_| ());
        let (scope, round) = if settings.key_columns.is_empty() {
            let fresh = || (format!("{}/{}", context.job, context.uid), Round::default());
            let (scope, round) = state::round(&context)?.unwrap_or_else(fresh);
            (scope, Some(round))
        } else {
            (format!("{}/{}", context.job_name, context.uid), None)
        };
        let order_columns = settings.order_columns.iter().map(|name| context.input.index_of(name));
        let seed = wall_us as u64 ^ u64::from(context.subtask.0) << 32;
        let courier = Courier {
            sink: context.uid.clone(),
            client,
            queue: Arc::clone(&queue),
            clock: Arc::clone(&context.clock),
            gauges: context.gauges.clone(),
            random: SplitMix64::new(seed),
            is_failing: false,
            latency_ms: 0.0,
        };
        Ok(HttpWriter {
            keys: KeyMaker { scope, subtask: context.subtask, round },
            key_texts: RowTexts::new(&settings.key_columns, &context.input)?,
            order_columns: order_columns.collect::<Result<_, _>>()?,
            buffer_bytes: settings.buffer_bytes,
            context,
            template,
            queue,
            courier: Some(courier),
            runtime: Handle::current(),
            sending: None,
        })
    }

    /// Begins to send, once the task runs.
    fn begin(&mut self) {
        if let Some(courier) = self.courier.take() {
            self.sending = Some(self.runtime.spawn(courier.run().in_current_span()));
        }
    }

    /// **Errors**: requests are not sent any more.
    fn check(&self) -> Result<()> {
        match self.queue.has_broken_down() {
            true => Err(OperatorError::internal("the delivery of requests has broken down")),
            false => Ok(()),
        }
    }

    fn add(&mut self, batch: &Batch) -> Result<()> {
        let records = &batch.records;
        let (columns, lines) = (Template::columns(records)?, self.key_texts.lines(records)?);
        let mut lanes = Vec::new();
        if !self.order_columns.is_empty() {
            let columns: Vec<_> =
                self.order_columns.iter().map(|column| Arc::clone(records.column(*column))).collect();
            key_hash::hash_columns(&columns, &mut lanes)?;
        }
        let (now, created_us) = (self.context.clock.monotonic(), self.context.clock.wall_unix_us());
        let mut requests = Vec::with_capacity(batch.num_rows());
        for (row, line) in lines.split_inclusive(|byte| *byte == b'\n').enumerate() {
            let key = self.keys.next(line);
            let body = self.template.body(&columns, row, &key).into();
            let mut provenance = Vec::new();
            batch.provenance.iter().for_each(|all| all.select([row]).encode(&mut provenance));
            requests.push(Request { key, body, lane: lanes.get(row).copied(), created_us, provenance });
        }
        self.queue.with(|queue| {
            requests.into_iter().for_each(|request| queue.add(request, now, Duration::ZERO));
        });
        self.queue.added.notify_one();
        Ok(())
    }

    /// Waits until something holds of the queue.
    async fn until(&mut self, holds: impl Fn(&Queue) -> bool + Send) -> Result<()> {
        self.begin();
        loop {
            self.check()?;
            if self.queue.with(|queue| holds(queue)) {
                return Ok(());
            }
            self.queue.settled.notified().await;
        }
    }
}

#[async_trait]
impl SinkWriter for HttpWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.begin();
        // Whether the delivery works is asked elsewhere. An error here would blame these rows, and set them
        // aside after some restarts.
        self.add(&batch)?;
        Ok(Vec::new())
    }

    async fn flush(&mut self) -> Result<()> {
        // A restored sink goes on with its requests, also when no rows come.
        self.begin();
        self.check()
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if cut == SinkCut::End {
            self.until(|queue| queue.open() == 0).await?;
        }
        let requests = self.queue.with(|queue| queue.unsettled());
        state::save(&requests, &self.keys, &self.context)
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        Some(self)
    }

    async fn abort(&mut self) {
        if let Some(sending) = self.sending.take() {
            sending.abort();
        }
    }
}

#[async_trait]
impl BackgroundDelivery for HttpWriter {
    async fn room(&mut self) -> Result<()> {
        let most = self.buffer_bytes;
        self.until(move |queue| queue.open_bytes() < most).await
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        let refused = self.queue.with(Queue::take_refused).into_iter();
        let records = refused.map(|(request, message)| {
            let provenance = Provenance::decode(&request.provenance, 1);
            let record = provenance.as_ref().and_then(|provenance| provenance.get(0));
            BadRecord::of_row((REFUSED, message), Some(&secrets::shown(&request.body)), record)
        });
        records.collect()
    }

    fn has_delivered(&self) -> Option<bool> {
        Some(self.queue.with(|queue| queue.has_delivered()))
    }

    fn is_under_way(&self) -> bool {
        self.queue.with(|queue| queue.open() > 0)
    }

    fn undelivered_for(&self) -> Duration {
        let oldest_us = self.queue.with(|queue| queue.oldest_us());
        let age_us =
            oldest_us.map_or(0, |oldest_us| self.context.clock.wall_unix_us().saturating_sub(oldest_us));
        Duration::from_micros(u64::try_from(age_us).unwrap_or(0))
    }

    async fn settled(&mut self) -> Result<()> {
        self.until(|queue| queue.open() == 0 || queue.has_refused()).await
    }

    fn hand_over(&mut self) {
        let open = self.queue.with(Queue::forget);
        if open > 0 {
            let sink = &self.context.uid;
            tracing::warn!(operator = %sink, "{open} requests are in the savepoint, and not delivered");
        }
    }
}

impl Drop for HttpWriter {
    fn drop(&mut self) {
        if let Some(sending) = self.sending.take() {
            sending.abort();
        }
        self.queue.release_memory();
    }
}
