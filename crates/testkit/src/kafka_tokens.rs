//! An OIDC provider for one test, on loopback. It issues the unsigned tokens that a broker of
//! `KafkaBroker::start_secured` takes, by the grant `client_credentials`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;
use tokio::runtime::Runtime;
use weir_connector_api::SystemClock;
use weir_core::Clock;

/// A running provider; it stops when it is dropped.
#[derive(Debug)]
pub struct TokenServer {
    address: SocketAddr,
    issued: Arc<AtomicUsize>,
    /// Its own, because tests block their threads.
    runtime: Option<Runtime>,
}

impl TokenServer {
    /// Its only client is `weir`, with this secret. A token has the scope that was asked for; brokers demand
    /// `kafka`. Blocks its thread.
    pub fn start(secret: &str, lifetime: Duration) -> TokenServer {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"));
        let listener = listener.expect("loopback has a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let expected = format!("Basic {}", STANDARD.encode(format!("weir:{secret}")));
        let issued = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&issued);
        let issue = move |headers: HeaderMap, form: String| async move {
            let field = |name: &str| form.split('&').find_map(|field| field.strip_prefix(name));
            if headers.get(AUTHORIZATION).is_none_or(|given| *given != expected) {
                return (StatusCode::UNAUTHORIZED, json!({"error": "invalid_client"}).to_string());
            }
            if field("grant_type=") != Some("client_credentials") {
                return (StatusCode::BAD_REQUEST, json!({"error": "unsupported_grant_type"}).to_string());
            }
            counted.fetch_add(1, Relaxed);
            let token = token(field("scope=").unwrap_or("none"), lifetime);
            let answer =
                json!({"access_token": token, "token_type": "Bearer", "expires_in": lifetime.as_secs()});
            (StatusCode::OK, answer.to_string())
        };
        runtime.spawn(axum::serve(listener, Router::new().route("/token", post(issue))).into_future());
        TokenServer { address, issued, runtime: Some(runtime) }
    }

    /// Where it issues tokens.
    pub fn url(&self) -> String {
        format!("http://{}/token", self.address)
    }

    /// How many tokens it has issued.
    pub fn issued_count(&self) -> usize {
        self.issued.load(Relaxed)
    }
}

impl Drop for TokenServer {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// An unsigned JWT of `weir` that is valid from now on.
pub fn token(scope: &str, lifetime: Duration) -> String {
    let now = SystemClock::default().wall_unix_us() as f64 / 1e6;
    let claims =
        json!({"sub": "weir", "scope": scope, "iat": now - 1.0, "exp": now + lifetime.as_secs_f64()});
    let [header, claims] =
        [json!({"alg": "none"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    format!("{header}.{claims}.")
}
