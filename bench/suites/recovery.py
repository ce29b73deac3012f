"""The pause in the results of a live stream with large state, when a process is killed or frozen."""

import time
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from signal import SIGKILL, SIGSTOP
from typing import NamedTuple

from bench.harness.cluster import Cluster, Layout, new_cluster
from bench.harness.process import JOBS, PATIENCE_S, BenchError, until
from bench.harness.session import Session
from bench.harness.weir import INTERVAL, definitions

RECORDS_PER_S = 100_000
# Three of fifty events are auctions.
EVENTS_PER_RECORD = 50 / 3
INTERVAL_S = 10
# The first result does not tell it, since one subtask may be a second ahead of the other.
FIRST_EVENT_S = 1_700_000_000
# Results that were on their way at the loss are at most this much newer than the last one seen.
ON_THE_WAY_S = 0.15
# A job has caught up when its lag is at most this much above the least before the loss: two results.
CAUGHT_UP_S = 0.1
# After a leader answers again. Tasks that nobody has adopted have ended by then.
WATCHED_S = 3.5


class Result(NamedTuple):
    came_at: float
    event_time_s: float

    @property
    def lag_s(self) -> float:
        """Plus a constant."""
        return self.came_at - self.event_time_s


class LiveJob:
    """A job that prints the event time that it has reached, about every 50 ms."""

    def __init__(self, cluster: Cluster, file: str, keys: int, rate: float) -> None:
        """Returns when the job has caught up with the events before its start, and a checkpoint has all keys."""
        self.cluster = cluster
        self.results: list[Result] = []
        self.read_count = 0
        since_s = time.time() - keys / rate
        pace = round(rate * EVENTS_PER_RECORD)
        events = round(keys * EVENTS_PER_RECORD + pace * 3 * PATIENCE_S) // 50 * 50
        parameters = {"events": events, "keys": keys, "pace": pace, "since_ms": round(since_s * 1000)}
        options = definitions({**parameters, INTERVAL: f"{INTERVAL_S} s"})
        self.id = cluster.client("run", "-d", str(JOBS / file), "-p", "2", *options).split()[-1]
        cluster.wait("a first result", self.advances)
        live_lag_s = since_s - FIRST_EVENT_S + 0.5
        cluster.wait("the job catches up", lambda: time.time() - self.advances()[-1].event_time_s < live_lag_s)
        cluster.client("checkpoint", self.id)

    def advances(self) -> list[Result]:
        """The results so far that were the newest when they came."""
        for row in self.cluster.printed[self.read_count :]:
            self.read_count += 1
            if not self.results or row.first_number / 1000 > self.results[-1].event_time_s:
                self.results.append(Result(row.came_at, row.first_number / 1000))
        return self.results

    def first_new_result(self) -> Result:
        """Waits for one that cannot be on its way yet."""
        limit_s = self.advances()[-1].event_time_s + ON_THE_WAY_S
        self.cluster.wait("results come again", lambda: self.advances()[-1].event_time_s > limit_s)
        return next(result for result in self.results if result.event_time_s > limit_s)

    def catch_up(self, lost_at: float) -> None:
        usual_lag_s = min(result.lag_s for result in self.advances() if result.came_at <= lost_at)
        began = time.monotonic()

        def has_caught_up() -> bool:
            recent = (result for result in self.advances() if result.came_at >= began)
            return any(result.lag_s <= usual_lag_s + CAUGHT_UP_S for result in recent)

        self.cluster.wait("the job catches up", has_caught_up)

    def longest_gap_s(self, after: float, lost_at: float) -> float:
        """Between results that end after that time, until the job has caught up and passed a checkpoint."""
        self.catch_up(lost_at)
        # A job that has put off a part of its restore must not stand still for it at its next checkpoint.
        self.cluster.client("checkpoint", self.id)
        self.catch_up(lost_at)
        gaps = pairwise(result.came_at for result in self.results)
        return max(later - earlier for earlier, later in gaps if later > after)

    def restarts(self) -> int:
        lines = self.cluster.client("info", self.id).splitlines()
        return next((int(line.split()[1].rstrip(",")) for line in lines if line.startswith("Restarts")), 0)

    def is_answered(self) -> bool:
        try:
            self.cluster.client("info", self.id)
        except BenchError:
            return False
        return True


@dataclass(frozen=True)
class Loss:
    signal: int = SIGKILL
    file: str = "recovery.yaml"
    # Those of 100 MB in windows.
    keys: int = 3_600_000
    lease: str | None = None

    def start(self, session: Session, cluster: Cluster, run: int) -> LiveJob:
        """Returns at a moment between two checkpoints that differs from run to run."""
        rate = min(RECORDS_PER_S, session.scaled(RECORDS_PER_S))
        job = LiveJob(cluster, self.file, session.scaled(self.keys), rate)
        time.sleep(INTERVAL_S / 20 + run * 3.7 % INTERVAL_S)
        return job

    @property
    def layout(self) -> Layout:
        return Layout(coordinators=3, workers=2, slots=2, lease=self.lease)


def lose_worker(loss: Loss, session: Session) -> None:
    pauses_s = []
    for run in range(session.options.runs):
        with new_cluster(session.weir(), loss.layout) as cluster:
            job = loss.start(session, cluster, run)
            lost_at = time.monotonic()
            cluster.signal(cluster.workers[run % 2], loss.signal)
            resumed_at = job.first_new_result().came_at
            pauses_s.append(max(resumed_at - lost_at, job.longest_gap_s(resumed_at, lost_at)))
            if not job.restarts():
                raise BenchError("The lost worker had no task.")
    session.record("Pause, s", pauses_s)


def lose_leader(loss: Loss, session: Session) -> None:
    pauses_s, silences_s, restarts = [], [], []
    for run in range(session.options.runs):
        with new_cluster(session.weir(), loss.layout) as cluster:
            job = loss.start(session, cluster, run)
            leader = cluster.leader()
            lost_at = time.monotonic()
            cluster.signal(leader, loss.signal)
            until("a leader answers", job.is_answered, interval_s=0)
            silences_s.append(time.monotonic() - lost_at)
            time.sleep(WATCHED_S)
            pauses_s.append(job.longest_gap_s(lost_at, lost_at))
            restarts.append(job.restarts())
    session.record("Longest gap between results, s", pauses_s)
    session.record("Time until commands answer, s", silences_s)
    session.record("Restarts", restarts)


FROZEN = Loss(SIGSTOP)
# The keys are those of 1 GB in a checkpoint.
WORKER_LOSSES = {
    "killed/100mb": Loss(),
    "killed/windows": Loss(keys=36_000_000),
    "killed/groups": Loss(file="recovery_group_aggregate.yaml", keys=56_000_000),
    "killed/last": Loss(file="recovery_last_by_key.yaml", keys=41_000_000),
    "killed/join": Loss(file="recovery_join.yaml", keys=18_000_000),
    "frozen/default": FROZEN,
    "frozen/lease-900ms": replace(FROZEN, lease="900 ms"),
    "frozen/lease-1s": replace(FROZEN, lease="1 s"),
}
CASES = {
    **{name: partial(lose_worker, loss) for name, loss in WORKER_LOSSES.items()},
    "leader": partial(lose_leader, Loss()),
}
