"""The contexts that functions get in `open` and with each record."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from weir._stage import StageContext

from pyflink._runtime.handles import BroadcastMap
from pyflink._runtime.host import MIN_TIME, Cursor
from pyflink._runtime.keyed import KeyedStore
from pyflink.datastream.functions import RuntimeContext
from pyflink.datastream.time_domain import TimeDomain
from pyflink.datastream.timerservice import TimerService


class _Metric:
    """A counter, a meter or a distribution. It counts, since functions read their counters, but is not reported."""

    def __init__(self) -> None:
        self._count = 0

    def inc(self, n: int = 1) -> None:
        self._count += n

    def dec(self, n: int = 1) -> None:
        self._count -= n

    def mark_event(self, value: int = 1) -> None:
        self._count += value

    def update(self, value: int) -> None:
        self._count += 1

    def get_count(self) -> int:
        return self._count


class _MetricGroup:
    def __init__(self) -> None:
        self._metrics: dict[str, _Metric] = {}
        self._groups: dict[tuple[str, str | None], _MetricGroup] = {}

    def add_group(self, name: str, extra: str | None = None) -> _MetricGroup:
        return self._groups.setdefault((name, extra), _MetricGroup())

    def counter(self, name: str) -> _Metric:
        return self._metrics.setdefault(name, _Metric())

    distribution = counter

    def meter(self, name: str, time_span_in_seconds: int = 60) -> _Metric:
        return self.counter(name)

    def gauge(self, name: str, obj: Any) -> None:
        """Gauges are not read."""


class SubtaskContext(RuntimeContext):
    def __init__(self, stage: StageContext, name: str, parameters: Mapping[str, str], store: KeyedStore) -> None:
        self._stage = stage
        self._name = name or stage.uid
        self._parameters = parameters
        self._store = store
        self._metrics = _MetricGroup()

    def get_task_name(self) -> str:
        return self._name

    def get_number_of_parallel_subtasks(self) -> int:
        return self._stage.parallelism

    def get_max_number_of_parallel_subtasks(self) -> int:
        """A stage is not told the job's limit, so this is Flink's default."""
        return max(128, self._stage.parallelism)

    def get_index_of_this_subtask(self) -> int:
        return self._stage.subtask_index

    def get_attempt_number(self) -> int:
        """A stage is not told of restarts."""
        return 0

    def get_task_name_with_subtasks(self) -> str:
        return f"{self._name} ({self._stage.subtask_index + 1}/{self._stage.parallelism})#0"

    def get_job_parameter(self, key: str, default_value: str | None = None) -> str | None:
        return self._parameters.get(key, default_value)

    def get_metrics_group(self) -> _MetricGroup:
        return self._metrics

    def get_state(self, state_descriptor: Any) -> Any:
        return self._store.state(state_descriptor)

    get_list_state = get_map_state = get_reducing_state = get_aggregating_state = get_state


class RecordContext(TimerService):
    """The context of every kind of process function, and its timer service."""

    def __init__(self, cursor: Cursor, store: KeyedStore) -> None:
        self._cursor = cursor
        self._store = store
        self.domain: TimeDomain | None = None

    def timestamp(self) -> int:
        timestamp = self._cursor.timestamp
        return MIN_TIME if timestamp is None else timestamp

    def get_current_key(self) -> Any:
        return self._store.key

    def time_domain(self) -> TimeDomain | None:
        return self.domain

    def timer_service(self) -> TimerService:
        return self

    def current_processing_time(self) -> int:
        return self._store.clock.now_ms()

    def current_watermark(self) -> int:
        return self._cursor.watermark_ms

    def register_processing_time_timer(self, timestamp: int) -> None:
        self._store.add_timer(False, timestamp)

    def register_event_time_timer(self, timestamp: int) -> None:
        self._store.add_timer(True, timestamp)

    def delete_processing_time_timer(self, timestamp: int) -> None:
        self._store.delete_timer(False, timestamp)

    def delete_event_time_timer(self, timestamp: int) -> None:
        self._store.delete_timer(True, timestamp)


class BroadcastContext(RecordContext):
    def __init__(self, cursor: Cursor, store: KeyedStore, maps: dict[str, dict[Any, Any]], is_writable: bool) -> None:
        super().__init__(cursor, store)
        self._maps = {name: BroadcastMap(entries, is_writable) for name, entries in maps.items()}

    def get_broadcast_state(self, state_descriptor: Any) -> BroadcastMap:
        if state_descriptor.name not in self._maps:
            raise ValueError(f"There is no broadcast state {state_descriptor.name!r}. Pass it to broadcast().")
        return self._maps[state_descriptor.name]
