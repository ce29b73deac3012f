//! Counts the work of simulated hosts: allocations, bytes on the network, and CPU time. All hosts share one
//! thread, and turmoil gives each turn a tracing span, so what the thread does within it is that host's.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::{Debug, Write};
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::scenario::{COORDINATORS, USER, host_at};
use crate::world::{Host, world};

/// What a host has done.
#[derive(Clone, Copy, Default)]
pub struct Work {
    pub allocations: u64,
    pub cpu: Duration,
}

/// Everything since the last [`take`].
#[derive(Default)]
pub struct Reading {
    /// By coordinator.
    pub work: BTreeMap<Host, Work>,
    /// The most CPU time that a coordinator took for one tick.
    pub longest_turn: Duration,
    pub bytes_to_workers: u64,
    pub bytes_from_workers: u64,
    pub bytes_between_coordinators: u64,
    /// Orders that stand-in workers took, without the answers to heartbeats.
    pub orders: u64,
    /// Connections to the data addresses of stand-in workers.
    pub probes: u64,
    /// Orders to publish, by the port of the stand-in worker.
    pub publications: BTreeMap<u16, u64>,
}

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    /// Wraps around, because a block may be freed by another thread.
    static HEAP_BYTES: Cell<usize> = const { Cell::new(0) };
    static TURN_BEGAN: Cell<Work> = Cell::default();
    static READING: RefCell<Reading> = RefCell::default();
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call goes to `System` unchanged, and counting does not allocate.
#[allow(unsafe_code, reason = "an allocator is an unsafe trait")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        HEAP_BYTES.with(|bytes| bytes.set(bytes.get().wrapping_add(layout.size())));
        // SAFETY: the caller's layout.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        HEAP_BYTES.with(|bytes| bytes.set(bytes.get().wrapping_sub(layout.size())));
        // SAFETY: the block came from `System` with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

fn work_so_far() -> Work {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("a thread may ask for its own usage");
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Work { allocations: ALLOCATIONS.get(), cpu: Duration::from_micros(micros as u64) }
}

/// Adds to the present reading.
pub fn count(add: impl FnOnce(&mut Reading)) {
    READING.with_borrow_mut(add);
}

/// Ends the present reading, and begins the next.
pub fn take() -> Reading {
    READING.take()
}

/// A host has written to a socket.
pub fn sent(from: Host, to: Host, bytes: usize) {
    count(|reading| match (COORDINATORS.contains(&from), COORDINATORS.contains(&to)) {
        (true, true) => reading.bytes_between_coordinators += bytes as u64,
        (true, false) if to != USER => reading.bytes_to_workers += bytes as u64,
        (false, true) if from != USER => reading.bytes_from_workers += bytes as u64,
        _ => {}
    });
}

/// Runs a check of the simulation in the turn of a host, without counting it as work of that host.
pub fn uncounted<T>(check: impl FnOnce() -> T) -> T {
    let before = work_so_far();
    let result = check();
    let (after, began) = (work_so_far(), TURN_BEGAN.get());
    TURN_BEGAN.set(Work {
        allocations: began.allocations + (after.allocations - before.allocations),
        cpu: began.cpu + after.cpu.saturating_sub(before.cpu),
    });
    result
}

/// By how many bytes the heap shrinks.
pub fn freed_by(free: impl FnOnce()) -> isize {
    let before = HEAP_BYTES.get();
    free();
    before.wrapping_sub(HEAP_BYTES.get()) as isize
}

/// Counts the turns of coordinators. Of the log it keeps only warnings and errors.
pub struct Turns;

/// The spans of coordinators have their numbers as ids, and all others this one.
const OTHER_HOST: u64 = u64::MAX;

impl Subscriber for Turns {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        match metadata.is_span() {
            true => metadata.target().starts_with("turmoil") && metadata.name() == "node",
            false => metadata.target().starts_with("weir") && *metadata.level() <= Level::WARN,
        }
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            write!(text, " {field}={value:?}").expect("a string takes everything");
        });
        world(|world| world.log(format!("warning:{text}")));
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut host = USER;
        span.record(&mut |_: &Field, name: &dyn Debug| host = host_at(format!("{name:?}").trim_matches('"')));
        let number = (1..).zip(COORDINATORS).find(|(_, known)| *known == host);
        Id::from_u64(number.map_or(OTHER_HOST, |(number, _)| number))
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {
        TURN_BEGAN.set(work_so_far());
    }

    fn exit(&self, span: &Id) {
        let Some(host) = COORDINATORS.get(span.into_u64() as usize - 1).copied() else { return };
        let (began, now) = (TURN_BEGAN.get(), work_so_far());
        let cpu = now.cpu.saturating_sub(began.cpu);
        count(|reading| {
            let work = reading.work.entry(host).or_default();
            work.allocations += now.allocations - began.allocations;
            work.cpu += cpu;
            reading.longest_turn = reading.longest_turn.max(cpu);
        });
    }
}
