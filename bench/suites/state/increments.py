"""Changes 1 % of the keys of a running job between checkpoints, and reads what each checkpoint has written."""

import random
from collections import Counter
from pathlib import Path
from statistics import mean

from bench.harness.cluster import Cluster, Layout, new_cluster
from bench.harness.report import Targets
from bench.harness.session import Session
from bench.harness.sql import create, remaining

STATE_BYTES = 1e9
VALUE_BYTES = 500
ROUNDS = 50
# One key in so many is printed.
SAMPLED = 1000


def tables(keys: int, changes: Path) -> list[str]:
    """`made` has each key once, `changed` the rows of new files in a directory, and `dropped` takes results."""
    made = {"connector": "datagen", "rows-per-second": "0", "fields.p.length": str(VALUE_BYTES)}
    made |= {"fields.k.kind": "sequence", "fields.k.start": "1", "fields.k.end": str(keys)}
    watched = {"connector": "filesystem", "format": "csv", "source.monitor-interval": "100 ms"}
    return [
        create("made", "k BIGINT, p STRING", made),
        create("changed", "k BIGINT, p STRING", watched | {"path": str(changes)}),
        create("dropped", "k BIGINT, n BIGINT, p STRING", {"connector": "blackhole"}),
    ]


def printed_rows(cluster: Cluster) -> Counter[str]:
    """The newest row of each key."""
    return remaining("".join(row.line for row in cluster.printed[:]), 1)


def script(keys: int, changes: Path) -> str:
    lines = [
        "SET 'execution.checkpointing.interval' = '1 d';",
        "SET 'restart-strategy.type' = 'none';",
        *tables(keys, changes),
        create("printed", "k BIGINT, n BIGINT", {"connector": "print"}),
        "CREATE VIEW answer AS SELECT k, COUNT(*) AS n, LAST_VALUE(p) AS p",
        "FROM (SELECT * FROM made UNION ALL SELECT * FROM changed) GROUP BY k;",
        "EXECUTE STATEMENT SET BEGIN INSERT INTO dropped SELECT * FROM answer;",
        f"INSERT INTO printed SELECT k, n FROM answer WHERE MOD(k, {SAMPLED}) = 0; END;",
    ]
    return "\n".join(lines)


def measure(memory_mib: int, session: Session) -> None:
    keys = session.scaled(STATE_BYTES / VALUE_BYTES, SAMPLED)
    seeded = random.Random(1)
    counts = Counter(range(SAMPLED, keys + 1, SAMPLED))
    changes = session.directory / "changes"
    changes.mkdir()
    cluster = session.stack.enter_context(new_cluster(session.weir(memory_mib), Layout()))
    # A named job would take a checkpoint at its start, with only a part of the state.
    cluster.client("sql", "-d", "-p", "1", "-e", script(keys, changes))
    job = cluster.get("/jobs")["jobs"][0]["id"]

    def new_bytes() -> int:
        expected = Counter(f"{key}, {count}" for key, count in counts.items())
        cluster.wait("the right counts are printed", lambda: printed_rows(cluster) == expected, job)
        cluster.client("checkpoint", job)
        return int(cluster.checkpoints(job)["latest"]["completed"]["checkpointed_size"])

    whole_bytes = new_bytes()
    increments = []
    for number in range(min(ROUNDS, session.scaled(ROUNDS))):
        # The last key is printed, which shows that the file has been read.
        changed = [*seeded.sample(range(1, keys), keys // 100 - 1), keys]
        counts.update(key for key in changed if key % SAMPLED == 0)
        unfinished = session.directory / "unfinished"
        unfinished.write_text("".join(f"{key},{seeded.randbytes(VALUE_BYTES // 2).hex()}\n" for key in changed))
        unfinished.rename(changes / f"{number:05}.csv")
        increments.append(new_bytes())
    session.record("MB of the first checkpoint", [whole_bytes / 1e6])
    session.record("Mean new bytes of the others, % of that", [100 * mean(increments) / whole_bytes], Targets(20, 3))
