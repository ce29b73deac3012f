//! Merges small batches that wait in the gate. The gate calls it for each batch that it gives out.
//!
//! A batch costs each operator as much as some dozens of rows. Writers gather rows for a fixed time, which is
//! short in a job that must answer soon. Such a job, once behind, stayed as slow as its small batches made it
//! until all its channels were full of them. Now it gets cheaper the further it is behind, and no row waits
//! for that: only what has already arrived is merged.
//!
//! Rows keep their order, also between channels. They pass watermarks, which only delays those; but not
//! one of their channel that makes them late, nor the first of a step ([`WatermarkSteps`]). They pass nothing
//! else: no barrier, no end, no change of idleness, no row of another edge.

use weir_core::{Batch, EventTime, StreamElement};

use super::{Gate, QueuedElement};
use crate::error::{EXCHANGE_FRAME, TaskError};
use crate::input::ChannelPayload;
use crate::watermark_steps::WatermarkSteps;

/// Elements are merged up to this much of credit, and are small if they take a quarter of it at most.
const MERGED_BYTES: usize = 256 * 1024;
/// Batches are merged if they entered the job so close to the first. A batch has one such time, which sinks
/// give to records; and no barrier overtakes within a batch, so minutes of a slow stream must not become one.
const ORIGIN_SPAN_US: u64 = 100_000;

impl Gate {
    /// From now on merges batches that have far fewer rows than these.
    pub fn merge_up_to(&mut self, batch_rows: usize, steps: WatermarkSteps) {
        (self.merged_rows, self.first_steps) = (batch_rows / 2, steps);
    }

    /// A batch of a channel that took `bytes` of credit, with the rows that wait right behind it.
    pub(super) fn merged(&mut self, channel: usize, first: Batch, bytes: usize) -> Result<Batch, TaskError> {
        // Restored elements have taken no credit, so their size is not known.
        let is_small = |bytes: usize| (1..=MERGED_BYTES / 4).contains(&bytes);
        if first.num_rows() * 4 >= self.merged_rows || !is_small(bytes) {
            return Ok(first);
        }
        let (mut rows, mut bytes) = (first.num_rows(), bytes);
        let (mut pieces, mut watermarks) = (Vec::new(), Vec::<QueuedElement>::new());
        let is_close = |origin_us: i64| origin_us.abs_diff(first.origin_us) <= ORIGIN_SPAN_US;
        while rows < self.merged_rows && bytes < MERGED_BYTES {
            let Some(mut next) = self.pop() else { break };
            bytes += next.bytes;
            let older = watermarks.iter().position(|older| older.channel == next.channel);
            if let Some(watermark) = next.payload.watermark().filter(|watermark| *watermark < EventTime::MAX)
            {
                let steps = self.steps.entry(next.channel).or_insert(self.first_steps);
                if steps.begins_step(watermark) {
                    self.taken.push_front(next);
                    break;
                }
                // Only the newest of each channel is left. Its credit is returned with it.
                next.bytes += older.map_or(0, |older| watermarks.remove(older).bytes);
                watermarks.push(next);
                continue;
            }
            let ((own, _), (other, returns)) = (&self.channels[channel], &self.channels[next.channel]);
            let is_same_edge = own.input == other.input && own.edge == other.edge;
            if is_same_edge && is_small(next.bytes) && next.payload.origin_us().is_some_and(is_close) {
                let passed = older.and_then(|older| watermarks[older].payload.watermark());
                match next.payload.read(&other.schema)? {
                    StreamElement::Batch(batch) if !passed.is_some_and(|passed| is_late(&batch, passed)) => {
                        returns.give_back(next.bytes);
                        rows += batch.num_rows();
                        pieces.push(batch);
                        continue;
                    }
                    late => next.payload = ChannelPayload::Element(late),
                }
            }
            self.taken.push_front(next);
            break;
        }
        watermarks.into_iter().rev().for_each(|watermark| self.taken.push_front(watermark));
        if pieces.is_empty() {
            return Ok(first);
        }
        let failed = |error| TaskError::internal(EXCHANGE_FRAME, format!("merge rows: {error}"));
        first.followed_by(&pieces).map_err(failed)
    }
}

