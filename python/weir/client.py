"""Submits, watches and ends the jobs of a cluster, over gRPC. It needs the extra `weir-python[client]`."""

from __future__ import annotations

import json
import logging
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

__all__ = ["Client", "Job", "JobFailed", "ScriptRefused", "Submission", "WeirError"]

# Methods that may be sent again although the first request may have arrived.
_REPEATABLE = ("SubmitSql", "SubmitJobOnce", "CheckJob", "List", "Get", "Watch")
_RETRY_PAUSE_S = 0.1


class WeirError(Exception):
    """A request has failed. `code` is the name of its gRPC status, like `NOT_FOUND`."""

    def __init__(self, message: str, code: str = "UNKNOWN") -> None:
        super().__init__(message)
        self.code = code


class ScriptRefused(WeirError):
    """A script has `problems`. `job_ids` has the jobs that had started before one was found; usually none."""

    def __init__(self, problems: list[str], job_ids: list[str]) -> None:
        super().__init__("\n".join(problems), "INVALID_ARGUMENT")
        self.problems = problems
        self.job_ids = job_ids


class JobFailed(WeirError):
    """A job has failed, or was cancelled."""

    def __init__(self, job: Job) -> None:
        super().__init__(f"job {job.id} is {job.state}" + (f": {job.failure}" if job.failure else ""), "ABORTED")
        self.job = job


@dataclass(frozen=True)
class Job:
    """A job at one moment."""

    id: str
    name: str
    # As `weir list` shows it, like RUNNING or FINISHED.
    state: str
    source_records: int
    bad_records: int
    restart_count: int
    failure: str | None
    # The whole message `JobDetails`.
    details: dict[str, Any] = field(repr=False, compare=False)

    @property
    def has_ended(self) -> bool:
        return self.state in ("FINISHED", "FAILED", "CANCELED")

    @property
    def late_records(self) -> int:
        return int(self.details.get("late_records", 0))

    @property
    def left_out(self) -> str | None:
        """What its result lacks so far, in words; `None` if no record was late or bad."""
        if not (self.late_records or self.bad_records):
            return None
        counts = f"{self.late_records} late and {self.bad_records} bad records"
        reason = self.details.get("dropped_reason")
        return f"{counts}, most often {reason}" if reason else counts


@dataclass(frozen=True)
class Submission:
    """What a script has led to."""

    job_ids: list[str]
    warnings: list[str]
    # The message `SqlResult` of each statement, with the rows of SHOW and the text of EXPLAIN.
    results: list[dict[str, Any]] = field(repr=False)


