//! Plays one scenario: starts the cluster and the workload, injects faults alone or several at a time,
//! waits until everything has settled, and collects what the verdict needs.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use weir_core::planted;
use weir_launcher::files_below;

use crate::cluster::{Cluster, Layout};
use crate::fault::Kind;
use crate::ground::Machine;
use crate::inject::{Active, World};
use crate::report::{Report, Skipped, say};
use crate::scenario::Scenario;
use crate::schedule::{Planned, Schedule};
use crate::subject::{NextFault, Nodes, Outcome, Stage, Subject};
use crate::verdict::{Evidence, Happened, judge, measure_gaps, not_played, restarts};
use crate::watch::Watch;

/// Settings of every job: many checkpoints in a short run, and restarts without long pauses.
const SETTINGS: [(&str, &str); 5] = [
    ("execution.checkpointing.interval", "500 ms"),
    ("execution.checkpointing.timeout", "10 s"),
    ("restart-strategy.exponential-delay.initial-backoff", "100 ms"),
    ("restart-strategy.exponential-delay.max-backoff", "1 s"),
    ("slot.request.timeout", "2 min"),
];
/// The file with the events of the jobs, in the directory of a run.
pub const EVENTS: &str = "events.txt";
const TICK: Duration = Duration::from_millis(50);
/// Checkpoints that show that a job has recovered. The first may have been complete before the fault ended.
const COMPLETED_AGAIN: usize = 2;
/// How long the cluster runs undisturbed before the first fault and after each recovery.
const CALM: Duration = Duration::from_millis(1500);
/// Time between the beginnings of faults that are held together: the next meets what the first sets off.
const STAGGER: Duration = Duration::from_millis(500);
/// How long left-over objects may stay.
const SWEPT_WITHIN: Duration = Duration::from_secs(45);

/// What is to be played.
pub struct Plan<'a> {
    /// The scenario.
    pub scenario: &'a Scenario,
    /// Everything that is drawn follows from it.
    pub seed: u64,
    /// The directory of the run.
    pub directory: &'a Path,
    /// A mistake that is planted in all processes, to see the verdict red.
    pub bug: Option<String>,
    /// The program that all nodes begin with, until each is upgraded.
    pub old_program: Option<&'a Path>,
    /// The command that plays it again.
    pub replay: String,
}

type Playing<'scope> = ScopedJoinHandle<'scope, Result<Outcome, String>>;