fn is_late(batch: &Batch, watermark: EventTime) -> bool {
    batch.event_times().is_some_and(|times| times.values().iter().any(|time| *time <= watermark.0))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    use proptest::prelude::*;
    use weir_core::batch::{EventTimeArray, event_time_type, with_event_time};
    use weir_core::{Barrier, CheckpointId, EdgeId, Passage, SubtaskIndex};

    use super::*;
    use crate::channel::{ChannelKey, frame};
    use crate::input::gate::{ChannelInput, ReturnCredit};

    #[derive(Debug, Default)]
    struct Returned(AtomicUsize);

    impl ReturnCredit for Returned {
        fn give_back(&self, bytes: usize) {
            self.0.fetch_add(bytes, Relaxed);
        }
    }

    /// Time between two elements.
    const STEP_US: i64 = 10_000;

    /// A row that has its number and an event time.
    fn row(number: i64, time: i64) -> Batch {
        let times = EventTimeArray::from(vec![time]).with_data_type(event_time_type());
        let columns = [("n", Arc::new(Int64Array::from(vec![number])) as ArrayRef), ("t", Arc::new(times))];
        let records = RecordBatch::try_from_iter(columns).expect("a row");
        let schema = with_event_time(&records.schema(), Some("t"));
        Batch::new(records.with_schema(schema).expect("the same columns"), number * STEP_US)
    }

    /// What a gate gives of these elements, each with its channel and its place in the list: 0 and 1 are
    /// rows, 2 late ones, 3 and 4 watermarks, 5 barriers, 6 idleness. Channels 0 and 1 are of one edge, 2 is
    /// of another. A barrier blocks its channel until the gate has nothing else.
    fn given(elements: &[(usize, u8)], batch_rows: usize) -> Vec<(usize, StreamElement)> {
        given_in_steps(elements, batch_rows, WatermarkSteps::default())
    }

    fn given_in_steps(
        elements: &[(usize, u8)],
        batch_rows: usize,
        steps: WatermarkSteps,
    ) -> Vec<(usize, StreamElement)> {
        let (mut gate, returned) = (Gate::default(), Arc::new(Returned::default()));
        gate.merge_up_to(batch_rows, steps);
        let senders = [0, 0, 1].map(|input| {
            let (schema, edge) = (row(0, 0).records.schema(), input.to_string().into());
            let input = ChannelInput { input, schema, edge, sender: SubtaskIndex(0) };
            gate.open_remote(input, Arc::clone(&returned) as Arc<dyn ReturnCredit>, 1 << 20)
        });
        let mut taken = 0;
        for (place, (channel, kind)) in (0..).zip(elements) {
            let checkpoint = CheckpointId(place as u64);
            let element = match kind {
                0..2 => StreamElement::Batch(row(place, place)),
                2 => StreamElement::Batch(row(place, 0)),
                3..5 => StreamElement::Watermark(EventTime(place)),
                5 => StreamElement::Barrier(Barrier { checkpoint, passage: Passage::Waits }),
                _ => StreamElement::Idle,
            };
            let key = ChannelKey { edge: EdgeId(0), source: SubtaskIndex(0), target: SubtaskIndex(0) };
            let frame = frame::encode(key, 0, &element).expect("encodes");
            taken += frame::cost(&frame);
            senders[*channel].push(frame);
        }
        let mut given = Vec::new();
        for _ in 0..=elements.len() {
            while let Some(received) = gate.try_next().expect("never breaks") {
                if matches!(received.element, StreamElement::Barrier(_)) {
                    gate.block(received.channel);
                }
                given.push((received.channel, received.element));
            }
            gate.unblock_all();
        }
        assert_eq!(returned.0.load(Relaxed), taken, "all credit comes back");
        given
    }

    /// Each row with its input, and each other element, with the watermarks that were given before it.
    fn seen(given: &[(usize, StreamElement)]) -> Vec<(String, [i64; 3])> {
        let (mut seen, mut watermarks) = (Vec::new(), [-1; 3]);
        for (channel, element) in given {
            match element {
                StreamElement::Watermark(watermark) => watermarks[*channel] = watermark.0,
                StreamElement::Batch(batch) => {
                    let numbers = batch.records.column(0).as_primitive::<Int64Type>().values();
                    let ages = numbers.iter().map(|number| number * STEP_US - batch.origin_us);
                    assert!(ages.clone().min() == Some(0) && ages.max() <= Some(2 * ORIGIN_SPAN_US as i64));
                    seen.extend(numbers.iter().map(|n| (format!("row {n} of {}", channel / 2), watermarks)));
                }
                other => seen.push((format!("{other:?} of {channel}"), watermarks)),
            }
        }
        seen.push(("the end".to_owned(), watermarks));
        seen
    }

    #[test]
    fn task_that_is_behind_gets_one_batch_and_the_newest_watermarks() {
        let elements = [(0, 0), (0, 3), (1, 0), (1, 3), (0, 0), (0, 3), (2, 0), (0, 0)];
        let text = |(channel, element): &(usize, StreamElement)| match element {
            StreamElement::Batch(batch) => format!("{} rows", batch.num_rows()),
            StreamElement::Watermark(watermark) => format!("{} of {channel}", watermark.0),
            other => format!("{other:?}"),
        };
        let given: Vec<String> = given(&elements, 100).iter().map(text).collect();
        assert_eq!(given, ["3 rows", "3 of 1", "5 of 0", "1 rows", "1 rows"]);
    }

    #[test]
    fn late_row_stays_behind_the_watermark_of_its_channel() {
        assert_eq!(given(&[(0, 0), (1, 3), (0, 2)], 100).len(), 2, "between channels there is no order");
        assert_eq!(given(&[(0, 0), (0, 3), (0, 2)], 100).len(), 3);
    }

    #[test]
    fn rows_pass_only_the_watermarks_of_their_step() {
        let given = given_in_steps(&[[(0, 0), (0, 3)]; 5].concat(), 100, WatermarkSteps::of_length(4));
        let rows = seen(&given).into_iter().filter(|(what, _)| what.starts_with("row"));
        assert_eq!(rows.map(|(_, watermarks)| watermarks[0]).collect::<Vec<_>>(), [-1, 1, 1, 5, 5]);
    }

    #[test]
    fn slow_stream_that_has_waited_long_is_not_one_batch() {
        assert_eq!(given(&[(0, 0); 33], 1000).len(), 3);
    }

    proptest! {
        #[test]
        fn merging_changes_nothing_but_that_rows_pass_watermarks(
            elements in prop::collection::vec((0..3usize, 0..7u8), 0..40),
            batch_rows in 10..30usize,
        ) {
            let (plain, merged) = (seen(&given(&elements, 0)), seen(&given(&elements, batch_rows)));
            prop_assert_eq!(plain.len(), merged.len());
            for ((what, exact), (found, watermarks)) in plain.iter().zip(&merged) {
                prop_assert_eq!(what, found);
                let is_delayed = watermarks.iter().zip(exact).all(|(given, exact)| given <= exact);
                prop_assert!(watermarks == exact || what.starts_with("row") && is_delayed, "{}", what);
            }
        }
    }
}
