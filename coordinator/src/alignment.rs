//! How far the sources of a group have come in event time, over all workers (pure). `service/worker_facing`
//! passes on what heartbeats say, and answers each task how far the others are; those that are too far ahead
//! wait.
//!
//! Nobody waits for a task that is idle, has ended, or is not heard of any more: it would be for ever. The
//! figures are as old as a heartbeat, so a task may wait for a moment without need, but two tasks never wait
//! for each other: the next heartbeats tell both how far the other is by then.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::{EventTime, FencingToken, JobId, SubtaskIndex, VertexId, WorkerId};
use weir_proto::convert::{task_from_proto, token_from_proto};
use weir_proto::v1;

/// A task of a group.
type TaskName = (VertexId, SubtaskIndex);

/// A group: its job and its name.
type GroupName = (JobId, String);
type MemberName = (GroupName, TaskName);

/// The groups of all jobs. A heartbeat touches only the tasks of its own worker.
#[derive(Debug)]
pub struct AlignmentGroups {
    /// A worker that is silent for this long is not waited for.
    silence_max: Duration,
    groups: BTreeMap<GroupName, Group>,
    /// The last heartbeat of each worker with tasks in groups: when it came, and those tasks.
    heartbeats: BTreeMap<WorkerId, (Duration, Vec<MemberName>)>,
}

#[derive(Debug, Default)]
struct Group {
    members: BTreeMap<TaskName, Member>,
    /// The members of the newest attempt first, and among them those with the least watermarks.
    ranks: BTreeSet<Rank>,
}

/// Attempt, whether the task is idle, watermark, and task.
type Rank = (Reverse<FencingToken>, bool, Option<EventTime>, TaskName);

#[derive(Clone, Debug)]
struct Member {
    worker: WorkerId,
    token: FencingToken,
    region_attempt: u32,
    /// `None` if nobody has to wait for it.
    watermark: Option<EventTime>,
}

impl AlignmentGroups {
    /// No groups yet.
    pub fn new(silence_max: Duration) -> Self {
        AlignmentGroups { silence_max, groups: BTreeMap::new(), heartbeats: BTreeMap::new() }
    }

    /// Takes the heartbeat of a worker. Returns how far the others are, for each of its tasks that is in a
    /// group.
    pub fn heard(
        &mut self,
        worker: &WorkerId,
        reports: &[v1::TaskReport],
        now: Duration,
    ) -> Vec<v1::AlignedTask> {
        // What a worker does not mention any more has ended.
        self.forget(worker);
        let silent =
            self.heartbeats.iter().filter(|(_, (at, _))| now.saturating_sub(*at) >= self.silence_max);
        for silent in silent.map(|(worker, _)| worker.clone()).collect::<Vec<_>>() {
            self.forget(&silent);
        }
        let (mut names, mut asking) = (Vec::new(), Vec::new());
        for report in reports {
            let Some(alignment) = &report.alignment else { continue };
            let token = token_from_proto(report.token.clone());
            let (Ok((job, token)), Ok(task)) = (token, task_from_proto(report.task)) else { continue };
            let region_attempt = report.token.as_ref().map_or(0, |token| token.region_attempt);
            let watermark = alignment.watermark_unix_us.map(EventTime);
            let member = Member { worker: worker.clone(), token, region_attempt, watermark };
            let group = (job, alignment.group.clone());
            self.groups.entry(group.clone()).or_default().insert(task, member);
            names.push((group, task));
            asking.push(report);
        }
        let answer = |((group, task), report): (&MemberName, &v1::TaskReport)| v1::AlignedTask {
            token: report.token.clone(),
            task: report.task,
            others_unix_us: self.groups[group].least_but(*task).map(|watermark| watermark.0),
        };
        let answers = names.iter().zip(asking).map(answer).collect();
        if !names.is_empty() {
            self.heartbeats.insert(worker.clone(), (now, names));
        }
        answers
    }

    /// Removes the tasks of a worker, except those that another worker has taken over.
    fn forget(&mut self, worker: &WorkerId) {
        for (name, task) in self.heartbeats.remove(worker).into_iter().flat_map(|(_, names)| names) {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            if group.members.get(&task).is_some_and(|member| member.worker == *worker) {
                group.remove(task);
            }
            if group.members.is_empty() {
                self.groups.remove(&name);
            }
        }
    }
}

