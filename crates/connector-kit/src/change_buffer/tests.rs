//! The buffer before a writer that notes what it gets, and refuses the value 666.

use std::collections::BTreeMap;
use std::sync::Mutex;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, StringArray};
use proptest::prelude::*;
use weir_connector_api::SinkState;
use weir_core::{Changes, CheckpointId, Inserts, KeyGroupRange, RowKeys, SubtaskIndex};
use weir_testkit::FakeClock;
use weir_testkit::rules::updating;
use weir_testkit::sink_contract::context;

use super::*;

const COLUMNS: &str = "k STRING, n BIGINT";
const CUT: SinkCut = SinkCut::Checkpoint(CheckpointId(1));

/// The batches that a writer has got, as texts.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl ChangeWriter for Recorder {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        let keys = batch.records["k"].as_string::<i32>();
        let numbers = batch.records["n"].as_primitive::<Int64Type>();
        let mut rows = Vec::new();
        let mut refusals = Vec::new();
        for (row, kind) in held::kinds(&batch).enumerate() {
            rows.push(format!("{} {} {}", kind.symbol(), keys.value(row), numbers.value(row)));
            if kind.is_addition() && numbers.value(row) == 666 {
                let record = BadRecord::of_row(("bad-record-jdbc", "too long".to_owned()), None, None);
                refusals.push(Refusal { row, record });
            }
        }
        self.0.lock().unwrap().push(rows.join(" | "));
        Ok(refusals)
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}

fn changes(rows: &str) -> Batch {
    let rows = Vec::from_iter(rows.split(" | ").map(|row| Vec::from_iter(row.split(' '))));
    let number = |symbol: &str| (0..4).find(|kind| ChangeKind::from_i8(*kind).unwrap().symbol() == symbol);
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| row[1]))),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row[2].parse().unwrap()))),
        Arc::new(Int8Array::from_iter(rows.iter().map(|row| number(row[0])))),
    ];
    Batch::new(RecordBatch::try_new(updating(COLUMNS), columns).unwrap(), 0)
}

struct TestSink {
    context: SinkContext,
    target: TargetKind,
    clock: FakeClock,
    recorder: Recorder,
    writer: Box<dyn SinkWriter>,
}

impl TestSink {
    fn new(target: TargetKind) -> TestSink {
        TestSink::open(SinkContext { input: updating(COLUMNS), ..context(&BTreeMap::new(), 1) }, target)
    }

    fn open(context: SinkContext, target: TargetKind) -> TestSink {
        let clock = FakeClock::default();
        let context = SinkContext { clock: Arc::new(clock.clone()), ..context };
        let recorder = Recorder::default();
        let buffer = ChangeBuffer::partitioned(&context, &["k".to_owned()], target).unwrap();
        TestSink { writer: buffer.before(recorder.clone()), context, target, clock, recorder }
    }

    /// The batches that the writer has got since this was asked last.
    fn written(&self) -> String {
        std::mem::take(&mut *self.recorder.0.lock().unwrap()).join(" / ")
    }

    async fn write(&mut self, rows: &str) -> String {
        self.writer.write(changes(rows)).await.unwrap();
        self.written()
    }

    async fn lull(&mut self, lull: Lull) -> String {
        self.writer.write_held_rows(lull).await.unwrap();
        self.written()
    }

    /// Lets a minute pass in which the sink is open, and no rows come.
    async fn listen(&mut self) -> String {
        for _ in 0..600 {
            self.clock.advance(WAKE_INTERVAL);
            self.writer.write_held_rows(Lull::Pause).await.unwrap();
        }
        self.written()
    }

    /// The context of a writer that restores a checkpoint whose barrier has overtaken.
    async fn checkpoint(&mut self) -> SinkContext {
        let tables = self.writer.prepare(CUT).await.unwrap().tables;
        let state = SinkState { subtask: SubtaskIndex(0), values: Vec::new(), tables };
        SinkContext { restored: vec![state], ..self.context.clone() }
    }

    async fn restarted(mut self) -> TestSink {
        TestSink::open(self.checkpoint().await, self.target)
    }
}

#[tokio::test]
async fn halves_meet_across_batches_and_no_row_overtakes_a_waiting_one() {
    let mut sink = TestSink::new(TargetKind::Table);
    assert_eq!(sink.write("+I a 1 | -U a 1 | +U a 2 | -U b 1").await, "+I a 1 | -U a 1 | +U a 2");
    assert_eq!(sink.write("+I c 1 | -D d 1").await, "");
    assert_eq!(sink.write("+U b 2").await, "+I c 1");
    assert_eq!(sink.write("+I d 2").await, "-D d 1 | -U b 1 | +U b 2 | +I d 2");
}

