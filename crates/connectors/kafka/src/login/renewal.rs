//! One token for all clients of a process that have the same login, so that a sink's new producer at each
//! checkpoint asks for none.
//!
//! librdkafka asks for tokens only while a client is polled. Calls for metadata come before the first poll,
//! and an idle producer is not polled at all. So a client gets its token when it is made, and each later one
//! from a thread with a timer. That thread ends when no client is left.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_core::Clock;

use super::{Login, Token};
use crate::client::{REFUSED, UNREACHABLE};
use crate::native::{self, NativeClient};

/// Least pause between two tokens.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// How often brokers have refused a login of this process. A client does not say with which token.
static REFUSALS: AtomicU64 = AtomicU64::new(0);
static LOGINS: Mutex<BTreeMap<Login, Arc<Mutex<Session>>>> = Mutex::new(BTreeMap::new());

/// The clients of a login.
#[derive(Default)]
struct Session {
    token: Option<Token>,
    clients: Vec<Weak<dyn NativeClient>>,
    /// Whether a thread renews the token.
    is_renewed: bool,
    /// When a new client last fetched a token, and why it got none. **Units**: milliseconds since 1970.
    asked: (i64, Option<String>),
    /// [`REFUSALS`] when a new client last got one.
    refusals: u64,
}

/// Notes that a broker has refused a login.
pub fn note_refusal() {
    REFUSALS.fetch_add(1, Relaxed);
}

/// Gives a client a token now, and new ones as long as it lives. Blocks its thread.
///
/// **Errors**: `kafka-refused`, `kafka-unreachable`: there is no valid token, and none is issued.
pub fn log_in(login: &Login, client: &Arc<impl NativeClient>) -> Result<()> {
    let shared = Arc::clone(LOGINS.lock().entry(login.clone()).or_default());
    // Held while a token is fetched, so that clients which come together ask once.
    let (arrived_ms, mut session) = (now_ms(), shared.lock());
    session.clients.retain(|client| client.strong_count() > 0);
    // A job that restarts after a refusal needs another token.
    let is_trusted = !session.clients.is_empty() || session.refusals == REFUSALS.load(Relaxed);
    // The thread would have replaced it by now, unless that fails.
    let token =
        match (session.token.clone().filter(|token| is_trusted && left(token) > PAUSE_MIN), &session.asked) {
            (Some(token), _) => token,
            // Clients that waited for a request share its failure, or each would wait for a timeout in turn.
            (None, (at_ms, Some(reason))) if *at_ms > arrived_ms => {
                return Err(OperatorError::external(UNREACHABLE, reason.clone()));
            }
            (None, _) => {
                let (refusals, fetched) = (REFUSALS.load(Relaxed), fetch(login));
                session.asked = (now_ms(), fetched.as_ref().err().map(|error| error.message.clone()));
                let token = session.token.insert(fetched?).clone();
                session.refusals = refusals;
                token
            }
        };
    native::set_token(client.as_ref(), &token, &login.extensions)
        .map_err(|why| OperatorError::user(REFUSED, format!("cannot use the token for Kafka: {why}")))?;
    session.clients.push(Arc::downgrade(client) as Weak<dyn NativeClient>);
    if !session.is_renewed {
        let (login, shared) = (login.clone(), Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("kafka-tokens".to_owned());
        let started = thread.spawn(move || renew(&login, &shared, &token));
        started.map_err(|error| OperatorError::internal("cannot start a thread").because(error))?;
        session.is_renewed = true;
    }
    Ok(())
}

/// The token that the clients of a login have now, unless it has expired.
pub fn current(login: &Login) -> Option<Token> {
    let shared = Arc::clone(LOGINS.lock().get(login)?);
    shared.lock().token.clone().filter(|token| !left(token).is_zero())
}

#[allow(clippy::disallowed_methods, reason = "tokens expire by the real clock")]
fn renew(login: &Login, shared: &Mutex<Session>, first: &Token) {
    let mut pause = until_renewal(first);
    loop {
        std::thread::sleep(pause.max(PAUSE_MIN));
        let mut session = shared.lock();
        if session.clients.iter().all(|client| client.strong_count() == 0) {
            *session = Session::default();
            return;
        }
        // New clients take the old token meanwhile.
        drop(session);
        let fetched = fetch(login);
        let mut session = shared.lock();
        let token = match fetched {
            Ok(token) => token,
            Err(error) => {
                // Open connections may outlast the token, so the job goes on until brokers refuse it.
                tracing::warn!("the token is not renewed: {}", error.message);
                let left = session.token.as_ref().map(left).filter(|left| !left.is_zero());
                pause = left.map_or(RETRY_MAX, |left| RETRY_MAX.min(left / 4));
                continue;
            }
        };
        let clients: Vec<_> = session.clients.iter().filter_map(Weak::upgrade).collect();
        (pause, session.token) = (until_renewal(&token), Some(token.clone()));
        // The end of a client, which may come here, can take seconds.
        drop(session);
        for client in clients {
            if let Err(why) = native::set_token(client.as_ref(), &token, &login.extensions) {
                tracing::warn!("cannot use the token for Kafka: {why}");
            }
        }
    }
}

/// Connections log in again shortly before their token expires, and must find the next one then.
fn until_renewal(token: &Token) -> Duration {
    token.renewal_max.min(left(token) / 2)
}

fn left(token: &Token) -> Duration {
    Duration::from_millis(u64::try_from(token.expires_ms - now_ms()).unwrap_or(0))
}

fn now_ms() -> i64 {
    SystemClock::default().wall_unix_us() / 1000
}

/// On a thread and a runtime of its own: the caller may be within a runtime, or have none.
fn fetch(login: &Login) -> Result<Token> {
    let fetching = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| OperatorError::internal("no runtime").because(error))?;
        let token = runtime.block_on(login.token(now_ms()));
        // The lookup of a name can outlast its request.
        runtime.shutdown_background();
        token
    };
    let fetched = std::thread::scope(|scope| scope.spawn(fetching).join());
    fetched.unwrap_or_else(|_| Err(OperatorError::internal("fetching a token for Kafka panicked")))
}

#[cfg(test)]
mod tests {
    use weir_testkit::kafka_tokens::TokenServer;

    use super::*;
    use crate::client::Connection;

    #[test]
    fn token_is_fetched_anew_after_a_refusal() {
        let server = TokenServer::start("sesame", Duration::from_secs(3600));
        let secret = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(secret.path(), "sesame").expect("it is ours");
        weir_connector_kit::secret::trust_jobs();
        let properties = [
            ("security.protocol", "sasl_plaintext".to_owned()),
            ("sasl.mechanism", "OAUTHBEARER".to_owned()),
            ("sasl.oauthbearer.token.endpoint.url", server.url()),
            ("sasl.oauthbearer.client.id", "weir".to_owned()),
            ("sasl.oauthbearer.client.secret", format!("${{file:{}}}", secret.path().display())),
        ];
        let properties = properties.map(|(name, value)| (name.to_owned(), value)).into();
        // Without brokers a client connects nowhere.
        let connection = Connection { brokers: String::new(), properties };
        drop(connection.consumer(&[], &[]).expect("it logs in"));
        note_refusal();
        drop(connection.consumer(&[], &[]).expect("it logs in"));
        assert_eq!(server.issued_count(), 2);
    }
}
