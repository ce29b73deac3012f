//! Plays one run: coordinators, workers and the user as hosts of one simulation, all on one thread. It ends
//! when the user is done, or an invariant is broken.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use turmoil::Sim;
use weir_connector_api::Registry;
use weir_coordinator::{Coordinator, CoordinatorConfig, Replication};
use weir_core::fail_point::{self, FailPointAction};
use weir_core::planted;
use weir_worker::{Simulated, WorkerConfig};

use crate::broker::TopicSink;
use crate::disk::Disks;
use crate::faults::Faults;
use crate::file_sink::{FileSink, Loader};
use crate::hook::HookSink;
use crate::invariants::{Invariant, Violation};
use crate::machine::{HostClock, Kernel, SimulatedNetwork, awake};
use crate::scale::IdleSource;
use crate::scenario::{COORDINATORS, Kind, PORT, Run, Scenario, USER, address};
use crate::source::TopicSource;
use crate::table::Table;
use crate::upgrades::BrittleSink;
use crate::user::User;
use crate::world::{Host, World, below, world};
use crate::{events, external, store};

/// Each host runs for so long before the next has its turn. Messages arrive at the beginning of a turn.
pub const TICK: Duration = Duration::from_millis(10);
/// So long after the last fault the job has ended, and the cluster is whole.
const LIVENESS: Duration = Duration::from_secs(45);
/// Stack of the thread that runs everything: as much as tasks have in a worker.
pub const STACK_BYTES: usize = 64 << 20;

/// What has happened in a run.
pub struct Outcome {
    /// The event log.
    pub events: Vec<String>,
    /// Faults, orders and checks, by kind.
    pub counts: BTreeMap<String, u64>,
    /// Simulated time.
    pub length: Duration,
    pub violation: Option<Violation>,
}

impl Outcome {
    /// The hash of the event log.
    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.events.hash(&mut hasher);
        hasher.finish()
    }
}

/// Plays a run.
pub fn play(run: Run) -> Outcome {
    events::record();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        planted::plant_here(run.bug);
        weir_blocking::inline_here();
        let scratch = scratch();
        play_here(&Scenario::draw(run), scratch.path());
        let World { events, counts, now, violation, .. } = world(std::mem::take);
        let directory = scratch.path().display().to_string();
        let events = events.iter().map(|event| event.replace(&directory, "")).collect();
        Outcome { events, counts, length: now, violation }
    });
    thread.expect("a thread").join().unwrap_or_else(|_| panic!("the simulation itself panicked: {run}"))
}

/// The directory of a run. A disk needs longer to sync a file than a simulated second takes.
pub fn scratch() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("make a directory for the run")
}

/// A simulation without hosts.
pub fn builder() -> turmoil::Builder {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(below(u64::MAX))
        .tick_duration(TICK)
        .simulation_duration(Duration::MAX)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::ZERO)
        .tcp_capacity(4096);
    builder
}

fn play_here(scenario: &Scenario, directory: &Path) {
    let mut sim = builder().build();
    world(|world| world.log(format!("{scenario:?}")));
    world(|world| world.disks = Disks::new(directory, scenario.hosts()));
    weir_durable::watch_syncs_here(|path| world(|world| world.disks.synced(path)));
    if let Some(publishers_to_kill) = scenario.loader {
        let loader = Loader { directory: directory.join("job"), publishers_to_kill };
        world(|world| world.file_sinks.loader = Some(loader));
    }
    for host in scenario.hosts() {
        sim.host(host, move || machine(host, scenario.clone(), directory.join(host)));
    }
    let user = User::new(scenario.clone(), directory.join("job"));
    sim.client(USER, async move {
        let _kernel = Kernel;
        world(|world| (world.up.insert(USER), world.runtimes.insert(USER, Handle::current().id())));
        if let Err(Violation { invariant, details }) = user.run().await {
            world(|world| world.violate(invariant, details));
        }
        Ok(())
    });
    let (watched, counts) = (scenario.clone(), RefCell::default());
    fail_point::watch(Some(Rc::new(move |place| {
        world(|world| reached(world, &watched, place, &mut counts.borrow_mut()))
    })));
    // Turmoil passes on the panic of any task that the product does not catch.
    if catch_unwind(AssertUnwindSafe(|| run(&mut sim, Faults::new(scenario)))).is_err() {
        world(|world| world.violate(Invariant::NoProcessFails, "a task panicked".to_owned()));
    }
    world(|world| world.up.clear());
    drop((sim, Kernel));
}

fn run(sim: &mut Sim<'_>, mut faults: Faults) {
    while world(|world| world.violation.is_none()) && !sim.step().expect("no host returns an error") {
        world(|world| {
            world.now = sim.elapsed();
            if world.now > world.calm_at + LIVENESS {
                let details = format!("{LIVENESS:?} after the last fault: waits until {}", world.awaited);
                world.violate(Invariant::Liveness, details);
            }
        });
        external::serve();
        faults.tick(sim);
    }
}

