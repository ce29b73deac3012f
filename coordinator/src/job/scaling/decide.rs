//! Decides which parallelism a job should have, and says why (pure). Viewers read the reasons, so none quotes
//! a row.
//!
//! ```text
//! capacity needed = arrival / target utilization + (lag + arrival * restart time) / catch-up time
//! ```
//! A job scales up when both halves of the window are overloaded, and by the later half. That half then lies
//! wholly after the rise, so one step suffices.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weir_graph::config::autoscaler::AutoscalerOptions;

use super::load::{Load, Observation, TaskCounts, VertexLoad};
use super::shape::Shape;
use crate::job::vitals::span;

const OBSERVATIONS_PER_WINDOW: u32 = 12;
/// From this share of its time on, an activity is what holds a task up.
const MOST: f64 = 0.5;
/// From this share of its time on, a task under backlog shows its capacity.
const SATURATED: f64 = 0.9;
/// From this share of the available cores on, more subtasks only take turns.
const CORES_FULL: f64 = 0.8;
/// If one key has this much of a subtask's rows, no parallelism gains more than a third.
const HOT_PERCENT: u32 = 75;
/// How long a job does not scale up after a step that gained nothing. It doubles with each in a row.
const FUTILE_PAUSE: Duration = Duration::from_secs(3600);
const FUTILE_PAUSE_MAX: Duration = Duration::from_secs(86_400);

/// Everything beside the counters that a decision depends on.
pub(in crate::job) struct Situation<'a> {
    pub(in crate::job) now: Duration,
    pub(in crate::job) options: &'a AutoscalerOptions,
    pub(in crate::job) shape: &'a Shape,
    /// Slots that the job can have, with its own.
    pub(in crate::job) slots: u32,
    /// Cores that it can have, with those that it uses.
    pub(in crate::job) cores: Option<f64>,
    /// Cores of the workers that it runs on.
    pub(in crate::job) cores_held: Option<f64>,
    pub(in crate::job) is_on_probation: bool,
}

/// A parallelism, and why.
#[derive(Clone, Debug, Default)]
pub(in crate::job) struct Advice {
    pub(in crate::job) parallelism: u32,
    pub(in crate::job) reason: String,
    pub(in crate::job) hot_key: String,
    /// The parallelism if there were enough slots.
    pub(in crate::job) slots_wanted: u32,
    /// `None` until it is measured.
    pub(in crate::job) cores_used: Option<f64>,
    pub(in crate::job) cores_wanted: f64,
    trial: Option<Trial>,
}

/// A step up that has yet to show its use.
#[derive(Clone, Copy, Debug)]
struct Trial {
    from: u32,
    to: u32,
    /// Records per second that the job must reach, unless it keeps up.
    read_min: f64,
}

/// A step up that has gained nothing.
#[derive(Debug)]
struct Futile {
    at: Duration,
    pause: Duration,
    /// The cores that the job could have then.
    cores: Option<f64>,
    reason: String,
    hot_key: String,
}

/// What is remembered of one job from one decision to the next.
#[derive(Debug, Default)]
pub(in crate::job) struct Autoscaler {
    began_at: Duration,
    observations: Vec<Observation>,
    /// Since when the utilization is low.
    low_since: Option<Duration>,
    /// The needs since then that no later one has reached, with their times. The first is the highest.
    needs: VecDeque<(Duration, u32)>,
    /// Records per second of one subtask, as last seen under backlog, by its slowest operator.
    capacities: BTreeMap<String, f64>,
    restart_time: Option<Duration>,
    trial: Option<Trial>,
    futile: Option<Futile>,
}

