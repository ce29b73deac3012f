//! What one leader holds: three real coordinators, many workers and many jobs, one of them wide. The tests
//! compare counted work at two sizes, and print the tables of `docs/internals/scale.md`.
//!
//! Turmoil's cost per tick is cubic in its hosts. So all workers share one host, except the one that is lost.

mod idle;
mod stand_in;
mod user;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::runtime::Handle;

pub use self::idle::IdleSource;
use crate::campaign::on_all_cores;
use crate::machine::Kernel;
use crate::meter::{self, Reading, Turns};
use crate::scenario::{COORDINATORS, PORT, USER, WORKERS, address};
use crate::world::{self, Host, world};
use crate::{cluster, events, external};

const MEMBERS: [Host; 3] = [COORDINATORS[0], COORDINATORS[1], COORDINATORS[2]];
/// The host of all workers but one.
const FLEET: Host = WORKERS[0];
/// The host of the worker that is lost.
const VICTIM: Host = WORKERS[1];
/// A run that takes longer hangs.
const LENGTH_MAX: Duration = Duration::from_secs(60);

/// The size and kind of a run.
#[derive(Clone, Copy, Debug)]
struct Shape {
    workers: u32,
    /// Including the wide one.
    jobs: u32,
    /// Of the wide job.
    parallelism: u32,
    has_real_workers: bool,
    /// Whether the wide job has a file sink, whose subtasks all save state.
    writes_files: bool,
}

impl Shape {
    /// The parallelism of the other jobs.
    const NARROW: u32 = 2;
    const FULL: Shape =
        Shape { workers: 100, jobs: 1000, parallelism: 512, has_real_workers: false, writes_files: false };

    fn quarter(self) -> Shape {
        Shape { workers: self.workers / 4, jobs: self.jobs / 4, parallelism: self.parallelism / 4, ..self }
    }

    /// Slots of a worker: just enough to do without one worker.
    fn slots(self) -> u32 {
        ((self.jobs - 1) * Shape::NARROW + self.parallelism).div_ceil(self.workers - 1)
    }
}

struct Phase {
    name: &'static str,
    length: Duration,
    reading: Reading,
}

