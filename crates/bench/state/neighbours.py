"""The latency of a small job, alone and beside one that exhausts the memory or the cores of their worker."""

import sys
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import quantiles

from cases import create
from cluster import CORES, Cluster
from engines import cpu_s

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
    state_share: float


def latencies(cluster: Cluster, exhausts_memory: bool, seconds: float) -> Latencies:
    def state_share() -> float:
        return cluster.worker_metric("worker_stateMemoryUsedBytes") / cluster.worker_metric(
            "worker_stateMemoryMaxBytes"
        )

    def period() -> tuple[float, float]:
        began = time.monotonic()
        time.sleep(seconds)
        return began, time.monotonic()

    cluster.apply(SMALL, TICKS, 1)
    alone = period()
    if exhausts_memory:
        cluster.apply(LARGE, HOARDING, 1)
        cluster.wait_on(LARGE, "a full memory", lambda: state_share() > 1)
    else:
        cluster.apply(LARGE, COMPUTING, CORES)
    worker = Path(f"/proc/{cluster.worker.pid}")
    cpu_before_s = cpu_s(worker)
    beside = period()
    busy_cores, share = (cpu_s(worker) - cpu_before_s) / seconds, state_share()
    cluster.check_health(LARGE)
    # The row that came soonest after its turn shows when row 0 was due.
    start = min(came - number / ROWS_PER_S for number, (came, _) in enumerate(cluster.printed))

    def due_in(times: tuple[float, float]) -> range:
        return range(*(max(0, round((moment - start) * ROWS_PER_S)) for moment in times))

    def p99_ms(numbers: range) -> float:
        delays = [cluster.printed[number][0] - start - number / ROWS_PER_S for number in numbers]
        return 1000 * quantiles(delays, n=100, method="inclusive")[-1]

    # Rows that are overdue count with all of their delay. The end of the large job lets them come at all.
    cluster.client("cancel", LARGE)
    cluster.wait_on(SMALL, "the rows that were due", lambda: len(cluster.printed) >= due_in(beside).stop)
    if any(line != f"+I[{number}]\n" for number, (_, line) in enumerate(cluster.printed)):
        sys.exit(f"The small job has not printed each row once and in order: see {cluster.log}")
    return Latencies(p99_ms(due_in(alone)), p99_ms(due_in(beside)), busy_cores, share)
