//! Who may do what at the leader. `service/guarded.rs` and `service/tokens.rs` ask before each request.
//!
//! ```text
//! a token is shown                          its role, whatever certificate the connection has
//! no token, and a certificate of its own    admin
//! no token, and relayed for a stranger      refused
//! no token, on a network without TLS        admin until the first token is made, and refused from then on
//! ```

mod audit;
mod book;

use std::sync::Arc;

use parking_lot::RwLock;
use tonic::{Request, Status};
use weir_core::error::report;
use weir_core::wildcard::STAR;
use weir_core::{Clock, hex};
use weir_proto::peer::Peer;
use weir_proto::v1::{self, TokenRole as Role};

pub(crate) use self::audit::AuditLog;
use self::book::{TokenBook, TokenHash, hash};
use crate::error::CoordinatorError;
use crate::meta::{ClusterValue, MetaLog};

/// Letters of a client's name that are kept.
const NAME_CHARS_MAX: usize = 100;
const NEEDS_TOKEN: &str = "this cluster needs a token: an admin makes one with `weir token create`; put it \
                           in WEIR_TOKEN, or send the header 'Authorization: Bearer TOKEN'";

/// What a request shows of its sender.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    token: Option<TokenHash>,
    is_certified: bool,
    needs_token: bool,
    /// What the sender calls itself. Nobody checks it.
    claimed_name: String,
}

impl Credentials {
    /// Reads them.
    pub(crate) fn of<T>(request: &Request<T>) -> Result<Credentials, Status> {
        let (peer, headers) = (Peer::of(request)?, request.metadata());
        // A header that cannot be read is a wrong token, and not a missing one.
        let token = headers.get("authorization").map(|header| header.to_str().unwrap_or_default());
        let needs_token = peer.is_stranger() || headers.contains_key(weir_proto::NEEDS_TOKEN);
        Ok(Credentials {
            token: token.map(|header| hash(header.split_once(' ').map_or("", |(_, secret)| secret.trim()))),
            is_certified: peer.is_certified() && !needs_token,
            needs_token,
            claimed_name: claimed_name(request),
        })
    }
}

/// Who sends a request, by its own account.
pub(crate) fn claimed_name<T>(request: &Request<T>) -> String {
    let name = request.metadata().get(weir_proto::CLIENT_NAME).and_then(|name| name.to_str().ok());
    name.map_or_else(
        || "a client without a name".to_owned(),
        |name| name.chars().take(NAME_CHARS_MAX).collect(),
    )
}

/// What a caller wants.
#[derive(Clone, Debug)]
pub(crate) struct Action {
    /// The role that it takes.
    pub(crate) role: Role,
    /// Its name in the audit log.
    pub(crate) verb: String,
    /// What it concerns, for the audit log.
    pub(crate) object: String,
    /// The name of the job that it concerns, if that exists.
    pub(crate) job_name: Option<String>,
}

impl Action {
    /// One that concerns no job.
    pub(crate) fn new(role: Role, verb: &str, object: impl Into<String>) -> Action {
        Action { role, verb: verb.to_owned(), object: object.into(), job_name: None }
    }
}

/// Whether a role may do what takes the role `needed`. Viewers change nothing, so they may not push.
fn includes(role: Role, needed: Role) -> bool {
    match needed {
        Role::Push => role == Role::Push || role >= Role::Operator,
        _ => role >= needed,
    }
}

/// Whether a caller may touch a job of this name.
///
/// **Errors**: why not.
pub(crate) fn check_job(caller: &v1::Caller, name: &str) -> Result<(), String> {
    match caller.jobs.is_empty() || STAR.matches(&caller.jobs, name) {
        true => Ok(()),
        false => {
            Err(format!("the token '{}' is only for jobs whose names match '{}'", caller.name, caller.jobs))
        }
    }
}

/// The tokens of the cluster, as the leader of one term knows them.
pub(crate) struct Access {
    book: RwLock<TokenBook>,
    /// Held from reading the book until its change is durable.
    changing: tokio::sync::Mutex<()>,
    /// The token of `--admin-token-file`.
    given: Option<TokenHash>,
    meta: Arc<dyn MetaLog>,
    audit: AuditLog,
    clock: Arc<dyn Clock>,
}

impl Access {
    /// Reads the tokens.
    ///
    /// **Errors**: they cannot be read. Going on without them would open the cluster.
    pub(crate) async fn load(
        meta: Arc<dyn MetaLog>,
        admin_token: Option<&str>,
        audit: AuditLog,
        clock: Arc<dyn Clock>,
    ) -> Result<Access, CoordinatorError> {
        let kept = meta.load_value(ClusterValue::Tokens).await?;
        let book = kept.map(|bytes| TokenBook::decode(&bytes)).transpose();
        let book = book.map_err(|source| CoordinatorError::JobFile { path: "tokens".into(), source })?;
        let (book, given) = (RwLock::new(book.unwrap_or_default()), admin_token.map(hash));
        Ok(Access { book, changing: tokio::sync::Mutex::default(), given, meta, audit, clock })
    }

    fn now_unix_ms(&self) -> i64 {
        self.clock.wall_unix_us() / 1000
    }

