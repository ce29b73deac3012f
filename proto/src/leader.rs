//! Finds the coordinator that leads. Used by workers, and by clients that were given several addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tonic::transport::Endpoint;
use weir_core::Clock;

use crate::net::{self, Network};
use crate::v1::coordinator_service_client::CoordinatorServiceClient;
use crate::v1::{CoordinatorsDetails, GetCoordinatorsRequest};

/// How long the coordinators may take to answer. One that is frozen never does.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// Meanwhile the others are asked again: they elect its successor, and a short lease would end before the
/// next search.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// The addresses in a list such as `a:6123,b:6123`.
pub fn addresses(list: &str) -> Vec<String> {
    let addresses = list.split(',').map(str::trim).filter(|address| !address.is_empty());
    addresses.map(str::to_owned).collect()
}

/// The coordinator among these that leads, or another one that they name as their leader.
///
/// **Errors**: there is none at the moment, and why some did not answer. **Cancel safety**: safe.
pub async fn find_leader(
    addresses: &[String],
    network: &Arc<dyn Network>,
    clock: &dyn Clock,
) -> Result<String, String> {
    let ask_after = |pause: Option<Duration>, address: String| async move {
        if let Some(pause) = pause {
            clock.sleep(pause).await;
        }
        ask(address, network).await
    };
    let mut awaited: BTreeSet<&String> = addresses.iter().collect();
    let mut answers: FuturesUnordered<_> =
        awaited.iter().map(|address| ask_after(None, (*address).clone())).collect();
    let mut timeout = clock.sleep(ANSWER_TIMEOUT);
    let (mut named, mut silent) = (Vec::new(), Vec::new());
    while !awaited.is_empty() {
        let (address, answer) = tokio::select! {
            biased;
            Some(answer) = answers.next() => answer,
            () = &mut timeout => break,
        };
        awaited.remove(&address);
        match answer {
            Ok(details) if details.is_leading => return Ok(address),
            Ok(details) => {
                named.extend(leader_of(&details));
                answers.push(ask_after(Some(ASK_AGAIN), address));
            }
            Err(reason) => silent.push(format!("{address} does not answer: {reason}")),
        }
    }
    if let Some(unknown) = named.into_iter().rfind(|named| !addresses.contains(named)) {
        tokio::select! {
            (address, details) = ask(unknown, network) => match details {
                Ok(details) if details.is_leading => return Ok(address),
                Ok(_) => {}
                Err(reason) => silent.push(format!("{address} does not answer: {reason}")),
            },
            () = clock.sleep(ANSWER_TIMEOUT) => {}
        }
    }
    silent.insert(0, "none of them leads at the moment".to_owned());
    Err(silent.join("; "))
}

/// Asks a coordinator what it knows of its cluster. One that is frozen never returns.
///
/// **Errors**: why it does not answer.
pub async fn ask(
    address: String,
    network: &Arc<dyn Network>,
) -> (String, Result<CoordinatorsDetails, String>) {
    let details = async {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
        let channel = net::connect(&endpoint, network).await;
        let channel = channel.map_err(|error| weir_core::error::report(&error))?;
        let answer = CoordinatorServiceClient::new(channel).get_coordinators(GetCoordinatorsRequest {}).await;
        answer.map(tonic::Response::into_inner).map_err(|status| net::reason(&status))
    };
    let details = details.await;
    (address, details)
}

fn leader_of(details: &CoordinatorsDetails) -> Option<String> {
    let leader = details.coordinators.iter().find(|coordinator| coordinator.id == details.leader_id);
    leader.map(|leader| leader.address.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_a_list() {
        assert_eq!(addresses("a:1, b:2,,c:3 "), ["a:1", "b:2", "c:3"]);
        assert_eq!(addresses("a:1"), ["a:1"]);
    }
}
