"""Runs trucks.sql on a cluster of its own, and ends with a verdict. `scripts/demo-aws` calls it."""

import argparse
import csv
import json
import os
import re
import signal
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path

from world import KEY, REGION, ROUTING_KEY, Aws, PagerDuty, Row

PATIENCE_S = 180
ENVIRONMENT = {
    **os.environ,
    "AWS_ACCESS_KEY_ID": KEY,
    "AWS_SECRET_ACCESS_KEY": KEY,
    "PAGERDUTY_ROUTING_KEY": ROUTING_KEY,
    "WEIR_JOB_SECRETS": "env:PAGERDUTY_ROUTING_KEY",
    "WEIR_HTTP_SINK_NETWORKS": "127.0.0.1",
}


def wait(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain until {what}")
        time.sleep(0.2)


def position(row: Row) -> tuple[object, ...]:
    numbers = [float(row[name]) for name in ("lat", "lon", "speed_kmh")]
    return (row["truck_id"], datetime.fromisoformat(row["event_time"]), row["status"], *numbers)


class Demo:
    def __init__(self, options: argparse.Namespace, processes: ExitStack) -> None:
        self.program, self.data, self.processes = options.weir.resolve(), options.data.resolve(), processes
        self.aws, self.pagerduty = Aws(options.kinesis, options.dynamodb), PagerDuty()
        self.urls = {"kinesis": options.kinesis, "dynamodb": options.dynamodb, "pagerduty": self.pagerduty.url}
        self.data.mkdir(parents=True)
        self.weir("local", "run", "fleet.yaml", "-p", "1", f"-Doutput={self.data}")
        self.reports = [json.loads(line) for line in (self.data / "reports.json").read_text().splitlines()]
        self.sent = 0

    def weir(self, *arguments: str) -> str:
        print("$ weir", *arguments)
        command = [self.program, *arguments]
        return subprocess.check_output(command, cwd=Path(__file__).parent, env=ENVIRONMENT, text=True, timeout=PATIENCE_S)

    def start(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        command = [self.program, *arguments, "--data-dir", self.data / name, "--http", "127.0.0.1:0"]
        with open(self.data / f"{name}.log", "wb") as log:
            process = self.processes.enter_context(subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT))
        self.processes.callback(process.kill)
        return process

    def send_until(self, share: float) -> None:
        end = int(len(self.reports) * share)
        self.aws.send(self.reports[self.sent : end])
        self.sent = end

    def catch_up(self) -> None:
        wait("the job has caught up", lambda: sum(item["reports"] for item in self.aws.items("regions")) >= self.sent)
        print(f"{self.sent} reports are counted in DynamoDB, and {len(self.pagerduty.incidents)} incidents are open")

    def run(self, sends_extra: bool) -> bool:
        print("\n==> Starting a coordinator, a worker and the job, on a stream with two shards")
        # On a busy machine, the default lease would also end workers that nobody has killed.
        self.start("coordinator", "coordinator", "--listen", "127.0.0.1:0", "--lease", "10 s")
        log, listens = self.data / "coordinator.log", re.compile(r"^Coordinator.* at (\S+)\n", re.MULTILINE)
        wait("the coordinator listens", lambda: listens.search(log.read_text()))
        cluster = ["-m", listens.findall(log.read_text())[0]]
        worker = self.start("worker-1", "worker", *cluster, "--slots", "2")
        parameters = [f"-D{name}={value}" for name, value in {"region": REGION, **self.urls}.items()]
        job = self.weir("sql", "-f", "trucks.sql", "-d", *parameters, *cluster).split()[-1]
        self.send_until(0.2)
        self.catch_up()

        print("\n==> Splitting a shard")
        self.send_until(0.3)
        self.aws.change_stream("split_shard", ShardToSplit=f"shardId-{0:012}", NewStartingHashKey=str(2**126))
        self.send_until(0.5)
        self.catch_up()

        print("\n==> Killing the worker. Two shards are merged before another one takes over")
        self.send_until(0.7)
        worker.kill()
        self.send_until(0.8)
        self.aws.change_stream("merge_shards", ShardToMerge=f"shardId-{3:012}", AdjacentShardToMerge=f"shardId-{1:012}")
        self.start("worker-2", "worker", *cluster, "--slots", "2")
        self.reports += self.reports[:1] * sends_extra
        self.send_until(1)
        # The verdict says what is missing.
        with suppress(TimeoutError):
            self.catch_up()
        self.weir("stop", job, *cluster)
        listing = [self.program, "list", *cluster]
        wait("the job has ended", lambda: b"FINISHED" in subprocess.check_output(listing, timeout=PATIENCE_S))
        return self.judge(self.reports[:-1] if sends_extra else self.reports)

    def judge(self, reports: list[Row]) -> bool:
        print("\n==> boto3 reads the tables")
        truth = csv.DictReader((self.data / "truth.csv").read_text().splitlines())
        checks: dict[str, tuple[set[object], set[object]]] = {
            "latest positions": (
                set({one[0]: one for one in sorted(map(position, reports))}.values()),
                set(map(position, self.aws.items("trucks"))),
            ),
            "counts of regions": (
                set(Counter(report["region"] for report in reports).items()),
                {(item["region"], item["reports"]) for item in self.aws.items("regions")},
            ),
            "incidents": (
                {(f"late-{row['shipment_id']}", row["truck_id"]) for row in truth},
                {(key, payload["source"]) for key, payload in self.pagerduty.incidents.items()},
            ),
        }
        for name, (expected, found) in checks.items():
            print(f"{name:18} {len(expected):4} expected, {len(expected - found)} missing, {len(found - expected)} wrong")
        wrong = [name for name, (expected, found) in checks.items() if not expected or expected != found]
        print("\nVerdict:", f"wrong {', '.join(wrong)}" if wrong else "everything is right")
        return not wrong


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", required=True, type=Path, help="the program")
    parser.add_argument("--data", required=True, type=Path, help="a new directory for reports and logs")
    parser.add_argument("--kinesis", required=True, help="the URL of an empty emulator")
    parser.add_argument("--dynamodb", required=True, help="the same")
    parser.add_argument("--extra-report", action="store_true", help="sends one report too many, so the verdict is bad")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with ExitStack() as processes:
            return 0 if Demo(options, processes).run(options.extra_report) else 1
    except (Exception, KeyboardInterrupt):  # noqa: BLE001
        traceback.print_exc()
        print(f"The logs are in {options.data}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
