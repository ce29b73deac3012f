"""Turns the configuration of a program into that of a job file."""

from __future__ import annotations

import atexit
import re
import sys
from collections.abc import Mapping
from typing import Any

PARALLELISM = "parallelism.default"
CHECKPOINT_INTERVAL = "execution.checkpointing.interval"
RESTART_STRATEGY = "restart-strategy.type"
ENVIRONMENT = "python.environment"
HAS_SECRETS = "python.has-secrets"
SAME_KEYS_AS = "python.same-keys-as"
STATEMENT_UID = "python.statement-uid"
RUNTIME_MODE = "execution.runtime-mode"
# Those of a job that starts from a savepoint.
SAVEPOINT_KEYS = ("execution.state-recovery.path", "execution.savepoint.path")

_OLDER_NAMES = {
    "restart-strategy": RESTART_STRATEGY,
    "execution.buffer-timeout": "execution.buffer-timeout.interval",
    "state.checkpoints.dir": "execution.checkpointing.dir",
    "state.checkpoints.num-retained": "execution.checkpointing.num-retained",
    "state.savepoints.dir": "execution.checkpointing.savepoint-dir",
}
_OF_WEIR = re.compile(
    r"parallelism\.default|pipeline\.(max-parallelism|auto-watermark-interval)|slot\.request\.timeout"
    r"|execution\.(buffer-timeout\.interval|batch\.target-.*|exchange\..*|rescale\..*)"
    r"|execution\.state-recovery\.(rewind-watermark|keep-steps|allow-duplicates|from-now-on)"
    r"|jobmanager\.execution\.failover-strategy"
    r"|execution\.checkpointing\.(interval|timeout|min-pause|tolerable-failed-checkpoints|dir|savepoint-dir"
    r"|num-retained|externalized-checkpoint-retention|aligned-checkpoint-timeout|local-backup\.enabled|cpu-share"
    r"|data-inline-threshold)|table\.exec\.state\.(derived-ttl|changelog-ttl|running-time)"
    r"|s3\.(endpoint|region|path-style-access|allow-http|sse\..*)|gs\.storage\.root\.url|azure\.endpoint"
    r"|(restart-strategy|dead-letters|job\.autoscaler)\..*"
)
# The client or the table environment reads these, or they only tune Flink's own processes.
_WITHOUT_WARNING = ("python.", "table.", "pipeline.name", RUNTIME_MODE, *SAVEPOINT_KEYS)
_TIMES = ("interval", "timeout", "min-pause", "delay", "-backoff")
_UNITS_MS = {"": 1, "ms": 1, "milli": 1, "s": 1000, "sec": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

_warned: set[str] = set()
_last_warnings: dict[str, str] = {}


def warn(text: str) -> None:
    """Tells the user once."""
    if text not in _warned:
        _warned.add(text)
        print(f"weir: {text}", file=sys.stderr)


def warn_at_exit(subject: str, text: str) -> None:
    """Tells the user only the last text about a subject, for facts that a later job of the program can change."""
    if subject not in _last_warnings:
        atexit.register(lambda: warn(_last_warnings[subject]))
    _last_warnings[subject] = text


def milliseconds(time: Any) -> int:
    """Takes a number of milliseconds, a text like `5 s`, a `Duration` or a `Time`."""
    if isinstance(time, str):
        found = re.fullmatch(r"\s*(\d+)\s*(ms|milli|s|m|h|d|)[a-z]*\s*", time.lower())
        if not found:
            raise ValueError(f"{time!r} is no duration; write it like '5 s'.")
        return int(found[1]) * _UNITS_MS[found[2]]
    if isinstance(time, int | float):
        return int(time)
    return int(time.to_milliseconds())


def duration(time: Any) -> str:
    return f"{milliseconds(time)} ms"


def default_budget(given: Mapping[str, Any]) -> dict[str, str]:
    """As in Flink, a bad record fails the job, unless the program has an error budget of its own."""
    budget = {"share": "0%", "min-bad-records": "1", "then": "fail"}
    if "dead-letters.budget.share" in given:
        return {}
    return {f"dead-letters.budget.{key}": value for key, value in budget.items()}


def for_job(given: Mapping[str, Any]) -> dict[str, Any]:
    """The keys that Weir has, by its names."""
    config = {}
    for given_key, value in given.items():
        key = _OLDER_NAMES.get(given_key, given_key)
        if _OF_WEIR.fullmatch(key):
            # Flink takes a duration without a unit as milliseconds.
            is_bare_time = key.endswith(_TIMES) and not key.endswith("per-interval") and str(value).isdigit()
            config[key] = duration(value) if is_bare_time else value
        elif not key.startswith(_WITHOUT_WARNING):
            warn(f"The configuration key {key} has no effect.")
    return config
