//! Looks at all nodes a few times a second, as Prometheus would: how many records the sources have read and
//! have left to read, how old the newest checkpoint is, who says that it leads. A node that does not answer
//! is left out of a look.
//!
//! `run.rs` starts it beside the faults; `verdict.rs` judges what it has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::lag::Lag;
use crate::network::PORTS;
use crate::watermarks::Watermarks;

/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may take to answer. A frozen one never does.
const ANSWER_MAX: Duration = Duration::from_millis(300);

/// What a task spends its time on. These grow as long as it runs; its other metrics are shown for minutes
/// after its end.
const TASK_TIMES: [&str; 3] =
    ["weir_task_busyTimeMs", "weir_task_idleTimeMs", "weir_task_backPressuredTimeMs"];
/// For how long after these have grown a worker counts as having tasks.
const AT_WORK_MS: u64 = 3000;

/// What was seen at one time.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Sample {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// Records that the sources have read since the last look; those that are read again count again.
    pub records: u64,
    /// Records that are in the input and not read yet; `None` where nobody knows what is in the input.
    pub lag_records: Option<u64>,
    /// How old the newest completed checkpoint is: readers see output up to there.
    pub output_age_ms: u64,
    /// Rows that the sinks of a user's job have published under faults so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published: Option<u64>,
}

/// A checkpoint that a leader showed as its newest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct Completed {
    /// The term of the leader.
    pub term: u64,
    /// When it was seen.
    pub at_ms: u64,
    /// The job.
    pub job: String,
    /// The number of the checkpoint.
    pub id: u64,
}

/// Everything that was seen.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// In the order of time.
    pub samples: Vec<Sample>,
    /// Changes of the newest checkpoint.
    pub completed: Vec<Completed>,
    /// Restarts that the leaders have counted, by job.
    pub restarts: BTreeMap<String, u64>,
    /// Of all operators.
    pub watermarks: Watermarks,
    /// Of all sources.
    pub lag: Lag,
    counters: BTreeMap<String, u64>,
    /// Attempts that workers have shown tasks of, by job.
    attempts: BTreeMap<String, BTreeSet<u64>>,
    /// By node: the sum of the times of its tasks, and when it was seen to grow.
    task_times: BTreeMap<usize, (u64, Option<u64>)>,
}

/// The observer.
#[derive(Clone)]
pub struct Watch {
    began: Instant,
    seen: Arc<Mutex<Seen>>,
}

impl Watch {
    /// Begins to count the time.
    #[allow(clippy::new_without_default, reason = "it is no empty value: time begins")]
    pub fn new() -> Watch {
        Watch { began: Instant::now(), seen: Arc::default() }
    }

    /// Milliseconds since the run began.
    pub fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// What was seen so far.
    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Looks until `is_over`.
    pub fn run(&self, nodes: &[Ipv4Addr], is_over: &AtomicBool) {
        while !is_over.load(Relaxed) {
            let begun = Instant::now();
            // All at the same time: a frozen node must not hide the others.
            let texts: Vec<Option<String>> = std::thread::scope(|scope| {
                let asked: Vec<_> = nodes.iter().map(|node| scope.spawn(|| fetch(*node))).collect();
                asked.into_iter().map(|asked| asked.join().ok().flatten()).collect()
            });
            let at = self.now_ms();
            self.seen().add(at, &texts);
            std::thread::sleep(INTERVAL.saturating_sub(begun.elapsed()));
        }
    }
}

impl Seen {
    /// How often jobs were started again; `None` if no task was seen. The count of the leaders is not enough:
    /// one that finds no tasks to adopt begins a new attempt, and counts no restart.
    pub fn restart_count(&self) -> Option<u64> {
        let of_job = |(job, attempts): (&String, &BTreeSet<u64>)| {
            (attempts.len() as u64).saturating_sub(1).max(self.restarts.get(job).copied().unwrap_or(0))
        };
        (!self.attempts.is_empty()).then(|| self.attempts.iter().map(of_job).sum())
    }

    /// The nodes on which tasks run, as far as is known at this time.
    pub fn at_work(&self, now_ms: u64) -> Vec<usize> {
        let is_recent = |grew_ms: u64| now_ms.saturating_sub(grew_ms) <= AT_WORK_MS;
        let at_work = self.task_times.iter().filter(|(_, (_, grew_ms))| grew_ms.is_some_and(is_recent));
        at_work.map(|(node, _)| *node).collect()
    }

    fn add_task_times(&mut self, at_ms: u64, node: usize, text: &str) {
        let times = TASK_TIMES.into_iter().flat_map(|name| series(text, name));
        let sum: u64 = times.map(|(_, spent_ms)| spent_ms as u64).sum();
        let known = self.task_times.entry(node).or_default();
        if sum != known.0 {
            // It falls when the node was started again.
            *known = (sum, (sum > known.0).then_some(at_ms));
        }
    }