/// Decides what becomes of a process that has reached a fail point.
fn reached(
    world: &mut World,
    scenario: &Scenario,
    place: &'static str,
    counts: &mut BTreeMap<&'static str, u32>,
) -> FailPointAction {
    if world.begun_at.is_none() {
        return FailPointAction::Continue;
    }
    let nth = *counts.entry(place).and_modify(|count| *count += 1).or_insert(1);
    world.log(format!("reached {place} {nth}"));
    let Some(failure) = scenario.failures.iter().find(|failure| (failure.place, failure.nth) == (place, nth))
    else {
        return FailPointAction::Continue;
    };
    if failure.panics {
        world.count("fault: MasterPanic", place);
        world.disturb(Duration::ZERO);
        return FailPointAction::Panic;
    }
    world.count("fault: CrashAtDurableStep", place);
    let dying = if scenario.kind == Kind::PowerCuts { scenario.hosts() } else { vec![world.host()] };
    dying.into_iter().for_each(|host| world.kill(host, failure.down));
    FailPointAction::Kill
}

/// A host from one start or kill of its process to the next.
async fn machine(host: Host, scenario: Scenario, data_dir: PathBuf) -> turmoil::Result {
    let _kernel = Kernel;
    if world(|world| world.up.contains(host)) {
        world(|world| world.runtimes.insert(host, Handle::current().id()));
        tokio::spawn(watch_threads());
        awake(host).await;
        let ended = match COORDINATORS.contains(&host) {
            true => Box::pin(coordinator(host, scenario.coordinators, data_dir)).await,
            false => Box::pin(worker((host, PORT), scenario.coordinators, scenario.slots, data_dir)).await,
        };
        world(|world| {
            if !world.removed.contains(host) {
                world.violate(Invariant::NoProcessFails, format!("{host} has ended: {ended:?}"));
            }
            world.wanted.remove(host);
            world.kill(host, Duration::ZERO);
        });
    }
    std::future::pending().await
}

/// Checks that this process uses no threads, whose order no seed decides. An idle one stays for ten seconds.
async fn watch_threads() {
    while Handle::current().metrics().num_blocking_threads() == 0 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let cure = "work ran on a blocking thread of tokio: start it with weir_blocking::spawn";
    world(|world| world.violate(Invariant::Repeatable, cure.to_owned()));
}

fn registry() -> Registry {
    let registry = weir_connectors::registry();
    let inner = Arc::clone(registry.sink("file_sink").expect("there are file sinks"));
    let registry =
        registry.with_source(TopicSource).with_source(IdleSource).with_source(Table).with_sink(Table);
    registry.with_sink(FileSink { inner }).with_sink(TopicSink).with_sink(HookSink).with_sink(BrittleSink)
}

/// The process of a coordinator, in a cluster that begins with the `first` ones.
pub async fn coordinator(host: Host, first: &[Host], data_dir: PathBuf) -> turmoil::Result {
    let mut config = CoordinatorConfig::new(([127, 0, 0, 1], PORT).into(), data_dir);
    if first.len() > 1 {
        let numbered = || (1..).zip(COORDINATORS);
        let (id, _) = numbered().find(|(_, known)| *known == host).expect("it is a coordinator");
        // All know the added one from their next start on.
        let is_known = |peer: Host| first.contains(&peer) || world(|world| world.wanted.contains(peer));
        let peers = numbered().filter(|(_, peer)| is_known(peer));
        config.replication =
            Some(Replication::new(id, peers.map(|(id, peer)| (id, address(peer))).collect()));
    }
    config.seed = Some(below(u64::MAX));
    config.checkpoint_dir = Some(store::CHECKPOINTS.to_owned());
    config.open_store = Some(store::open());
    config.network = Arc::new(SimulatedNetwork(host));
    let bound = Coordinator::bind(config, registry(), Arc::new(HostClock::start(host))).await?;
    Ok(bound.serve(CancellationToken::new()).await?)
}

/// The process of a worker.
pub async fn worker(
    (host, port): (Host, u16),
    coordinators: &[Host],
    slots: u32,
    data_dir: PathBuf,
) -> turmoil::Result {
    let coordinators: Vec<String> = coordinators.iter().copied().map(address).collect();
    let mut config = WorkerConfig::new(coordinators.join(","), slots, data_dir);
    config.listen = ([127, 0, 0, 1], port).into();
    config.advertise = Some(format!("{host}:{port}"));
    // The default depends on the machine.
    config.memory_bytes = 1 << 30;
    config.network = Arc::new(SimulatedNetwork(host));
    config.create = crate::spills::create;
    config.simulated = Some(Simulated { seed: below(u64::MAX), open_store: store::open() });
    Ok(weir_worker::run(config, registry(), Arc::new(HostClock::start(host)), CancellationToken::new())
        .await?)
}
