//! What a coordinator that began alone remembers of those that joined it: the file `peers`, beside its log.
//!
//! Its first command, without a log, begins a new cluster, which would lead beside the old one. So that
//! command is refused from the first start after others have joined, with a log or without: nobody keeps it
//! for long, and the log may be moved away as that of any member.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use weir_raft::{Handle, MemberId};

use super::{NUMBERS, Replication};
use crate::error::CoordinatorError;

/// It holds the options that the next start needs.
const PEERS: &str = "peers";

fn read(path: &Path) -> Result<Option<String>, CoordinatorError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CoordinatorError::DataDir { path: path.to_owned(), source }),
    }
}

/// Checks that a coordinator which has others is told of them.
///
/// **Errors**: it is not, or the file cannot be read.
pub(crate) fn check(data_dir: &Path, replication: &Replication) -> Result<(), CoordinatorError> {
    match read(&data_dir.join(PEERS))? {
        Some(options) if replication.peers.len() <= 1 => Err(CoordinatorError::NeedsPeers { options }),
        _ => Ok(()),
    }
}

fn options(own: MemberId, members: &BTreeMap<MemberId, String>) -> String {
    let by_number: BTreeMap<_, _> = members.iter().map(|(id, address)| (id % NUMBERS, address)).collect();
    let peers: Vec<String> =
        by_number.iter().map(|(number, address)| format!("{number}={address}")).collect();
    format!("--id {} --peers {}", own % NUMBERS, peers.join(","))
}

/// Keeps the file true, for as long as it is polled.
///
/// **Errors**: it cannot be written. Only then it completes.
pub(crate) async fn follow(
    data_dir: &Path,
    replication: &Replication,
    log: &Handle,
) -> Result<(), CoordinatorError> {
    let (path, is_told_of_none) = (data_dir.join(PEERS), replication.peers.len() <= 1);
    let (mut written, mut status) = (read(&path)?, log.status());
    while is_told_of_none || written.is_some() {
        let seen = status.borrow_and_update().clone();
        let members = log.read(weir_raft::members);
        let wanted = match members.len() > 1 {
            true => Some(options(log.id(), &members)),
            // All others were removed. Before it leads, it may not have read its log up to their joining.
            false if seen.is_leading && seen.is_alone() => None,
            false => written.clone(),
        };
        if wanted != written {
            let (file, line) = (path.clone(), wanted.as_ref().map(|options| format!("{options}\n")));
            let write = weir_blocking::spawn(move || match line {
                Some(line) => weir_durable::replace_private(&file, line.as_bytes()),
                None => weir_durable::remove(&file),
            });
            let result = write.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
            result.map_err(|source| CoordinatorError::DataDir { path: path.clone(), source })?;
            if let Some(options) = wanted.as_ref().filter(|_| is_told_of_none) {
                tracing::warn!(
                    "others have joined this coordinator: add `{options}` to its command now. Its next start \
                     is refused without them, and on an empty directory it would begin a cluster of its own"
                );
            }
            written = wanted;
        }
        let changed = status.wait_for(|now| now.members != seen.members || now.is_leading != seen.is_leading);
        if changed.await.is_err() {
            // The node has ended, and this coordinator with it.
            break;
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use weir_connector_api::SystemClock;
    use weir_core::Clock;
    use weir_raft::{LogFiles, Node, NodeOptions, first_snapshot};

    use super::*;

    #[tokio::test]
    async fn first_command_is_refused_for_as_long_as_there_are_others() {
        let (data, clock) = (tempfile::tempdir().expect("a directory"), Arc::new(SystemClock::default()));
        let files = LogFiles::open(&data.path().join("log")).expect("open");
        let only = BTreeMap::from([(1, "a:1".to_owned())]);
        files.begin(&first_snapshot(&only, Default::default(), 1), 0).expect("begin");
        let election_timeout = Duration::from_millis(100);
        let node = NodeOptions { id: 1, election_timeout, seed: 1, snapshot_after_bytes: 1 << 20 };
        let (node, log) = Node::open(node, files, clock.clone(), Arc::new(|_, _, _| {})).expect("open");
        let _node = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(node.run()));
        let alone = Replication::alone();
        let until_open = async |is_open| {
            while check(data.path(), &alone).is_ok() != is_open {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        let grows_and_shrinks = async {
            log.status().wait_for(|status| status.is_leading).await.expect("it runs");
            check(data.path(), &alone).expect("nobody has joined");
            log.add_member(1002, "b:2".to_owned()).await.expect("it leads");
            until_open(false).await;
            let error = check(data.path(), &Replication::new(1, only)).expect_err("it names only itself");
            assert!(error.to_string().contains("--id 1 --peers 1=a:1,2=b:2"), "{error}");
            let both = [(1, "a:1".to_owned()), (2, "b:2".to_owned())];
            check(data.path(), &Replication::new(1, both.into())).expect("it is told of the other");
            log.remove_member(1002).await.expect("it leads");
            until_open(true).await;
        };
        tokio::select! {
            ended = follow(data.path(), &alone, &log) => panic!("{ended:?}"),
            () = clock.sleep(Duration::from_secs(60)) => panic!("the file does not follow the members"),
            () = grows_and_shrinks => {}
        }
    }
}