/// Plays a scenario.
///
/// **Errors**: it could not be played; a job that fails is no error but a verdict.
pub fn play(plan: &Plan<'_>, subject: &mut dyn Subject, machine: &Machine) -> anyhow::Result<Report> {
    let scenario = plan.scenario;
    let data = plan.directory.join("data");
    std::fs::create_dir_all(&data).with_context(|| format!("make {}", data.display()))?;
    let watch = Watch::new();
    // First, because it makes the network that the others listen on.
    let cluster = start(plan, subject.nodes(), machine, &data)?;
    let (settings, subject) = (settings(scenario, subject.start()?), &*subject);
    let mut world = World { cluster, subject, machine: machine.clone() };
    let (kinds, skipped) = possible(&world, scenario.kinds()?);
    let (has_job, is_quiet, is_over) =
        (AtomicBool::new(false), AtomicBool::new(false), AtomicBool::new(false));
    let holds_fault = AtomicBool::new(false);
    let site = Stage {
        coordinators: world.cluster.coordinators(),
        directory: &data,
        settings,
        parallelism: scenario.parallelism,
        kinds: &kinds,
        watch: watch.clone(),
        has_job: &has_job,
        holds_fault: &holds_fault,
        is_quiet: &is_quiet,
        settles_within: scenario.recovers_within()?,
    };
    let nodes: Vec<Ipv4Addr> = world.cluster.nodes.iter().map(|node| node.address).collect();
    let (outcome, faults, diary) = std::thread::scope(|scope| {
        // Otherwise a panic here would wait for them for ever.
        let _end = (EndWith(&is_quiet), EndWith(&is_over));
        let watching = scope.spawn(|| watch.run(&nodes, &is_over));
        let playing = scope.spawn(|| subject.play(&site));
        let mut director = Director::new(&scenario.name, &mut world, &site);
        let faults = director.inject_all(plan, &kinds, (&has_job, &playing));
        is_quiet.store(true, Relaxed);
        director.wait(|_| playing.is_finished());
        let outcome = playing
            .join()
            .unwrap_or_else(|panic| Err(format!("the workload broke off: {}", text_of(&*panic))));
        is_over.store(true, Relaxed);
        // It does not panic; and what it has seen so far is there anyway.
        let _ = watching.join();
        faults.map(|faults| (outcome, faults, std::mem::take(&mut director.diary)))
    })?;
    ensure!(!subject.is_interrupted(), "a signal has interrupted the run");
    let limit_ms = site.settles_within.as_millis() as u64;
    let kept = keep_timelines(&site, &world.cluster, plan.directory);
    drop(site);
    let mut notes = outcome.as_ref().map(|outcome| outcome.notes.clone()).unwrap_or_default();
    notes.extend(diary.notes.into_iter().chain(kept.err().map(|why| format!("{why:#}"))));
    let mut evidence = Evidence { limit_ms, ..left_by(world, &data, outcome) };
    let excused = evidence.endings.iter().filter(|ending| ending.excuse().is_some());
    notes.extend(excused.map(ToString::to_string));
    let seen = watch.seen().clone();
    evidence.completed.clone_from(&seen.completed);
    evidence.watermarks.clone_from(&seen.watermarks);
    evidence.not_played = not_played(&kinds, &faults);
    (evidence.not_taken_back, evidence.stuck) = (diary.not_taken_back, diary.stuck);
    let mut checks = judge(&evidence);
    // An upgrade moves tasks from worker to worker.
    let restarts_at_most = scenario.restarts_at_most.filter(|_| plan.old_program.is_none());
    checks.extend(restarts_at_most.map(|most| restarts(seen.restart_count(), most)));
    if !diary.has_failed_order && checks.iter().all(|check| check.holds != Some(false)) {
        std::fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))?;
    }
    Ok(Report::new(plan, machine, (faults, skipped), (checks, notes), (&seen, watch.now_ms()), evidence))
}

/// Writes what `weir events` tells of each job, to be read beside the faults.
fn keep_timelines(site: &Stage<'_>, cluster: &Cluster, directory: &Path) -> anyhow::Result<()> {
    let tell = |job: &String| {
        let said = cluster.weir(None).args(["events", "-m", &site.coordinators, job]).output();
        let said = said.map_or_else(|why| why.to_string().into(), |said| [said.stdout, said.stderr].concat());
        format!("Job {job}\n{}\n", String::from_utf8_lossy(&said))
    };
    let (text, path) =
        (site.watch.seen().restarts.keys().map(tell).collect::<String>(), directory.join(EVENTS));
    std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}

/// The settings of all jobs of a scenario.
fn settings(scenario: &Scenario, of_subject: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut settings: Vec<(String, String)> =
        SETTINGS.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    settings.extend(of_subject);
    settings.retain(|(name, _)| !scenario.config.contains_key(name));
    settings.extend(scenario.config.clone());
    settings
}

/// Ends the nodes, and collects what they have left.
fn left_by(world: World<'_>, data: &Path, outcome: Result<Outcome, String>) -> Evidence {
    let place = world.subject.checkpoints().unwrap_or_else(|| data.join("checkpoints"));
    // A job that has not ended still owns its objects.
    let orphans = outcome.is_ok().then(|| orphans(&place));
    let leaders = leaders(data);
    let (processes, endings) = world.cluster.stop();
    let outcome = Some(outcome.map(|outcome| outcome.tally));
    Evidence { outcome, leaders, orphans, processes, endings, ..Evidence::default() }
}

/// Tells a thread to end, whatever happens to this one.
struct EndWith<'a>(&'a AtomicBool);

impl Drop for EndWith<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Starts the nodes.
fn start(plan: &Plan<'_>, nodes: Nodes, machine: &Machine, data: &Path) -> anyhow::Result<Cluster> {
    let scenario = plan.scenario;
    let bug = plan.bug.iter().map(|bug| (planted::VARIABLE.to_owned(), bug.clone()));
    let layout = Layout {
        program: nodes.program,
        arguments: nodes.arguments,
        coordinators: scenario.coordinators,
        workers: scenario.workers,
        slots: scenario.slots,
        lease: scenario.lease()?,
        memory: scenario.memory.clone(),
        environment: bug.chain(nodes.environment).collect(),
        old_program: plan.old_program.map(Path::to_owned),
        has_own_clocks: scenario.kinds()?.contains(&Kind::ClockJump),
    };
    say(&format!("{}: {} coordinators, {} workers", scenario.name, layout.coordinators, layout.workers));
    Cluster::start(layout, machine, (data, plan.seed))
}

