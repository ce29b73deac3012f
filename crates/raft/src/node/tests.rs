//! A node that is the only member, driven by hand: no time passes.

use std::future::pending;
use std::task::{Context, Poll, Waker};

use tokio::sync::oneshot;

use super::*;
use crate::disk::{Kept, StageSnapshot};
use crate::handle::COMMAND_BYTES_MAX;
use crate::membership::first_snapshot;

#[derive(Debug)]
struct StoppedClock;

impl Clock for StoppedClock {
    fn wall_unix_us(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(pending())
    }
}

/// Has the first snapshot of member 1, and forgets all else.
struct NoDisk;

impl Disk for NoDisk {
    fn load(&mut self) -> io::Result<Kept> {
        let snapshot = Some(first_snapshot(&[(1, "host:1".to_owned())].into(), Table::default(), 1));
        Ok(Kept { hard_state: HardState { term: 1, vote: 0, commit: 1 }, snapshot, entries: Vec::new() })
    }

    fn append(&mut self, _: Option<&HardState>, _: &[Entry]) -> io::Result<()> {
        Ok(())
    }

    fn stage(&self) -> StageSnapshot {
        Arc::new(|_| Ok(()))
    }

    fn adopt(&mut self, _: &HardState, _: &[Entry]) -> io::Result<()> {
        Ok(())
    }

    fn is_instant(&self) -> bool {
        true
    }
}

const TERM: u64 = 2;

async fn leader() -> (Node<NoDisk>, Handle) {
    let election_timeout = Duration::from_secs(1);
    let options = NodeOptions { id: 1, election_timeout, seed: 1, snapshot_after_bytes: 1 << 20 };
    let opened = Node::open(options, NoDisk, Arc::new(StoppedClock), Arc::new(|_, _, _| {}));
    let (mut node, log) = opened.expect("open");
    node.raw.campaign().expect("it may");
    node.work().await.expect("it is elected");
    (node, log)
}

fn propose(node: &mut Node<NoDisk>, command: &Command) -> oneshot::Receiver<Result<Effect, NotChanged>> {
    let (answer, answered) = oneshot::channel();
    node.take(Request::Change { term: TERM, command: prost::Message::encode_to_vec(command), answer });
    answered
}

/// The outcome, if there is one although the node does nothing.
fn at_once<T>(future: impl Future<Output = T>) -> Poll<T> {
    std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

#[tokio::test]
async fn only_member_knows_that_it_leads_while_its_node_is_busy() {
    let (mut node, log) = leader().await;
    assert_eq!(at_once(log.confirm(TERM)), Poll::Ready(Ok(())));
    assert_eq!(at_once(log.confirm(TERM - 1)), Poll::Pending);
    let change = MemberChange::Learner(2, "host:2".to_owned());
    node.take(Request::ChangeMembers { change, answer: oneshot::channel().0 });
    node.work().await.expect("it is added");
    assert_eq!(at_once(log.confirm(TERM)), Poll::Pending, "with others the node is asked");
    let (ended, log) = leader().await;
    drop(ended);
    assert_eq!(log.confirm(TERM).await, Err(NotLeading { term: TERM }));
}

#[tokio::test]
async fn only_member_follows_no_leader_of_another_cluster() {
    let (mut node, log) = leader().await;
    let mut message = Box::new(Message { from: 2, to: 1, term: TERM + 5, ..Message::default() });
    message.set_msg_type(MessageType::MsgHeartbeat);
    node.take(Request::Received { sender_address: "host:2".to_owned(), message });
    node.work().await.expect("it goes on");
    assert_eq!(log.status().borrow().leader, Some(1));
}

#[tokio::test]
async fn proposals_are_bounded_in_size_and_number() {
    let (mut node, log) = leader().await;
    let mut large = log.read(|table| table.change("large", Some(b"")));
    large.middle = vec![0; COMMAND_BYTES_MAX].into();
    let refused = at_once(log.change(TERM, &Command::of(vec![large])));
    assert!(matches!(refused, Poll::Ready(Err(NotChanged::Refused(_)))), "{refused:?}");
    let nothing = Command::of(Vec::new());
    let mut answers: Vec<_> = (0..=PROPOSALS_MAX).map(|_| propose(&mut node, &nothing)).collect();
    node.work().await.expect("they are committed");
    answers.push(propose(&mut node, &nothing));
    node.work().await.expect("there is room again");
    let is_refused = |at: &usize| answers[*at].try_recv().expect("an answer").is_err();
    assert_eq!(Vec::from_iter((0..PROPOSALS_MAX + 2).filter(is_refused)), [PROPOSALS_MAX]);
}

/// Otherwise a start would copy and hash a large job some ten thousand times, and miss the lease.
#[tokio::test]
async fn short_changes_of_a_large_value_soon_lead_to_a_snapshot() {
    let (mut node, log) = leader().await;
    let mut value = vec![0; 100_000];
    for round in 0..100 {
        value[0] = round;
        propose(&mut node, &Command::of(vec![log.read(|table| table.change("job", Some(&value)))]));
        node.work().await.expect("it is committed");
    }
    assert!(node.staging.is_some(), "its task has had no turn yet");
}
