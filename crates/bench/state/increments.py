"""Changes 1 % of the keys of a running job between checkpoints, and reads what each checkpoint has written."""

import json
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from cases import create
from engines import Weir, free_port
from workloads import remaining

VALUE_BYTES = 500
SAMPLED = 1000
PATIENCE_S = 600


@dataclass
class Local:
    """A process of `weir local`. Its REST API has the port after that for clients."""

    binary: Path
    process: subprocess.Popen[bytes]
    port: int
    log: Path

    def client(self, command: str, *arguments: str) -> None:
        words = [str(self.binary), command, "-m", f"127.0.0.1:{self.port}", *arguments]
        ended = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        if ended.returncode:
            sys.exit(f"`weir {command}` has failed:\n{ended.stderr}")

    def get(self, path: str) -> Any:
        """None if the server does not answer."""
        connection = HTTPConnection("127.0.0.1", self.port + 1, timeout=PATIENCE_S)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        except ConnectionError:
            return None
        finally:
            connection.close()

    def wait(self, what: str, is_there: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not is_there():
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"Weir has not given {what}: see {self.log}")
            time.sleep(0.05)

    def checkpoint(self, counts: Counter[int]) -> int:
        """The new bytes of a checkpoint that is taken once the job has printed these counts."""
        job, expected = self.get("/jobs")["jobs"][0]["id"], Counter(f"{key}, {n}" for key, n in counts.items())

        def has_counted() -> bool:
            if self.get("/jobs")["jobs"][0]["status"] in ("FAILED", "RESTARTING"):
                sys.exit(f"The job has failed: see {self.log}")
            return remaining(self.log.read_text(), 1) == expected

        self.wait("the right counts", has_counted)
        self.client("checkpoint", job)
        return int(self.get(f"/jobs/{job}/checkpoints")["latest"]["completed"]["checkpointed_size"])


@contextmanager
def local(weir: Weir, data: Path) -> Iterator[Local]:
    port, log = free_port(), weir.directory / "local.log"
    options = [f"--listen=127.0.0.1:{port}", f"--http=127.0.0.1:{port + 1}", f"--memory={weir.memory_mib}MiB"]
    with log.open("wb") as output:
        process = subprocess.Popen([weir.binary, "local", *options, f"--data-dir={data}"], stdout=output, stderr=output)
    try:
        cluster = Local(weir.binary, process, port, log)
        cluster.wait("an answer", lambda: cluster.get("/jobs"))
        yield cluster
    finally:
        process.kill()
        process.wait()


def tables(keys: int, changes: Path) -> list[str]:
    """`made` has each key once, `changed` the rows of new files in a directory, and `dropped` takes results."""
    made = {"connector": "datagen", "rows-per-second": "0", "fields.p.length": str(VALUE_BYTES)}
    made |= {"fields.k.kind": "sequence", "fields.k.start": "1", "fields.k.end": str(keys)}
    watched = {"connector": "filesystem", "format": "csv", "source.monitor-interval": "100 ms"}
    return [
        create("made", "k BIGINT, p STRING", made),
        create("changed", "k BIGINT, p STRING", watched | {"path": str(changes).replace("'", "''")}),
        create("dropped", "k BIGINT, n BIGINT, p STRING", {"connector": "blackhole"}),
    ]


def script(keys: int, changes: Path) -> str:
    lines = [
        "SET 'execution.checkpointing.interval' = '1 d';",
        *tables(keys, changes),
        create("printed", "k BIGINT, n BIGINT", {"connector": "print"}),
        "CREATE VIEW answer AS SELECT k, COUNT(*) AS n, LAST_VALUE(p) AS p",
        "FROM (SELECT * FROM made UNION ALL SELECT * FROM changed) GROUP BY k;",
        "EXECUTE STATEMENT SET BEGIN INSERT INTO dropped SELECT * FROM answer;",
        f"INSERT INTO printed SELECT k, n FROM answer WHERE MOD(k, {SAMPLED}) = 0; END;",
    ]
    return "\n".join(lines)


def new_bytes(weir: Weir, state_bytes: float, rounds: int) -> Iterator[int]:
    """Those of the first checkpoint, which writes all state, and then of each round of changes."""
    keys, seeded = max(1, round(state_bytes / VALUE_BYTES / SAMPLED)) * SAMPLED, random.Random(1)
    counts = Counter(range(SAMPLED, keys + 1, SAMPLED))
    with TemporaryDirectory(dir=weir.directory) as scratch, local(weir, Path(scratch, "data")) as cluster:
        changes, unfinished = Path(scratch, "changes"), Path(scratch, "unfinished")
        changes.mkdir()
        cluster.client("sql", "-d", "-p", "1", "-e", script(keys, changes))
        yield cluster.checkpoint(counts)
        for number in range(rounds):
            # The last key is printed, which shows that the file has been read.
            changed = [*seeded.sample(range(1, keys), keys // 100 - 1), keys]
            counts.update(key for key in changed if key % SAMPLED == 0)
            unfinished.write_text("".join(f"{key},{seeded.randbytes(VALUE_BYTES // 2).hex()}\n" for key in changed))
            unfinished.rename(changes / f"{number:05}.csv")
            yield cluster.checkpoint(counts)
