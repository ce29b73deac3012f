//! Reads the stream of a worker for `worker_facing`, and does not know what its messages say.
//!
//! The answer to a heartbeat renews the lease of the worker. If a newer leader had begun before the heartbeat
//! was sent, it would deploy the tasks elsewhere while they still run. So a heartbeat is only taken after a
//! majority, asked *after it had arrived*, has confirmed this leader. One question serves all that wait:
//! otherwise a majority that is slower than the heartbeats would fall further behind with each of them.
//! A heartbeat so waits for two questions at most. Beyond a quarter of the lease its worker connects anew.

use futures::{Stream, StreamExt};
use tonic::Status;
use weir_proto::v1::WorkerMessage;
use weir_proto::v1::worker_message::Message;

/// Most messages that are taken out of the stream at once.
const ARRIVALS_MAX: usize = 64;

/// Tells `heard` of each message and gives it to `take`, until the stream ends or a message is refused.
/// Returns why it has ended.
pub(super) async fn listen<F: Future<Output = bool>>(
    messages: impl Stream<Item = Result<WorkerMessage, Status>> + Unpin,
    heard: impl Fn(),
    still_leads: impl Fn() -> F,
    mut take: impl FnMut(WorkerMessage) -> Result<(), &'static str>,
) -> String {
    let mut arrivals = messages.ready_chunks(ARRIVALS_MAX);
    while let Some(arrived) = arrivals.next().await {
        let mut is_confirmed = false;
        for message in arrived {
            let message = match message {
                Ok(message) => message,
                Err(status) => return status.message().to_owned(),
            };
            heard();
            if matches!(message.message, Some(Message::Heartbeat(_))) && !is_confirmed {
                is_confirmed = still_leads().await;
                if !is_confirmed {
                    return "another coordinator leads".to_owned();
                }
            }
            if let Err(why) = take(message) {
                return why.to_owned();
            }
        }
    }
    "the worker closed it".to_owned()
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tokio's clock is paused")]
mod tests {
    use std::time::Duration;

    use futures::stream;
    use tokio::time::{Instant, sleep, sleep_until};
    use weir_proto::v1::Heartbeat;

    use super::*;

    /// 40 heartbeats, one each 250 ms, meet a majority that takes 330 ms and confirms what is asked before
    /// `leads_until_ms`. Returns for how long each that was taken has waited, and why the stream has ended.
    async fn waits_ms(leads_until_ms: u64) -> (Vec<u128>, String) {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let beats = stream::iter(0..40).then(|sequence| async move {
            sleep_until(began + ms(250 * sequence)).await;
            Ok(WorkerMessage { message: Some(Message::Heartbeat(Heartbeat::default())), sequence })
        });
        let still_leads = || async {
            let leads = began.elapsed() < ms(leads_until_ms);
            sleep(ms(330)).await;
            leads
        };
        let mut waits = Vec::new();
        let take = |beat: WorkerMessage| {
            waits.push((began.elapsed() - ms(250 * beat.sequence)).as_millis());
            Ok(())
        };
        let why = listen(Box::pin(beats), || (), still_leads, take).await;
        (waits, why)
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_do_not_pile_up_behind_a_slow_majority() {
        let (waits, why) = waits_ms(60_000).await;
        assert_eq!((waits.len(), why.as_str()), (40, "the worker closed it"));
        assert!(waits.iter().all(|wait| (330..=660).contains(wait)), "{waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn no_heartbeat_is_taken_that_came_after_the_last_confirmed_question() {
        // Questions are asked at 0, 330, 660 and 990 ms. The fourth heartbeat comes at 750.
        let (waits, why) = waits_ms(800).await;
        assert_eq!((waits.len(), why.as_str()), (3, "another coordinator leads"));
    }
}
