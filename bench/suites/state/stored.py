"""What a job without input sends to S3: at a checkpoint, an upgrade and a rescale."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from os import process_cpu_count
from signal import SIGTERM

from bench.harness.bucket import Bucket, slow_bucket
from bench.harness.cluster import JOB, Cluster, Layout, new_cluster
from bench.harness.process import BenchError
from bench.harness.report import Targets
from bench.harness.session import Session
from bench.harness.sql import create
from bench.harness.weir import INTERVAL
from bench.suites.state.increments import STATE_BYTES, VALUE_BYTES, printed_rows, tables
from bench.suites.state.workloads import AMPLE_MIB

CORES = process_cpu_count() or 1
SAMPLES = 1000


def interval_s(session: Session) -> int:
    return session.options.interval_s or 10


@contextmanager
def cluster_on_s3(session: Session, memory_mib: int) -> Iterator[tuple[Cluster, Bucket]]:
    # A busy worker must not count as lost.
    layout = Layout(slots=max(8, CORES + 1), lease="30 s")
    with slow_bucket(session.directory) as bucket, new_cluster(session.weir(memory_mib), layout) as cluster:
        cluster.settings |= bucket.settings() | {INTERVAL: f"{interval_s(session)} s"}
        yield cluster, bucket


class Totals:
    """A job that keeps a count and a random text for each key, and prints those of some keys."""

    def __init__(self, cluster: Cluster, keys: int, parallelism: int) -> None:
        """Returns when a checkpoint has all of the state."""
        self.cluster = cluster
        self.flags = ("-p", str(parallelism))
        step = max(1, keys // SAMPLES)
        self.sampled = range(step, keys + 1, step)
        self.changes = cluster.data / "changes"
        self.changes.mkdir()
        lines = [
            *tables(keys, self.changes),
            create("printed", "k BIGINT, n BIGINT, digest STRING", {"connector": "print"}),
            "CREATE VIEW answer AS SELECT k, COUNT(*) AS n, MAX(p) AS p",
            "FROM (SELECT * FROM made UNION ALL SELECT * FROM changed) GROUP BY k;",
            "EXECUTE STATEMENT SET BEGIN INSERT INTO dropped SELECT * FROM answer;",
            f"INSERT INTO printed SELECT k, n, MD5(p) FROM answer WHERE MOD(k, {step}) = 0; END;",
        ]
        self.script = "\n".join(lines)
        cluster.apply(self.script, *self.flags)
        cluster.wait("all keys are printed", lambda: printed_rows(cluster).total() == len(self.sampled), JOB)
        # The first may have begun before the last row.
        cluster.pass_checkpoints(2)
        self.stored_bytes: int = cluster.checkpoints()["latest"]["completed"]["state_size"]
        self.digests = [row.split(", ")[::2] for row in printed_rows(cluster)]

    def check_restore(self) -> None:
        """Moves the job to a new worker with an empty disk, and checks its state."""
        cluster = self.cluster
        cluster.client("suspend", JOB)
        cluster.signal(cluster.workers[0], SIGTERM)
        cluster.wait("the worker leaves", lambda: cluster.get("/overview")["taskmanagers"] == 0)
        cluster.workers[0] = cluster.start_worker()
        # These texts are less than the stored ones, which must therefore remain.
        (self.changes / "probe.csv").write_text("".join(f"{key},0\n" for key in self.sampled))
        cluster.printed.clear()
        cluster.client("resume", "-d", JOB)
        cluster.wait("results follow the restore", lambda: printed_rows(cluster).total() >= len(self.sampled), JOB)
        if printed_rows(cluster) != Counter(f"{key}, 2, {digest}" for key, digest in self.digests):
            raise BenchError("The restored state is wrong.")

    def upgrade(self) -> None:
        before = self.cluster.get(f"/jobs/{JOB}")["jid"]
        self.cluster.apply(self.script, *self.flags, settings={"execution.checkpointing.timeout": "11 min"})
        if self.cluster.get(f"/jobs/{JOB}")["jid"] == before:
            raise BenchError("The upgrade has started no new run.")

    def rescale(self) -> None:
        def is_rescaled() -> bool:
            job = self.cluster.get(f"/jobs/{JOB}")
            return job["state"] == "RUNNING" and any(vertex["parallelism"] == 4 for vertex in job["vertices"])

        self.cluster.client("rescale", JOB, "-p", "4")
        self.cluster.wait("four subtasks run", is_rescaled, JOB)

    def checkpoints_since_restore(self) -> int:
        known = self.cluster.checkpoints()
        restored = known["latest"]["restored"]["id"]
        return sum(one["status"] == "COMPLETED" and one["id"] > restored for one in known["history"])


def uploads(change: Callable[[Totals], None], memory_mib: int, session: Session) -> None:
    def uploaded_percent() -> float:
        with cluster_on_s3(session, memory_mib) as (cluster, bucket):
            job = Totals(cluster, session.scaled(STATE_BYTES / VALUE_BYTES), parallelism=1)
            before = bucket.traffic()["up"]
            change(job)
            cluster.wait("three checkpoints follow the change", lambda: job.checkpoints_since_restore() >= 3, JOB)
            uploaded = bucket.traffic()["up"] - before
            job.check_restore()
            return 100 * uploaded / job.stored_bytes

    session.record("Uploads, % of the state", session.repeat(uploaded_percent), Targets(10, 1))


def idle(state_bytes: float, session: Session) -> None:
    def puts_per_checkpoint() -> float:
        with cluster_on_s3(session, AMPLE_MIB) as (cluster, bucket):

            def counts_after(checkpoints: int) -> tuple[int, int]:
                cluster.pass_checkpoints(checkpoints)
                # Requests that follow the completion belong to that checkpoint too.
                time.sleep(interval_s(session) / 3)
                return cluster.checkpoints()["counts"]["completed"], bucket.traffic()["PUT"]

            job = Totals(cluster, session.scaled(state_bytes / VALUE_BYTES), parallelism=8)
            first, puts_before = counts_after(1)
            last, puts = counts_after(10)
            job.check_restore()
            return (puts - puts_before) / (last - first)

    session.record("PUTs for a checkpoint", session.repeat(puts_per_checkpoint), Targets(3, 1))