    /// Who has these credentials now.
    pub(crate) fn identify(&self, credentials: &Credentials) -> Result<v1::Caller, Status> {
        let admin = |name: &str, has_token| v1::Caller {
            name: name.to_owned(),
            role: Role::Admin.into(),
            jobs: String::new(),
            has_token,
        };
        let book = self.book.read();
        let Some(shown) = &credentials.token else {
            let is_open = !credentials.needs_token && !book.is_in_use() && self.given.is_none();
            return match credentials.is_certified || is_open {
                true => Ok(admin(&credentials.claimed_name, false)),
                false => Err(Status::unauthenticated(NEEDS_TOKEN)),
            };
        };
        if self.given.as_ref().is_some_and(|given| given.is(shown)) {
            return Ok(admin(book::GIVEN_NAME, true));
        }
        let token = book.find(shown, self.now_unix_ms()).map_err(Status::unauthenticated)?;
        Ok(v1::Caller {
            name: token.name.clone(),
            role: token.role,
            jobs: token.jobs.clone(),
            has_token: true,
        })
    }

    /// Lets a caller pass, or records the refusal.
    pub(crate) fn admit(&self, credentials: &Credentials, action: &Action) -> Result<v1::Caller, Status> {
        let caller = self.identify(credentials).inspect_err(|refusal| {
            let principal = format!("{} (no valid token)", credentials.claimed_name);
            let reason = if credentials.token.is_some() { refusal.message() } else { "no token" };
            self.audit.of_stranger(self.entry(principal, action, format!("refused: {reason}")));
        })?;
        let refusal = match &action.job_name {
            _ if !includes(caller.role(), action.role) => Err(format!(
                "'{}' takes the role {}, and the token '{}' has the role {}",
                action.verb,
                action.role.name(),
                caller.name,
                caller.role().name()
            )),
            Some(name) => check_job(&caller, name),
            None => Ok(()),
        };
        refusal.map_err(|reason| {
            self.record_once(credentials, &caller, action, format!("refused: {reason}"));
            Status::permission_denied(reason)
        })?;
        Ok(caller)
    }

    /// Admits a caller, does the work, and records its outcome. `refusal` says what is wrong with an answer.
    pub(crate) async fn carry_out<T, F: Future<Output = Result<T, Status>>>(
        &self,
        (credentials, action): (&Credentials, &Action),
        work: impl FnOnce(v1::Caller) -> F,
        refusal: impl FnOnce(&T) -> Option<String>,
    ) -> Result<T, Status> {
        let caller = self.admit(credentials, action)?;
        // A caller that hangs up must leave a trace too: its order may be carried out all the same.
        let unknown = "failed: the caller has gone, and the outcome is not known".to_owned();
        let mut pending = Pending(self, self.entry(principal(credentials, &caller), action, unknown));
        let answer = work(caller).await;
        let failure = answer.as_ref().map_or_else(|status| Some(status.message().to_owned()), refusal);
        pending.1.outcome = failure.map_or_else(|| "done".to_owned(), |reason| format!("failed: {reason}"));
        answer
    }

    /// Records something that a page repeats every second: once a minute.
    pub(crate) fn record_once(
        &self,
        credentials: &Credentials,
        caller: &v1::Caller,
        action: &Action,
        outcome: String,
    ) {
        self.audit.unless_repeated(self.entry(principal(credentials, caller), action, outcome));
    }

    fn entry(&self, principal: String, action: &Action, outcome: String) -> v1::AuditEntry {
        let (verb, object) = (action.verb.clone(), action.object.clone());
        v1::AuditEntry { at_unix_ms: self.now_unix_ms(), principal, verb, object, outcome }
    }

    /// The audit log of this coordinator.
    pub(crate) fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// All tokens, by name.
    pub(crate) fn tokens(&self) -> Vec<v1::Token> {
        self.book.read().tokens()
    }

    /// Makes a token.
    pub(crate) async fn create(
        &self,
        request: v1::CreateTokenRequest,
        by: &Credentials,
    ) -> Result<v1::CreateTokenResponse, Status> {
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(|error| Status::internal(report(&error)))?;
        let secret = format!("weir_{}", hex::encode(random));
        let token = self.change(by, |book, now| book.add(request, hash(&secret), now)).await?;
        Ok(v1::CreateTokenResponse { token: Some(token), secret })
    }

    /// Ends a token.
    pub(crate) async fn revoke(&self, name: &str, by: &Credentials) -> Result<(), Status> {
        self.change(by, |book, _| book.remove(name)).await
    }

    async fn change<T>(
        &self,
        by: &Credentials,
        how: impl FnOnce(&mut TokenBook, i64) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let _changing = self.changing.lock().await;
        let (mut next, now) = (self.book.read().clone(), self.now_unix_ms());
        let answer = how(&mut next, now)?;
        if !next.has_admin(now) && !by.is_certified && self.given.is_none() {
            return Err(Status::failed_precondition(
                "nobody could manage the cluster afterwards: first make a token with the role admin",
            ));
        }
        let kept = self.meta.keep_value(ClusterValue::Tokens, next.encode()).await;
        kept.map_err(|error| Status::unknown(format!("it is not known whether the change holds: {error}")))?;
        *self.book.write() = next;
        Ok(answer)
    }
}

fn principal(credentials: &Credentials, caller: &v1::Caller) -> String {
    match (caller.has_token, credentials.is_certified) {
        (true, _) => format!("token {} ({})", caller.name, credentials.claimed_name),
        (false, true) => format!("{} (certificate)", caller.name),
        (false, false) => format!("{} (no token)", caller.name),
    }
}

/// An entry that is written when it is dropped.
struct Pending<'a>(&'a Access, v1::AuditEntry);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.audit.write(std::mem::take(&mut self.1));
    }
}