impl Group {
    fn insert(&mut self, task: TaskName, member: Member) {
        // An old attempt, or a task that was replaced, may still be ending elsewhere.
        let age = |member: &Member| (member.token, member.region_attempt);
        if self.members.get(&task).is_none_or(|known| age(known) <= age(&member)) {
            self.remove(task);
            self.ranks.insert(member.rank(task));
            self.members.insert(task, member);
        }
    }

    fn remove(&mut self, task: TaskName) {
        if let Some(member) = self.members.remove(&task) {
            self.ranks.remove(&member.rank(task));
        }
    }

    /// The least watermark among the other tasks of the newest attempt.
    fn least_but(&self, task: TaskName) -> Option<EventTime> {
        let (newest, ..) = self.ranks.first()?;
        let (attempt, _, watermark, _) = self.ranks.iter().find(|(.., other)| *other != task)?;
        watermark.filter(|_| attempt == newest)
    }
}

impl Member {
    fn rank(&self, task: TaskName) -> Rank {
        (Reverse(self.token), self.watermark.is_none(), self.watermark, task)
    }
}

#[cfg(test)]
mod tests {
    use weir_core::AttemptNumber;
    use weir_proto::convert::{task_to_proto, token_to_proto};

    use super::*;

    const JOB: JobId = JobId(7);

    fn report(attempt: u32, subtask: u32, group: &str, watermark_unix_us: Option<i64>) -> v1::TaskReport {
        let token = FencingToken { term: 1, attempt: AttemptNumber(attempt) };
        v1::TaskReport {
            token: Some(token_to_proto(JOB, token)),
            task: Some(task_to_proto(VertexId(0), SubtaskIndex(subtask))),
            metrics: None,
            alignment: Some(v1::TaskAlignment { group: group.to_owned(), watermark_unix_us }),
        }
    }

    fn others(answers: &[v1::AlignedTask]) -> Vec<Option<i64>> {
        answers.iter().map(|answer| answer.others_unix_us).collect()
    }

    /// Carries d2 and d4: nobody waits for ever, whatever the times are.
    #[test]
    fn d2_d4_tasks_wait_for_those_that_go_on() {
        let [a, b] = ["a", "b"].map(|name| WorkerId(name.to_owned()));
        let at = Duration::from_secs;
        let mut groups = AlignmentGroups::new(at(4));
        let first = [report(1, 0, "g", Some(500)), report(1, 1, "g", Some(900)), report(1, 2, "h", Some(1))];
        assert_eq!(others(&groups.heard(&a, &first, at(1))), [Some(900), Some(500), None], "not for oneself");
        let slow = [report(1, 3, "g", Some(i64::MIN + 1))];
        assert_eq!(others(&groups.heard(&b, &slow, at(1))), [Some(500)]);
        assert_eq!(others(&groups.heard(&a, &first, at(2))), [Some(i64::MIN + 1), Some(i64::MIN + 1), None]);
        // It is idle now.
        assert_eq!(others(&groups.heard(&b, &[report(1, 3, "g", None)], at(2))), [Some(500)]);
        assert_eq!(others(&groups.heard(&a, &first, at(2))), [Some(900), Some(500), None]);
        // Its worker falls silent, or has no such task any more.
        groups.heard(&b, &slow, at(3));
        assert_eq!(others(&groups.heard(&a, &first[..1], at(6))), [Some(i64::MIN + 1)]);
        assert_eq!(others(&groups.heard(&a, &first[..1], at(7))), [None]);
        groups.heard(&b, &slow, at(7));
        groups.heard(&b, &[], at(7));
        assert_eq!(others(&groups.heard(&a, &first[..1], at(7))), [None]);
        // An older attempt does not count, and does not push the newer one out.
        groups.heard(&b, &[report(2, 3, "g", Some(70))], at(7));
        assert_eq!(others(&groups.heard(&a, &[report(1, 3, "g", Some(5))], at(7))), [None]);
        assert_eq!(others(&groups.heard(&a, &[report(2, 0, "g", Some(90))], at(7))), [Some(70)]);
        // Nor does a task whose region has restarted.
        let mut successor = report(2, 3, "g", Some(60));
        successor.token.as_mut().expect("a token").region_attempt = 3;
        groups.heard(&b, &[successor], at(7));
        let with_replaced = [report(2, 0, "g", Some(90)), report(2, 3, "g", Some(5))];
        assert_eq!(others(&groups.heard(&a, &with_replaced, at(7)))[0], Some(60));
    }
}
