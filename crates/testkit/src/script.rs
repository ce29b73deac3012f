//! Runs an operator with a short script and returns a transcript of what it did, for snapshot tests of
//! operators.
//!
//! One command per line; blank lines and lines that begin with `#` are skipped. Times are seconds as in
//! [`crate::rows`].
//! ```text
//! rows a 10 1 | b 12 2     rows of input 0 as one batch; `rows@1` for input 1, `rows#3` for rows of split 3
//! wm 20                    the watermark reaches 20 s; `wm max` is the last one
//! idle                     all inputs are idle
//! active                   an input is active again
//! split add 0              a split is added; also `split finish 0`, `split wait 5` (seconds without rows)
//! clock 5                  5 s pass; the operator is woken whenever it wants to be
//! end                      the inputs have ended
//! ```
//! The transcript repeats each command after `> ` and lists the operator's output below, indented.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::SchemaRef;
use weir_core::key_group::KEY_GROUP_COUNT_DEFAULT;
use weir_core::{Batch, Clock, EventTime, KeyGroupRange, OperatorUid, SplitIndex, SubtaskIndex};
use weir_operator_api::{Gauges, Operator, OperatorContext, Progress, Result, SplitEvent};
use weir_state::{FrozenTable, StateStores, StateTable};

use crate::clock::FakeClock;
use crate::recorder::Recorder;
use crate::rows::{micros, read_rows};

/// After this many calls of `resume` in a row the runner panics: the operator never finishes.
const RESUMES_MAX: usize = 100_000;

/// The context of the only subtask of an operator named `op`, with its clock.
pub fn context(inputs: Vec<SchemaRef>, output: SchemaRef) -> (OperatorContext, Arc<FakeClock>) {
    let clock = Arc::new(FakeClock::default());
    let context = OperatorContext {
        uid: OperatorUid::from("op"),
        subtask: SubtaskIndex(0),
        parallelism: 1,
        key_group_count: KEY_GROUP_COUNT_DEFAULT,
        key_groups: KeyGroupRange::of_subtask(0, 1, KEY_GROUP_COUNT_DEFAULT),
        inputs,
        output,
        may_emit_late: false,
        batch_rows: 8192,
        clock: Arc::clone(&clock) as Arc<dyn Clock>,
        stores: StateStores::tiny(),
        gauges: Gauges::default(),
        lookups: Default::default(),
        callees: Default::default(),
        processes: Default::default(),
        functions: None,
    };
    (context, clock)
}

/// One call to an operator, or one step of its clock.
#[derive(Clone, Debug)]
pub enum Event {
    /// Rows of one input.
    Rows(usize, Batch),
    /// The watermark of all inputs.
    Watermark(EventTime),
    /// All inputs are idle, or one is active again.
    Idle(bool),
    /// An event of a split.
    Split(SplitEvent),
    /// A split has no more rows in this round of a rebuild.
    AtBound(SplitIndex),
    /// Time passes.
    Clock(Duration),
    /// All inputs have ended.
    End,
}

/// Reads a script as events.
pub fn events(script: &str, inputs: &[SchemaRef]) -> Vec<Event> {
    lines(script).map(|line| event(line, inputs)).collect()
}

