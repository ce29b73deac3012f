"""What the scripts that record a release share: a program, its cluster, servers, and the archives of their runs."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

UPGRADE = Path(__file__).resolve().parent.parent / "testdata/upgrade"
SERVICES = Path(__file__).resolve().with_name("services")
# A file sink stores its directory as an absolute path. This one means the same wherever the files are unpacked.
OUT = "/proc/self/cwd/out"
# A named job stores the path of its state too.
STORE = ("--checkpoint-dir", "/proc/self/cwd/checkpoints")
# The checkpoints fall within a batch that is not the first.
CHECKPOINTS = ["-D", "execution.checkpointing.interval=1 s", "-D", "execution.batch.target-rows=128"]


def find(pattern: str, text: str) -> re.Match[str]:
    return re.search(pattern, text) or sys.exit(f"the program's output has no {pattern}:\n{text}")


def pack(directory: Path, archive: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = entry.mtime = 0
        entry.uname = entry.gname = ""
        return entry

    with tarfile.open(archive, "w:xz", preset=8) as packed:
        for path in sorted(directory.iterdir()):
            packed.add(path, path.name, filter=anonymous)


@contextlib.contextmanager
def services(directory: Path, *names: str) -> Iterator[None]:
    """Runs these servers on their data below the directory."""
    os.environ["WEIR_SERVICES"] = os.fspath(directory / "servers")
    # Under root, PostgreSQL and OpenSearch run as another user.
    directory.chmod(0o755)
    if os.geteuid() == 0 and (directory / "servers").exists():
        subprocess.run(["chown", "-R", "nobody:nogroup", directory / "servers"], check=True)
    try:
        subprocess.run([SERVICES, "up", *names], check=True)
        yield
    finally:
        subprocess.run([SERVICES, "down", *names], check=True)


def count(word: str, info: str) -> int:
    """The number with which a line of `weir info` begins."""
    found = re.search(rf"^{word} +([\d,]+)", info, re.MULTILINE)
    return int(found[1].replace(",", "")) if found else 0


@dataclass
class Program:
    path: Path

    def __call__(self, *arguments: str | Path, cwd: Path | None = None) -> str:
        done = subprocess.run(
            [self.path, *arguments], cwd=cwd, text=True, capture_output=True, timeout=600, check=False
        )
        if done.returncode != 0:
            sys.exit(f"weir {' '.join(map(str, arguments))}\n{done.stderr}")
        return done.stdout

    @contextlib.contextmanager
    def cluster(self, cwd: Path, *flags: str, memory: str = "1GiB", store: Sequence[str] = ()) -> Iterator[str]:
        """Starts a coordinator and a worker, both with the flags, and yields the address. Kills them at the end."""
        processes: list[subprocess.Popen[str]] = []

        def start(*arguments: str) -> str:
            command = [os.fspath(self.path), *arguments, *flags]
            process = subprocess.Popen(command, cwd=cwd, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            processes.append(process)
            assert process.stdout
            address: str = process.stdout.readline().split()[-1]
            return address

        cwd.mkdir(exist_ok=True)
        try:
            listening = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
            address = start("coordinator", *listening, "--data-dir", "coordinator", *store)
            start("worker", "-m", address, "--slots", "2", "--data-dir", "worker", "--memory", memory)
            yield address
        finally:
            for process in processes:
                process.kill()
            for process in processes:
                process.wait()
            shutil.rmtree(cwd / "worker", ignore_errors=True)
            # It only holds disk space, with random bytes that would be most of an archive.
            (cwd / "coordinator/reserve").unlink(missing_ok=True)

    def info(self, job: list[str]) -> str:
        """`weir info` of a job that must not have ended."""
        info = self("info", *job)
        if re.search(r"^State +(FAILED|FINISHED)", info, re.MULTILINE):
            sys.exit(f"the job has ended too early:\n{info}")
        return info

    def await_checkpoints(self, job: list[str], records: int = 0) -> None:
        """Waits until the job has read so many records, and then for three more checkpoints."""
        while count("Records", info := self.info(job)) < records:
            time.sleep(0.5)
        while count("Checkpoints", self.info(job)) < count("Checkpoints", info) + 3:
            time.sleep(0.1)
