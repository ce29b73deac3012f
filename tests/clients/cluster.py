"""What the tests share. tests/tests/suite/clients.rs starts their cluster, and names it in the environment."""

import json
import os
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

GATEWAY = os.environ["GATEWAY"]
TIMEOUT_S = 90
ENDLESS = """CREATE TABLE g (k INT, t TIMESTAMP(3), WATERMARK FOR t AS t) WITH ('connector' = 'datagen', 'rows-per-second' = '20');
    CREATE TABLE o (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO o SELECT COUNT(*) FROM g GROUP BY k"""


class Refused(Exception):
    """An answer with an error status."""


def call(line, body=None, token=None, headers=None):
    method, path = line.split()
    headers = {"Content-Type": "application/json", **(headers or {})}
    if token := token or os.environ.get("WEIR_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(GATEWAY + path, data, headers, method=method), timeout=TIMEOUT_S) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        raise Refused(f"{error.code} {error.read().decode()}") from None


def command(*words):
    return [os.environ["WEIR"], *words, "-m", os.environ["COORDINATOR"]]


def output_of(words, **options):
    done = subprocess.run(words, capture_output=True, text=True, timeout=3 * TIMEOUT_S, check=False, **options)
    if done.returncode:
        raise Refused(done.stdout + done.stderr)
    return done.stdout


def eventually(ask):
    deadline = time.monotonic() + TIMEOUT_S
    while not (answer := ask()):
        assert time.monotonic() < deadline, "it does not happen"
        time.sleep(0.1)
    return answer


def state(job):
    return call(f"GET /jobs/{job}/status")["status"]


class Session:
    def __init__(self, token=None, version=3):
        self.token = token
        self.path = f"/v{version}/sessions/" + call(f"POST /v{version}/sessions", {}, token)["sessionHandle"]

    def begin(self, statement, config=None):
        answer = call(f"POST {self.path}/statements", {"statement": statement, "executionConfig": config}, self.token)
        return f"{self.path}/operations/{answer['operationHandle']}"

    def fetch(self, operation):
        rows, uri, deadline = [], f"{operation}/result/0", time.monotonic() + TIMEOUT_S
        while uri:
            assert time.monotonic() < deadline, "the result does not end"
            page = call(f"GET {uri}", token=self.token)
            rows += [row["fields"] for row in page.get("results", {}).get("data", [])]
            uri = page.get("nextResultUri")
        return rows

    def rows(self, statement, config=None):
        return self.fetch(self.begin(statement, config))


class Files:
    """A watched directory of numbers, and one for a job's output. A start without state repeats rows there."""

    def __init__(self, test):
        directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        test.addCleanup(directory.cleanup)
        self.test, self.root, self.expected = test, Path(directory.name), []
        (self.root / "in").mkdir()
        self.sink = {"connector": "filesystem", "path": f"{self.root}/out/", "format": "json"}
        self.source = {**self.sink, "path": f"{self.root}/in", "source.monitor-interval": "200 ms"}
        self.config = {"state.savepoints.dir": f"{self.root}/savepoints", "execution.checkpointing.interval": "500 ms"}

    def tables(self):
        source, sink = (", ".join(f"'{key}' = '{value}'" for key, value in of.items()) for of in (self.source, self.sink))
        return f"CREATE TABLE numbers (n INT) WITH ({source}); CREATE TABLE copies (n INT, v INT) WITH ({sink});"

    def published(self):
        lines = (line for file in self.root.glob("out/[!._]*") for line in file.read_text().splitlines())
        return sorted((row["n"], row["v"]) for row in map(json.loads, lines))

    def feed(self, version):
        """Adds a number, which this version of the job must publish, and no other row."""
        number = len(self.expected)
        (self.root / "next").write_text(json.dumps({"n": number}) + "\n")
        (self.root / "next").rename(self.root / f"in/{number}.json")
        self.expected.append((number, version))
        eventually(lambda: number in dict(self.published()))
        self.test.assertEqual(self.published(), self.expected)
