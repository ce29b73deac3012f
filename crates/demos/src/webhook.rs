//! The webhook that gets the job's alerts: it takes them, and remembers when each came first.

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context;
use axum::http::StatusCode;
use axum::routing::post;
use serde_json::Value;

use crate::system::unix_ms;

/// What came with the idempotency key of each alert: the time of the first request, and how many there were.
pub type Alerts = BTreeMap<String, (i64, usize)>;

/// A server on a thread of its own. It ends with the process.
pub struct Webhook {
    address: SocketAddr,
    alerts: Arc<Mutex<Alerts>>,
}

impl Webhook {
    /// Starts it. Requests without the routing key are refused, and so are those whose `dedup_key` does not
    /// begin with `prefix`. The rest of it is the key of the alert.
    ///
    /// **Errors**: no port.
    pub fn start(routing_key: &'static str, prefix: &'static str) -> anyhow::Result<Webhook> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").context("listen for alerts")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let alerts: Arc<Mutex<Alerts>> = Arc::default();
        let taken = Arc::clone(&alerts);
        let take = move |body: String| async move {
            let alert: Value = serde_json::from_str(&body).unwrap_or_default();
            let Some(key) = alert["dedup_key"].as_str().and_then(|key| key.strip_prefix(prefix)) else {
                return StatusCode::BAD_REQUEST;
            };
            if alert["routing_key"] != routing_key {
                return StatusCode::FORBIDDEN;
            }
            let now_ms = unix_ms().unwrap_or_default();
            let mut taken = taken.lock().unwrap_or_else(PoisonError::into_inner);
            taken.entry(key.to_owned()).or_insert((now_ms, 0)).1 += 1;
            StatusCode::ACCEPTED
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            runtime.block_on(async move {
                let Ok(listener) = tokio::net::TcpListener::from_std(listener) else { return };
                let _ = axum::serve(listener, axum::Router::new().route("/", post(take))).await;
            });
        });
        Ok(Webhook { address, alerts })
    }

    /// Its address.
    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// What has come so far.
    pub fn alerts(&self) -> Alerts {
        self.alerts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
