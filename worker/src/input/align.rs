//! Alignment of barriers over the channels of a task. Pure; the operator task calls it for every barrier.
//!
//! A channel whose barrier has arrived is blocked until the barriers of all channels have arrived: elements
//! after the barrier do not belong to the checkpoint. A channel that has ended sends no barrier and is not
//! waited for. A newer barrier replaces an older one, whose checkpoint was aborted. Barriers of past
//! checkpoints are ignored. When an alignment takes too long (`overtake_timer.rs` says when), the barrier
//! overtakes the elements on the channels where it has not arrived; there it is ignored when it arrives.

use weir_core::{Barrier, CheckpointId, Passage};

/// What follows from a barrier, the end of a channel, or an abort.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlignmentVerdict {
    /// Nothing changes.
    Nothing,
    /// The channel is blocked, because barriers of other channels are missing.
    Blocked {
        /// Whether this is the first barrier of the checkpoint. Then channels that an older checkpoint has
        /// blocked are open again.
        is_first: bool,
    },
    /// All barriers have arrived: take the snapshot now. Every channel is open again. The barrier is sent on
    /// with the least patient passage of those that arrived.
    Complete(Barrier),
    /// The checkpoint is aborted: every channel is open again.
    Released,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Channel {
    has_ended: bool,
    has_arrived: bool,
}

/// The alignment of one task.
#[derive(Clone, Debug)]
pub struct Aligner {
    channels: Vec<Channel>,
    /// The checkpoint that is being aligned. Only its own barriers decide its passage: a late barrier of an
    /// aborted checkpoint must not let the barrier of a savepoint overtake.
    current: Option<Barrier>,
    /// The greatest checkpoint that was taken or aborted.
    past: CheckpointId,
}

impl Aligner {
    /// An alignment without barriers.
    pub fn new(channel_count: usize) -> Self {
        let channel = Channel { has_ended: false, has_arrived: false };
        Aligner { channels: vec![channel; channel_count], current: None, past: CheckpointId(0) }
    }

    /// The checkpoint that is being aligned.
    pub fn current(&self) -> Option<CheckpointId> {
        self.current.map(|barrier| barrier.checkpoint)
    }

    /// Whether a channel is blocked.
    pub fn is_blocked(&self, channel: usize) -> bool {
        self.current.is_some() && self.channels[channel].has_arrived
    }

    /// Whether the barrier of a checkpoint has yet to arrive on a channel.
    pub fn awaits(&self, channel: usize, checkpoint: CheckpointId) -> bool {
        let Channel { has_ended, has_arrived } = self.channels[channel];
        !(self.is_past(checkpoint) || has_ended || has_arrived && self.current() == Some(checkpoint))
    }

    /// A barrier arrived on a channel.
    pub fn on_barrier(&mut self, channel: usize, barrier: Barrier) -> AlignmentVerdict {
        let Barrier { checkpoint, passage } = barrier;
        if self.is_past(checkpoint) {
            return AlignmentVerdict::Nothing;
        }
        let current = self.current.filter(|current| current.checkpoint == checkpoint);
        let barrier =
            Barrier { checkpoint, passage: current.map_or(passage, |current| current.passage.max(passage)) };
        let is_first = current.is_none();
        if is_first {
            self.past = self.current.map_or(self.past, |older| older.checkpoint);
            self.open_all();
        }
        self.current = Some(barrier);
        self.channels[channel].has_arrived = true;
        if self.is_complete() { self.complete(barrier) } else { AlignmentVerdict::Blocked { is_first } }
    }

    /// A channel has ended.
    pub fn on_end(&mut self, channel: usize) -> AlignmentVerdict {
        self.channels[channel].has_ended = true;
        match self.current {
            Some(barrier) if self.is_complete() => self.complete(barrier),
            _ => AlignmentVerdict::Nothing,
        }
    }

    /// A checkpoint was aborted. It and older ones are not taken any more.
    pub fn on_abort(&mut self, checkpoint: CheckpointId) -> AlignmentVerdict {
        self.past = self.past.max(checkpoint);
        if self.current.is_some_and(|current| current.checkpoint <= checkpoint) {
            self.open_all();
            return AlignmentVerdict::Released;
        }
        AlignmentVerdict::Nothing
    }