impl Situation<'_> {
    /// The time between two decisions.
    pub(in crate::job) fn interval(&self) -> Duration {
        self.options.window / OBSERVATIONS_PER_WINDOW
    }

    fn hold(&self, reason: impl Into<String>) -> Advice {
        advise(self.shape.parallelism, reason.into())
    }

    fn parallelism_max(&self) -> u32 {
        self.options.parallelism_max.min(self.shape.key_group_count)
    }

    /// The rate at which so many records are processed in time.
    fn catch_up_rate(&self, records: f64) -> f64 {
        if self.options.catch_up.is_zero() { 0.0 } else { records / self.options.catch_up.as_secs_f64() }
    }

    /// The share of its time that the busiest subtask would have to work; above 1 if it cannot keep up.
    fn utilization(&self, VertexLoad { working, input, .. }: &VertexLoad<'_>) -> f64 {
        let needed = input.arrival + self.catch_up_rate(input.lag);
        working * if input.read > 0.0 { needed / input.read } else { 1.0 }
    }

    /// Small batches can keep a task busy that has ample capacity, so only a backlog proves that it is full.
    fn is_overloaded(&self, vertex: &VertexLoad<'_>) -> bool {
        let max = self.options.utilization_max;
        let is_proven = vertex.input.has_backlog && vertex.working >= MOST;
        vertex.input.is_known && self.utilization(vertex) > max && (is_proven || vertex.working > max)
    }

    fn busiest<'l, 's: 'l>(
        &self,
        all: impl IntoIterator<Item = &'l VertexLoad<'s>>,
    ) -> Option<&'l VertexLoad<'s>> {
        all.into_iter().max_by(|one, other| self.utilization(one).total_cmp(&self.utilization(other)))
    }

    fn bottleneck<'l, 's>(&self, load: &'l Load<'s>) -> Option<&'l VertexLoad<'s>> {
        self.busiest(load.vertices.iter().filter(|vertex| self.is_overloaded(vertex)))
    }

    fn describe(&self, vertex: &VertexLoad<'_>) -> String {
        format!("{} needs {:.0} % of its capacity", vertex.operator.name, 100.0 * self.utilization(vertex))
    }
}

fn advise(parallelism: u32, reason: String) -> Advice {
    Advice { parallelism, reason, slots_wanted: parallelism, ..Advice::default() }
}

fn spelled(duration: Duration) -> String {
    span(duration.as_millis() as i64)
}

fn hot_key(vertex: &VertexLoad<'_>) -> String {
    vertex.hot_key.clone().unwrap_or_default().0
}

impl Autoscaler {
    /// Tasks have started, or were adopted: earlier counts say nothing about them.
    pub(in crate::job) fn begin(&mut self, now: Duration) {
        (self.began_at, self.low_since) = (now, None);
        self.observations.clear();
    }

    /// The job has followed this advice, with such a pause.
    pub(in crate::job) fn followed(&mut self, advice: &Advice, pause: Duration) {
        (self.trial, self.restart_time) = (advice.trial, Some(pause));
    }

    /// Takes the counts of the running tasks of each vertex, and decides.
    pub(in crate::job) fn advise(
        &mut self,
        vertices: Vec<BTreeMap<u32, TaskCounts>>,
        job: &Situation<'_>,
    ) -> Advice {
        // Any decision but "too large" begins the scale-down interval anew.
        let low_since = self.low_since.take();
        if job.now - self.began_at >= job.options.stabilization {
            self.observations.push(Observation { at: job.now, vertices });
        }
        let Some(first) = self.observations.iter().rposition(|of| job.now - of.at >= job.options.window)
        else {
            let time = spelled(job.options.stabilization.saturating_add(job.options.window));
            return job.hold(format!("its load is measured for {time} first"));
        };
        self.observations.drain(..first);
        let (all, middle) = (&self.observations[..], self.observations.len() / 2);
        let [Some(whole), Some(earlier), Some(later)] =
            [all, &all[..=middle], &all[middle..]].map(|part| Load::over(part, job.shape))
        else {
            return job.hold("its load is unknown: a worker is silent, or of version 0.1");
        };
        let cores = later.cores;
        self.learn(&later, job);
        let advice =
            into_bounds(job).or_else(|| obstacle(&later, job)).or_else(|| self.judge_trial(&later, job));
        let advice = advice.unwrap_or_else(|| match (job.bottleneck(&earlier), job.bottleneck(&later)) {
            (Some(_), Some(vertex)) => {
                let mut advice = self.scale_up(&later, vertex, job);
                if job.cores_held.is_some_and(|held| cores >= CORES_FULL * held) {
                    advice.reason += "; the cores of its workers are full";
                }
                advice
            }
            (None, Some(vertex)) => job.hold(format!("{}, which may be a burst", job.describe(vertex))),
            _ if whole.input.may_be_behind || later.input.may_be_behind => job.hold(of_backlog(&later)),
            _ => self.scale_down(whole, low_since, job),
        });
        // With the headroom of the target, or the workers that a step up has asked for would go again.
        let cores_wanted = advice.cores_wanted.max(cores / job.options.utilization);
        Advice { cores_used: Some(cores), cores_wanted, ..advice }
    }

    fn learn(&mut self, load: &Load<'_>, job: &Situation<'_>) {
        let is_full = |of: &&VertexLoad<'_>| of.input.has_backlog && of.working >= SATURATED;
        for vertex in load.vertices.iter().filter(is_full).filter(|vertex| vertex.input.read > 0.0) {
            let capacity = vertex.input.read / vertex.operator.width(job.shape.parallelism);
            self.capacities.insert(vertex.operator.name.clone(), capacity);
        }
    }