#[tokio::test]
async fn updates_that_overlap_without_end_hold_no_row_for_longer() {
    for (retraction, addition) in [("-U", "+U"), ("-D", "+I")] {
        let mut sink = TestSink::new(TargetKind::LiveTable);
        sink.write(&format!("{retraction} 0 0")).await;
        let mut written = String::new();
        for key in 0..10 {
            sink.clock.advance(COUNTED_GAP_MAX);
            written += &sink.write(&format!("{retraction} {} 0 | {addition} {key} 1", key + 1)).await;
        }
        assert!(written.contains(&format!("{addition} 4 1")), "{written}");
        assert_eq!(written.contains("-D"), retraction == "-D", "{written}");
    }
}

#[tokio::test]
async fn first_half_without_a_second_is_a_delete_in_its_place() {
    let mut sink = TestSink::new(TargetKind::Table);
    assert_eq!(sink.write("-U a 1 | +I a 2").await, "-D a 1 | +I a 2");
    assert_eq!(sink.write("-U a 2 | -U a 3 | +U a 4").await, "-D a 2 | -U a 3 | +U a 4");
    assert_eq!(sink.write("-U a 4 | +U b 4").await, "");
    assert_eq!(sink.lull(Lull::NothingInFlight).await, "-D a 4 | +U b 4");
}

#[tokio::test]
async fn delete_of_an_upsert_stream_does_not_wait() {
    let upserts = Changes::Upsert { keys: RowKeys::one(&["k".to_owned()]), inserts: Inserts::New };
    let input = upserts.annotate(&updating(COLUMNS));
    let mut sink =
        TestSink::open(SinkContext { input, ..context(&BTreeMap::new(), 1) }, TargetKind::LiveTable);
    assert_eq!(sink.write("-D a 1").await, "-D a 1");
}

#[tokio::test]
async fn wait_ends_by_the_time_in_which_rows_could_have_come() {
    let mut sink = TestSink::new(TargetKind::LiveTable);
    sink.write("-U a 1").await;
    sink.clock.advance(Duration::from_secs(60));
    assert_eq!(sink.write("+I b 1").await, "", "the task was held up");
    let mut wakes = 0;
    while let Some(interval) = sink.writer.idle_flush_interval() {
        sink.clock.advance(interval);
        sink.writer.write_held_rows(Lull::Pause).await.unwrap();
        wakes += 1;
    }
    assert_eq!((wakes, sink.written().as_str()), (8, "-D a 1 / +I b 1"));
}

#[tokio::test]
async fn update_of_a_table_outlasts_a_sender_that_stalls_a_checkpoint() {
    let mut sink = TestSink::new(TargetKind::Table);
    sink.write("-U a 1").await;
    assert_eq!(sink.listen().await, "");
    assert_eq!(sink.lull(Lull::OvertakingBarrier).await, "", "it has come from another sender");
    assert_eq!(sink.listen().await, "");
    assert_eq!(sink.write("+U a 2").await, "-U a 1 | +U a 2");
}

#[tokio::test]
async fn lone_retraction_deletes_from_a_table_although_all_barriers_overtake() {
    let mut sink = TestSink::new(TargetKind::Table);
    sink.write("-U a 1").await;
    sink.lull(Lull::OvertakingBarrier).await;
    sink.write("-U b 1").await;
    sink.listen().await;
    assert_eq!(sink.lull(Lull::OvertakingBarrier).await, "-D a 1");
    sink.write("-U c 1").await;
    assert_eq!(sink.lull(Lull::OvertakingBarrier).await, "-D b 1");
    assert_eq!(sink.lull(Lull::OvertakingBarrier).await, "", "quick checkpoints do not shorten the wait");
    assert_eq!(sink.listen().await, "-D c 1");
}

#[tokio::test]
async fn wait_ends_when_too_much_is_behind() {
    let mut sink = TestSink::new(TargetKind::Table);
    let large = format!("+I {} 1", "x".repeat(HELD_BYTES_MAX / 2));
    sink.write("-U a 1").await;
    let written = [sink.write(&large).await, sink.write(&large).await, sink.write("+I b 1").await];
    assert_eq!(written.map(|rows| rows.starts_with("-D a 1")), [false, false, true]);
}

#[tokio::test]
async fn log_shows_a_row_that_has_left_and_returned() {
    let mut sink = TestSink::new(TargetKind::Log);
    assert_eq!(sink.write("-U a 1 | +I b 1 | +U a 2 | -U b 1").await, "-D a 1 | +I b 1 | +U a 2");
    assert_eq!(sink.write("+U b 2 | -U b 2").await, "-U b 1 | +U b 2");
    assert_eq!(sink.lull(Lull::Pause).await, "-D b 2");
}

