"""Runs the example on a cluster of its own, and ends with a verdict. `scripts/logistics` calls it."""

import argparse
import os
import re
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from verdict import checks, delta_rows, delta_version, report
from world import World, psql

SQL = Path(__file__).resolve().parent / "sql"
# For how long a condition may fail to hold before the run is given up.
PATIENCE_S = 120


def say(text: str) -> None:
    print(f"\n==> {text}", flush=True)


class Demo:
    def __init__(self, weir: str, data: Path) -> None:
        self.program, self.data, self.lake = weir, data, data / "lake"
        self.world = World(data / "uploads")
        self.processes: list[subprocess.Popen[bytes]] = []
        self.address = ""
        self.is_closing = threading.Event()
        self.flow: Future[None] | None = None

    def wait(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not holds():
            if self.flow and self.flow.done():
                self.flow.result()
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited in vain until {what}; the logs are in {self.data}")
            time.sleep(0.5)

    def start(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        environment = {**os.environ, "WEIR_JOB_SECRETS": "env:PGPASSWORD"}
        command = [self.program, *arguments, "--data-dir", str(self.data / name), "--http", "127.0.0.1:0"]
        with open(self.data / f"{name}.log", "wb") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log, env=environment))
        return self.processes[-1]

    def start_coordinator(self) -> None:
        # On a busy machine, the default lease would also end workers that nobody has killed.
        self.start("coordinator", "coordinator", "--listen", "127.0.0.1:0", "--lease", "10 s")
        log, listens = self.data / "coordinator.log", re.compile(r"^Coordinator.* at (\S+)\n", re.MULTILINE)
        self.wait("the coordinator listens", lambda: listens.search(log.read_text()))
        self.address = listens.findall(log.read_text())[0]

    def start_worker(self, name: str) -> subprocess.Popen[bytes]:
        return self.start(name, "worker", "-m", self.address, "--slots", "8")

    def weir(self, *arguments: str, exits: int = 0) -> str:
        print("$ weir", *arguments, flush=True)
        command = [self.program, *arguments, "-m", self.address]
        done = subprocess.run(command, cwd=SQL, stdout=subprocess.PIPE, text=True, timeout=PATIENCE_S, check=False)
        print(done.stdout, end="", flush=True)
        if done.returncode != exits:
            raise RuntimeError(f"weir has exited with {done.returncode}; the logs are in {self.data}")
        return done.stdout

    def parameters(self, **more: object) -> list[str]:
        values = {"data": self.data, "port": os.environ["PGPORT"], **more}
        return [f"-D{name}={value}" for name, value in values.items()]

    def sql(self, script: str, *arguments: str, **more: object) -> str:
        return self.weir("sql", "-i", "tables.sql", "-f", script, *arguments, *self.parameters(**more))

    def diff(self, last_day: str, version: int, exits: int) -> None:
        # `weir diff` takes one script.
        script = self.data / "compare.sql"
        script.write_text((SQL / "tables.sql").read_text() + (SQL / "compare.sql").read_text())
        tables = ["published_costs", "staged_costs", "--key", "day,truck", "--samples", "3"]
        self.weir("diff", "-f", str(script), *tables, *self.parameters(last_day=last_day, version=version), exits=exits)

    def keep_flowing(self) -> None:
        """A day begins when the lake has the one before, so that no scan is late on any machine."""
        while not self.is_closing.is_set():
            self.world.work_a_day()
            self.wait("the lake has the scans of a day", lambda: self.is_closing.is_set() or self.has_all_scans())

    def has_all_scans(self) -> bool:
        return int("".join(delta_rows(self.lake / "clean_scans", "count(*)")) or 0) >= len(self.world.scans)

    def days(self) -> list[str]:
        return sorted(delta_rows(self.lake / "daily_costs", "DISTINCT day"))

    def wait_for_days(self, count: int) -> None:
        wanted = len(self.days()) + count
        self.wait(f"daily_costs has {wanted} days", lambda: len(self.days()) >= wanted)
        print(f"daily_costs reaches to {self.days()[-1]}", flush=True)

    def repair(self, job: str, skips_overwrite: bool) -> None:
        say("The formula is wrong. The job goes on from a savepoint with the right one")
        savepoint = self.weir("stop", job, "--savepointPath", str(self.data / "savepoints")).split("Path: ")[1].strip()
        self.wait("the job has ended", lambda: re.search(f"{job}.*FINISHED", self.jobs()))
        last_day, version = self.days()[-1], delta_version(self.lake / "daily_costs")
        self.sql("costs.sql", "-d", "-s", savepoint)
        self.wait_for_days(1)

        say(f"A backfill computes the days up to {last_day} again, and weir diff shows what would change")
        self.sql("backfill.sql", last_day=last_day)
        self.diff(last_day, version, exits=1)
        if not skips_overwrite:
            say("INSERT OVERWRITE replaces these days, while the job writes later ones")
            self.sql("publish.sql", version=version)
            self.diff(last_day, delta_version(self.lake / "daily_costs"), exits=0)

    def jobs(self) -> str:
        return subprocess.check_output([self.program, "list", "-m", self.address], text=True, timeout=PATIENCE_S)

    def run(self, skips_overwrite: bool) -> bool:
        say("Starting a coordinator, a worker and three jobs")
        self.world.uploads.mkdir(parents=True)
        psql((SQL / "postgres.sql").read_text())
        # The orders of this day come with the snapshot, and all later ones as changes.
        self.world.work_a_day()
        self.start_coordinator()
        worker = self.start_worker("worker-1")
        self.sql("ingest.sql", "-d")
        self.wait("the lake has the first scans", self.has_all_scans)
        self.sql("shipments.sql", "-d")
        job = self.sql("costs-wrong.sql", "-d").split()[-1]
        self.flow = ThreadPoolExecutor().submit(self.keep_flowing)
        self.wait_for_days(2)

        say("Killing the worker that runs all tasks; another takes over")
        self.start_worker("worker-2")
        worker.kill()
        worker.wait()
        self.wait_for_days(2)

        self.repair(job, skips_overwrite)
        self.wait_for_days(1)

        say("The shop closes. psql and deltalake read the tables")
        self.is_closing.set()
        self.flow.result()
        try:
            self.wait("all rows are there", lambda: all(check.is_decided() for check in checks(self.world, self.lake)))
        except TimeoutError as error:
            print(error)
        return report(checks(self.world, self.lake))

    def close(self) -> None:
        self.is_closing.set()
        for process in self.processes:
            process.kill()
            process.wait()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weir", required=True, type=Path, help="the program")
    parser.add_argument("--data", required=True, type=Path, help="a new directory for uploads, tables and logs")
    parser.add_argument("--skip-overwrite", action="store_true", help="leaves the wrong costs, so the verdict is bad")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    demo = Demo(str(options.weir.resolve()), options.data.resolve())
    try:
        return 0 if demo.run(options.skip_overwrite) else 1
    except (Exception, KeyboardInterrupt):  # noqa: BLE001
        traceback.print_exc()
        return 2
    finally:
        demo.close()


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    # The threads of deltalake may still be at work, and would crash an interpreter that is taken down.
    os._exit(code)
