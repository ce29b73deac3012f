"""Runs a job in a child process `weir`, or writes it to the file that $WEIR_PYFLINK_JOB_FILE names."""

from __future__ import annotations

import atexit
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections import deque
from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from pyflink._job import config as keys
from pyflink._job import job_file
from pyflink._job.graph import Graph, Node, Operator, Stream
from pyflink._runtime import module_values
from pyflink.common.job_client import JobClient
from pyflink.common.job_status import JobStatus
from pyflink.util.exceptions import JavaException

JOB_FILE_VARIABLE = "WEIR_PYFLINK_JOB_FILE"
_PICKLE_DIRECTORY_VARIABLE = "WEIR_PYFLINK_PICKLE_DIRECTORY"
_SET_PARENT_DEATH_SIGNAL = 1
_CANCEL_TIMEOUT_S = 15


class JobError(JavaException):
    """A job was refused, has failed or was canceled."""


def submit(graph: Graph, name: str, sinks: Sequence[Node], config: Mapping[str, Any] | None = None) -> JobClient:
    """Starts the job that writes `sinks`. `config` adds to the graph's. The program does not exit before the job."""
    job = job_file.Job(graph, name, list(sinks), graph.job_config(config))
    path = os.environ.get(JOB_FILE_VARIABLE)
    if path:
        return JobClient(_WrittenJob.add(job, Path(path)))
    return JobClient(_LocalRun(job, tempfile.TemporaryDirectory(prefix="weir-pyflink-"), is_awaited_at_exit=True))


def collect(
    graph: Graph,
    name: str,
    stream: Stream,
    config: Mapping[str, Any] | None,
    format_settings: Mapping[str, Any],
    other_sinks: Sequence[Node] = (),
) -> tuple[JobClient, Generator[str, None, None]]:
    """Starts a job, and returns each row of `stream` once, as a line. Closing the lines cancels the job."""
    if os.environ.get(JOB_FILE_VARIABLE):
        raise JobError(
            "This program reads the results of its job, which it can only when `python` starts it. "
            "To submit it with `weir`, write the results to a sink."
        )
    directory = tempfile.TemporaryDirectory(prefix="weir-pyflink-")
    extension = {"raw": "txt", "json": "jsonl"}.get(format_settings["format"], "csv")
    path = Path(directory.name, f"rows.{extension}")
    sink = Operator("append_sink", [stream], parallelism=1, settings={"path": str(path), **format_settings})
    job = job_file.Job(graph, name, [*other_sinks, sink], graph.job_config(config))
    # Rows appear with their checkpoint.
    job.defaults[keys.CHECKPOINT_INTERVAL] = "200 ms"
    run = _LocalRun(job, directory, is_awaited_at_exit=False)
    return JobClient(run), run.lines_of(path)


def binary() -> str:
    """The path of `weir`."""
    beside = shutil.which("weir", path=os.path.dirname(sys.executable))
    found = os.environ.get("WEIR_BINARY") or beside or shutil.which("weir")
    if not found:
        raise JobError("The program `weir` was not found. Put it on the PATH, or name it in WEIR_BINARY.")
    return found


