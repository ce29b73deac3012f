//! Stages in real children.

use weir_connector_api::stage::{KeyState, LogChange, Step, StepResult, Work};

use super::*;

/// Emits its process id, and does what its first row says.
const SOURCE: &str = "
import pyarrow as pa
from weir._stage import LogChange, StepResult
class create:
    def __init__(self, payload, context):
        self.payload, self.schema = payload, context.schemas[0]
    def process(self, input_index, rows, step):
        if rows.num_rows == 2:
            raise ValueError('two rows')
        if rows.num_rows == 3:
            os._exit(7)
        changed = {b'a': (step.states[b'a'] + self.payload, step.watermark_ms, None), b'b': None}
        outputs = [pa.record_batch([[os.getpid()]], schema=self.schema)]
        written = LogChange(b'a', 9, True, step.read_log(b'a', 7) + step.read_log(b'b', 7))
        return StepResult(outputs, changed, step.shared + b'!', [written], [0], 4)
    def close(self):
        (MARKS / 'closed').touch()
";

async fn open(fixture: &Fixture, job: u128, version: Option<&str>) -> Result<Box<dyn Stage>> {
    let mut settings = fixture.settings.clone();
    settings.remove("name");
    let added = [("factory", "mine.create"), ("payload", "eHk=")].into_iter();
    let added = added.chain(version.map(|version| ("python_version", version)));
    settings.extend(added.map(|(name, text)| (name.to_owned(), text.into())));
    let provider = fixture.provider.of_job(JobId(job)).expect("jobs share no child");
    let mut stage = provider.open_stage(StageContext {
        uid: "stage".into(),
        settings: provider.complete(&settings, &BTreeMap::new())?.settings,
        subtask: SubtaskIndex(0),
        parallelism: 1,
        schemas: vec![numbers(0).schema()],
        clock: Arc::new(SystemClock::default()),
    })?;
    stage.open().await.map(|()| stage)
}

async fn step(stage: &mut dyn Stage, row_count: i64) -> Result<StepResult> {
    let step = Step {
        work: Work::Rows(0, numbers(row_count)),
        watermark_ms: i64::MIN,
        processing_time_ms: 0,
        states: vec![(b"a".to_vec(), b"w".to_vec())],
        logs: [(b"a".to_vec(), Arc::new([(7, b"log".to_vec()), (8, b"unread".to_vec())].into()))].into(),
        shared: Some(b"s".to_vec()),
    };
    stage.step(step).await
}

#[tokio::test]
async fn stages_of_one_job_share_a_child_and_get_their_state() {
    let fixture = Fixture::new(SOURCE);
    let (mut stages, mut outputs) = (Vec::new(), Vec::new());
    for job in [1, 1, 2] {
        let mut stage = open(&fixture, job, None).await.expect("it opens");
        let result = step(&mut *stage, 1).await.expect("it answers");
        let state =
            KeyState { state: b"wxy".to_vec(), event_due_ms: Some(i64::MIN), processing_due_ms: None };
        assert_eq!(result.changed, [(b"a".to_vec(), Some(state)), (b"b".to_vec(), None)]);
        assert_eq!(result.shared.as_deref(), Some(&b"s!"[..]));
        let written = LogChange { key: b"a".to_vec(), number: 9, is_appended: true, bytes: b"log".to_vec() };
        assert_eq!(result.log_changes, [written]);
        assert_eq!((result.read_lengths, result.late_rows, result.rows_left), (vec![3, 0], vec![0], 4));
        outputs.push(result.outputs);
        stages.push(stage);
    }
    assert!(outputs[0] == outputs[1] && outputs[0] != outputs[2], "{outputs:?}");
    stages[0].close().await.expect("it closes");
    assert!(fixture.directory.path().join("closed").exists());
}

#[tokio::test]
async fn failures_of_a_stage_say_why_and_a_crashed_child_is_replaced() {
    let fixture = Fixture::new(SOURCE);
    let mut stage = open(&fixture, 1, None).await.expect("it opens");
    let refused = open(&fixture, 1, Some("2.7")).await.err().expect("it is another version");
    assert!(refused.message.contains("submitted with Python 2.7"), "{refused}");
    let raised = step(&mut *stage, 2).await.expect_err("it raises").message;
    assert!(raised.starts_with("ValueError: two rows\n") && raised.contains("\"mine.py\""), "{raised}");
    assert!(!raised.contains("_stages.py"), "{raised}");
    let crashed = step(&mut *stage, 3).await.expect_err("it crashes");
    assert!(crashed.message.contains("exited with status 7"), "{crashed}");
    let mut again = open(&fixture, 1, None).await.expect("it opens");
    step(&mut *again, 1).await.expect("a new child answers");
}
