//! The coordinators that a worker knows: those it was given, and the others, which it asks them for. A worker
//! that was given one address would find nobody when just that coordinator has died.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_core::Clock;
use weir_proto::leader;
use weir_proto::net::Network;

/// How often they are asked: coordinators are added and removed by hand.
const INTERVAL: Duration = Duration::from_secs(30);
/// The same while it knows only one, so that those who join it are soon of use.
const INTERVAL_ALONE: Duration = Duration::from_secs(2);
/// The same until one has answered, and how long an answer may take.
const INTERVAL_FIRST: Duration = Duration::from_secs(1);

/// Addresses of coordinators.
#[derive(Debug)]
pub(super) struct Coordinators {
    given: Vec<String>,
    learned: Mutex<Vec<String>>,
}

impl Coordinators {
    /// Knows only these.
    pub(super) fn new(given: Vec<String>) -> Self {
        Coordinators { given, learned: Mutex::default() }
    }

    /// All, those that were given first.
    pub(super) fn known(&self) -> Vec<String> {
        let learned = self.learned.lock();
        let more = learned.iter().filter(|address| !self.given.contains(address));
        self.given.iter().chain(more).cloned().collect()
    }

    /// Takes over who the coordinators are by the word of one, unless that is alone; whether it did. A single
    /// one says where it listens, which may be all addresses of its machine. And it may have lost its data
    /// and begun anew, while the others go on.
    fn hear(&self, told: Vec<String>) -> bool {
        let has_others = told.len() > 1;
        if has_others && std::mem::replace(&mut *self.learned.lock(), told.clone()) != told {
            tracing::info!(coordinators = told.join(","), "learned who the coordinators are");
        }
        has_others
    }

    /// Asks for the others, for ever.
    pub(super) async fn learn(&self, network: &Arc<dyn Network>, clock: &Arc<dyn Clock>) -> Infallible {
        loop {
            let mut pause = INTERVAL_FIRST;
            for address in self.known() {
                let details = tokio::select! {
                    (_, details) = leader::ask(address, network) => details,
                    () = clock.sleep(INTERVAL_FIRST) => continue,
                };
                let Ok(details) = details else { continue };
                let told = details.coordinators.into_iter().map(|one| one.address).collect();
                let is_believed = self.hear(told);
                pause = if self.learned.lock().is_empty() { INTERVAL_ALONE } else { INTERVAL };
                if is_believed {
                    break;
                }
            }
            clock.sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_that_is_alone_makes_no_other_forgotten() {
        let list = |addresses: &str| addresses.split(',').map(str::to_owned).collect::<Vec<_>>();
        let coordinators = Coordinators::new(list("a"));
        for (told, known) in [("any", "a"), ("a,b,c", "a,b,c"), ("any", "a,b,c"), ("a,c", "a,c")] {
            coordinators.hear(list(told));
            assert_eq!(coordinators.known(), list(known), "after {told}");
        }
    }
}
