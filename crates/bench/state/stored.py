"""What a job without input sends to S3 and reads from it: at a checkpoint, an upgrade, a rescale and a restore."""

import sys
import time
from collections import Counter
from dataclasses import dataclass

from cases import create
from cluster import Cluster
from increments import VALUE_BYTES, tables
from workloads import remaining

JOB = "totals"
SAMPLES = 1000


class Totals:
    """A job that keeps a count and a random text for each key, and prints those of some keys."""

    def __init__(self, cluster: Cluster, state_bytes: float, parallelism: int) -> None:
        """Returns when a checkpoint has all of the state."""
        self.cluster, self.parallelism = cluster, parallelism
        keys = max(1, round(state_bytes / VALUE_BYTES))
        step = max(1, keys // SAMPLES)
        self.sampled = range(step, keys + 1, step)
        self.changes = cluster.scratch / "changes"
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
        cluster.apply(JOB, self.script, parallelism)
        cluster.wait_on(JOB, "all keys", lambda: self.results().total() == len(self.sampled))
        # The first may have begun before the last row.
        cluster.pass_checkpoints(JOB, 2)
        self.stored_bytes: int = cluster.checkpoints(JOB)["latest"]["completed"]["state_size"]
        self.digests = [row.split(", ")[::2] for row in self.results()]

    def results(self) -> Counter[str]:
        return remaining("".join(line for _, line in self.cluster.printed), 1)

    def restore(self) -> tuple[float, int]:
        """Moves the job to a new worker, and checks its state. Returns the seconds and the bytes that this took."""
        cluster = self.cluster
        cluster.client("suspend", JOB)
        cluster.replace_worker()
        # These texts are less than the stored ones, which must therefore remain.
        (self.changes / "probe.csv").write_text("".join(f"{key},0\n" for key in self.sampled))
        cluster.printed.clear()
        before, began = cluster.bucket.traffic(), time.monotonic()
        cluster.client("resume", "-d", JOB)
        cluster.wait_on(JOB, "results after the restore", lambda: self.results().total() >= len(self.sampled))
        if self.results() != Counter(f"{key}, 2, {digest}" for key, digest in self.digests):
            sys.exit(f"The restored state is wrong: see {cluster.log}")
        return cluster.printed[-1][0] - began, (cluster.bucket.traffic() - before)["down"]

    def upgrade(self) -> None:
        before = self.cluster.get(f"/jobs/{JOB}")["jid"]
        self.cluster.apply(JOB, self.script, self.parallelism, {"execution.checkpointing.timeout": "11 min"})
        if self.cluster.get(f"/jobs/{JOB}")["jid"] == before:
            sys.exit(f"The upgrade has started no new run: see {self.cluster.log}")

    def rescale(self) -> None:
        def is_rescaled() -> bool:
            job = self.cluster.get(f"/jobs/{JOB}")
            return job["state"] == "RUNNING" and any(vertex["parallelism"] == 4 for vertex in job["vertices"])

        self.cluster.client("rescale", JOB, "-p", "4")
        self.cluster.wait_on(JOB, "four subtasks", is_rescaled)

    def uploaded_until(self, checkpoint: int) -> int:
        """Waits for that one after the restore, counted from 1. Returns all bytes that the bucket has got by then."""

        def is_complete() -> bool:
            known = self.cluster.checkpoints(JOB)
            restored = known["latest"]["restored"]["id"]
            completed = [one for one in known["history"] if one["status"] == "COMPLETED" and one["id"] > restored]
            return len(completed) >= checkpoint

        self.cluster.wait_on(JOB, f"checkpoint {checkpoint} after the change", is_complete)
        return self.cluster.bucket.traffic()["up"]


@dataclass
class Uploads:
    stored_bytes: int
    until_first_bytes: int
    until_third_bytes: int


def uploads(cluster: Cluster, state_bytes: float, is_rescale: bool) -> Uploads:
    job = Totals(cluster, state_bytes, parallelism=1)
    before = cluster.bucket.traffic()["up"]
    if is_rescale:
        job.rescale()
    else:
        job.upgrade()
    first, third = (job.uploaded_until(checkpoint) - before for checkpoint in (1, 3))
    job.restore()
    return Uploads(job.stored_bytes, first, third)


def idle_traffic(cluster: Cluster, state_bytes: float, checkpoints: int) -> dict[str, float]:
    """The mean for a checkpoint, by the names of `Bucket.traffic`."""

    def after(count: int) -> tuple[int, Counter[str]]:
        cluster.pass_checkpoints(JOB, count)
        # Requests that follow the completion belong to that checkpoint too.
        time.sleep(cluster.interval_s / 3)
        return cluster.checkpoints(JOB)["counts"]["completed"], cluster.bucket.traffic()

    job = Totals(cluster, state_bytes, parallelism=8)
    first, before = after(1)
    last, total = after(checkpoints)
    job.restore()
    return {name: amount / (last - first) for name, amount in (total - before).items()}
