//! The feature level during an upgrade, as workers, other coordinators and clients see it.

use std::path::Path;
use std::time::Duration;

use tonic::Code;
use weir_core::FeatureLevel;
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::peer_service_client::PeerServiceClient;
use weir_proto::v1::worker_message::Message as Report;

use crate::support::*;

async fn cluster(served: &mut Served) -> v1::ClusterDetails {
    served.client.get_cluster(v1::GetClusterRequest {}).await.expect("the leader answers").into_inner()
}

/// Asks until the cluster is as wanted, while time passes.
async fn until(served: &mut Served, is_so: impl Fn(&v1::ClusterDetails) -> bool) {
    for _ in 0..10_000 {
        if is_so(&cluster(served).await) {
            return;
        }
        served.clock.advance(Duration::from_millis(100));
    }
    panic!("the cluster does not become so: {:?}", cluster(served).await);
}

fn is_raised(cluster: &v1::ClusterDetails) -> bool {
    cluster.feature_level == FeatureLevel::CURRENT.to_string()
}

/// A coordinator whose workers may be silent for an hour.
async fn start(data_dir: &Path, max_level: FeatureLevel) -> Served {
    Served::start_with(data_dir, |config| {
        config.lease = Duration::from_secs(3600);
        config.max_feature_level = max_level;
    })
    .await
}

/// A worker of the release before, and the answer to its registration.
async fn older_worker(served: &Served) -> (FakeWorker, Option<Order>) {
    let version = format!("{}.0", FeatureLevel::OLDEST);
    let mut worker = FakeWorker::connect(served, v1::Register { version, ..register("old", 1) }).await;
    let answer = worker.next().await;
    (worker, answer)
}

#[tokio::test]
async fn level_rises_after_the_last_older_worker_and_never_falls() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = start(dir.path(), FeatureLevel::OLDEST).await;
    assert!(cluster(&mut served).await.feature_level_reason.contains("--max-feature-level"));
    served.ended().await;

    let mut served = start(dir.path(), FeatureLevel::CURRENT).await;
    let (old, answer) = older_worker(&served).await;
    assert!(matches!(answer, Some(Order::Registered(_))), "{answer:?}");
    until(&mut served, |cluster| cluster.feature_level_reason.contains("worker old")).await;
    served.clock.advance(Duration::from_secs(120));
    assert!(!is_raised(&cluster(&mut served).await));
    old.send(Report::Leave(v1::Leave {})).await;
    until(&mut served, is_raised).await;
    drop(old);
    served.ended().await;

    let mut served = start(dir.path(), FeatureLevel::OLDEST).await;
    assert!(is_raised(&cluster(&mut served).await));
    let (_, answer) = older_worker(&served).await;
    let Some(Order::Refused(refused)) = answer else { panic!("it is not refused: {answer:?}") };
    assert!(refused.reason.contains("install Weir"), "{}", refused.reason);
    served.ended().await;
}

#[tokio::test]
async fn new_cluster_begins_at_the_level_of_its_program() {
    for has_log in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = match has_log {
            true => Served::start_mortal(dir.path()).await,
            false => Served::start_on_files(dir.path()).await,
        };
        let details = cluster(&mut served).await;
        assert!(is_raised(&details) && details.feature_level_reason.is_empty(), "{details:?}");
        served.kill();
    }
}

#[tokio::test]
async fn coordinator_below_the_level_is_not_heard() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start(dir.path()).await;
    assert!(is_raised(&cluster(&mut served).await));
    let mut peer = PeerServiceClient::connect(format!("http://{}", served.addr)).await.expect("connect");
    for (version, expected) in [("", Err(Code::FailedPrecondition)), (weir_proto::VERSION, Ok(()))] {
        let sender_address = "127.0.0.1:1".to_owned();
        let part = v1::PeerMessage { sender_address, version: version.to_owned(), ..Default::default() };
        let answer = peer.deliver(tokio_stream::iter([part])).await;
        assert_eq!(answer.map(drop).map_err(|status| status.code()), expected, "version '{version}'");
    }
    drop(peer);
    served.ended().await;
}
