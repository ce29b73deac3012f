"""Streams, and the steps that a program adds to them. Each method only records its step."""

from __future__ import annotations

import base64
import pickle
from collections.abc import Generator, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

from pyflink import _unbuilt
from pyflink._job import graph, running
from pyflink._job.graph import Call, Node, Operator, Stream
from pyflink._runtime import program
from pyflink.common.execution_config import ExecutionConfig
from pyflink.common.job_client import JobClient
from pyflink.common.typeinfo import RowTypeInfo, TupleTypeInfo, TypeInformation, Types
from pyflink.common.watermark_strategy import WatermarkStrategy
from pyflink.datastream import _broadcast, functions
from pyflink.datastream._windowed import AllWindowedStream, WindowedStream
from pyflink.datastream.connectors.base import Sink
from pyflink.datastream.output_tag import OutputTag
from pyflink.datastream.state import MapStateDescriptor
from pyflink.datastream.window import CountSlidingWindowAssigner, CountTumblingWindowAssigner

if TYPE_CHECKING:
    from pyflink.datastream.stream_execution_environment import StreamExecutionEnvironment

__all__ = [
    "AllWindowedStream",
    "BroadcastConnectedStream",
    "BroadcastStream",
    "CloseableIterator",
    "ConnectedStreams",
    "DataStream",
    "DataStreamSink",
    "KeyedStream",
    "WindowedStream",
]

Self = TypeVar("Self", bound="_Step")


def _checked(function: Any, kind: type, may_be_callable: bool = True) -> Any:
    if not isinstance(function, kind) and not (may_be_callable and callable(function)):
        expected = f"a {kind.__name__} or a callable" if may_be_callable else f"a {kind.__name__}"
        raise TypeError(f"This step takes {expected}, but got {function!r}.")
    return function


class _Step:
    """What a program can set on a step that it has added."""

    _node: Node

    def name(self: Self, name: str) -> Self:
        self._node.name = name
        return self

    def get_name(self) -> str:
        return self._node.name or self._node.kind

    def uid(self: Self, uid: str) -> Self:
        self._node.uid = uid
        return self

    def set_uid_hash(self: Self, uid_hash: str) -> Self:
        return self.uid(self._node.uid or uid_hash)

    def set_parallelism(self: Self, parallelism: int) -> Self:
        if parallelism != 1 and self._node.kind == "collection":
            raise ValueError("A collection is read by one subtask. Set the parallelism of the next step.")
        self._node.parallelism = None if parallelism == ExecutionConfig.PARALLELISM_DEFAULT else parallelism
        return self

    def force_non_parallel(self: Self) -> Self:
        return self.set_parallelism(1)

    def start_new_chain(self: Self) -> Self:
        if isinstance(self._node, Call):
            self._node.starts_stage = True
        return self

    def disable_chaining(self: Self) -> Self:
        if isinstance(self._node, Call):
            self._node.ends_stage = True
        return self.start_new_chain()

    def _leave_to_weir(self: Self, *args: Any, **kwargs: Any) -> Self:
        """These change no result. Weir has them for a whole job, or not at all."""
        return self

    set_max_parallelism = set_buffer_timeout = slot_sharing_group = set_description = _leave_to_weir


class DataStreamSink(_Step):
    def __init__(self, node: Node) -> None:
        self._node = node


