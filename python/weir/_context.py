"""What `open` can ask about its job."""

from __future__ import annotations

import re
import warnings
from dataclasses import dataclass
from typing import Any, NoReturn

_QUOTED = "(?:'[^']*')+|(?:\"[^\"]*\")+"
# An apostrophe within a word quotes nothing.
_ENTRY = re.compile(rf"(?:(?<!\w)(?:{_QUOTED})|[^,])+")
_PAIR = re.compile(rf"({_QUOTED}|[^:]+)\s*:(.*)", re.DOTALL)


class MetricGroup:
    """PyFlink's metric group, and any metric of it. Counts stay in the process."""

    def __init__(self) -> None:
        self._count = 0
        self._members: dict[tuple[str, str | None], MetricGroup] = {}

    def add_group(self, name: str, extra: str | None = None) -> MetricGroup:
        return self._members.setdefault((name, extra), MetricGroup())

    def counter(self, name: str, *_: Any, **__: Any) -> MetricGroup:
        return self.add_group(name)

    def inc(self, n: int = 1) -> None:
        self._count += n

    def dec(self, n: int = 1) -> None:
        self._count -= n

    def get_count(self) -> int:
        return self._count

    meter = distribution = gauge = counter
    mark_event = update = inc


@dataclass(frozen=True)
class FunctionContext:
    """Where a function runs."""

    subtask_index: int
    # As `pipeline.global-job-parameters` has them.
    job_parameters: str = ""
    # The uid of its operator.
    task_name: str = ""

    def get_index_of_this_subtask(self) -> int:
        return self.subtask_index

    def get_task_name(self) -> str:
        return self.task_name

    def get_task_name_with_subtasks(self) -> NoReturn:
        raise NotImplementedError(
            "Weir tells a function neither its parallelism nor its attempt: use get_task_name and "
            "get_index_of_this_subtask, or pass the number in pipeline.global-job-parameters"
        )

    get_number_of_parallel_subtasks = get_max_number_of_parallel_subtasks = get_task_name_with_subtasks
    get_attempt_number = get_task_name_with_subtasks

    def get_job_parameter(self, key: str, default_value: str | None = None) -> str | None:
        """The value of a key of `pipeline.global-job-parameters`."""
        text = self.job_parameters.strip()
        if text == "******":
            raise ValueError("pipeline.global-job-parameters names a secret: read that from a file on the workers")
        text = text[1:-1] if text.startswith("{") and text.endswith("}") else text
        for entry in filter(str.strip, _ENTRY.findall(text)):
            pair = _PAIR.fullmatch(_unquoted(entry))
            if not pair:
                raise ValueError("pipeline.global-job-parameters must be like 'key:value,key:value'")
            if _unquoted(pair[1]) == key:
                return _unquoted(pair[2])
        return default_value

    def get_metric_group(self) -> MetricGroup:
        warnings.warn("Weir does not export the metrics of a function", stacklevel=2)
        return MetricGroup()


def _unquoted(text: str) -> str:
    text = text.strip()
    return text[1:-1].replace(text[0] * 2, text[0]) if re.fullmatch(_QUOTED, text) else text