    /// How many times its present rate a vertex should be able to process.
    fn growth(&self, VertexLoad { input, .. }: &VertexLoad<'_>, job: &Situation<'_>) -> f64 {
        let tracked = self.restart_time.zip(job.options.tracked_restart_max);
        let restart = tracked.map_or(job.options.restart_time, |(time, max)| time.min(max));
        let backlog = input.lag + input.arrival * restart.as_secs_f64();
        let needed = input.arrival / job.options.utilization + job.catch_up_rate(backlog);
        if input.read > 0.0 { needed / input.read } else { 1.0 / job.options.utilization }
    }

    /// The least parallelism that gives each vertex the capacity that it needs, or all that it can have.
    fn need(&self, load: &Load<'_>, job: &Situation<'_>) -> u32 {
        let need = |vertex: &VertexLoad<'_>| {
            let (operator, max) = (vertex.operator, vertex.operator.limit.0);
            let width = operator.width(job.shape.parallelism) * vertex.working * self.growth(vertex, job);
            (1..max).find(|parallelism| operator.width(*parallelism) >= width).unwrap_or(max)
        };
        load.vertices.iter().map(need).max().unwrap_or(1)
    }

    /// Undoes the last step up if it has gained nothing.
    fn judge_trial(&mut self, load: &Load<'_>, job: &Situation<'_>) -> Option<Advice> {
        let trial = self.trial.take().filter(|trial| trial.to == job.shape.parallelism)?;
        let Some(vertex) = job.bottleneck(load).filter(|_| load.input.read < trial.read_min) else {
            self.futile = None;
            return None;
        };
        // Until it is undone.
        self.trial = Some(trial);
        let cause = if vertex.hot_key.is_some() { ", and one key has most of its rows" } else { "" };
        let reason = format!(
            "parallelism {} was hardly faster than {}: {} is the limit{cause}",
            trial.to, trial.from, vertex.operator.name
        );
        let pause = match &self.futile {
            Some(last) if last.at >= self.began_at => last.pause,
            Some(last) => FUTILE_PAUSE_MAX.min(2 * last.pause),
            None => FUTILE_PAUSE,
        };
        self.futile = Some(Futile {
            at: job.now,
            pause,
            cores: job.cores,
            reason: reason.clone(),
            hot_key: hot_key(vertex),
        });
        let parallelism = if job.is_on_probation { trial.to } else { trial.from };
        Some(Advice { hot_key: hot_key(vertex), ..advise(parallelism, reason) })
    }

    /// Holds if more subtasks cannot help this bottleneck.
    fn beyond_help(&self, vertex: &VertexLoad<'_>, job: &Situation<'_>) -> Option<Advice> {
        let (overload, (max, limit)) = (job.describe(vertex), vertex.operator.limit);
        if let Some((key, percent @ HOT_PERCENT..)) = vertex.hot_key.clone()
            && job.utilization(vertex) * f64::from(percent) > 100.0
        {
            let reason =
                format!("{overload}, but one key has {percent} % of the rows of its busiest subtask");
            return Some(Advice { hot_key: key, ..job.hold(reason) });
        }
        if max <= job.shape.parallelism {
            return Some(job.hold(format!("{overload}, but is limited by {limit}")));
        }
        // Threads that are not counted may have filled the cores, so new workers are worth another try.
        let futile =
            self.futile.as_ref().filter(|of| job.cores.map(|cores| CORES_FULL * cores) <= of.cores)?;
        let left = spelled(futile.pause.checked_sub(job.now - futile.at)?);
        let reason = format!("{}; the next try is in {left}", futile.reason);
        Some(Advice { hot_key: futile.hot_key.clone(), ..job.hold(reason) })
    }

    fn scale_up(&self, load: &Load<'_>, vertex: &VertexLoad<'_>, job: &Situation<'_>) -> Advice {
        if let Some(advice) = self.beyond_help(vertex, job) {
            return advice;
        }
        let from = job.shape.parallelism;
        let times = |factor: f64| (f64::from(from) * factor).ceil() as u32;
        let gain = |to: u32| vertex.operator.width(to) / vertex.operator.width(from);
        let (mut to, mut reason) = (self.need(load, job), job.describe(vertex));
        let mut cap = |max: u32, why: &str| {
            if to > max.max(from) {
                // Subtasks that take nothing off the busiest one are of no use.
                to = (from..=max).find(|fewer| gain(*fewer) >= gain(max)).unwrap_or(from);
                reason += &format!("; {why}");
            }
            to.max(from)
        };
        cap(job.shape.key_group_count, "pipeline.max-parallelism allows no more");
        cap(job.options.parallelism_max, "job.autoscaler.vertex.max-parallelism allows no more");
        let allowed =
            cap(times(1.0 + job.options.up_factor), "job.autoscaler.scale-up.max-factor limits the step");
        let by_cores = match job.cores.filter(|_| load.cores > 0.0) {
            Some(cores) if load.cores >= CORES_FULL * cores => from,
            Some(cores) => times(cores / load.cores),
            None => u32::MAX,
        };
        let slots_wanted = cap(by_cores, "there are too few cores: add workers");
        let to = cap(job.slots, &format!("it can have {} of {slots_wanted} slots: add workers", job.slots));
        let gain_min = job.options.gain_min.filter(|_| vertex.input.has_backlog);
        let read_min = gain_min.map(|min| load.input.read * (1.0 + min * (gain(to) - 1.0).min(1.0)));
        Advice {
            hot_key: hot_key(vertex),
            slots_wanted,
            cores_wanted: load.cores * gain(allowed),
            trial: read_min.map(|read_min| Trial { from, to, read_min }),
            ..advise(to, reason)
        }
    }

    fn scale_down(&mut self, mut load: Load<'_>, low_since: Option<Duration>, job: &Situation<'_>) -> Advice {
        let (from, options) = (job.shape.parallelism, job.options);
        // Busy time does not fall in proportion to the rate, because batches get smaller.
        for vertex in &mut load.vertices {
            if let Some(capacity) = self.capacities.get(&vertex.operator.name) {
                vertex.working =
                    vertex.working.min(vertex.input.read / capacity / vertex.operator.width(from));
            }
        }
        // A vertex that has fewer subtasks anyway does not keep the others large.
        let scalable = job.busiest(load.vertices.iter().filter(|vertex| vertex.operator.limit.0 >= from));
        let is_low = scalable.is_none_or(|vertex| job.utilization(vertex) < options.utilization_min);
        let reason = job.busiest(&load.vertices).map(|vertex| job.describe(vertex)).unwrap_or_default();
        let least = (f64::from(from) * (1.0 - options.down_factor)).ceil() as u32;
        let need = self.need(&load, job).max(least).max(options.parallelism_min);
        if !is_low || need >= from {
            return job.hold(reason);
        }
        self.needs.retain(|(at, more)| {
            low_since.is_some() && *more > need && job.now - *at <= options.down_interval
        });
        self.needs.push_back((job.now, need));
        let (to, since) = (self.needs[0].1, *self.low_since.insert(low_since.unwrap_or(job.now)));
        match options.down_interval.saturating_sub(job.now - since) {
            Duration::ZERO if job.is_on_probation => {
                job.hold(format!("{reason}; {to} will do after its probation"))
            }
            Duration::ZERO => advise(to, reason),
            left => job.hold(format!("{reason}; {to} will do if that lasts for another {}", spelled(left))),
        }
    }
}

