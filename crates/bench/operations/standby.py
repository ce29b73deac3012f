"""Measures what copying to a standby bucket costs a job, and how far the copy is behind.

An unthrottled job aggregates by a million keys, and takes a checkpoint into S3 every 3 s. Runs with and without a
second S3 server alternate in pairs. The median ratio of their rates must be at least 0.9, and the median of
weir_standby_checkpoints_behind at most 2. All processes share this machine, both servers too.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from engines import free_port
from rig import HOST, Cluster, running

KEY, SECRET = "weir-bench-key", "weir-bench-secret"
ROWS = "weir_task_operator_numRecordsIn"
SCRIPT = """
    SET 'execution.checkpointing.interval' = '3 s';
    CREATE TABLE events (k BIGINT, v BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
      'fields.k.min' = '1', 'fields.k.max' = '{keys}');
    CREATE TABLE totals (k BIGINT, n BIGINT, low BIGINT, high BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO totals SELECT k, COUNT(*), MIN(v), MAX(v) FROM events GROUP BY k;"""


def s3_server(directory: Path, stack: ExitStack) -> str:
    """Starts one with the bucket `weir`, and returns the keys that reach it."""
    (directory / "weir").mkdir(parents=True)
    address = f"{HOST}:{free_port()}"
    program = subprocess.check_output(["scripts/services", "install", "s3"], text=True).strip()
    command = [program, "--port", address, "--quiet", "--keep-alive", "posix", str(directory)]
    environment = {**os.environ, "ROOT_ACCESS_KEY": KEY, "ROOT_SECRET_KEY": SECRET}
    stack.enter_context(running(command, env=environment, stdout=subprocess.DEVNULL))
    return f"s3.endpoint=http://{address};s3.path-style-access=true"


def next_count(cluster: Cluster) -> tuple[float, float]:
    """The time at which the counter of rows next moves, and its value. Tasks update it only now and then."""
    before, deadline = cluster.metric(ROWS), time.monotonic() + 60
    while (rows := cluster.metric(ROWS)) == before:
        if time.monotonic() > deadline:
            sys.exit("The job processes no rows.")
        time.sleep(0.02)
    return time.monotonic(), rows


def measure(options: argparse.Namespace, copies: bool) -> dict[str, float]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.out))).resolve()
        own, second = (s3_server(directory / name, stack) for name in ("own", "second"))
        os.environ["WEIR_JOB_DEFAULTS"] = f"execution.checkpointing.dir=s3://weir/checkpoints;{own}"
        os.environ["WEIR_STANDBY"] = f"site=east;dir=s3://weir/copies;oldest-release=0.3;{second}" if copies else ""
        cluster = Cluster(options.weir.resolve(), directory, stack)
        cluster.apply(SCRIPT.format(keys=options.keys))
        time.sleep(options.seconds / 7)
        (began, rows_before), behind, ages = next_count(cluster), [], []
        while time.monotonic() < began + options.seconds:
            behind.append(cluster.metric("weir_standby_checkpoints_behind"))
            ages.append(cluster.metric("weir_standby_age_seconds"))
            time.sleep(0.23)
        ended, rows = next_count(cluster)
        if copies and (not all(ages) or cluster.metric("weir_standby_failing")):
            sys.exit(f"The job was not copied:\n{(directory / 'cluster.log').read_text()}")
        return {
            # Summed over the operators, so only its ratio means anything.
            "rate": round((rows - rows_before) / (ended - began)),
            "checkpoint_mb": round(cluster.metric("weir_job_lastCheckpointSize") / 1e6, 1),
            "behind_median": median(behind),
            "behind_max": max(behind),
            "age_median_s": round(median(ages), 1),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", type=Path, required=True, help="the binary to measure")
    parser.add_argument("--out", type=Path, required=True, help="directory for standby.json")
    parser.add_argument("--pairs", type=int, default=4, help="pairs of runs")
    parser.add_argument("--seconds", type=float, default=21, help="measured time of each run")
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys in the state")
    options = parser.parse_args()
    if min(options.pairs, options.seconds, options.keys) <= 0:
        parser.error("--pairs, --seconds and --keys are above 0")
    options.out.mkdir(parents=True, exist_ok=True)
    for name in [name for name in os.environ if name.startswith(("AWS_", "WEIR_STANDBY"))]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET)
    runs: dict[str, list[dict[str, float]]] = {"plain": [], "copied": []}
    for pair in range(options.pairs):
        for name in list(runs)[:: -1 if pair % 2 else 1]:
            runs[name].append(measure(options, name == "copied"))
            print(name, runs[name][-1], flush=True)
    ratios = [round(copied["rate"] / plain["rate"], 3) for plain, copied in zip(*runs.values(), strict=True)]
    ratio, behind = median(ratios), median(run["behind_median"] for run in runs["copied"])
    figures = {"median_ratio": ratio, "ratios": ratios, "behind_median": behind}
    (options.out / "standby.json").write_text(json.dumps({**figures, **runs}) + "\n")
    print(figures)
    if ratio < 0.9 or behind > 2:
        sys.exit("Copying costs more than a tenth of the rate, or is more than two checkpoints behind.")


if __name__ == "__main__":
    main()