    /// Adds one look at all nodes.
    fn add(&mut self, at_ms: u64, texts: &[Option<String>]) {
        let mut records = 0;
        for (node, text) in texts.iter().enumerate() {
            let Some(text) = text else { continue };
            let attempts: BTreeMap<[&str; 3], u64> = series(text, "weir_task_attemptNumber")
                .map(|(labels, attempt)| (task(labels), attempt as u64))
                .collect();
            for (names, attempt) in &attempts {
                self.attempts.entry(names[0].to_owned()).or_default().insert(*attempt);
            }
            let attempt = |labels: &str| attempts.get(&task(labels)).copied();
            for (name, read) in sources(text) {
                let of_attempt = label(&name, "attempt").parse().ok().or_else(|| attempt(&name));
                self.lag.has_read(
                    of_attempt.unwrap_or(0),
                    label(&name, "subtask").parse().unwrap_or(0),
                    read,
                );
                // A restored task goes on with the count of its checkpoint; an older program shows 0 first.
                let before = self.counters.insert(format!("{node} {name}"), read);
                records += read.saturating_sub(before.filter(|before| *before > 0).unwrap_or(read));
            }
            for (labels, behind) in series(text, "weir_task_operator_recordsLag") {
                self.lag.is_behind(labels, attempt(labels).unwrap_or(0), behind as u64);
            }
            for (labels, watermark) in series(text, "weir_task_operator_currentOutputWatermark") {
                if let Some(attempt) = attempt(labels) {
                    self.watermarks.add(&format!("{labels} on node {node}"), attempt, watermark as i64);
                }
            }
            self.add_checkpoints(at_ms, text);
            self.add_task_times(at_ms, node, text);
        }
        let newest = self.completed.iter().map(|completed| completed.at_ms).max().unwrap_or(0);
        let lag_records = self.lag.records();
        self.samples.push(Sample {
            at_ms,
            records,
            lag_records,
            output_age_ms: at_ms - newest,
            published: None,
        });
    }

    fn add_checkpoints(&mut self, at_ms: u64, text: &str) {
        if value(text, "weir_coordinator_isLeader") != Some(1.0) {
            return;
        }
        let term = value(text, "weir_coordinator_leaderTerm").unwrap_or(0.0) as u64;
        for (labels, id) in series(text, "weir_job_lastCompletedCheckpointId") {
            let (job, id) = (label(labels, "job_id").to_owned(), id as u64);
            // It leads once more, and has completed none in this term.
            if id == 0 {
                continue;
            }
            let of_job = self.completed.iter().rev().find(|completed| completed.job == job);
            if of_job.is_none_or(|last| (last.term, last.id) != (term, id)) {
                self.completed.push(Completed { term, at_ms, job, id });
            }
        }
        for (labels, count) in series(text, "weir_job_numRestarts") {
            let known = self.restarts.entry(label(labels, "job_id").to_owned()).or_default();
            *known = (*known).max(count as u64);
        }
    }
}

/// How many records each subtask of a source has read: operators that give records and take none.
fn sources(text: &str) -> impl Iterator<Item = (String, u64)> {
    let taken: BTreeMap<&str, f64> = series(text, "weir_task_operator_numRecordsIn").collect();
    let given = series(text, "weir_task_operator_numRecordsOut").collect::<Vec<_>>();
    given
        .into_iter()
        .filter(move |(labels, _)| taken.get(labels).is_none_or(|taken| *taken == 0.0))
        .map(|(labels, given)| (labels.to_owned(), given as u64))
        .collect::<Vec<_>>()
        .into_iter()
}

/// The metrics of a node; `None` if it does not answer soon.
pub fn fetch(node: Ipv4Addr) -> Option<String> {
    get(node, "/metrics")
}

/// A page of a node; `None` if it does not answer soon, or not with success.
pub fn get(node: Ipv4Addr, path: &str) -> Option<String> {
    let address = SocketAddr::from((node, PORTS[1]));
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_MAX).ok()?;
    stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: weir\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.starts_with("HTTP/1.1 200").then_some(answer)
}

/// The labels and values of a metric.
fn series<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    text.lines().filter_map(move |line| {
        let rest = line.strip_prefix(name)?;
        let (labels, value) = rest.rsplit_once(' ')?;
        let is_whole_name = labels.is_empty() || labels.starts_with('{');
        is_whole_name.then(|| Some((labels, value.trim().parse().ok()?)))?
    })
}

/// The value of a metric without labels.
pub fn value(text: &str, name: &str) -> Option<f64> {
    series(text, name).next().map(|(_, value)| value)
}

/// The labels that name a task.
fn task(labels: &str) -> [&str; 3] {
    ["job", "vertex", "subtask"].map(|name| label(labels, name))
}