/// Divides faults into those that can be had here and those that cannot, with the reason.
fn possible(world: &World<'_>, kinds: Vec<Kind>) -> (Vec<Kind>, Vec<Skipped>) {
    let (mut possible, mut skipped) = (Vec::new(), Vec::new());
    for kind in kinds {
        match world.lacks(kind) {
            None => possible.push(kind),
            Some(why) => {
                say(&format!("  {kind} is skipped: {why}"));
                skipped.push(Skipped { kind: kind.name(), why });
            }
        }
    }
    (possible, skipped)
}

/// Breaks and mends, and keeps the nodes running.
struct Director<'a, 's> {
    name: &'a str,
    world: &'a mut World<'s>,
    watch: &'a Watch,
    limit: Duration,
    holds_fault: &'a AtomicBool,
    /// When the last fault ended.
    calm_since_ms: u64,
    diary: Diary,
}

/// What did not go as it was planned.
#[derive(Default)]
struct Diary {
    /// What breaks no rule by itself.
    notes: Vec<String>,
    /// Faults that could not be taken back, with the reason.
    not_taken_back: Vec<String>,
    /// Faults from which the job did not recover in time.
    stuck: Vec<String>,
    /// The logs tell why.
    has_failed_order: bool,
}

impl<'a, 's> Director<'a, 's> {
    fn new(name: &'a str, world: &'a mut World<'s>, stage: &'a Stage<'_>) -> Self {
        Director {
            name,
            world,
            watch: &stage.watch,
            limit: stage.settles_within,
            holds_fault: stage.holds_fault,
            calm_since_ms: 0,
            diary: Diary::default(),
        }
    }

    /// Waits until something is so, but not longer than recovery may take; whether it is.
    fn wait(&mut self, mut is_so: impl FnMut(&Watch) -> bool) -> bool {
        // The workload gives up by itself, some time after the limit.
        self.wait_for(self.limit * 4, &mut is_so)
    }

    fn wait_for(&mut self, longest: Duration, is_so: &mut dyn FnMut(&Watch) -> bool) -> bool {
        let begun = Instant::now();
        while !is_so(self.watch) {
            if begun.elapsed() >= longest || self.world.subject.is_interrupted() {
                return false;
            }
            if let Err(why) = self.world.cluster.tend() {
                self.diary.notes.push(format!("{why:#}"));
            }
            std::thread::sleep(TICK);
        }
        true
    }

    /// Waits until the subject is ready for a fault; whether it is.
    fn wait_until_ready(&mut self, playing: &Playing<'_>, may_be_last: bool) -> bool {
        let subject = self.world.subject;
        let fault = NextFault { calm_since_ms: self.calm_since_ms, may_be_last };
        let is_ready = |watch: &Watch| playing.is_finished() || subject.is_ready(watch, fault);
        self.wait(is_ready) && !playing.is_finished()
    }

