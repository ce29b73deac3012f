"""Each kind of state of a PyFlink program, over lines `KEY,SECOND`. The key `a` has so many that its list, its map and
its timers are stored as logs."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from pyflink.common import Duration, Encoder, Time, Types, WatermarkStrategy
from pyflink.common.watermark_strategy import TimestampAssigner
from pyflink.datastream import DataStream, StreamExecutionEnvironment, functions, state
from pyflink.datastream.connectors.file_system import FileSink, FileSource, StreamFormat
from pyflink.datastream.window import TumblingEventTimeWindows

LABEL = state.MapStateDescriptor("label", Types.STRING(), Types.STRING())


@dataclass
class Tally:
    """Stored state names this class."""

    count: int = 0


class Seconds(TimestampAssigner):
    def extract_timestamp(self, value: Any, record_timestamp: int) -> int:
        return int(value.split(",")[1]) * 1000


class Keeper(functions.KeyedBroadcastProcessFunction[str, str, str, str]):
    def open(self, runtime_context: Any) -> None:
        tally = state.ValueStateDescriptor("tally", Types.PICKLED_BYTE_ARRAY())
        # It counts by the wall clock, and must outlast the archive.
        tally.enable_time_to_live(state.StateTtlConfig.new_builder(Time.days(36500)).build())
        self.tally = runtime_context.get_state(tally)
        self.lines = runtime_context.get_list_state(state.ListStateDescriptor("lines", Types.STRING()))
        self.notes = runtime_context.get_map_state(state.MapStateDescriptor("notes", Types.LONG(), Types.STRING()))
        total = state.ReducingStateDescriptor("total", lambda first, second: first + second, Types.LONG())
        self.total = runtime_context.get_reducing_state(total)

    def process_element(self, value: Any, ctx: Any) -> Iterator[str]:
        second = ctx.timestamp() // 1000
        self.tally.update(Tally((self.tally.value() or Tally()).count + 1))
        self.lines.add(value.ljust(100))
        self.total.add(second)
        self.notes.put(second + 400, value.ljust(100))
        ctx.timer_service().register_event_time_timer((second + 400) * 1000)
        if second % 100 == 0:
            listed = sum(int(line.split(",")[1]) for line in self.lines.get())
            yield f"summary {value} {self.tally.value().count} {listed} {self.total.get()}"

    def process_broadcast_element(self, value: Any, ctx: Any) -> None:
        ctx.get_broadcast_state(LABEL).put("label", value)

    def on_timer(self, timestamp: int, ctx: Any) -> Iterator[str]:
        yield f"{ctx.get_broadcast_state(LABEL).get('label')} {self.notes.get(timestamp // 1000).strip()}"


class CountOfWindow(functions.WindowFunction[str, str, str, Any]):
    def apply(self, key: Any, window: Any, inputs: Iterable[Any]) -> Iterator[str]:
        yield f"window {key},{window.end // 1000} {len(list(inputs))}"


def watched(name: str) -> DataStream:
    source = FileSource.for_record_stream_format(StreamFormat.text_line_format(), f"/proc/self/cwd/{name}")
    source = source.monitor_continuously(Duration.of_millis(200))
    return env.from_source(source.build(), WatermarkStrategy.no_watermarks(), name).set_parallelism(1)


# No step has a uid, so a later package must derive the same ones.
env = StreamExecutionEnvironment.get_execution_environment()
env.enable_checkpointing(1000)
times = WatermarkStrategy.for_monotonous_timestamps().with_timestamp_assigner(Seconds())
lines = watched("lines").assign_timestamps_and_watermarks(times).set_parallelism(1)
keyed = lines.key_by(lambda line: line.split(",")[0])
kept = keyed.connect(watched("labels").broadcast(LABEL)).process(Keeper(), Types.STRING())
counts = keyed.window(TumblingEventTimeWindows.of(Time.seconds(200))).apply(CountOfWindow(), Types.STRING())
kept.union(counts).sink_to(FileSink.for_row_format("/proc/self/cwd/out", Encoder.simple_string_encoder()).build())
env.execute("keeper")
