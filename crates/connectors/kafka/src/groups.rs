//! Reads the committed offsets of consumer groups, also while a group has no broker or moves to another.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use weir_connector_api::Result;

use crate::client::{Logged, failed};
use crate::native::{self, GroupOffset, Unstable};

/// How often a group that no broker serves yet is asked again, and the pause between.
const GROUP_TRIES: u32 = 40;
const GROUP_PAUSE: Duration = Duration::from_millis(250);

/// A client for groups, and the way to make a new one.
pub struct GroupReader<Connect> {
    pub client: Arc<BaseConsumer<Logged>>,
    connect: Connect,
    timeout: Duration,
}

impl<Connect: Fn() -> Result<Arc<BaseConsumer<Logged>>>> GroupReader<Connect> {
    /// The clients of `connect` must have a `group.id`. The `timeout` is that of one request.
    pub fn new(connect: Connect, timeout: Duration) -> Result<Self> {
        Ok(GroupReader { client: connect()?, connect, timeout })
    }

    /// All offsets that a group has committed. Blocks its thread while no broker serves the group: its
    /// cluster is new, or a broker has just started.
    ///
    /// **Errors**: the brokers do not answer in time, or refuse. The message names the `purpose`.
    #[allow(clippy::disallowed_methods, reason = "brokers live on the real clock, and this thread may block")]
    pub fn offsets(&mut self, group: &str, unstable: Unstable, purpose: &str) -> Result<Vec<GroupOffset>> {
        let mut tries = 0..GROUP_TRIES;
        loop {
            let code = match native::group_offsets(self.client.client(), group, (unstable, self.timeout)) {
                Ok(offsets) => return Ok(offsets),
                Err(code) => code,
            };
            let may_have_moved =
                matches!(code, RDKafkaErrorCode::NotCoordinator | RDKafkaErrorCode::CoordinatorNotAvailable);
            let is_loading = code == RDKafkaErrorCode::CoordinatorLoadInProgress;
            if !(may_have_moved || is_loading) || tries.next().is_none() {
                return Err(failed(purpose, KafkaError::AdminOp(code)));
            }
            std::thread::sleep(GROUP_PAUSE);
            if may_have_moved {
                // librdkafka sends these requests to the broker that it found first, as long as that is up.
                self.client = (self.connect)()?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rdkafka::ClientConfig;
    use rdkafka::mocking::MockCluster;
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    use super::*;
    use crate::client::TIMEOUT;

    #[test]
    fn group_is_asked_until_a_broker_serves_it_and_by_a_new_client_after_a_move() {
        let cluster = MockCluster::new(1).expect("it starts");
        let answers = [
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR,
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS,
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED,
        ];
        cluster.request_errors(RDKafkaApiKey::OffsetFetch, &answers);
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", cluster.bootstrap_servers()).set("group.id", "readers");
        let clients = Cell::new(0);
        let connect = || {
            clients.set(clients.get() + 1);
            Ok(Arc::new(config.create_with_context(Logged::default()).expect("the settings are right")))
        };
        let mut groups = GroupReader::new(connect, TIMEOUT).expect("connects");
        let refusal = groups.offsets("readers", Unstable::AsBefore, "read").err();
        assert!(format!("{refusal:?}").contains("GroupAuthorizationFailed"), "{refusal:?}");
        assert_eq!(clients.get(), 2);
    }
}