class _LocalRun:
    def __init__(
        self, job: job_file.Job, directory: tempfile.TemporaryDirectory[str], is_awaited_at_exit: bool
    ) -> None:
        self._name = job.name
        self._directory = directory
        self._summary_path = Path(directory.name, "summary.json")
        self._summary: dict[str, Any] = {}
        self._last_messages: deque[str] = deque(maxlen=100)
        self._has_ended = threading.Event()
        self._is_canceled = False
        self._is_awaited_at_exit = is_awaited_at_exit

        # As in Flink, only a job that asks for checkpoints or restarts survives an exception.
        if keys.CHECKPOINT_INTERVAL not in job.config:
            job.defaults[keys.RESTART_STRATEGY] = "none"
        path = Path(directory.name, "job.json")
        path.write_text(job_file.text([job], Path(directory.name), is_local=True), encoding="utf-8")
        command = [binary(), "local", "run", str(path), "--summary", str(self._summary_path)]
        savepoint = next((job.config[key] for key in keys.SAVEPOINT_KEYS if key in job.config), None)
        if savepoint:
            command += ["--fromSavepoint", savepoint]
        # Functions find the modules that the program found.
        search_path = os.pathsep.join(os.path.abspath(entry) for entry in sys.path)
        values_path = Path(directory.name, "modules.pickle")
        module_values.write(values_path)
        environment = {**os.environ, "PYTHONPATH": search_path, module_values.FILE_VARIABLE: str(values_path)}

        sys.stdout.flush()
        started: Future[subprocess.Popen[str]] = Future()
        threading.Thread(target=self._supervise, args=(command, environment, started), daemon=True).start()
        self._process = started.result()
        atexit.register(self._at_exit)

    def _supervise(
        self, command: list[str], environment: dict[str, str], started: Future[subprocess.Popen[str]]
    ) -> None:
        """Starts the child here, since Linux signals it when the thread that started it ends."""
        try:
            process = subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
                preexec_fn=_ending_with_parent(),  # noqa: PLW1509
            )
        except OSError as error:
            started.set_exception(JobError(f"{command[0]} does not start: {error}"))
            return
        started.set_result(process)
        try:
            with process:
                for line in process.stderr or ():
                    # A line of progress each second would drown what the job prints.
                    if line.startswith(f"{JobStatus.RUNNING.name}  "):
                        continue
                    self._last_messages.append(line)
                    sys.stderr.write(line)
            if self._summary_path.exists():
                self._summary = json.loads(self._summary_path.read_text(encoding="utf-8"))
        finally:
            self._has_ended.set()

    def status(self) -> JobStatus:
        if not self._has_ended.is_set():
            return JobStatus.RUNNING
        if self._process.returncode == 0:
            return JobStatus.FINISHED
        is_canceled = self._is_canceled or self._summary.get("state") == "CANCELED"
        return JobStatus.CANCELED if is_canceled else JobStatus.FAILED

    def cancel(self) -> None:
        if self._has_ended.is_set():
            return
        self._is_canceled = True
        self._process.terminate()
        if not self._has_ended.wait(_CANCEL_TIMEOUT_S):
            self._process.kill()
            self._process.wait()

    def _has_ended_within(self, timeout_s: float | None) -> bool:
        try:
            return self._has_ended.wait(timeout_s)
        except KeyboardInterrupt:
            # A terminal has signaled the child too, and a second signal would cut its cancellation short.
            if not self._has_ended.wait(1):
                self.cancel()
            raise

    def wait(self, timeout_s: float | None = None) -> int:
        if not self._has_ended_within(timeout_s):
            raise TimeoutError(f"The job '{self._name}' is still running after {timeout_s} s.")
        self._is_awaited_at_exit = False
        status = self.status()
        if status is JobStatus.FINISHED:
            return int(self._summary.get("duration_ms") or 0)
        if status is JobStatus.CANCELED:
            raise JobError(f"The job '{self._name}' was canceled.")
        failure = self._summary.get("failure")
        reason = "\n".join(failure["chain"]) if failure else "".join(self._last_messages)
        raise JobError(f"The job '{self._name}' has failed:\n{reason.rstrip()}")

    def lines_of(self, path: Path) -> Generator[str, None, None]:
        offset = 0
        has_ended = False
        try:
            while not has_ended:
                has_ended = self._has_ended_within(0.02)
                if path.exists():
                    with path.open("rb") as file:
                        file.seek(offset)
                        for line in file:
                            if not line.endswith(b"\n"):
                                break
                            offset += len(line)
                            yield line[:-1].decode()
            if not self._is_canceled:
                self.wait()
        finally:
            self.cancel()

    def _at_exit(self) -> None:
        """A program that was written for `flink run` ends and leaves its jobs running, so they are awaited."""
        has_program_failed = hasattr(sys, "last_value")
        if not self._is_awaited_at_exit or self._is_canceled or has_program_failed:
            self.cancel()
            return
        if not self._has_ended.is_set():
            keys.warn(f"The program has ended, and waits for its job '{self._name}'. Ctrl-C cancels the job.")
        try:
            self.wait()
        except (JobError, KeyboardInterrupt):
            # The child has told why. Only this way can a handler of the exit set the exit code.
            self._directory.cleanup()
            sys.stdout.flush()
            os._exit(1)


def _ending_with_parent() -> Callable[[], Any] | None:
    """What a child calls in order not to outlive a program that is killed."""
    if sys.platform != "linux":
        return None
    import ctypes

    prctl = ctypes.CDLL(None).prctl
    return lambda: prctl(_SET_PARENT_DEATH_SIGNAL, int(signal.SIGTERM))


class _WrittenJob:
    """The jobs that a program starts side by side, as one job file. None of them runs here."""

    _only: _WrittenJob | None = None

    def __init__(self) -> None:
        self._jobs: list[job_file.Job] = []
        self._was_awaited = False

    @classmethod
    def add(cls, job: job_file.Job, path: Path) -> _WrittenJob:
        written = cls._only = cls._only or cls()
        # A program that catches the error must not leave a part of its jobs behind.
        path.unlink(missing_ok=True)
        if written._was_awaited:
            raise JobError(
                f"This program starts the job '{job.name}' after another has ended, but `weir` submits one job. "
                "Start them together, with one `execute` or a statement set, or run the program with `python`."
            )
        written._jobs.append(job)
        directory = os.environ.get(_PICKLE_DIRECTORY_VARIABLE)
        text = job_file.text(written._jobs, Path(directory) if directory else None, is_local=False)
        path.write_text(text, encoding="utf-8")
        return written

    def status(self) -> JobStatus:
        return JobStatus.FINISHED

    def cancel(self) -> None:
        keys.warn("The program cancels its job, which has no effect when `weir` submits it.")

    def wait(self, timeout_s: float | None = None) -> int:
        self._was_awaited = True
        return 0
