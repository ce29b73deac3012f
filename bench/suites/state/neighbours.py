"""The latency of a small job, alone and beside one that exhausts the memory or the cores of their worker."""

import time
from dataclasses import dataclass

from bench.harness.cluster import Cluster
from bench.harness.process import BenchError, cpu_s
from bench.harness.report import Targets, percentile
from bench.harness.session import Session
from bench.harness.sql import create
from bench.suites.state.stored import CORES, cluster_on_s3
from bench.suites.state.workloads import SPILLING_MIB

ROWS_PER_S = 100
SMALL, LARGE = "small", "large"
NUMBERED = {"connector": "datagen", "fields.id.kind": "sequence", "fields.id.start": "0", "fields.id.end": str(10**12)}
UNTHROTTLED = NUMBERED | {"rows-per-second": "0", "fields.p.length": "1000"}
DROPPED = create("dropped", "id BIGINT, p STRING", {"connector": "blackhole"})
TICKS = f"""{create("ticks", "id BIGINT", NUMBERED | {"rows-per-second": str(ROWS_PER_S)})}
{create("printed", "id BIGINT", {"connector": "print"})}
INSERT INTO printed SELECT id FROM ticks;"""
TIMED = "id BIGINT, p STRING, t TIMESTAMP(3), WATERMARK FOR t AS t - INTERVAL '1' DAY"
# Rows that wait for the watermark cannot spill.
HOARDING = f"""{create("texts", TIMED, UNTHROTTLED)}
{DROPPED}
INSERT INTO dropped SELECT id, p FROM texts QUALIFY ROW_NUMBER() OVER (PARTITION BY id ORDER BY t) = 1;"""
COMPUTING = f"""{create("texts", "id BIGINT, p STRING", UNTHROTTLED)}
{DROPPED}
INSERT INTO dropped SELECT id, REGEXP_REPLACE(p, '([a-f]+)([0-9]+)', '$2$1') FROM texts;"""


@dataclass
class Latencies:
    alone_p99_ms: float
    beside_p99_ms: float
    # Of the worker, beside the large job.
    busy_cores: float


def latencies(cluster: Cluster, exhausts_memory: bool, seconds: float) -> Latencies:
    worker = cluster.workers[0]

    def state_share() -> float:
        used_bytes = cluster.metric(worker, "worker_stateMemoryUsedBytes")
        return used_bytes / cluster.metric(worker, "worker_stateMemoryMaxBytes")

    def period() -> tuple[float, float]:
        began = time.monotonic()
        time.sleep(seconds)
        return began, time.monotonic()

    cluster.apply(TICKS, "-p", "1", job=SMALL)
    alone = period()
    if exhausts_memory:
        cluster.apply(HOARDING, "-p", "1", job=LARGE)
        cluster.wait("the memory is full", lambda: state_share() > 1, LARGE)
    else:
        cluster.apply(COMPUTING, "-p", str(CORES), job=LARGE)
    cpu_before_s = cpu_s(worker.process.pid)
    beside = period()
    busy_cores = (cpu_s(worker.process.pid) - cpu_before_s) / seconds
    cluster.check_health(LARGE)
    # The row that came soonest after its turn shows when row 0 was due.
    start = min(came - number / ROWS_PER_S for number, (came, _) in enumerate(cluster.printed))

    def due_in(times: tuple[float, float]) -> range:
        return range(*(max(0, round((moment - start) * ROWS_PER_S)) for moment in times))

    def p99_ms(numbers: range) -> float:
        delays = [cluster.printed[number].came_at - start - number / ROWS_PER_S for number in numbers]
        return 1000 * percentile(delays, 99)

    # Rows that are overdue count with all of their delay. The end of the large job lets them come at all.
    cluster.client("cancel", LARGE)
    cluster.wait("the rows that were due come", lambda: len(cluster.printed) >= due_in(beside).stop, SMALL)
    if any(line != f"+I[{number}]\n" for number, (_, line) in enumerate(cluster.printed)):
        raise BenchError("The small job has not printed each row once and in order.")
    return Latencies(p99_ms(due_in(alone)), p99_ms(due_in(beside)), busy_cores)


def measure(exhausts_memory: bool, session: Session) -> None:
    def run() -> Latencies:
        with cluster_on_s3(session, SPILLING_MIB) as (cluster, _):
            return latencies(cluster, exhausts_memory, seconds=max(2, session.scaled(60)))

    runs = session.repeat(run)
    session.record("p99 beside the large job, ms", [run.beside_p99_ms for run in runs], Targets(250, 25))
    session.record("p99 alone, ms", [run.alone_p99_ms for run in runs])
    session.record("Busy cores beside the large job", [run.busy_cores for run in runs])