fn lines(script: &str) -> impl Iterator<Item = &str> {
    script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn event(line: &str, inputs: &[SchemaRef]) -> Event {
    let (verb, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    match (verb, rest.trim()) {
        ("wm", time) => Event::Watermark(EventTime(micros(time))),
        ("idle", _) => Event::Idle(true),
        ("active", _) => Event::Idle(false),
        ("end", _) => Event::End,
        ("clock", time) => Event::Clock(Duration::from_micros(micros(time) as u64)),
        ("split", event) => split_event(event),
        (verb, rows) if verb.starts_with("rows") => rows_event(&verb["rows".len()..], rows, inputs),
        _ => panic!("unknown command '{line}'"),
    }
}

fn rows_event(suffix: &str, rows: &str, inputs: &[SchemaRef]) -> Event {
    let number = |text: &str| {
        text.parse().unwrap_or_else(|_| panic!("'rows{suffix}': expected rows, rows@1 or rows#1"))
    };
    let (input, split) = match (suffix.strip_prefix('@'), suffix.strip_prefix('#')) {
        (Some(input), _) => (number(input) as usize, None),
        (_, Some(split)) => (0, Some(SplitIndex(number(split)))),
        _ => (0, None),
    };
    Event::Rows(input, Batch { split, ..Batch::new(read_rows(&inputs[input], rows), 0) })
}

/// An operator with its inputs, its clock and a recorder.
pub struct Runner {
    operator: Box<dyn Operator>,
    inputs: Vec<SchemaRef>,
    clock: Arc<FakeClock>,
    /// The operator is not resumed: its task is cancelled after the next call.
    pub(crate) is_cancelled: bool,
    /// The recorded output of the operator.
    pub recorder: Recorder,
}

impl Runner {
    /// Wraps an operator that was created with `context`. Its main rows must have the context's output
    /// schema.
    pub fn new(operator: Box<dyn Operator>, context: &OperatorContext, clock: Arc<FakeClock>) -> Self {
        let recorder = Recorder::expecting(Arc::clone(&context.output));
        Runner { operator, inputs: context.inputs.clone(), clock, is_cancelled: false, recorder }
    }

    /// Runs a script and returns its transcript.
    pub fn run(&mut self, script: &str) -> String {
        let mut transcript = String::new();
        for line in lines(script) {
            self.apply(&event(line, &self.inputs));
            transcript.push_str(&format!("> {line}\n{}", self.recorder.transcript()));
        }
        transcript
    }

    /// Passes rows of one input to the operator.
    pub fn batch(&mut self, input: usize, batch: Batch) {
        let progress = self.operator.process(input, batch, &mut self.recorder).expect("process succeeds");
        self.finish(progress);
    }

    /// Passes a watermark to the operator.
    pub fn watermark(&mut self, watermark: EventTime) {
        let progress =
            self.operator.on_watermark(watermark, &mut self.recorder).expect("on_watermark succeeds");
        self.finish(progress);
    }

    /// Passes an event of a split to the operator.
    pub fn split(&mut self, event: SplitEvent) {
        let progress = self.operator.pass_split(event, &mut self.recorder).expect("on_split succeeds");
        self.finish(progress);
    }

    /// Tells the watermark of each input, if the operator asks for them.
    pub fn input_watermarks(&mut self, watermarks: &[EventTime]) {
        if let Some(operator) = self.operator.as_input_watermarks() {
            operator.on_input_watermarks(watermarks);
        }
    }

    /// Calls `on_idle`: the inputs are idle, or active again.
    pub fn idle(&mut self, is_idle: bool) {
        self.operator.on_idle(is_idle, &mut self.recorder).expect("on_idle succeeds");
    }

    /// Lets time pass, and wakes the operator as a task does.
    pub fn pass_time(&mut self, duration: Duration) {
        let end = self.clock.monotonic() + duration;
        while let Some(wake_at) = self.operator.wake_at().filter(|wake_at| *wake_at <= end) {
            self.clock.advance(wake_at.saturating_sub(self.clock.monotonic()));
            let progress = self.operator.on_wake(&mut self.recorder).expect("on_wake succeeds");
            self.finish(progress);
            let next = self.operator.wake_at();
            assert!(next.is_none_or(|next| next > wake_at), "the operator wants to be woken for ever");
        }
        self.clock.advance(end - self.clock.monotonic());
    }

    /// Calls `on_end`: all inputs have ended.
    pub fn end(&mut self) {
        let progress = self.operator.on_end(&mut self.recorder).expect("on_end succeeds");
        self.finish(progress);
    }

    /// Lets the operator emit its buffered rows, as a barrier does, and returns its state.
    pub fn snapshot(&mut self) -> Vec<StateTable> {
        self.frozen().into_iter().map(|table| table.resolve().expect("frozen state can be read")).collect()
    }

    /// As [`Runner::snapshot`], with rows that are not put together yet.
    pub fn frozen(&mut self) -> Vec<FrozenTable> {
        let progress = self.operator.on_barrier(&mut self.recorder).expect("on_barrier succeeds");
        self.finish(progress);
        self.operator.freeze().expect("freeze succeeds")
    }

    /// Restores the operator from the state of a checkpoint.
    pub fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.operator.restore(tables, watermark)
    }

    /// The operator itself, for calls that have no command.
    pub fn operator(&mut self) -> &mut dyn Operator {
        self.operator.as_mut()
    }

    fn finish(&mut self, mut progress: Progress) {
        for _ in 0..RESUMES_MAX {
            if progress == Progress::Done || self.is_cancelled {
                return;
            }
            self.recorder.more();
            progress = self.operator.resume(&mut self.recorder).expect("resume succeeds");
        }
        panic!("the operator asked to be resumed {RESUMES_MAX} times");
    }

    /// Applies one event.
    pub fn apply(&mut self, event: &Event) {
        match event {
            Event::Rows(input, batch) => {
                self.batch(*input, Batch { origin_us: self.clock.wall_unix_us(), ..batch.clone() });
            }
            Event::Watermark(time) => self.watermark(*time),
            Event::Idle(is_idle) => self.idle(*is_idle),
            Event::Split(event) => self.split(*event),
            Event::AtBound(split) => {
                let tracker = self.operator.as_split_tracker().expect("the operator tracks splits");
                tracker.on_at_bound(*split, &mut self.recorder);
            }
            Event::Clock(duration) => self.pass_time(*duration),
            Event::End => self.end(),
        }
    }
}

fn split_event(text: &str) -> Event {
    let split = |text: &str| {
        SplitIndex(text.parse().unwrap_or_else(|_| panic!("'{text}' is not the number of a split")))
    };
    Event::Split(match text.split_once(' ') {
        Some(("add", index)) => SplitEvent::Added(split(index)),
        Some(("queue", index)) => SplitEvent::Queued(split(index)),
        Some(("finish", index)) => SplitEvent::Finished(split(index)),
        Some(("empty", index)) => SplitEvent::Empty(split(index)),
        Some(("bound", index)) => return Event::AtBound(split(index)),
        Some(("wait", time)) => SplitEvent::Waited { waited_us: micros(time) },
        Some(("none", time)) => SplitEvent::Unassigned { waited_us: micros(time) },
        _ => panic!("unknown split event '{text}'"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::schema;
    use weir_operator_api::Output;

    /// Emits one row per call, so that it has to be resumed.
    #[derive(Default)]
    struct OneByOne(Option<Batch>);

    impl Operator for OneByOne {
        fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
            self.0 = Some(batch);
            self.resume(out)
        }

        fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
            let Some(batch) = self.0.take() else { return Ok(Progress::Done) };
            out.emit(batch.with_records(batch.records.slice(0, 1)));
            if batch.num_rows() == 1 {
                return Ok(Progress::Done);
            }
            self.0 = Some(batch.with_records(batch.records.slice(1, batch.num_rows() - 1)));
            Ok(Progress::More)
        }
    }

    #[test]
    fn script_becomes_transcript() {
        let schema = schema("k STRING, t TIMESTAMP*");
        let (context, clock) = context(vec![schema.clone()], schema);
        let mut runner = Runner::new(Box::new(OneByOne::default()), &context, clock);
        let found = runner.run("rows a 1 | b 2\n\n# nothing\nsplit wait 5\nwm 3.5\nidle\nwm max\nend");
        let expected = "\
> rows a 1 | b 2
  main (k t*)
  main a 1
  (more)
  main b 2
> split wait 5
  Waited { waited_us: 5000000 }
> wm 3.5
  wm 3.5
> idle
  idle
> wm max
  wm max
> end
";
        assert_eq!(found, expected);
    }
}
