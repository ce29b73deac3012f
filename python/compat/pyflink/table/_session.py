"""The SQL session of a table environment. It lives in a child process, `weir sql-planner`, which runs no job."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyflink._job import config as keys
from pyflink._job import job_file, running
from pyflink.table import _functions
from pyflink.table._sql_text import names_after, quoted, text
from pyflink.table.table_schema import TableSchema
from pyflink.table.udf import UserDefinedFunctionWrapper
from pyflink.util.exceptions import TableException

# Begins the names of the tables and views that the program has not named.
UNNAMED = "UnnamedTable$"
# Programs expect what Flink does by default: it merges no updates of an aggregate, and prints values as Java does.
_AS_FLINK = {"table.exec.mini-batch.enabled": "false", "print.style": "flink"}


@dataclass(frozen=True)
class Moment:
    """What decides the meaning of the names in a query."""

    # With its catalog, as SQL.
    database: str
    drop_count: int


class Session:
    def __init__(self, settings: Callable[[], Mapping[str, str]]) -> None:
        self._settings = settings
        self._sent_settings: dict[str, str] = {}
        self._table_numbers = itertools.count()
        self._view_numbers = itertools.count()
        self._database: str | None = None
        self._dropped: list[str] = []
        self._functions: set[str] = set()
        self._modules: tempfile.TemporaryDirectory[str] | None = None
        self._process = subprocess.Popen(
            [running.binary(), "sql-planner"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            # Ctrl-C is for the program and its jobs. The planner ends with its input.
            start_new_session=True,
        )
        weakref.finalize(self, _stop, self._process)

    def new_table_name(self) -> str:
        """It is part of uids, so views are numbered apart."""
        return f"{UNNAMED}{next(self._table_numbers)}"

    def new_view_name(self) -> str:
        return f"{UNNAMED}view{next(self._view_numbers)}"

    def run(self, sql: str, is_trial: bool = False) -> list[dict[str, Any]]:
        """Returns a step for each statement. A trial leaves the session as it was."""
        self._send_settings()
        steps = self._ask(sql, is_trial)
        if not is_trial:
            self._dropped += names_after(r"DROP\s+(?:TEMPORARY\s+)?(?:TABLE|VIEW)(?:\s+IF\s+EXISTS)?", sql)
            self._database = None if names_after("USE", sql) else self._database
        return steps

    def shown(self, what: str, after: Sequence[str] = ()) -> list[str]:
        """The names that `SHOW` would list after some statements."""
        rows = self.run(";\n".join([*after, f"SHOW {what}"]), is_trial=True)[-1]["rows"]
        return [row[0] for row in rows if not row[0].startswith(UNNAMED)]

    def now(self) -> Moment:
        if self._database is None:
            self._database = ".".join(quoted(self.shown(f"CURRENT {of}")[0]) for of in ("CATALOG", "DATABASE"))
        return Moment(self._database, len(self._dropped))

    def as_meant(self, query: str, written: Moment) -> str:
        """A query that reads now what `query` read when it was written."""
        dropped = self._dropped[written.drop_count :]
        for name in names_after("FROM|JOIN|TABLE", query) if dropped else ():
            if name in dropped:
                raise TableException(f"This Table reads '{name}', which was dropped since. Drop that after its use.")
        current = self.now().database
        if current == written.database:
            return query
        view = quoted(self.new_view_name())
        self.run(f"USE {written.database}; CREATE TEMPORARY VIEW {view} AS\n{query}\n; USE {current}")
        return f"SELECT * FROM {written.database}.{view}"

    def describe(self, query: str) -> TableSchema:
        view = f"`{UNNAMED}`"
        # The query begins a line, so that errors show its own columns.
        rows = self.run(f"CREATE TEMPORARY VIEW {view} AS\n{query}\n; DESCRIBE {view}", is_trial=True)[-1]["rows"]
        types = [re.sub(r" \*(ROW|PROC)TIME\*$", "", row[1]) for row in rows]
        return TableSchema([row[0] for row in rows], types)

    def declare(self, kind: str, name: str, function: UserDefinedFunctionWrapper) -> None:
        """Declares a function of the program, as a module that the job carries."""
        self._modules = self._modules or tempfile.TemporaryDirectory(prefix="weir-pyflink-")
        # Finding the program's modules also decides which of them are pickled whole.
        self._send_settings()
        files = {Path(self._modules.name, file): text for file, text in _functions.files(name, function).items()}
        earlier = {path: path.read_bytes() for path in files if path.exists()}
        for path, content in files.items():
            path.write_text(content, encoding="utf-8")
        try:
            self.run(f"CREATE {kind} FUNCTION {name} AS '{_functions.identifier(name)}' LANGUAGE PYTHON")
        except TableException:
            # The name may be taken, and then keeps its code.
            for path in files:
                path.unlink()
                if path in earlier:
                    path.write_bytes(earlier[path])
            raise

    def declare_for_expressions(self, function: UserDefinedFunctionWrapper) -> None:
        if function._name not in self._functions:
            self.declare("TEMPORARY SYSTEM", function._name, function)
            self._functions.add(function._name)

    def _send_settings(self) -> None:
        is_submitted = bool(os.environ.get(running.JOB_FILE_VARIABLE))
        workers_executable = "python3" if is_submitted else sys.executable
        interpreters = {"python.executable": workers_executable, "python.client.executable": sys.executable}
        given = self._settings()
        settings = {**_AS_FLINK, **keys.default_budget(given), **interpreters, **given}
        # These shape the job file. The planner would call them useless.
        settings.pop(keys.ENVIRONMENT, None)
        settings.pop(keys.HAS_SECRETS, None)
        settings.pop(keys.STATEMENT_UID, None)
        if self._modules:
            # A job that `python` starts finds the program's modules where they are.
            own_modules = job_file._modules_beside_program() if is_submitted else []
            files = [settings.get("python.files"), self._modules.name, *own_modules]
            settings["python.files"] = ",".join(filter(None, files))
        statements = [f"RESET {text(key)}" for key in self._sent_settings.keys() - settings.keys()]
        changed = (pair for pair in settings.items() if self._sent_settings.get(pair[0]) != pair[1])
        statements += (f"SET {text(key)} = {text(value)}" for key, value in changed)
        if statements:
            self._ask(";\n".join(statements), is_trial=False)
            self._sent_settings = settings

    def _ask(self, sql: str, is_trial: bool) -> list[dict[str, Any]]:
        assert self._process.stdin and self._process.stdout
        # A script's `${name}` is a parameter, which a program does not have. References to secrets stay what they are.
        script = sql.replace("${", "$${")
        try:
            print(json.dumps({"sql": script, "is_trial": is_trial}), file=self._process.stdin, flush=True)
            line = self._process.stdout.readline()
        except BrokenPipeError:
            line = ""
        if not line:
            raise TableException(f"`weir sql-planner` has ended with the status {self._process.wait()}.")
        answer = json.loads(line)
        if "error" in answer:
            raise TableException(answer["error"])
        for warning in answer["warnings"]:
            keys.warn(warning)
        steps: list[dict[str, Any]] = answer["steps"]
        return steps


def _stop(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.communicate()
