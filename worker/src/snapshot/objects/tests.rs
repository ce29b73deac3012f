//! Memory for state objects is bounded, and all objects are written, however many tasks write and however
//! slow the store is.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use proptest::prelude::*;
use tokio::runtime::Runtime;
use weir_core::Clock;
use weir_testkit::SystemClock;

use super::*;

const OBJECT: usize = 1 << 20;

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().expect("threads")
}

fn header() -> SectionHeader {
    SectionHeader { table: "t".to_owned(), rows: 1, first_key_group: 0, last_key_group: 0 }
}

fn append(objects: &mut StateObjects, bytes: usize, expected: usize) -> Result<SectionPosition, TaskError> {
    objects.append(header(), expected, |buffer| {
        buffer.resize(buffer.len() + bytes, 7);
        Ok(())
    })
}

/// One task: the sizes of its sections, and the number of objects after which its uploader stops.
#[derive(Clone, Debug)]
struct Plan {
    sections: Vec<usize>,
    gives_up_after: Option<usize>,
}

fn plan() -> impl Strategy<Value = Plan> {
    let size = prop_oneof![1usize..1000, 1usize..OBJECT / SECTIONS_MIN];
    let gives_up_after = prop_oneof![3 => Just(None), 1 => (0usize..3).prop_map(Some)];
    (prop::collection::vec(size, 0..40), gives_up_after)
        .prop_map(|(sections, gives_up_after)| Plan { sections, gives_up_after })
}

/// Bytes in full objects of all tasks, now and at most.
#[derive(Default)]
struct UploadingBytes {
    now: AtomicUsize,
    most: AtomicUsize,
}

/// Uploads slowly. Returns the number of sections of each object, until it stops.
async fn upload(
    mut full: mpsc::Receiver<FullObject>,
    plan: Plan,
    buffers: ObjectBuffers,
    uploading_bytes: Arc<UploadingBytes>,
) -> Vec<usize> {
    let mut seen = Vec::new();
    while let Some(object) = full.recv().await {
        if plan.gives_up_after == Some(seen.len()) {
            return seen;
        }
        assert!(object.len_bytes() <= OBJECT + 1000, "{}", object.len_bytes());
        let now = uploading_bytes.now.fetch_add(object.len_bytes(), SeqCst) + object.len_bytes();
        uploading_bytes.most.fetch_max(now, SeqCst);
        assert!(buffers.in_use() <= 3);
        SystemClock::default().sleep(Duration::from_micros(300)).await;
        let (bytes, sections) = object.finish("x");
        uploading_bytes.now.fetch_sub(bytes.len(), SeqCst);
        seen.push(sections.len());
    }
    seen
}

proptest! {
    #![proptest_config(weir_testkit::cases(48))]
    /// Carries c3 of the failure list: tasks that share few buffers all end, also when some uploaders stop,
    /// and all buffers return to the pool.
    #[test]
    fn c3_tasks_share_few_buffers_and_never_wait_for_each_other(
        plans in prop::collection::vec(plan(), 1..8),
    ) {
        let runtime = runtime();
        let buffers = ObjectBuffers::new(OBJECT, 3);
        let uploading_bytes = Arc::new(UploadingBytes::default());
        let tasks = plans.into_iter().map(|plan| {
            let (mut objects, full) = StateObjects::new(buffers.clone(), runtime.handle().clone());
            let sections = plan.sections.clone();
            let encoding = runtime.spawn_blocking(move || {
                let positions = sections.iter().map(|bytes| append(&mut objects, *bytes, *bytes));
                let positions = positions.collect::<Result<Vec<_>, _>>()?;
                objects.finish().map(|()| positions)
            });
            let uploading =
                runtime.spawn(upload(full, plan.clone(), buffers.clone(), uploading_bytes.clone()));
            (plan, encoding, uploading)
        });
        let tasks: Vec<_> = tasks.collect();
        for (plan, encoding, uploading) in tasks {
            let ends = async {
                let both = async { (encoding.await, uploading.await) };
                tokio::time::timeout(Duration::from_secs(60), both).await
            };
            let (positions, seen) = runtime.block_on(ends).expect("no task waits for ever");
            let (positions, seen) = (positions.expect("it ends"), seen.expect("it ends"));
            match positions {
                Ok(positions) => {
                    let has_all = seen.iter().sum::<usize>() == positions.len();
                    prop_assert!(has_all || plan.gives_up_after.is_some());
                    let is_uploaded = |position: &SectionPosition| {
                        seen.get(position.object).is_some_and(|count| position.section < *count)
                    };
                    prop_assert!(!has_all || positions.iter().all(is_uploaded));
                }
                Err(_) => prop_assert!(plan.gives_up_after.is_some()),
            }
        }
        prop_assert_eq!(buffers.in_use(), 0);
    }
}

