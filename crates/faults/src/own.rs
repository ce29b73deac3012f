//! A user's own job under faults. `weir_rehearsal` rewrites it and compares its rows; this module runs it,
//! gives the verdict, and cleans up.

mod driver;
mod findings;
mod flow;
mod runs;
mod settings;

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, ensure};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use weir_connector_api::Registry;
use weir_graph::{Catalog, SubmittedJob};
use weir_rehearsal::Rehearsal;
pub use weir_rehearsal::{Options, with_kinds};

use self::findings::asides;
use self::runs::{Runs, Shape};
pub use self::settings::fit;
use self::settings::parallelisms;
use crate::ground::{self, Ground, Machine};
use crate::report::{Report, say};
use crate::run::{self, Plan};
use crate::subject::Nodes;
use crate::verdict::Verdict;

/// A job, and how it is tested.
pub struct Own<'a> {
    /// The job as it would be submitted.
    pub job: SubmittedJob,
    /// Its connectors.
    pub registry: &'a Registry,
    /// What plans it.
    pub catalog: &'a dyn Catalog,
    /// What is read and compared. Its directory lies in that of the run.
    pub options: Options,
    /// Whether the job need not give results between the faults.
    pub has_results_at_end: bool,
    /// Nodes that have the operators of [`with_kinds`].
    pub nodes: Nodes,
    /// Ends the run early.
    pub interrupt: CancellationToken,
}

/// Runs futures for the threads of a run.
#[derive(Clone)]
struct Waiter {
    runtime: Handle,
    interrupt: CancellationToken,
}

impl Waiter {
    /// **Errors**: those of `work`, or the run was interrupted.
    fn wait<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let done = self.runtime.block_on(self.interrupt.run_until_cancelled(work));
        done.context("a signal has interrupted the run")?
    }
}

/// Tests the job, on a thread of Tokio that may block. There is a report even if something went wrong with
/// the test itself; the second result tells that.
pub fn prove(own: Own<'_>, plan: &Plan<'_>) -> (Report, anyhow::Result<()>) {
    let loopback = Ground::Loopback("the job must reach its servers".to_owned());
    let machine = Machine::look(if ground::is_inside() { Ground::Namespaces } else { loopback });
    let unplayed = |why: anyhow::Error| {
        let report = Report::not_played(plan, &machine, &why);
        (Report { verdict: Verdict::Inconclusive, ..report }, Err(why))
    };
    let _lock = match claim(plan.directory) {
        Ok(lock) => lock,
        Err(why) => return unplayed(why),
    };
    let (rows, interrupt) = (own.options.directory.clone(), own.interrupt.clone());
    let mut runs = match prepare(own, plan) {
        Ok(runs) => runs,
        Err(why) => return unplayed(also(why, remove(plan.directory))),
    };
    let played = run::play(plan, &mut runs, &machine);
    let (findings, cleaned) = runs.finish();
    match played.and_then(|report| Ok(findings?.complete(report))) {
        Ok(report) if report.is_right => (report, cleaned.and(remove(&rows))),
        Ok(report) => (report, cleaned),
        Err(why) if interrupt.is_cancelled() => unplayed(also(why, cleaned.and(remove(plan.directory)))),
        Err(why) => unplayed(also(why, cleaned)),
    }
}

fn also(why: anyhow::Error, cleaned: anyhow::Result<()>) -> anyhow::Error {
    match cleaned {
        Ok(()) => why,
        Err(left) => anyhow::anyhow!("{why:#}\n{left:#}"),
    }
}

fn prepare<'a>(own: Own<'_>, plan: &'a Plan<'a>) -> anyhow::Result<Runs<'a>> {
    let Own { job, registry, catalog, options, has_results_at_end, nodes, interrupt } = own;
    let waiter = Waiter { runtime: Handle::current(), interrupt };
    let is_paced = options.is_paced();
    say(&format!("Reading the input of '{}'. The seed is {}.", job.name, plan.seed));
    let rehearsal = waiter.wait(Rehearsal::prepare(&job, registry, catalog, options))?;
    findings::treatments(&rehearsal).iter().for_each(|line| say(&format!("  {line}")));
    let shape = Shape {
        is_paced,
        has_results_at_end,
        upgraded_nodes: plan.old_program.map_or(0, |_| plan.scenario.coordinators + plan.scenario.workers),
        parallelisms: parallelisms(&job, plan.scenario, catalog),
        asides: asides(&job),
    };
    Ok(Runs::new(rehearsal, plan.scenario, nodes, waiter, shape))
}

/// Makes the directory of a run anew, readable only by this user since it will hold the job's rows. It is
/// taken until the file is closed.
fn claim(directory: &Path) -> anyhow::Result<File> {
    let (mark, name) = (directory.join(run::EVENTS), directory.display());
    if directory.exists() {
        let earlier = File::open(&mark).ok();
        let earlier = earlier.with_context(|| format!("{name} is not from a run: pass another --out"))?;
        ensure!(earlier.try_lock().is_ok(), "another run uses {name}: pass another --out");
        remove(directory)?;
    }
    DirBuilder::new().mode(0o700).create(directory).with_context(|| format!("make {name}"))?;
    let lock = File::create(&mark).and_then(|file| file.lock().map(|()| file));
    lock.with_context(|| format!("lock {}", mark.display()))
}

fn remove(directory: &Path) -> anyhow::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    std::fs::remove_dir_all(directory).with_context(|| format!("remove {}", directory.display()))
}
