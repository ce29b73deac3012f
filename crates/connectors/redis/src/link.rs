//! The connection to a Redis server, and what to do when it fails. `writer`, `counters` and `publish` talk to
//! Redis only through it.
//!
//! Everything they send may be sent again, so a lost answer is no problem: after a failure there is a new
//! connection, and the same calls. A server that is down, that loads its data, that has become a replica or
//! has no memory left is waited for, with growing pauses. Anything else ends the job (`failure`).

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisError, Value};
use weir_connector_api::{Gauges, Result, SinkContext};
use weir_connector_kit::retry;
use weir_core::{Clock, metric};

use crate::connect::{Believe, connect};
use crate::failure::Failure;
use crate::scripts;
use crate::sink_settings::{Address, shown};

/// How often the wait for an answer may double.
const DOUBLINGS_MAX: u32 = 4;
/// How often the log says that the job still waits.
const SAID_AGAIN: Duration = Duration::from_secs(30);

/// A connection that is made again when it breaks.
pub struct Link {
    address: Address,
    believe: Believe,
    /// The server, as the log names it.
    name: String,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
    connection: Option<MultiplexedConnection>,
    /// Since when Redis has not answered, and when that was said last. **Units**: monotonic time.
    waiting: Option<(Duration, Duration)>,
    failures: u32,
    /// How often in a row the wait for an answer was too short. Redis may need longer for a call.
    expiries: u32,
    /// Whether the job is new, and has not logged in yet. Later, a refused password is one that is being
    /// rotated.
    is_first_login: bool,
}

impl Link {
    /// Connects with the first call.
    pub fn new(address: Address, clock: Arc<dyn Clock>, gauges: Gauges) -> Link {
        let name = shown(&address.url).to_owned();
        Link {
            address,
            believe: Believe::Fastest,
            name,
            clock,
            gauges,
            connection: None,
            waiting: None,
            failures: 0,
            expiries: 0,
            is_first_login: false,
        }
    }

    /// The link of a subtask that writes.
    pub fn of_writer(address: Address, context: &SinkContext) -> Link {
        let link = Link::new(address, Arc::clone(&context.clock), context.gauges.clone());
        Link { is_first_login: context.token.attempt.0 <= 1, ..link }
    }

    /// Sends calls together and returns their answers. Waits for as long as Redis cannot answer. **Cancel
    /// safety**: calls that were sent may still take effect.
    ///
    /// **Errors**: what only a person can mend.
    pub async fn ask<C: Borrow<Cmd> + Sync>(&mut self, calls: &[C]) -> Result<Vec<Value>> {
        loop {
            match self.try_ask(calls).await? {
                Ok(answers) => return Ok(answers),
                Err(error) => self.wait(&error).await,
            }
        }
    }

    /// As [`Link::ask`], with one try. The inner error is worth another one.
    ///
    /// **Errors**: what only a person can mend.
    pub async fn try_ask<C: Borrow<Cmd> + Sync>(
        &mut self,
        calls: &[C],
    ) -> Result<Result<Vec<Value>, RedisError>> {
        let (answers, error) = self.try_some(calls).await?;
        Ok(error.map_or(Ok(answers), Err))
    }

    /// As [`Link::try_ask`], with the answers to the calls before the one that has failed.
    ///
    /// **Errors**: what only a person can mend.
    pub async fn try_some<C: Borrow<Cmd> + Sync>(
        &mut self,
        calls: &[C],
    ) -> Result<(Vec<Value>, Option<RedisError>)> {
        let mut answers = Vec::with_capacity(calls.len());
        let Err(failure) = self.send(calls, &mut answers).await else {
            self.answers_again();
            return Ok((answers, None));
        };
        // Also after an answer: the name may belong to another server now, which takes writes.
        self.connection = None;
        match failure {
            Failure::Passing(error) => Ok((answers, Some(error))),
            Failure::Login(error) if !self.is_first_login => {
                Err(retry::refused_login(error.code, error.message))
            }
            Failure::Login(error) | Failure::Lasting(error) => Err(error),
        }
    }

    /// Makes the next call ask the Sentinels again. A primary that was replaced takes writes until they tell
    /// it, and then forgets those.
    pub fn doubt_primary(&mut self, believe: Believe) {
        self.believe = believe;
        if !self.address.sentinels.is_empty() {
            self.connection = None;
        }
    }

    /// Waits before the next try, and says so.
    pub async fn wait(&mut self, error: &RedisError) {
        let now = self.clock.monotonic();
        let (since, said) = self.waiting.unwrap_or((now, now));
        if self.waiting.is_none() || now.saturating_sub(said) >= SAID_AGAIN {
            tracing::warn!(
                waiting = ?now.saturating_sub(since),
                "the job waits for Redis at {}, which does not take writes: {error}", self.name
            );
            self.waiting = Some((since, now));
        }
        self.gauges.set(metric::REDIS_WAITING, &[], (now.saturating_sub(since).as_millis() as f64).max(1.0));
        self.failures = self.failures.saturating_add(1);
        self.expiries = if error.is_timeout() { DOUBLINGS_MAX.min(self.expiries + 1) } else { 0 };
        self.clock.sleep(retry::pause(retry::BACKOFF, self.failures, self.clock.as_ref())).await;
    }

    fn answers_again(&mut self) {
        (self.failures, self.is_first_login) = (0, false);
        if let Some((since, _)) = self.waiting.take() {
            let waited = self.clock.monotonic().saturating_sub(since);
            tracing::info!(?waited, "Redis at {} takes writes again", self.name);
            self.gauges.set(metric::REDIS_WAITING, &[], 0.0);
        }
    }

    async fn send<C: Borrow<Cmd> + Sync>(
        &mut self,
        calls: &[C],
        answers: &mut Vec<Value>,
    ) -> Result<(), Failure> {
        let connection = match &self.connection {
            Some(connection) => connection,
            None => self.connection.insert(self.connect().await?),
        };
        // Calls of one connection are carried out in the order in which they are sent.
        let sent = calls.iter().map(|call| {
            let mut connection = connection.clone();
            async move { connection.send_packed_command(call.borrow()).await?.extract_error() }
        });
        for answer in join_all(sent).await {
            answers.push(answer.map_err(|error| Failure::of(&self.name, error))?);
        }
        Ok(())
    }

    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        let answer_timeout = self.address.timeout * 2u32.pow(self.expiries);
        let mut connection = connect(&self.address, self.believe, Some(answer_timeout)).await?;
        for load in scripts::load() {
            let loaded = connection.send_packed_command(&load).await.and_then(Value::extract_error);
            loaded.map_err(|error| Failure::of(&self.name, error))?;
        }
        Ok(connection)
    }
}