@_unbuilt.lacks("Use `key_by`, which sends equal keys to one subtask.", "partition_custom")
@_unbuilt.lacks("Write the stream to files, and read those in the next job.", "cache")
class DataStream(_Step):
    def __init__(
        self, env: StreamExecutionEnvironment, stream: Stream, node: Node | None = None, is_dealt: bool = False
    ) -> None:
        """`node` is the step that `uid` and the like mean, if that is not the one with the output.

        With `is_dealt`, the rows are spread over the subtasks of the next function.
        """
        self._is_dealt = is_dealt
        self._env = env
        self._stream = stream
        self._node = node or stream.node

    def get_type(self) -> TypeInformation:
        return self._stream.type_info or Types.PICKLED_BYTE_ARRAY()

    def get_execution_environment(self) -> StreamExecutionEnvironment:
        return self._env

    def get_execution_config(self) -> ExecutionConfig:
        return self._env.get_config()

    def _input(self) -> Stream:
        """What the next function reads."""
        return graph.dealt(self._stream) if self._is_dealt else self._stream

    def _then(self, step: program.Step, output_type: TypeInformation | None) -> DataStream:
        return self._env._add_call(step, [self._input()], output_type)

    def map(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        return self._then(program.map_step(_checked(func, functions.MapFunction)), output_type)

    def flat_map(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        return self._then(program.flat_map_step(_checked(func, functions.FlatMapFunction)), output_type)

    def filter(self, func: Any) -> DataStream:
        return self._then(program.filter_step(_checked(func, functions.FilterFunction)), self._stream.type_info)

    def process(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        if not hasattr(func, "process_element"):
            raise TypeError(f"`process` takes a ProcessFunction or a KeyedProcessFunction, but got {func!r}.")
        return self._then(program.process_step(func), output_type)

    def project(self, *field_indexes: int) -> DataStream:
        tuple_type = self.get_type()
        if not isinstance(tuple_type, TupleTypeInfo):
            raise TypeError(f"`project` needs a stream of Types.TUPLE, but this one has {tuple_type}.")
        output_type = Types.TUPLE([tuple_type.get_field_types()[index] for index in field_indexes])
        return self.map(lambda value: tuple(value[index] for index in field_indexes), output_type)

    def key_by(self, key_selector: Any, key_type: TypeInformation | None = None) -> KeyedStream:
        return KeyedStream(self._env, self._stream, _checked(key_selector, functions.KeySelector), key_type)

    def window_all(self, window_assigner: Any) -> AllWindowedStream:
        return AllWindowedStream(self, window_assigner)

    def union(self, *streams: DataStream) -> DataStream:
        if not streams:
            return self
        parts = [self, *streams]
        united = graph.union([part._stream for part in parts])
        return DataStream(self._env, united, is_dealt=any(part._is_dealt for part in parts))

    def connect(self, ds: DataStream | BroadcastStream) -> Any:
        if isinstance(ds, BroadcastStream):
            return BroadcastConnectedStream(self, ds, ds.broadcast_state_descriptors)
        return ConnectedStreams(self, ds)

    def broadcast(
        self, broadcast_state_descriptor: MapStateDescriptor | None = None, *others: MapStateDescriptor
    ) -> BroadcastStream:
        if broadcast_state_descriptor is None:
            _unbuilt.refuse(
                "`broadcast` without a descriptor",
                "Give it a MapStateDescriptor, and `process` the connected streams with a BroadcastProcessFunction.",
            )
        return BroadcastStream(self, [broadcast_state_descriptor, *others])

    def rebalance(self) -> DataStream:
        return DataStream(self._env, self._stream, self._node, is_dealt=True)

    shuffle = rescale = rebalance

    def forward(self) -> DataStream:
        return DataStream(self._env, self._stream, self._node)

    def assign_timestamps_and_watermarks(self, watermark_strategy: WatermarkStrategy) -> DataStream:
        timed = self._stream
        assigner = watermark_strategy._timestamp_assigner
        if assigner is not None:
            if not hasattr(assigner, "extract_timestamp"):
                raise TypeError(f"`with_timestamp_assigner` takes a TimestampAssigner, but got {assigner!r}.")
            timed = graph.helper(program.timestamp_step(assigner), timed, timed.type_info, has_event_time=True)
        elif not timed.has_event_time:
            return DataStream(self._env, timed, self._node, self._is_dealt)
        # As in Flink, only a source follows each partition by itself.
        watermarked = self._env._watermarked(timed, watermark_strategy, is_of_source=False)
        return DataStream(self._env, watermarked, is_dealt=self._is_dealt)

    def get_side_output(self, output_tag: OutputTag) -> DataStream:
        node = self._stream.node
        if not isinstance(node, Call) or self._stream.side is not None:
            raise TypeError("Only the result of a function, such as that of `process` or a window, has side outputs.")
        is_row = isinstance(output_tag.type_info, RowTypeInfo)
        side = Stream(node, output_tag.type_info, self._stream.has_event_time, output_tag, has_kinds=is_row)
        return DataStream(self._env, replace(side, is_exact=True))

    def sink_to(self, sink: Any) -> DataStreamSink:
        if not isinstance(sink, Sink):
            _unbuilt.refuse(
                f"sinks in Java or Python, such as {type(sink).__name__}",
                "Use KafkaSink, FileSink, JdbcSink or a SQL table, or write the values in `map`.",
            )
        return self._add_sink(sink._write(self._stream))

    def add_sink(self, sink_func: Any) -> DataStreamSink:
        return self.sink_to(sink_func)

    def _add_sink(self, sink: Node) -> DataStreamSink:
        self._env._graph.sinks.append(sink)
        return DataStreamSink(sink)

    def print(self, sink_identifier: str | None = None) -> DataStreamSink:
        step = program.format_step(self._stream.type_info, has_prefix=False)
        lines = graph.helper(step, self._stream, Types.STRING(), has_event_time=False)
        label = {"label": sink_identifier} if sink_identifier else {}
        return self._add_sink(Operator("print", [lines], settings={"bare": True, **label}))

    def execute_and_collect(
        self, job_execution_name: str | None = None, limit: int | None = None
    ) -> CloseableIterator | list[Any]:
        def to_line(value: Any) -> str:
            # It knows the classes of `__main__`, which `pickle` does not.
            import cloudpickle

            return base64.b64encode(cloudpickle.dumps(value)).decode()

        stream = graph.helper(program.map_step(to_line), self._stream, Types.STRING(), has_event_time=False)
        name = self._env._job_name(job_execution_name)
        sinks = self._env._take_sinks()
        results = CloseableIterator(*running.collect(self._env._graph, name, stream, None, {"format": "raw"}, sinks))
        if limit is None:
            return results
        with results:
            return list(islice(results, limit))


class KeyedStream(DataStream):
    def __init__(
        self, env: StreamExecutionEnvironment, stream: Stream, key_selector: Any, key_type: TypeInformation | None
    ) -> None:
        self._keyed = graph.helper(program.key_step(key_selector, key_type), stream, stream.type_info, has_key=True)
        super().__init__(env, stream, self._keyed.node)

    def _input(self) -> Stream:
        return self._keyed

    def _fold(self, step: program.Step) -> DataStream:
        return self._then(step | {"is_final_only": self._env._is_batch(self._stream)}, self._stream.type_info)

    def reduce(self, func: Any) -> DataStream:
        return self._fold(program.reduce_step(_checked(func, functions.ReduceFunction)))

    def sum(self, position_to_sum: int | str = 0) -> DataStream:
        return self._fold(program.aggregate_step("sum", position_to_sum))

    def min(self, position_to_min: int | str = 0) -> DataStream:
        return self._fold(program.aggregate_step("min", position_to_min))

    def max(self, position_to_max: int | str = 0) -> DataStream:
        return self._fold(program.aggregate_step("max", position_to_max))

    def min_by(self, position_to_min_by: int | str = 0) -> DataStream:
        return self._fold(program.aggregate_step("min_by", position_to_min_by))

    def max_by(self, position_to_max_by: int | str = 0) -> DataStream:
        return self._fold(program.aggregate_step("max_by", position_to_max_by))

    def window(self, window_assigner: Any) -> WindowedStream:
        return WindowedStream(self, window_assigner)

    def count_window(self, size: int, slide: int = 0) -> WindowedStream:
        return self.window(CountSlidingWindowAssigner(size, slide) if slide else CountTumblingWindowAssigner(size))


class ConnectedStreams:
    def __init__(self, stream1: DataStream, stream2: DataStream) -> None:
        self.stream1 = stream1
        self.stream2 = stream2

    def key_by(
        self, key_selector1: Any, key_selector2: Any, key_type: TypeInformation | None = None
    ) -> ConnectedStreams:
        return ConnectedStreams(
            self.stream1.key_by(key_selector1, key_type), self.stream2.key_by(key_selector2, key_type)
        )

    def _then(self, step: program.Step, output_type: TypeInformation | None) -> DataStream:
        sides = [self.stream1, self.stream2]
        is_keyed = all(isinstance(side, KeyedStream) for side in sides)
        is_dealt = not is_keyed and any(side._is_dealt for side in sides)
        tagged = []
        for index, side in enumerate(sides):
            # Each gets a key step of its own, because a tag can only follow that within a stage.
            stream = side._stream
            if is_keyed:
                key_step = side._input().node
                assert isinstance(key_step, Call)
                stream = graph.helper(key_step.step, stream, stream.type_info, has_key=True)
            tag = program.tag_step(index, stream.type_info)
            tagged.append(graph.helper(tag, stream, None, has_key=is_keyed, has_input=True, has_turn=is_dealt))
        return self.stream1._env._add_call(step, [graph.union(tagged)], output_type)

    def map(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        return self._then(program.co_map_step(_checked(func, functions.CoMapFunction, False)), output_type)

    def flat_map(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        return self._then(program.co_flat_map_step(_checked(func, functions.CoFlatMapFunction, False)), output_type)

    def process(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        if not isinstance(func, functions.KeyedCoProcessFunction):
            _checked(func, functions.CoProcessFunction, False)
        return self._then(program.co_process_step(func), output_type)


class BroadcastStream:
    def __init__(self, input_stream: DataStream, broadcast_state_descriptors: Sequence[MapStateDescriptor]) -> None:
        self.input_stream = input_stream
        self.broadcast_state_descriptors = list(broadcast_state_descriptors)


class BroadcastConnectedStream:
    def __init__(
        self,
        non_broadcast_stream: DataStream,
        broadcast_stream: BroadcastStream,
        broadcast_state_descriptors: Sequence[MapStateDescriptor],
    ) -> None:
        self.non_broadcast_stream = non_broadcast_stream
        self.broadcast_stream = broadcast_stream
        self.broadcast_state_descriptors = broadcast_state_descriptors

    def process(self, func: Any, output_type: TypeInformation | None = None) -> DataStream:
        rows = self.non_broadcast_stream
        is_keyed = isinstance(rows, KeyedStream)
        kind = functions.KeyedBroadcastProcessFunction if is_keyed else functions.BroadcastProcessFunction
        step = program.broadcast_step(_checked(func, kind, False), self.broadcast_state_descriptors)
        broadcast = self.broadcast_stream.input_stream._stream
        if rows._env._is_batch(rows._stream) and rows._env._is_batch(broadcast):
            _unbuilt.refuse(
                "broadcast state in batch mode, where the whole broadcast comes first",
                "Set RuntimeExecutionMode.STREAMING. To see the whole broadcast, keep each record in keyed state until "
                "an event-time timer fires, or load the values in `open`.",
            )
        return rows._env._add_call(step, [rows._input(), _broadcast.second_input(broadcast)], output_type)


class CloseableIterator(Iterator[Any]):
    """The values of a stream while its job runs. Closing it cancels the job."""

    def __init__(self, client: JobClient, lines: Generator[str, None, None]) -> None:
        self._client = client
        self._lines = lines

    def __next__(self) -> Any:
        return pickle.loads(base64.b64decode(next(self._lines)))

    next = __next__

    def close(self) -> None:
        self._lines.close()
        self._client.cancel()

    def __enter__(self) -> CloseableIterator:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


__getattr__ = _unbuilt.module_getattr(
    __name__, {"CachedDataStream": "Write the stream to files, and read those in the next job."}
)
