//! Reads the catalog that a cluster keeps for SQL, and changes it once, whichever coordinator leads. It must
//! not know what a definition says.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::{Code, Status};
use weir_connector_api::SystemClock;
use weir_connector_spec::catalog::{CatalogAnswer, CatalogRequest};
use weir_core::Clock;
use weir_proto::{net, v1};

use crate::connection::Client;
use crate::submission::{RECONNECT_PAUSE, is_unanswered, new_key};

/// What a user hears when other changes came first at every try.
pub const ALWAYS_OUTDATED: &str =
    "others change the cluster's catalog all the time: nothing was done, so try again";
/// How long a change is sent again while nobody answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The catalog.
///
/// **Errors**: why it cannot be had, for the statements that need it.
pub async fn read(mut client: Client) -> Result<v1::Catalog, String> {
    let answer = client.get_catalog(v1::GetCatalogRequest {}).await;
    answer.map(tonic::Response::into_inner).map_err(|status| net::reason(&status))
}

/// Has the leader ask a catalog that another system keeps. `sign` makes the request of a message.
///
/// **Errors**: a sentence for the user.
pub async fn ask_outside(
    mut client: Client,
    request: CatalogRequest,
    sign: fn(v1::AskCatalogRequest) -> tonic::Request<v1::AskCatalogRequest>,
) -> Result<CatalogAnswer, String> {
    let is_change = request.verb.is_change();
    match client.ask_catalog(sign(request.into())).await {
        Ok(answer) => CatalogAnswer::try_from(answer.into_inner()).map_err(|error| error.to_string()),
        Err(status) if is_change && is_unanswered(status.code()) => {
            Err(format!("no coordinator answered, and the change may be made ({})", net::reason(&status)))
        }
        Err(status) => Err(net::reason(&status)),
    }
}

/// Changes entries of the catalog with this version. `send` calls `ChangeCatalog` at the leader. If the
/// answer is lost it is called again, with a key that keeps the change from being made twice.
///
/// **Errors**: `ABORTED` if another change came first, and this one was not made. Any other refusal.
pub async fn change<F: Future<Output = Result<(), Status>>>(
    version: u64,
    entries: BTreeMap<String, String>,
    send: impl Fn(v1::ChangeCatalogRequest) -> F,
) -> Result<(), Status> {
    let change = v1::ChangeCatalogRequest { key: new_key(), version, entries: entries.into_iter().collect() };
    let clock = SystemClock::default();
    let (began, mut is_in_doubt) = (clock.monotonic(), false);
    loop {
        let Err(status) = send(change.clone()).await else { return Ok(()) };
        let is_lost = is_unanswered(status.code());
        is_in_doubt |= is_lost;
        if !is_in_doubt || status.code() == Code::Aborted {
            return Err(status);
        }
        if !is_lost || clock.monotonic() - began > ANSWER_TIMEOUT {
            return Err(Status::unknown(format!(
                "the cluster's catalog may have been changed: look at it before you run the statements \
                 again ({})",
                net::reason(&status)
            )));
        }
        clock.sleep(RECONNECT_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The outcome of a change that gets these answers.
    async fn outcome(answers: &[Code]) -> Result<(), Code> {
        let keys = RefCell::new(Vec::new());
        let send = |change: v1::ChangeCatalogRequest| {
            let code = answers[keys.borrow().len()];
            keys.borrow_mut().push(change.key);
            std::future::ready(if code == Code::Ok { Ok(()) } else { Err(Status::new(code, "no")) })
        };
        let outcome = change(3, BTreeMap::new(), send).await.map_err(|status| status.code());
        assert_eq!(*keys.borrow(), vec![keys.borrow()[0].clone(); answers.len()]);
        outcome
    }

    #[tokio::test]
    async fn change_without_an_answer_is_sent_again_with_its_key_and_is_never_called_refused() {
        assert_eq!(outcome(&[Code::Unknown, Code::Unavailable, Code::Ok]).await, Ok(()));
        assert_eq!(outcome(&[Code::Unknown, Code::Aborted]).await, Err(Code::Aborted));
        assert_eq!(outcome(&[Code::PermissionDenied]).await, Err(Code::PermissionDenied));
        assert_eq!(outcome(&[Code::Unknown, Code::Unimplemented]).await, Err(Code::Unknown));
    }
}
