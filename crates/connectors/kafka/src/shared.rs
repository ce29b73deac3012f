//! Connections that the jobs of a process share, if they reach the same brokers with the same properties and
//! secrets. Each is handed out for a minute, and closes when its last user is done. So new users notice a new
//! certificate or a withdrawn login after a minute, and a new password at once. An idle sink slot keeps its
//! producer, and with it the connections and their login, until it has output or a request fails.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openssl::sha::sha256;
use parking_lot::Mutex;
use rdkafka::consumer::BaseConsumer;
use weir_connector_api::{Result, SystemClock};
use weir_core::Clock;

use crate::client::{Connection, EndsElsewhere, Logged, first_name};

const LIFETIME: Duration = Duration::from_secs(60);

static CLIENTS: Shared<EndsElsewhere<Arc<BaseConsumer<Logged>>>> = Shared::new();

/// A digest of what two users must agree in, so that no secret is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharingKey([u8; 32]);

impl SharingKey {
    /// Looks up the secrets of a connection. Blocks its thread.
    ///
    /// **Errors**: those of [`Connection::config`].
    pub fn of(connection: &Connection, purpose: &str) -> Result<SharingKey> {
        let config = connection.config(&[], &[])?;
        // The map of a whole configuration has a placeholder for each secret.
        let values = Vec::from_iter(connection.properties.keys().map(|name| config.get(first_name(name))));
        Ok(SharingKey(sha256(format!("{:?}", (connection, values, purpose)).as_bytes())))
    }
}

/// Values that are handed out. Only a timer holds the outer reference, so no user prolongs that time.
pub struct Shared<T>(Mutex<BTreeMap<SharingKey, Weak<Arc<T>>>>);

impl<T: Send + Sync + 'static> Shared<T> {
    /// Has no values.
    pub const fn new() -> Self {
        Shared(Mutex::new(BTreeMap::new()))
    }

    /// The value with this key.
    pub fn get(&self, key: SharingKey) -> Option<Arc<T>> {
        self.0.lock().get(&key)?.upgrade().map(|held| Arc::clone(&*held))
    }

    /// Hands a value out from now on, unless another has come first, and returns that which has. Outside of
    /// a runtime nothing is kept.
    pub fn insert(&self, key: SharingKey, value: T) -> Arc<T> {
        let mut values = self.0.lock();
        values.retain(|_, held| held.strong_count() > 0);
        if let Some(held) = values.get(&key).and_then(Weak::upgrade) {
            return Arc::clone(&*held);
        }
        let value = Arc::new(value);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let held = Arc::new(Arc::clone(&value));
            values.insert(key, Arc::downgrade(&held));
            runtime.spawn(async move {
                SystemClock::default().sleep(LIFETIME).await;
                drop(held);
            });
        }
        value
    }
}

/// Asks the brokers with a client that sees only committed records. Blocks its thread.
///
/// **Errors**: as [`ask_with_isolation`].
pub fn ask<T>(connection: &Connection, question: impl Fn(&BaseConsumer<Logged>) -> Result<T>) -> Result<T> {
    ask_with_isolation(connection, "read_committed", question)
}

/// Asks the brokers with a shared client, which has no group. If that fails, a new one asks again: the shared
/// one may wait for a dead broker, or have heard errors that belong to others. Blocks its thread.
///
/// **Errors**: those of the question to the new client, and of making it.
pub fn ask_with_isolation<T>(
    connection: &Connection,
    isolation: &str,
    question: impl Fn(&BaseConsumer<Logged>) -> Result<T>,
) -> Result<T> {
    connection.check_names()?;
    let key = SharingKey::of(connection, isolation)?;
    let shared = CLIENTS.get(key);
    if let Some(client) = &shared {
        match question(client) {
            Ok(answer) => return Ok(answer),
            Err(error) => tracing::debug!("a new client asks again: {}", error.message),
        }
    }
    let client = connection.consumer(&[], &[("isolation.level", isolation)])?;
    let answer = question(&client)?;
    // Only now is the shared client known to be at fault, and not the question.
    if shared.is_some() {
        CLIENTS.0.lock().remove(&key);
    }
    CLIENTS.insert(key, EndsElsewhere::new(client));
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use weir_connector_api::OperatorError;

    use super::*;

    #[test]
    fn client_is_shared_until_its_password_changes_or_it_fails() {
        weir_connector_kit::secret::trust_jobs();
        let secret = tempfile::NamedTempFile::new().expect("a file");
        let reference = format!("${{file:{}}}", secret.path().display());
        // Without brokers a client connects nowhere.
        let connection = Connection {
            brokers: String::new(),
            properties: [("sasl.password".to_owned(), reference)].into(),
        };
        let address = |client: &BaseConsumer<Logged>| std::ptr::from_ref(client).addr();
        let client_for = |password: &str| {
            std::fs::write(secret.path(), password).expect("it is ours");
            ask(&connection, |client| Ok(address(client))).expect("a client")
        };
        crate::tests::tokio_run(async {
            let first = client_for("old");
            assert_eq!(client_for("old"), first);
            let second = client_for("new");
            assert_ne!(second, first);
            let unanswerable = ask::<()>(&connection, |_| Err(OperatorError::internal("there is no topic")));
            assert!(unanswerable.is_err());
            assert_eq!(client_for("new"), second, "a question that fails everywhere evicts no client");
            let third = ask(&connection, |client| match address(client) == second {
                true => Err(OperatorError::internal("its broker has died")),
                false => Ok(address(client)),
            });
            assert_eq!(third.expect("a new client answers"), client_for("new"));
        });
    }
}
