"""What the scripts that record a release share: a program, its cluster, servers, and the archives of their runs."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
UPGRADE = ROOT / "testdata/upgrade"
SERVICES = ROOT / "scripts/services"
# A file sink stores its directory as an absolute path. This one means the same wherever the files are unpacked.
OUT = "/proc/self/cwd/out"
SAVEPOINTS = "/proc/self/cwd/savepoints"
# A named job stores the path of its state too.
STORE = ("--checkpoint-dir", "/proc/self/cwd/checkpoints")
# On a busy machine a process can stand still for longer than the default lease, which would restart the job.
LONG_LEASE = ("--lease", "20 s")
# The checkpoints fall within a batch that is not the first.
CHECKPOINTS = ["-D", "execution.checkpointing.interval=1 s", "-D", "execution.batch.target-rows=128"]
PATIENCE_SECONDS = 120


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


def add_file(path: Path, lines: Iterable[str]) -> None:
    """Lets the file appear whole in a directory that a source watches."""
    path.parent.mkdir(exist_ok=True)
    hidden = path.with_name(f".{path.name}")
    hidden.write_text("".join(f"{line}\n" for line in lines))
    hidden.rename(path)


def published(directory: Path) -> list[str]:
    """The lines of the visible files of a file sink."""
    return [line for path in directory.glob("[!.]*") for line in path.read_text().splitlines()]


@dataclass
class Program:
    path: Path
    # Variables that it gets beside those of this process.
    environment: dict[str, str] = field(default_factory=dict)

    def __call__(self, *arguments: str | Path, cwd: Path | None = None) -> str:
        command = [self.path, *arguments]
        variables = os.environ | self.environment
        done = subprocess.run(command, cwd=cwd, env=variables, text=True, capture_output=True, timeout=600, check=False)
        if done.returncode != 0:
            sys.exit(f"weir {' '.join(map(str, arguments))}\n{done.stderr}")
        return done.stdout

    @contextlib.contextmanager
    def cluster(
        self, cwd: Path, *flags: str, memory: str = "1GiB", coordinator_flags: Sequence[str] = ()
    ) -> Iterator["Cluster"]:
        """Starts a coordinator and a worker, both with the flags. Kills them at the end."""
        processes: list[subprocess.Popen[str]] = []

        def start(*arguments: str) -> str:
            command = [os.fspath(self.path), *arguments, *flags]
            variables = os.environ | self.environment
            process = subprocess.Popen(
                command, cwd=cwd, env=variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
            processes.append(process)
            assert process.stdout
            greeting: str = process.stdout.readline()
            return greeting

        cwd.mkdir(exist_ok=True)
        try:
            listening = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
            greeting = start("coordinator", *listening, "--data-dir", "coordinator", *coordinator_flags)
            cluster = Cluster(self, cwd, greeting.split()[-1], find(r"web UI at (\S+)/\)", greeting)[1])
            start("worker", "-m", cluster.address, "--slots", "2", "--data-dir", "worker", "--memory", memory)
            yield cluster
        finally:
            for process in processes:
                process.kill()
            for process in processes:
                process.wait()
            shutil.rmtree(cwd / "worker", ignore_errors=True)
            # It only holds disk space, with random bytes that would be most of an archive.
            (cwd / "coordinator/reserve").unlink(missing_ok=True)


@dataclass
class Cluster:
    weir: Program
    directory: Path
    address: str
    web_url: str

    def __call__(self, *arguments: str | Path) -> str:
        """Runs a command of the client against this cluster, in its directory."""
        return self.weir(*arguments, "-m", self.address, cwd=self.directory)

    def info(self, job: str) -> str:
        """`weir info` of a job that must not have ended."""
        info = self("info", job)
        if re.search(r"^State +(FAILED|FINISHED)", info, re.MULTILINE):
            sys.exit(f"the job has ended too early:\n{info}")
        return info

    def await_info(self, job: str, is_reached: Callable[[str], bool]) -> str:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not is_reached(info := self.info(job)):
            if time.monotonic() > deadline:
                sys.exit(f"the job does not advance:\n{info}")
            time.sleep(0.2)
        return info

    def await_running(self, job: str) -> None:
        self.await_info(job, lambda info: bool(re.search(r"^State +RUNNING", info, re.MULTILINE)))

    def await_records(self, job: str, records: int) -> str:
        return self.await_info(job, lambda info: count("Records", info) >= records)

    def await_checkpoints(self, job: str, records: int = 0) -> None:
        """Waits until the job has read so many records, and then for three more checkpoints."""
        before = count("Checkpoints", self.await_records(job, records))
        self.await_info(job, lambda info: count("Checkpoints", info) >= before + 3)

    def await_rows(self, job: str, read: Callable[[], Iterable[str]], expected: Iterable[str]) -> None:
        """Takes checkpoints until the rows that `read` gives are the expected ones, each as often."""
        wanted = Counter(expected)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            self.await_running(job)
            self("checkpoint", job)
            if (found := Counter(read())) == wanted:
                return
            if time.monotonic() > deadline:
                missing, extra = (sorted(rows.elements()) for rows in (wanted - found, found - wanted))
                sys.exit(f"{self.directory.name} lacks {missing}\nand has too many of {extra}:\n{self.info(job)}")
            time.sleep(0.5)

    def start_from_savepoint(self, *apply: str) -> None:
        """Applies a job with the savepoint of the run, if it has one."""
        for manifest in self.directory.glob("savepoints/**/manifest"):
            self("apply", *apply, "-s", manifest.parent)


def keep_only_savepoint(run: Path) -> None:
    for part in ("coordinator", "checkpoints"):
        shutil.rmtree(run / part)


RunStep = Callable[[Program, Path], None]


def record_or_check(usage: str | None, jobs: str, runs: Sequence[str], record: RunStep, check: RunStep) -> None:
    """Follows the command line. Each run has a directory of its name, beside the files of this directory of jobs."""
    if len(sys.argv) != 4 or sys.argv[1] not in ("record", "check"):
        sys.exit(usage)
    weir = Program(Path(sys.argv[2]).resolve())
    archive = Path(sys.argv[3])
    with tempfile.TemporaryDirectory() as temporary:
        scratch = Path(temporary)
        if sys.argv[1] == "record":
            shutil.copytree(UPGRADE / "jobs" / jobs, scratch, dirs_exist_ok=True)
            for run in runs:
                (scratch / run).mkdir()
                record(weir, scratch / run)
            pack(scratch, archive)
        else:
            subprocess.run(["tar", "-xmf", archive, "-C", scratch], check=True)
            for run in runs:
                check(weir, scratch / run)