impl Phase {
    /// What is counted, and must grow no faster than the cluster. Allocations are those of the leader.
    fn counts(&self) -> [(&'static str, u64); 6] {
        let reading = &self.reading;
        [
            ("Allocations", reading.work.values().map(|work| work.allocations).max().unwrap_or(0)),
            ("Orders", reading.orders),
            ("Probes", reading.probes),
            ("Bytes from workers", reading.bytes_from_workers),
            ("Bytes to workers", reading.bytes_to_workers),
            ("Bytes between coordinators", reading.bytes_between_coordinators),
        ]
    }
}

fn play(shape: Shape) -> Vec<Phase> {
    events::record();
    let thread = std::thread::Builder::new().stack_size(cluster::STACK_BYTES).spawn(move || {
        weir_blocking::inline_here();
        world::seed(0);
        let scratch = cluster::scratch();
        tracing::subscriber::with_default(Turns, || play_here(shape, scratch.path()))
    });
    let (phases, heap_bytes) =
        thread.expect("a thread").join().unwrap_or_else(|_| panic!("{shape:?} failed"));
    eprintln!("\n{shape:?}\n{}Heap of the leader: {:.1} MB", table(&phases), heap_bytes as f64 / 1e6);
    phases
}

/// Returns the phases, and the bytes that the leader held when it was killed.
fn play_here(shape: Shape, directory: &Path) -> (Vec<Phase>, isize) {
    let mut sim = cluster::builder().simulation_duration(LENGTH_MAX).tcp_capacity(1 << 16).build();
    for host in MEMBERS.into_iter().chain([FLEET, VICTIM]) {
        world(|world| world.up.insert(host));
        sim.host(host, move || machine(host, shape, directory.join(host)));
    }
    let phases = Rc::new(RefCell::new(Vec::new()));
    let (played, output) = (Rc::clone(&phases), directory.join("parts"));
    sim.client(USER, async move {
        let _kernel = Kernel;
        world(|world| (world.up.insert(USER), world.runtimes.insert(USER, Handle::current().id())));
        played.replace(user::run(shape, &output).await);
        Ok(())
    });
    let mut heap_bytes = 0;
    while !sim.step().expect("no host fails or hangs") {
        world(|world| world.now = sim.elapsed());
        external::serve();
        for (host, _) in world(|world| std::mem::take(&mut world.dying)) {
            world(|world| (world.up.remove(host), world.paused.remove(host)));
            let freed = meter::freed_by(|| sim.bounce(host));
            heap_bytes = if MEMBERS.contains(&host) { freed } else { heap_bytes };
        }
    }
    world(|world| world.up.clear());
    drop((sim, Kernel));
    if let Some(violation) = world(std::mem::take).violation {
        panic!("{violation}");
    }
    (phases.take(), heap_bytes)
}

/// A host that has been killed stays down.
async fn machine(host: Host, shape: Shape, directory: PathBuf) -> turmoil::Result {
    let _kernel = Kernel;
    if !world(|world| world.up.contains(host)) {
        return std::future::pending().await;
    }
    world(|world| world.runtimes.insert(host, Handle::current().id()));
    if MEMBERS.contains(&host) {
        return Box::pin(cluster::coordinator(host, &MEMBERS, directory)).await;
    }
    while !world(|world| world.wanted.contains(host)) {
        tokio::time::sleep(cluster::TICK).await;
    }
    let ports = if host == VICTIM { PORT..PORT + 1 } else { PORT + 1..PORT + shape.workers as u16 };
    let worker = |port: u16| {
        let directory = directory.join(port.to_string());
        Box::pin(async move {
            match shape.has_real_workers {
                true => cluster::worker((host, port), &MEMBERS, shape.slots(), directory).await,
                false => stand_in::run(host, port, MEMBERS.map(address).to_vec(), shape.slots()).await,
            }
        })
    };
    try_join_all(ports.map(worker)).await.map(drop)
}

fn table(phases: &[Phase]) -> String {
    let names = phases[0].counts().map(|(name, _)| name).join(" | ");
    let mut table = format!("| Phase | Seconds | {names} | CPU seconds | Longest turn |\n");
    for phase in phases {
        let Phase { name, length, reading } = phase;
        let counts = phase.counts().map(|(_, count)| count.to_string()).join(" | ");
        let cpu = reading.work.values().map(|work| work.cpu).max().unwrap_or_default();
        let [length, cpu, turn] = [*length, cpu, reading.longest_turn].map(|time| time.as_secs_f64());
        table += &format!("| {name} | {length:.1} | {counts} | {cpu:.1} | {turn:.2} |\n");
    }
    table
}

/// Linear growth is a factor of 4, and quadratic growth one of 16.
const GROWTH_MAX: u64 = 6;

#[test]
fn work_of_the_leader_grows_no_faster_than_the_cluster() {
    let quick = Shape { workers: 16, jobs: 80, parallelism: 64, ..Shape::FULL };
    let large = weir_testkit::quick_or_long(quick, Shape::FULL);
    let runs = on_all_cores(&[large, large.quarter()], |shape| play(*shape));
    let mut faults = Vec::new();
    for (large, small) in runs[0].iter().zip(&runs[1]) {
        for ((what, after), (_, before)) in large.counts().into_iter().zip(small.counts()) {
            if after > before * GROWTH_MAX {
                faults.push(format!("{}: {what} grow from {before} to {after}", large.name));
            }
        }
        let publications = &large.reading.publications;
        let (most, all) =
            (publications.values().copied().max().unwrap_or(0), publications.values().sum::<u64>());
        if most > all / 4 {
            faults.push(format!("{}: one worker gets {most} of {all} publications", large.name));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn real_workers_cost_the_leader_little_more_than_stand_ins() {
    let shape = Shape { workers: 4, jobs: 8, parallelism: 8, ..Shape::FULL };
    let shape = weir_testkit::quick_or_long(shape, Shape::FULL.quarter().quarter());
    let runs = on_all_cores(&[shape, Shape { has_real_workers: true, ..shape }], |shape| play(*shape));
    for (stand_in, real) in runs[0].iter().zip(&runs[1]) {
        // Only stand-ins count orders and probes.
        for ((what, ours), (_, theirs)) in
            stand_in.counts().into_iter().zip(real.counts()).filter(|(_, real)| real.1 > 0)
        {
            assert!(theirs < 2 * ours, "{}: {what} are {ours}, and {theirs} with real workers", real.name);
        }
    }
}

/// The stand-ins check the triggers.
#[test]
#[ignore = "make test-long"]
fn barriers_of_a_job_with_too_many_channels_do_not_overtake() {
    play(Shape { workers: 4, jobs: 1, parallelism: 257, ..Shape::FULL });
}

#[test]
fn restore_of_a_file_sink_grows_no_faster_than_its_parallelism() {
    let parallelism = weir_testkit::quick_or_long(64, 512);
    let large = Shape { workers: 4, jobs: 1, parallelism, writes_files: true, ..Shape::FULL };
    let runs = on_all_cores(&[large, Shape { parallelism: parallelism / 4, ..large }], |shape| play(*shape));
    let [after, before] =
        [0, 1].map(|run| runs[run].iter().map(|of| of.reading.bytes_to_workers).sum::<u64>());
    assert!(after <= before * GROWTH_MAX, "the bytes to workers grow from {before} to {after}");
}