/// Carries b10 of the failure list: a store that takes no objects holds up a bounded number of bytes.
#[test]
fn b10_blocked_store_holds_up_no_more_than_the_allowance() {
    let runtime = runtime();
    let buffers = ObjectBuffers::new(OBJECT, 3);
    let written = Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..4)
        .map(|_| {
            let (mut objects, full) = StateObjects::new(buffers.clone(), runtime.handle().clone());
            let written = written.clone();
            let encoding = runtime.spawn_blocking(move || {
                while append(&mut objects, OBJECT / 16, OBJECT / 16).is_ok() {
                    written.fetch_add(OBJECT / 16, SeqCst);
                }
            });
            (full, encoding)
        })
        .collect();
    // Until the writers are blocked.
    let still = async {
        let mut before = usize::MAX;
        while before != written.load(SeqCst) || buffers.in_use() < 3 {
            before = written.load(SeqCst);
            SystemClock::default().sleep(Duration::from_millis(50)).await;
        }
    };
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), still).await }).expect("it waits");
    assert!(written.load(SeqCst) <= 3 * OBJECT + 4 * SMALL_BYTES, "{} bytes", written.load(SeqCst));
    for (full, encoding) in tasks {
        drop(full);
        runtime
            .block_on(async { tokio::time::timeout(Duration::from_secs(60), encoding).await })
            .expect("it notices")
            .expect("it ends");
    }
    assert_eq!(buffers.in_use(), 0);
}

#[test]
fn little_state_waits_for_no_buffer() {
    let runtime = runtime();
    let buffers = ObjectBuffers::new(OBJECT, 2);
    let (full, _queue) = mpsc::channel::<()>(1);
    let permits: Vec<_> =
        (0..2).map(|_| buffers.acquire(runtime.handle(), &full).expect("it is free")).collect();
    let (mut objects, mut queue) = StateObjects::new(buffers.clone(), runtime.handle().clone());
    append(&mut objects, 1000, 1000).expect("the uploader runs");
    objects.finish().expect("the uploader runs");
    assert_eq!(queue.blocking_recv().expect("one object").finish("x").1.len(), 1);
    drop(permits);
}

#[test]
fn failed_section_is_removed_again() {
    let runtime = runtime();
    let (mut objects, mut queue) = StateObjects::new(ObjectBuffers::new(OBJECT, 2), runtime.handle().clone());
    let failing = objects.append(header(), 10, |buffer| {
        buffer.extend_from_slice(b"half");
        Err(TaskError::internal("internal", "it breaks"))
    });
    assert!(failing.is_err());
    assert_eq!(append(&mut objects, 3, 3).expect("it goes on"), SectionPosition { object: 0, section: 0 });
    objects.finish().expect("the uploader runs");
    let (bytes, _) = queue.blocking_recv().expect("one object").finish("x");
    let sections = weir_checkpoint::state_object::read_object(&bytes, "x").expect("it is whole");
    assert_eq!(sections.into_iter().map(|section| section.1).collect::<Vec<_>>(), [&[7, 7, 7][..]]);
}