class Client:
    """A connection to a cluster.

    `coordinators` is `host:port`, or several separated by commas. The token and the files for TLS default to the
    variables that the command line reads. While no coordinator answers, a request is repeated for `retry_seconds`.
    """

    def __init__(
        self,
        coordinators: str,
        *,
        token: str | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        tls_server_name: str | None = None,
        retry_seconds: float = 30,
    ) -> None:
        # Imported here, so that a module can have both functions and a client without gRPC on the workers.
        from weir._rpc import Connection

        given = {"ca": tls_ca, "cert": tls_cert, "key": tls_key, "server_name": tls_server_name}
        tls = {name: os.fspath(of) if of else os.environ.get(f"WEIR_TLS_{name.upper()}") for name, of in given.items()}
        if bool(tls["cert"]) != bool(tls["key"]) or (tls["cert"] and not tls["ca"]):
            raise ValueError("TLS needs tls_ca, and either tls_cert with tls_key or a token")
        addresses = [address.strip() for address in coordinators.split(",")]
        if not all(re.fullmatch(r"[^/\s]+:\d+", address) for address in addresses):
            raise ValueError(f"expected host:port, or several separated by commas, and not '{coordinators}'")
        self._connections = [Connection(address, tls) for address in addresses]
        self._current = 0
        self._retry_seconds = retry_seconds
        user = f"{os.environ.get('USER') or 'somebody'}@{socket.gethostname()}"
        self._headers = [("weir-client", user)] if user.isascii() else []
        if token := (token or os.environ.get("WEIR_TOKEN", "")).strip():
            self._headers.append(("authorization", f"Bearer {token}"))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. Jobs run on."""
        for connection in self._connections:
            connection.close()

    def submit_sql(
        self,
        script: str,
        parameters: Mapping[str, str] | None = None,
        *,
        from_savepoint: str | None = None,
        allow_non_restored_state: bool = False,
    ) -> Submission:
        """Starts the jobs of a script, side by side. `parameters` fill `${name}` and set configuration keys.

        Functions in Python are read from `python.files` on this machine, and sent along.
        """
        parameters = dict(parameters or {})
        if bundle := _bundle(script, parameters):
            parameters["python.bundle"] = bundle
        request = {
            "script": script,
            "parameters": parameters,
            "key": uuid.uuid4().hex,
            "restore_path": _absolute(from_savepoint),
            "allow_non_restored_state": allow_non_restored_state,
        }
        answer = self.call("SubmitSql", request)
        started = [result for result in answer["results"] if result["job_id"]]
        job_ids = [result["job_id"] for result in started if not result["result_sink"]]
        warnings = [_problem(warning) for warning in answer["warnings"]]
        for query in (result["job_id"] for result in started if result["result_sink"]):
            # It would hold its slots while it waits for a reader.
            warnings.append("a SELECT was cancelled, because this client reads no rows: use INSERT, or `weir sql`")
            try:
                self.cancel(query)
            except WeirError as error:
                warnings[-1] += f" ({error})"
        if answer["problems"]:
            raise ScriptRefused([_problem(problem) for problem in answer["problems"]], job_ids)
        return Submission(job_ids, warnings, answer["results"])

    def job(self, job_id: str) -> Job:
        """A job as it is now."""
        return _job(self.call("GetJob", {"job_id": job_id}))

    def jobs(self) -> list[Job]:
        """All jobs that the cluster knows, newest first."""
        jobs = []
        for summary in self.call("ListJobs")["jobs"]:
            try:
                jobs.append(self.job(summary["job_id"]))
            except WeirError as error:
                # The cluster keeps only so many jobs that have ended.
                if error.code != "NOT_FOUND":
                    raise
        return jobs

    def watch(self, job_id: str, interval_seconds: float = 0.5) -> Iterator[Job]:
        """The job now and at intervals until it has ended, also across a change of the leader."""
        request = {"job_id": job_id, "interval_ms": round(interval_seconds * 1000)}
        while True:
            for details in self._answers("WatchJob", request):
                yield (job := _job(details))
                if job.has_ended:
                    return
            # The coordinator has shut down, and the next one resumes the job.
            time.sleep(_RETRY_PAUSE_S)

    def wait(self, job_id: str, timeout_seconds: float | None = None) -> Job:
        """Waits until a job has finished. Raises `JobFailed` if it ends otherwise, or `TimeoutError`.

        Logs a warning if the result is incomplete, or if a step has warned.
        """
        began = time.monotonic()
        for job in self.watch(job_id):
            if not job.has_ended and timeout_seconds is not None and time.monotonic() - began > timeout_seconds:
                raise TimeoutError(f"job {job_id} is still {job.state} after {timeout_seconds} s")
        if job.state != "FINISHED":
            raise JobFailed(job)
        if job.left_out:
            logging.getLogger(__name__).warning("job %s has left out %s", job.id, job.left_out)
        for finding in (job.details.get("vitals") or {}).get("findings", []):
            if finding["kind"] == "warning":
                logging.getLogger(__name__).warning("job %s: %s", job.id, finding["text"])
        return job

    def cancel(self, job_id: str) -> None:
        """Orders a job to end without publishing more output."""
        self.call("CancelJob", {"job_id": job_id})

    def stop(self, job_id: str, *, drain: bool = False, savepoint_directory: str | None = None) -> str | None:
        """Stops a job's sources, and lets it publish what they have read. Returns the savepoint, if one is taken.

        One is taken if a directory is given here, or by the job's `execution.checkpointing.savepoint-dir`.
        """
        configured = self.job(job_id).details["config"].get("execution.checkpointing.savepoint-dir")
        request = {
            "job_id": job_id,
            "drain": drain,
            "savepoint": bool(savepoint_directory or configured),
            "savepoint_directory": _absolute(savepoint_directory),
        }
        return str(self.call("StopJob", request)["savepoint_path"]) or None

    def call(self, method: str, request: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Calls a method of `weir.v1.JobService` that has one answer. Messages are in protobuf's JSON mapping."""
        if method == "SubmitJob":
            # Without a key, a request that is sent again after a lost answer would start a second job.
            method, request = "SubmitJobOnce", {"key": uuid.uuid4().hex, "submission": request or {}}
        answers: list[dict[str, Any]] = list(self._answers(method, request or {}))
        return answers[-1]

    def _answers(self, method: str, request: Mapping[str, Any]) -> Iterator[Any]:
        """Any coordinator will do, because a follower forwards to the leader."""
        from weir._rpc import Status

        lost = [
            "UNAVAILABLE",
            "DEADLINE_EXCEEDED",
            *(["UNKNOWN", "CANCELLED"] if method.startswith(_REPEATABLE) else []),
        ]
        failing_since, failures = None, 0
        while True:
            connection = self._connections[self._current]
            try:
                for answer in connection.call(method, request, self._headers):
                    failing_since, failures = None, 0
                    yield answer
                return
            except Status as status:
                if status.code not in lost:
                    raise WeirError(str(status), status.code) from None
                failing_since, failures = failing_since or time.monotonic(), failures + 1
                if failures >= len(self._connections) and time.monotonic() - failing_since >= self._retry_seconds:
                    raise WeirError(f"no coordinator answers; {connection.address}: {status}", status.code) from None
            self._current = (self._current + 1) % len(self._connections)
            time.sleep(_RETRY_PAUSE_S)


