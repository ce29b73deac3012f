"""The stage that the operator `python_process` runs: a chain of steps between its input and its outputs."""

from __future__ import annotations

import contextlib
import itertools
import pickle
from typing import Any

import pyarrow as pa
from weir._stage import StageContext, Step, StepResult

from pyflink._runtime import batches, module_values, pickling, program, steps
from pyflink._runtime.clock import Clock
from pyflink._runtime.contexts import SubtaskContext
from pyflink._runtime.copying import detached
from pyflink._runtime.host import Cursor, Emit, Host
from pyflink._runtime.keyed import KeyedStore


def create(payload: bytes, context: StageContext) -> FusedStage:
    module_values.install()
    settings, classes = pickling.load_program(payload)
    if settings["version"] != program.VERSION:
        raise ValueError("The job was made by another version of weir-pyflink. Install the same one on both sides.")
    return FusedStage(settings, classes, context)


class FusedStage:
    def __init__(self, settings: dict[str, Any], classes: pickling.Classes, context: StageContext) -> None:
        pickling.activate(classes)
        self._classes = classes
        self._settings = settings
        self._cursor = Cursor()
        self._store = KeyedStore(Clock())
        self._broadcast_maps: dict[str, dict[Any, Any]] = {}
        self._closing = contextlib.ExitStack()
        main_schema, *side_schemas = context.schemas
        main = batches.Output(settings["output_type"], main_schema, self._cursor, "the stream", context.subtask_index)
        sides = [
            (position, tag.tag_id, batches.Output(tag.type_info, schema, self._cursor, f"the output {tag.tag_id!r}"))
            for (position, tag), schema in zip(settings["side_outputs"], side_schemas, strict=True)
        ]
        self._outputs = [main, *(output for _, _, output in sides)]
        self._calls = steps.Calls(main.emit)
        hosts = []
        for position, step in reversed(list(enumerate(settings["steps"]))):
            # Only the first step has keys. The others get a store that says so when it is used.
            store = KeyedStore(self._store.clock) if position else self._store
            runtime_context = SubtaskContext(context, settings["name"], settings["job_parameters"], store)
            emitters = {tag_id: output.emit for owner, tag_id, output in sides if owner == position}
            emit = self._calls.process
            if not position and any("function" in later for later in settings["steps"][1:]):
                emit = self._copying(emit)
            host = Host(self._cursor, store, runtime_context, emit, emitters, self._broadcast_maps)
            self._calls = steps.create(step, host)
            hosts.append(host)
        for host in reversed(hosts):
            self._open(host)

    def _copying(self, emit: Emit) -> Emit:
        """What the first step emits may be a part of its state, which the functions after it must not change."""
        store = self._store
        broadcast_maps = self._broadcast_maps

        def emit_copy(value: Any) -> None:
            if store.cells is not None or broadcast_maps:
                # Between fused functions a value need not be one that can be pickled. It then is no state.
                with contextlib.suppress(pickle.PicklingError, TypeError):
                    value = detached(value)
            emit(value)

        return emit_copy

    def _open(self, host: Host) -> None:
        for function in host.functions:
            if isinstance(function, type):
                continue
            if hasattr(function, "open"):
                function.open(host.runtime_context)
            if hasattr(function, "close"):
                self._closing.callback(function.close)

    def process(self, input_index: int, rows: pa.RecordBatch, step: Step) -> StepResult:
        self._begin(step)
        if input_index:
            return self._process_broadcast(rows)
        cursor = self._cursor
        store = self._store
        logs = store.logs
        process = self._calls.process
        values = batches.read_values(self._settings["input_type"], rows)
        times = batches.read_times(rows, self._settings["time_column"])
        keys = batches.read_column(rows, program.KEY)
        inputs = batches.read_column(rows, program.INPUT)
        records = zip(values, keys, times, inputs, itertools.count())
        rows_left = 0
        for value, key, cursor.timestamp, cursor.input_index, cursor.row in records:
            if logs.is_full and not logs.admits(key):
                rows_left = rows.num_rows - cursor.row
                break
            # This is `store.select(key)` without the cost of a call.
            cursor.key = store.key_bytes = key
            store.cells = None
            process(value)
        result = self._finish(reports_all=False)
        result.rows_left = rows_left
        return result

    def _process_broadcast(self, rows: pa.RecordBatch) -> StepResult:
        process = self._calls.process_broadcast
        if process is None:
            raise ValueError("The stage has a second input, but no broadcast function.")
        values = batches.read_values(self._settings["broadcast_type"], rows)
        for value, time in zip(values, batches.read_times(rows, program.TIME), strict=False):
            self._cursor.timestamp = time
            process(value)
        result = self._finish(reports_all=False)
        result.shared = pickling.dumps(self._broadcast_maps)
        return result

    def fire(self, is_event_time: bool, until_ms: int, step: Step) -> StepResult:
        self._begin(step)
        on_timer = self._calls.on_timer

        def fire_one(timestamp: int, namespace: Any) -> None:
            self._cursor.timestamp = timestamp
            self._cursor.key = self._store.key_bytes
            if on_timer is not None:
                on_timer(is_event_time, timestamp, namespace)

        self._store.fire(is_event_time, until_ms, fire_one)
        return self._finish(reports_all=True)

    def close(self) -> None:
        self._store.logs.close()
        self._closing.close()
        module_values.report_changes()

    def _begin(self, step: Step) -> None:
        pickling.activate(self._classes)
        self._cursor.watermark_ms = step.watermark_ms
        self._store.begin(step)
        if step.shared is not None:
            for name, entries in pickling.loads(step.shared).items():
                self._broadcast_maps.setdefault(name, {}).update(entries)

    def _finish(self, reports_all: bool) -> StepResult:
        outputs = [output.take() for output in self._outputs]
        changed, log_changes = self._store.finish(reports_all)
        late_rows, self._cursor.late_rows = self._cursor.late_rows, []
        return StepResult(outputs, changed, None, log_changes, late_rows)
