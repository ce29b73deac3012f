//! Tells the errors that pass by themselves from those that need a person (pure). Sinks and lookups share it.
//!
//! Only what is known to pass is waited for. So an answer that a later version of Redis words anew ends the
//! job with that answer, and does not leave it running without effect.

use redis::{ErrorKind, RedisError};
use weir_connector_api::OperatorError;

use crate::sink_settings::shown;

/// The server does not let the job do what it needs, or cannot.
pub const REFUSED: &str = "redis-refused";
/// What the error of a connection says when the guard has refused its address.
pub const NOT_ALLOWED: &str = "the address is not allowed";

/// The server starts, is no primary at the moment, is busy, has lost the scripts, or lacks memory, disk or
/// replicas.
const PASSING_CODES: [&str; 9] =
    ["LOADING", "READONLY", "MASTERDOWN", "BUSY", "TRYAGAIN", "NOSCRIPT", "OOM", "MISCONF", "NOREPLICAS"];
/// The same for errors without a code of their own: too many clients, `BUSY` as the answer to `SELECT`, a
/// script that was killed, an answer that was cut off, and a peer that fails during the handshake of TLS.
const PASSING_TEXTS: [&str; 5] =
    ["max number of clients", "is busy running", "Script killed", "end of input", "alert: InternalError"];

const LOGIN: &str = "check the user and the password";
const RIGHTS: &str = "give the user the rights that the page of this error names";
const CLUSTER: &str =
    "this is a Redis Cluster, whose keys are on several servers: name a server that has them all";

/// Why Redis was not reached, or has not done something.
#[derive(Debug)]
pub enum Failure {
    /// Another try may succeed.
    Passing(RedisError),
    /// The user or the password is refused.
    Login(OperatorError),
    /// It ends the job.
    Lasting(OperatorError),
}

impl Failure {
    /// Judges an error of the server at `url`.
    pub fn of(url: &str, error: RedisError) -> Failure {
        let url = shown(url);
        // On one line, and without the beginning of a script, which Redis repeats if it lacks the command.
        let text = error.to_string().trim_end().replace('\n', " ");
        let text = text.split(", with args beginning with").next().unwrap_or_default();
        if error.kind() == ErrorKind::InvalidClientConfig && text.contains(NOT_ALLOWED) {
            let reason = error.detail().unwrap_or_default();
            return OperatorError::user(REFUSED, format!("cannot use Redis at {url}: {reason}")).into();
        }
        match cure(&error, text) {
            None => Failure::Passing(error),
            Some(cure) => {
                let error =
                    OperatorError::user(REFUSED, format!("cannot use Redis at {url} ({text}): {cure}"));
                if cure == LOGIN { Failure::Login(error) } else { error.into() }
            }
        }
    }
}

impl From<OperatorError> for Failure {
    fn from(error: OperatorError) -> Failure {
        Failure::Lasting(error)
    }
}

/// What a person can do; `None` if waiting may do.
fn cure(error: &RedisError, text: &str) -> Option<&'static str> {
    let (code, says) = (error.code().unwrap_or_default(), |words: &str| text.contains(words));
    if PASSING_CODES.contains(&code) || PASSING_TEXTS.into_iter().any(says) {
        return None;
    }
    Some(match (error.kind(), code) {
        // The client keeps no more of an error of rustls than its text.
        (ErrorKind::Io, _) if says("invalid peer certificate") => {
            "set 'certificate' to the one that signed the server's, and use a host name that it is valid for"
        }
        (ErrorKind::Io, _) if says("received fatal alert") => {
            "set 'client_certificate' and 'client_key' to a certificate that the server trusts"
        }
        (ErrorKind::Io, _) if says("received corrupt message") || says("peer is incompatible") => {
            "check that this port speaks TLS 1.2 or later, or use redis://"
        }
        (ErrorKind::Io, _) if says("Permission denied") => "let the user of the worker open the socket",
        (ErrorKind::Io, _) => return None,
        (ErrorKind::Parse, _) => "this is no answer of Redis: check the port, and whether it needs rediss://",
        (ErrorKind::AuthenticationFailed, _) | (_, "NOAUTH" | "WRONGPASS") => LOGIN,
        (_, "MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN") => CLUSTER,
        _ if says("cluster mode") => CLUSTER,
        _ if says("Authentication required") => LOGIN,
        (_, "NOPERM") => RIGHTS,
        // Within a script, up to Redis 7.0 and since; and as the answer to SELECT.
        _ if says("The user executing the script") || says("ACL failure") || says("no permissions") => RIGHTS,
        _ if says("switch database") => "name a database that the server has",
        _ if says("unknown command") => {
            "name a Sentinel in 'sentinels' and any other server in 'url', which needs Redis 7 or later"
        }
        _ if says("user_script:") => {
            "a script of the sink has failed: look for strange values in the keys 'weir:*' and in those \
             with a '~', and report it if there are none"
        }
        _ => "correct what the answer names",
    })
}