fn label<'a>(labels: &'a str, name: &str) -> &'a str {
    let value = labels.split(&format!("{name}=\"")).nth(1);
    value.and_then(|rest| rest.split('"').next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, id: u64) -> Option<String> {
        Some(format!(
            "weir_coordinator_isLeader 1\nweir_coordinator_leaderTerm {term}\n\
             weir_job_lastCompletedCheckpointId{{job_id=\"a\",job_name=\"x\"}} {id}\n"
        ))
    }

    fn worker(read: u64) -> Option<String> {
        Some(format!(
            "weir_task_operator_numRecordsIn{{operator=\"in\"}} 0\n\
             weir_task_operator_numRecordsOut{{operator=\"in\"}} {read}\n\
             weir_task_operator_numRecordsIn{{operator=\"out\"}} {read}\n\
             weir_task_operator_numRecordsOut{{operator=\"out\"}} {read}\n"
        ))
    }

    #[test]
    fn lag_follows_the_newest_attempt() {
        let in_attempt =
            |attempt: u64, read| Some(format!("{}weir_task_attemptNumber {attempt}\n", worker(read)?));
        let mut seen = Seen::default();
        seen.lag.written = Some(100);
        seen.add(100, &[None, in_attempt(1, 90)]);
        seen.add(200, &[None, None]);
        // It is restored elsewhere, and the worker that was frozen still shows its count.
        seen.add(300, &[in_attempt(2, 0), in_attempt(1, 90)]);
        seen.add(400, &[in_attempt(2, 60), in_attempt(1, 90)]);
        assert!(seen.samples.iter().all(|sample| sample.records == 0), "what is restored is not read");
        let lags: Vec<_> = seen.samples.iter().map(|sample| sample.lag_records).collect();
        assert_eq!(lags, [Some(10), Some(10), Some(10), Some(40)]);
    }

    #[test]
    fn kafka_tells_the_lag_of_a_job_whose_input_others_write() {
        let mut seen = Seen::default();
        seen.add(100, &[worker(5)]);
        let behind = |partition| format!("weir_task_operator_recordsLag{{partition=\"{partition}\"}} 7\n");
        seen.add(200, &[Some(behind(0)), Some(behind(1))]);
        let lags: Vec<_> = seen.samples.iter().map(|sample| sample.lag_records).collect();
        assert_eq!(lags, [None, Some(14)]);
    }

    #[test]
    fn records_count_over_restarts_and_checkpoints_by_term() {
        let mut seen = Seen::default();
        seen.add(100, &[leader(1, 5), worker(50)]);
        seen.add(200, &[None, worker(80)]);
        seen.add(300, &[leader(1, 5), worker(10)]);
        seen.add(400, &[leader(2, 6), None]);
        let samples: Vec<(u64, u64)> =
            seen.samples.iter().map(|sample| (sample.records, sample.output_age_ms)).collect();
        assert_eq!(samples, [(0, 0), (30, 100), (0, 200), (0, 0)]);
        let completed: Vec<(u64, u64)> = seen.completed.iter().map(|one| (one.term, one.id)).collect();
        assert_eq!(completed, [(1, 5), (2, 6)]);
        // The first leader leads again, and has not looked yet.
        seen.add(500, &[None, leader(2, 8)]);
        seen.add(600, &[leader(3, 0), None]);
        seen.add(700, &[leader(3, 9), None]);
        assert_eq!(seen.completed.last().map(|one| (one.term, one.id)), Some((3, 9)));
        assert_eq!(seen.completed.len(), 4);
    }

    #[test]
    fn a_new_attempt_is_a_restart_also_when_no_leader_counts_it() {
        let in_attempt = |attempt: u64| Some(format!("weir_task_attemptNumber{{job=\"a\"}} {attempt}\n"));
        let mut seen = Seen::default();
        assert_eq!(seen.restart_count(), None);
        seen.add(100, &[in_attempt(1), in_attempt(1)]);
        assert_eq!(seen.restart_count(), Some(0));
        seen.add(200, &[in_attempt(2), in_attempt(1)]);
        assert_eq!(seen.restart_count(), Some(1));
        seen.restarts.insert("a".to_owned(), 3);
        assert_eq!(seen.restart_count(), Some(3));
    }

    #[test]
    fn a_worker_is_at_work_while_the_times_of_its_tasks_grow() {
        let idle = |ms: u64| Some(format!("weir_task_idleTimeMs{{job=\"a\"}} {ms}\n"));
        let mut seen = Seen::default();
        seen.add(100, &[leader(1, 5), idle(10), idle(10), idle(10)]);
        assert_eq!(seen.at_work(100), [1, 2, 3]);
        // The tasks of one have ended, and another was started again.
        seen.add(9000, &[leader(1, 5), idle(10), idle(20), Some(String::new())]);
        assert_eq!(seen.at_work(9100), [2]);
        assert!(seen.at_work(20_000).is_empty());
    }
}
