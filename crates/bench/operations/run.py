"""Measures autoscaling, rescales, upgrades and rebuilds. crates/bench/README.md has the method."""

import argparse
import base64
import json
import random
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from engines import ROOT
from rebuilds import rebuild_pause, rebuild_time
from rig import JOB, Cluster, Feed, pause_s, slow_redis, until
from topics import kafka_broker

Figures = dict[str, Any]
LAG = "weir_task_operator_recordsLag"
DROPPED = "CREATE TABLE dropped (id BIGINT) WITH ('connector' = 'blackhole');"
SLOW_FUNCTION = """
import time
from weir import udf

@udf
def slow(n: int) -> int:
    time.sleep(0.02)
    return n
"""


def simulated(program: Path | None) -> Figures:
    cargo = ["cargo", "test", "--locked", "-p", "weir-coordinator", "--lib", "--"]
    command = [*([str(program)] if program else cargo), "simulated_days_on_many_cores", "--ignored", "--nocapture"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    runs = re.findall(r"steady day (\[.*\]), rise (\[.*\]), fall (\[.*\])", done.stderr)
    if done.returncode or not runs:
        sys.exit(done.stdout + done.stderr)
    steps = {phase: [json.loads(run[at]) for run in runs] for at, phase in enumerate(("day", "rise", "fall"))}
    return {**{f"{phase}_steps_max": max(map(len, of)) for phase, of in steps.items()}, **steps}


def lookups(cluster: Cluster, feed: Feed, stack: ExitStack) -> Figures:
    """A subtask looks up at most 100 rows a second, and fewer if its requests are not full."""
    cluster.apply(f"""{feed.table} {DROPPED}
        SET 'parallelism.default' = '2';
        SET 'job.autoscaler.enabled' = 'true';
        SET 'job.autoscaler.scale-down.interval' = '30 s';
        CREATE TABLE owners (id BIGINT PRIMARY KEY NOT ENFORCED, owner_id BIGINT) WITH ('connector' = 'redis',
          'url' = '{slow_redis(0.05, cluster.directory, stack)}', 'key-prefix' = 'owner:',
          'lookup.request-keys' = '5', 'lookup.in-flight' = '1');
        INSERT INTO dropped SELECT o.owner_id
        FROM events AS e LEFT JOIN owners FOR SYSTEM_TIME AS OF e.seen AS o ON e.id = o.id;""")
    figures: Figures = {}
    seen = 0
    for phase, rate, seconds in (("steady", 140, 100), ("rise", 560, 300), ("fall", 140, 420)):
        feed.rate = rate
        time.sleep(seconds)
        steps = re.findall(r"autoscaler changes the parallelism from \d+ to (\d+)", cluster.weir("events", JOB))
        figures |= {phase: list(map(int, steps[seen:])), f"lag_after_{phase}": cluster.metric(LAG)}
        seen = len(steps)
    return figures


def overload(cluster: Cluster, feed: Feed, _: ExitStack) -> Figures:
    (cluster.directory / "mine.py").write_text(SLOW_FUNCTION)
    python = subprocess.check_output([ROOT / "scripts/python-readers"], text=True).strip()
    feed.rate = 1000
    cluster.apply(f"""{feed.table} {DROPPED}
        SET 'execution.batch.target-time' = '500 ms';
        SET 'python.files' = 'mine.py';
        SET 'python.executable' = '{python}';
        CREATE TEMPORARY FUNCTION slow AS 'mine.slow' LANGUAGE PYTHON;
        INSERT INTO dropped SELECT slow(id) FROM events;""")
    times = []
    for parallelism in (2, 3, 4, 5, 6):
        time.sleep(30)
        if cluster.metric(LAG) < 10_000:
            sys.exit(f"The job is not overloaded:\n{cluster.weir('info', JOB)}")
        began = time.monotonic()
        cluster.weir("rescale", JOB, "-p", str(parallelism))
        times.append(round(time.monotonic() - began, 2))
    return {"median_s": median(times), "rescales_s": times}


def upgrade(cluster: Cluster, feed: Feed, _: ExitStack) -> Figures:
    def script(revision: int) -> str:
        return f"""{feed.table}
            SET 'parallelism.default' = '2';
            SET 'execution.checkpointing.timeout' = '{10 + revision} min';
            CREATE TABLE shown (id BIGINT, size INT) WITH ('connector' = 'print');
            INSERT INTO shown SELECT id, CHAR_LENGTH(MAX(pad)) FROM events
            GROUP BY id HAVING CHAR_LENGTH(MAX(pad)) = 0;"""

    draw = random.Random(1)
    for key in range(100_000):
        feed.write(key // 100, base64.b85encode(draw.randbytes(800)).decode())
    feed.producer.flush()
    feed.rate = 50
    cluster.apply(script(1))
    until("the state is built", lambda: cluster.metric("weir_task_stateBytes") >= 1e8 and cluster.metric(LAG) < 100)
    time.sleep(15)
    checkpoint_mb = round(cluster.metric("weir_job_lastCheckpointSize") / 1e6)
    pauses: dict[str, list[float]] = {"upgrades_s": [], "rescales_s": []}
    for pair in range(6):
        changes: list[tuple[str, Callable[[], object]]] = [
            ("upgrades_s", partial(cluster.apply, script(pair + 2))),
            ("rescales_s", partial(cluster.weir, "rescale", JOB, "-p", str(3 - pair % 2))),
        ]
        for name, change in changes[:: -1 if pair % 2 else 1]:
            pauses[name].append(pause_s(cluster, change))
            time.sleep(10)
    ratio = median(upgraded / rescaled for upgraded, rescaled in zip(*pauses.values(), strict=True))
    return {"median_ratio": round(ratio, 2), "checkpoint_mb": checkpoint_mb, **pauses}


def main() -> None:
    cases = {case.__name__: case for case in (lookups, overload, upgrade, rebuild_time, rebuild_pause)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--out", type=Path, required=True, help="directory for results and logs")
    parser.add_argument("--only", choices=["simulated", *cases], action="append", help="only this case; repeatable")
    parser.add_argument("--tests", type=Path, help="the coordinator's built unit tests, for the case 'simulated'")
    options = parser.parse_args()
    for name in options.only or ["simulated", *cases]:
        directory = options.out.resolve() / "operations" / name
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        with ExitStack() as stack:
            if name in cases:
                feed = Feed(stack.enter_context(kafka_broker(directory)), name, stack)
                cluster = Cluster(options.weir.resolve(), directory, stack)
                figures = cases[name](cluster, feed, stack)
                (directory / "job.txt").write_text(cluster.weir("info", JOB) + cluster.weir("events", JOB))
            else:
                figures = simulated(options.tests)
        (directory / "figures.json").write_text(json.dumps(figures) + "\n")
        print(name, *(f"  {label}: {value}" for label, value in figures.items()), sep="\n", flush=True)


if __name__ == "__main__":
    main()