    /// Injects all faults. In an upgrade one node is replaced before each fault, or group of them, so that
    /// faults meet both versions, and the rest after the last.
    fn inject_all(
        &mut self,
        plan: &Plan<'_>,
        kinds: &[Kind],
        (has_job, playing): (&AtomicBool, &Playing<'_>),
    ) -> anyhow::Result<Vec<Happened>> {
        let (lasts, count) = (plan.scenario.lasts()?, kinds.len());
        // An undisturbed run of the job may come first, however long it takes.
        self.wait_for(Duration::MAX, &mut |_| has_job.load(Relaxed) || playing.is_finished());
        let is_moving = |watch: &Watch| watch.seen().completed.len() >= COMPLETED_AGAIN;
        self.wait(|watch| is_moving(watch) || playing.is_finished());
        let begun = Instant::now();
        let mut faults: Vec<Happened> = Vec::new();
        let (mut schedule, mut drawn) = (Schedule::new(kinds.to_vec(), plan.seed), 0);
        loop {
            let mut group = schedule.next_together(plan.scenario.together);
            let is_over = lasts.map_or(drawn == count, |lasts| begun.elapsed() >= lasts);
            if group.is_empty() || is_over || playing.is_finished() {
                break;
            }
            drawn += group.len();
            let each_lasts = plan.scenario.each_lasts()?;
            group.iter_mut().for_each(|planned| planned.lasts = each_lasts.unwrap_or(planned.lasts));
            let is_last = lasts.is_none() && drawn == count;
            let subject = self.world.subject;
            let waits =
                group[0].then_recovers || each_lasts.is_some() || is_last || subject.recovers_after_each();
            // It waits for a commit, which the other faults could prevent.
            group.sort_by_key(|planned| planned.kind != Kind::LostAnswers);
            faults.extend(self.upgrade_next(playing)?);
            self.wait_for(CALM, &mut |_| playing.is_finished());
            let may_be_last = is_last || lasts.is_some_and(|lasts| begun.elapsed() >= lasts / 2);
            if !self.wait_until_ready(playing, may_be_last) {
                break;
            }
            self.holds_fault
                .store(group.iter().any(|planned| !Kind::ORDERS.contains(&planned.kind)), Relaxed);
            let mut held = self.inject(&group);
            self.holds_fault.store(false, Relaxed);
            self.conclude(&mut held, waits.then_some(playing));
            faults.extend(held);
        }
        while let Some(upgraded) = self.upgrade_next(playing)? {
            faults.push(upgraded);
        }
        if self.world.cluster.next_to_upgrade().is_some() {
            self.diary.notes.push("the job was over before all nodes were upgraded".to_owned());
        }
        // The last one may have been left without time to recover.
        if !self.recovers(playing) {
            self.diary.stuck.push("not after the last fault".to_owned());
        }
        let seen = self.watch.seen();
        let moments: Vec<u64> = seen.completed.iter().map(|completed| completed.at_ms).collect();
        measure_gaps(&mut faults, &moments, self.watch.now_ms());
        Ok(faults)
    }

    /// Begins these faults one after another, and takes each back when it has lasted its time. That counts
    /// from the beginning of the last, so there is a time in which all are held.
    fn inject(&mut self, group: &[Planned]) -> Vec<Happened> {
        let mut held: Vec<(Duration, Active, Happened)> = Vec::new();
        for planned in group {
            if !held.is_empty() {
                self.wait_for(STAGGER, &mut |_| false);
            }
            let (kind, began_ms) = (planned.kind.name(), self.watch.now_ms());
            let at_work = self.watch.seen().at_work(began_ms);
            match self.world.begin(planned, &at_work) {
                Ok(active) => {
                    let fault = Happened::begun(kind, active.target.clone(), began_ms);
                    held.push((planned.lasts, active, fault));
                }
                Err(why) => {
                    self.diary.has_failed_order |= Kind::ORDERS.contains(&planned.kind);
                    let at = began_ms as f64 / 1000.0;
                    self.diary.notes.push(format!("{kind} did not happen at {at:.1} s: {why}"));
                }
            }
        }
        let (all_begun, mut faults) = (Instant::now(), Vec::new());
        held.sort_by_key(|(lasts, ..)| *lasts);
        for (lasts, active, fault) in held {
            self.wait_for(lasts.saturating_sub(all_begun.elapsed()), &mut |_| false);
            if let Err(why) = self.world.end(&active) {
                self.diary.not_taken_back.push(format!("{} was not taken back: {why}", fault.kind));
            }
            faults.push(Happened { ended_ms: self.watch.now_ms(), ..fault });
        }
        faults.sort_by_key(|fault| fault.began_ms);
        faults
    }

    /// Upgrades one node under the running job, if one is left.
    fn upgrade_next(&mut self, playing: &Playing<'_>) -> anyhow::Result<Option<Happened>> {
        let next = self.world.cluster.next_to_upgrade();
        let Some(index) = next.filter(|_| self.wait_until_ready(playing, false)) else { return Ok(None) };
        let (name, began_ms) = (self.world.cluster.nodes[index].name.clone(), self.watch.now_ms());
        self.world.cluster.upgrade(index).with_context(|| format!("upgrade {name}"))?;
        let mut upgrade = Happened::begun("upgrade", name, began_ms);
        upgrade.ended_ms = self.watch.now_ms();
        self.conclude(std::slice::from_mut(&mut upgrade), Some(playing));
        Ok(Some(upgrade))
    }

    /// Faults that were held together are over: waits until the job recovers, if one is given, and tells of
    /// both.
    fn conclude(&mut self, faults: &mut [Happened], playing: Option<&Playing<'_>>) {
        let Some(ended_ms) = faults.iter().map(|fault| fault.ended_ms).max() else { return };
        self.calm_since_ms = ended_ms;
        let recovered = playing.map(|playing| self.recovers(playing));
        if self.world.subject.is_interrupted() {
            return;
        }
        let recovered_ms = recovered.filter(|has| *has).map(|_| self.watch.now_ms() - ended_ms);
        let is_stuck = recovered == Some(false);
        let outcome = match (recovered_ms, is_stuck) {
            (Some(took), _) => format!("recovered after {:.1} s", took as f64 / 1000.0),
            (None, true) => "DOES NOT RECOVER".to_owned(),
            (None, false) => "the next fault follows at once".to_owned(),
        };
        let count = faults.len();
        for (place, fault) in faults.iter_mut().enumerate() {
            fault.recovered_ms = recovered_ms;
            let (kind, target) = (fault.kind, &fault.target);
            if is_stuck {
                self.diary.stuck.push(format!("not after {kind} of {target}"));
            }
            let then = if place + 1 == count { outcome.as_str() } else { "together with the next" };
            say(&format!(
                "  {:<10}{:7.1} s  {kind:<22} {target:<30} {:4.1} s  {then}",
                self.name,
                fault.began_ms as f64 / 1000.0,
                (fault.ended_ms - fault.began_ms) as f64 / 1000.0
            ));
        }
    }

    /// Waits for new checkpoints; whether they came in time.
    fn recovers(&mut self, playing: &Playing<'_>) -> bool {
        let known = self.watch.seen().completed.len();
        let mut has_recovered =
            |watch: &Watch| watch.seen().completed.len() >= known + COMPLETED_AGAIN || playing.is_finished();
        self.wait_for(self.limit, &mut has_recovered)
    }
}

/// What a panic says.
fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

/// What stays in the checkpoint store although all jobs have ended.
fn orphans(place: &Path) -> Vec<String> {
    let begun = Instant::now();
    loop {
        let left = unowned(&files_below(place));
        if left.is_empty() || begun.elapsed() > SWEPT_WITHIN {
            return left.iter().take(5).map(|path| path.display().to_string()).collect();
        }
        std::thread::sleep(TICK);
    }
}

/// The files of a store that must not outlive their job. Kept dead letters may, and so may the complete
/// savepoint of a stop.
fn unowned(files: &[PathBuf]) -> Vec<PathBuf> {
    let is_letter = |path: &Path| path.ancestors().nth(2).is_some_and(|of| of.ends_with("dead-letters"));
    let is_savepoint = |directory: &Path| {
        directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with("savepoint-"))
            && files.contains(&directory.join("manifest"))
    };
    files.iter().filter(|path| !is_letter(path) && !path.ancestors().any(is_savepoint)).cloned().collect()
}

/// Who has led in which term, by the logs of the coordinators: complete, where metrics are samples.
fn leaders(data: &Path) -> Vec<(u64, String)> {
    let mut leaders = Vec::new();
    for number in 1..=9 {
        let name = format!("coordinator-{number}");
        let log = std::fs::read_to_string(data.join(format!("{name}.log"))).unwrap_or_default();
        let terms = log.lines().filter(|line| line.contains("this coordinator leads"));
        let terms =
            terms.filter_map(|line| line.split("term=").nth(1)?.split_whitespace().next()?.parse().ok());
        leaders.extend(terms.map(|term| (term, name.clone())));
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_savepoint_and_kept_letters_are_no_orphans() {
        let owned = ["s/savepoint-a-1/manifest", "s/savepoint-a-1/data/x", "s/dead-letters/a/1.jsonl"];
        let orphans = ["s/savepoint-a-2/data/x", "s/a/1/chk-3/manifest"].map(PathBuf::from);
        assert_eq!(unowned(&[&owned.map(PathBuf::from)[..], &orphans[..]].concat()), orphans);
    }
}