#[tokio::test]
async fn held_rows_are_restored_by_the_owners_of_their_keys() {
    let mut sink = TestSink::new(TargetKind::Table);
    let all = Vec::from_iter(('a'..='z').map(|key| format!("-D {key} 1")));
    sink.write(&all.join(" | ")).await;
    let restored = sink.checkpoint().await;
    let mut rows = Vec::new();
    for subtask in 0..2 {
        let key_groups = KeyGroupRange::of_subtask(subtask, 2, restored.key_group_count);
        let mut own = TestSink::open(SinkContext { key_groups, ..restored.clone() }, sink.target);
        rows.extend(own.lull(Lull::NothingInFlight).await.split(" | ").map(str::to_owned));
    }
    rows.sort();
    assert_eq!(rows, all);
}

#[tokio::test]
async fn changed_job_starts_after_the_unchanged_one_has_written_its_held_rows() {
    let open_changed = |restored: SinkContext| {
        let changed = SinkContext { input: updating("k STRING, other INT"), ..restored };
        ChangeBuffer::partitioned(&changed, &["k".to_owned()], TargetKind::Table)
    };
    let mut sink = TestSink::new(TargetKind::Table);
    sink.write("-D a 1 | +I b 1").await;
    assert_eq!(open_changed(sink.checkpoint().await).err().unwrap().code, "state-incompatible");

    let mut unchanged = sink.restarted().await;
    // The barrier of a savepoint overtakes nothing.
    assert_eq!(unchanged.lull(Lull::NothingInFlight).await, "-D a 1 | +I b 1");
    assert!(open_changed(unchanged.checkpoint().await).is_ok());
}

#[tokio::test]
async fn refused_update_stops_the_job_only_if_its_old_row_is_deleted() {
    let mut sink = TestSink::new(TargetKind::Table);
    sink.write("-U a 1 | -U b 1").await;
    let mut sink = sink.restarted().await;
    assert_eq!(sink.write("+U a 666").await, "");
    assert_eq!(sink.writer.write_held_rows(Lull::NothingInFlight).await.unwrap().len(), 1);
    assert_eq!(sink.written(), "-D b 1 / -U a 1 | +U a 666");
    assert!(sink.context.gauges.warnings().is_empty());
    let mut sink = sink.restarted().await;
    assert_eq!(sink.writer.write(changes("+U b 666")).await.unwrap_err().code, "update-refused");
}

/// Applies rows to a table. A row that is added to a key without deleting it keeps the time of its insert.
fn apply(rows: &str, table: &mut BTreeMap<String, (String, String)>) {
    let rows =
        Vec::from_iter(rows.split(" | ").flat_map(|rows| rows.split(" / ")).filter(|row| !row.is_empty()));
    for (index, row) in rows.iter().enumerate() {
        let [kind, key, number] = row.split(' ').collect::<Vec<_>>()[..] else { panic!("{row}") };
        match kind {
            "-U" => assert!(rows[index + 1].starts_with(&format!("+U {key} ")), "{rows:?}"),
            "-D" => _ = table.remove(key),
            _ => {
                table.entry(key.to_owned()).or_insert((number.to_owned(), String::new())).1 =
                    number.to_owned()
            }
        }
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(200))]

    /// Each key has a channel of its own, whose batches end anywhere.
    #[test]
    fn no_update_is_split_by_other_channels_or_restarts(
        deletes in proptest::collection::vec(proptest::collection::vec(any::<bool>(), 8), 3),
        turns in proptest::collection::vec((0..3_usize, 1..4_usize, any::<bool>()), 0..40),
    ) {
        let mut expected = BTreeMap::new();
        let mut channels = Vec::new();
        for (key, deletes) in deletes.iter().enumerate() {
            let mut rows = Vec::new();
            for (n, is_delete) in deletes.iter().enumerate() {
                let change = match expected.contains_key(&key.to_string()) {
                    false => format!("+I {key} {n}"),
                    true if *is_delete => format!("-D {key} 0"),
                    true => format!("-U {key} 0 | +U {key} {n}"),
                };
                apply(&change, &mut expected);
                rows.extend(change.split(" | ").map(str::to_owned));
            }
            channels.push(rows);
        }
        let mut table = BTreeMap::new();
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let mut sink = TestSink::new(TargetKind::Table);
            let last_turns = (0..3).map(|channel| (channel, 99, false));
            for (channel, count, restarts) in turns.into_iter().chain(last_turns) {
                let count = count.min(channels[channel].len());
                if count > 0 {
                    let rows = Vec::from_iter(channels[channel].drain(..count)).join(" | ");
                    apply(&sink.write(&rows).await, &mut table);
                }
                if restarts {
                    sink = sink.restarted().await;
                }
            }
            apply(&sink.lull(Lull::NothingInFlight).await, &mut table);
        });
        prop_assert_eq!(table, expected);
    }
}