def _absolute(place: str | None) -> str:
    """The cluster has another working directory."""
    return os.path.abspath(place) if place and "://" not in place else place or ""


def _job(details: dict[str, Any]) -> Job:
    summary, failure = details["summary"], details.get("failure")
    return Job(
        id=summary["job_id"],
        name=summary["name"],
        state=str(summary["state"]).removeprefix("JOB_STATE_"),
        source_records=int(details["source_records"]),
        bad_records=int(details["bad_records"]),
        restart_count=details["restart_count"],
        failure=f"{': '.join(failure['chain'])} [{failure['code']}]" if failure else None,
        details=details,
    )


def _problem(problem: dict[str, Any]) -> str:
    place = f"line {problem['line']}, column {problem['column']}: " if problem["line"] else ""
    return f"{place}{problem['reason']}" + (f"; did you mean '{problem['nearest']}'?" if problem["nearest"] else "")


def _bundle(script: str, parameters: Mapping[str, str]) -> str | None:
    """The code and signatures of the script's functions. The coordinator plans the script, and imports nothing."""
    script = re.sub(r"(?<!\$)\$\{([^}]+)\}", lambda found: parameters.get(found[1].strip(), found[0]), script)
    script = re.sub(r"(?s)('[^']*'|`[^`]*`)|--[^\n]*|/\*.*?\*/", lambda found: found[1] or " ", script)
    names = re.findall(r"(?i)\bAS\s*'([^']*)'\s*LANGUAGE\s+PYTHON\b", script)
    if not names:
        return None
    lists = re.findall(r"(?i)\bSET\s*'python\.files'\s*=\s*'((?:[^']|'')*)'", script)
    lists = [parameters["python.files"]] if "python.files" in parameters else [of.replace("''", "'") for of in lists]
    files = [file.strip().removeprefix("file://") for file in ",".join(lists).split(",") if file.strip()]
    # In a process of its own: this one may have imported other versions of the modules.
    program = f"import sys; sys.path[0] = {str(Path(__file__).parent.parent)!r}; import weir._bundle as b; b.main()"
    with tempfile.TemporaryDirectory(prefix="weir-python-") as directory:
        ended = subprocess.run(
            [sys.executable, "-c", program, directory], input=json.dumps([files, names]).encode(), check=False
        )
        written = Path(directory, "bundle.json")
        if not written.exists():
            raise ScriptRefused([f"importing {', '.join(names)} ended Python with status {ended.returncode}"], [])
        return written.read_text()