    /// The alignment has timed out. Returns for each channel whether its barrier has arrived; on all others
    /// the barrier overtakes. Every channel is open again. `None` for a past checkpoint.
    pub fn on_overtake(&mut self, checkpoint: CheckpointId) -> Option<Vec<bool>> {
        if self.is_past(checkpoint) {
            return None;
        }
        let is_current = self.current() == Some(checkpoint);
        let passed =
            self.channels.iter().map(|channel| channel.has_ended || is_current && channel.has_arrived);
        let passed = passed.collect();
        self.complete(Barrier { checkpoint, passage: Passage::Overtakes });
        Some(passed)
    }

    fn is_past(&self, checkpoint: CheckpointId) -> bool {
        checkpoint <= self.past || self.current.is_some_and(|current| checkpoint < current.checkpoint)
    }

    fn open_all(&mut self) {
        self.current = None;
        self.channels.iter_mut().for_each(|channel| channel.has_arrived = false);
    }

    fn is_complete(&self) -> bool {
        self.channels.iter().all(|channel| channel.has_arrived || channel.has_ended)
    }

    fn complete(&mut self, barrier: Barrier) -> AlignmentVerdict {
        self.past = barrier.checkpoint;
        self.open_all();
        AlignmentVerdict::Complete(barrier)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Event {
        Barrier(usize, u64),
        End(usize),
        Abort(u64),
        Overtake(u64),
    }

    fn waiting(id: u64) -> Barrier {
        Barrier { checkpoint: CheckpointId(id), passage: Passage::Waits }
    }

    fn play(aligner: &mut Aligner, event: Event) -> AlignmentVerdict {
        match event {
            Event::Barrier(channel, id) => aligner.on_barrier(channel, waiting(id)),
            Event::End(channel) => aligner.on_end(channel),
            Event::Abort(id) => aligner.on_abort(CheckpointId(id)),
            Event::Overtake(id) => match aligner.on_overtake(CheckpointId(id)) {
                Some(_) => AlignmentVerdict::Complete(Barrier {
                    checkpoint: CheckpointId(id),
                    passage: Passage::Overtakes,
                }),
                None => AlignmentVerdict::Nothing,
            },
        }
    }

    #[test]
    fn snapshot_is_taken_when_the_last_barrier_arrives() {
        let mut aligner = Aligner::new(3);
        assert_eq!(play(&mut aligner, Event::Barrier(1, 1)), AlignmentVerdict::Blocked { is_first: true });
        assert!(aligner.is_blocked(1) && !aligner.is_blocked(0));
        assert_eq!(play(&mut aligner, Event::Barrier(0, 1)), AlignmentVerdict::Blocked { is_first: false });
        assert_eq!(play(&mut aligner, Event::Barrier(2, 1)), AlignmentVerdict::Complete(waiting(1)));
        assert!((0..3).all(|channel| !aligner.is_blocked(channel)));
        assert_eq!(play(&mut aligner, Event::Barrier(0, 1)), AlignmentVerdict::Nothing, "a past checkpoint");
    }

    #[test]
    fn ended_channel_is_not_waited_for() {
        let mut aligner = Aligner::new(2);
        play(&mut aligner, Event::Barrier(0, 1));
        assert_eq!(play(&mut aligner, Event::End(1)), AlignmentVerdict::Complete(waiting(1)));
        assert_eq!(play(&mut aligner, Event::Barrier(0, 2)), AlignmentVerdict::Complete(waiting(2)));
    }

    #[test]
    fn newer_barrier_replaces_an_older_one() {
        let mut aligner = Aligner::new(2);
        play(&mut aligner, Event::Barrier(0, 1));
        assert_eq!(play(&mut aligner, Event::Barrier(1, 2)), AlignmentVerdict::Blocked { is_first: true });
        assert!(!aligner.is_blocked(0) && aligner.is_blocked(1));
        assert_eq!(play(&mut aligner, Event::Barrier(0, 2)), AlignmentVerdict::Complete(waiting(2)));
    }

    #[test]
    fn aborted_checkpoint_blocks_nothing_and_is_never_taken() {
        let mut aligner = Aligner::new(2);
        play(&mut aligner, Event::Barrier(0, 1));
        assert_eq!(play(&mut aligner, Event::Abort(1)), AlignmentVerdict::Released);
        assert!(!aligner.is_blocked(0));
        assert_eq!(play(&mut aligner, Event::Barrier(1, 1)), AlignmentVerdict::Nothing);
        assert_eq!(play(&mut aligner, Event::Abort(2)), AlignmentVerdict::Nothing);
        assert_eq!(
            play(&mut aligner, Event::Barrier(0, 2)),
            AlignmentVerdict::Nothing,
            "aborted before it began"
        );
    }

    #[test]
    fn overtaking_takes_the_snapshot_at_once_and_names_the_channels() {
        let mut aligner = Aligner::new(3);
        play(&mut aligner, Event::Barrier(0, 1));
        play(&mut aligner, Event::End(2));
        play(&mut aligner, Event::Barrier(0, 2));
        assert_eq!(aligner.on_overtake(CheckpointId(1)), None, "a newer one has replaced it");
        assert_eq!(aligner.on_overtake(CheckpointId(2)), Some(vec![true, false, true]));
        assert!((0..3).all(|channel| !aligner.is_blocked(channel)));
        assert_eq!(
            play(&mut aligner, Event::Barrier(1, 2)),
            AlignmentVerdict::Nothing,
            "its barrier arrives after the snapshot"
        );
        assert_eq!(aligner.on_overtake(CheckpointId(2)), None);
        // The barrier is still queued on every channel.
        assert_eq!(aligner.on_overtake(CheckpointId(3)), Some(vec![false, false, true]));
    }

    /// The barrier of a savepoint waits: elements in flight could not be restored at another parallelism.
    #[test]
    fn barrier_of_a_past_checkpoint_does_not_change_the_passage() {
        let mut aligner = Aligner::new(2);
        aligner.on_barrier(0, waiting(2));
        let old = Barrier { checkpoint: CheckpointId(1), passage: Passage::Overtakes };
        assert_eq!(aligner.on_barrier(1, old), AlignmentVerdict::Nothing);
        assert_eq!(aligner.on_barrier(1, waiting(2)), AlignmentVerdict::Complete(waiting(2)));
        let eager = Barrier { checkpoint: CheckpointId(3), passage: Passage::Overtakes };
        aligner.on_barrier(0, eager);
        let patient = Barrier { passage: Passage::MayOvertake, ..eager };
        assert_eq!(
            aligner.on_barrier(1, patient),
            AlignmentVerdict::Complete(eager),
            "the least patient passage counts"
        );
    }

    proptest! {
        /// Carries c1 of the failure list: whatever the order of barriers, ends and aborts, a checkpoint is
        /// taken when every channel has sent its barrier or ended, or when it overtakes. It is taken at most
        /// once, in order, and never after it was aborted. One that overtakes names exactly the channels that
        /// have sent their barrier or ended.
        #[test]
        fn c1_snapshots_are_complete_and_in_order(events in prop::collection::vec(
            prop_oneof![
                12 => (0usize..3, 1u64..6).prop_map(|(channel, id)| Event::Barrier(channel, id)),
                1 => (0usize..3).prop_map(Event::End),
                1 => (1u64..6).prop_map(Event::Abort),
                2 => (1u64..6).prop_map(Event::Overtake),
            ], 0..60)) {
            let mut aligner = Aligner::new(3);
            let (mut ended, mut sent, mut last_cut) = ([false; 3], [0u64; 3], 0);
            for event in events {
                // Barriers arrive in order within a channel, and nothing follows an end.
                match event {
                    Event::Barrier(channel, id) if ended[channel] || id <= sent[channel] => continue,
                    Event::Barrier(channel, id)
                        if aligner.is_blocked(channel) && aligner.current() != Some(CheckpointId(id)) =>
                    {
                        continue;
                    }
                    Event::Barrier(channel, id) => sent[channel] = id,
                    Event::End(channel) if ended[channel] || aligner.is_blocked(channel) => continue,
                    Event::End(channel) => ended[channel] = true,
                    Event::Abort(_) | Event::Overtake(_) => {}
                }
                if let Event::Overtake(id) = event {
                    let passed = aligner.clone().on_overtake(CheckpointId(id));
                    let expected: Vec<bool> =
                        (0..3).map(|channel| ended[channel] || sent[channel] == id).collect();
                    prop_assert!(passed.is_none_or(|passed| passed == expected));
                }
                let aborted = if let Event::Abort(id) = event { id } else { 0 };
                if let AlignmentVerdict::Complete(barrier) = play(&mut aligner, event) {
                    let CheckpointId(id) = barrier.checkpoint;
                    prop_assert!(id > last_cut && id > aborted);
                    let is_whole = (0..3).all(|channel| ended[channel] || sent[channel] == id);
                    prop_assert!(is_whole || matches!(event, Event::Overtake(_)));
                    last_cut = id;
                }
                // A channel is only blocked while the barrier of another one is missing.
                let blocked = (0..3).filter(|channel| aligner.is_blocked(*channel)).count();
                let is_missing = |channel| !aligner.is_blocked(channel) && !ended[channel];
                prop_assert!(blocked == 0 || (0..3).any(is_missing));
            }
        }
    }
}