/// Brings a job that was started or rescaled outside of the autoscaler's bounds into them.
fn into_bounds(job: &Situation<'_>) -> Option<Advice> {
    let from = job.shape.parallelism;
    let wanted =
        from.max(job.options.parallelism_min.min(job.parallelism_max())).min(job.options.parallelism_max);
    let reason = format!("the bounds job.autoscaler.vertex.* ask for {wanted}");
    (job.options.is_enabled && (wanted > from || wanted < from && !job.is_on_probation))
        .then(|| Advice { slots_wanted: wanted, ..advise(wanted.min(job.slots.max(from)), reason) })
}

/// Holds if the counters say nothing about the capacity that is needed.
fn obstacle(load: &Load<'_>, job: &Situation<'_>) -> Option<Advice> {
    let Some(vertex) = job.busiest(&load.vertices) else { return Some(job.hold("its tasks have finished")) };
    let why = match load.input {
        _ if load.memory_wait >= MOST => "its sources wait for memory: give the workers more",
        input if !input.is_known => "no source reports how many records wait",
        input if input.has_backlog && input.read == 0.0 => "it reads nothing of its backlog",
        _ => return None,
    };
    let reason = format!(
        "{why}; the task of {} works {:.0} % of the time",
        vertex.operator.name,
        100.0 * vertex.working
    );
    let hot_key = if vertex.working >= SATURATED { hot_key(vertex) } else { String::new() };
    Some(Advice { hot_key, ..job.hold(reason) })
}

fn of_backlog(load: &Load<'_>) -> String {
    let lag = load.input.lag;
    match load.input.has_backlog {
        true if load.input.arrival < load.input.read => format!("it catches up on {lag:.0} records"),
        true => format!("{lag:.0} records wait, but its tasks have room: its input comes slowly"),
        false => "a source may have a backlog of unknown size".to_owned(),
    }
}
