"""Sources and sinks of files, as Weir's `file_source` and `file_sink`."""

from __future__ import annotations

import os
import re
from copy import copy
from typing import Any

from pyflink import _unbuilt
from pyflink._job import config, graph
from pyflink._job.graph import Node, Operator, Stream
from pyflink._runtime import program
from pyflink.common.serialization import BulkWriterFactory, Encoder, _Format
from pyflink.common.typeinfo import CompositeTypeInfo, Types
from pyflink.datastream.connectors.base import Sink, Source, in_type_of, read_with

_LINE_BYTES_MAX = 256 * 1024 * 1024


def _address(path: str) -> str:
    local = re.sub(r"^file:(//)?", "", os.fspath(path))
    return re.sub(r"^s3[ap]://", "s3://", local) if "://" in local else os.path.abspath(local)


class StreamFormat(_Format):
    @staticmethod
    def text_line_format(charset_name: str = "UTF-8") -> StreamFormat:
        lines = StreamFormat()
        lines._set_lines(charset_name)
        lines._settings = {"format": "raw", "max_line_bytes": _LINE_BYTES_MAX}
        return lines


class BulkFormat(_Format):
    pass


class FileEnumeratorProvider:
    """Weir decides by itself how files are split."""

    @staticmethod
    def default_splittable_file_enumerator() -> FileEnumeratorProvider:
        return FileEnumeratorProvider()

    default_non_splittable_file_enumerator = default_splittable_file_enumerator


class FileSplitAssignerProvider:
    @staticmethod
    def locality_aware_split_assigner() -> FileSplitAssignerProvider:
        return FileSplitAssignerProvider()


class FileSource(Source):
    def __init__(self, record_format: _Format, paths: tuple[str, ...]) -> None:
        self._format: _Format = record_format
        self._paths = [_address(path) for path in paths]
        self._watch: dict[str, str] = {}

    @staticmethod
    def for_record_stream_format(stream_format: StreamFormat, *paths: str) -> FileSourceBuilder:
        return FileSourceBuilder(FileSource(stream_format, paths))

    @staticmethod
    def for_bulk_file_format(bulk_format: BulkFormat, *paths: str) -> FileSourceBuilder:
        return FileSourceBuilder(FileSource(bulk_format, paths))

    def _read(self) -> Stream:
        # As in Flink, one subtask reads a file whole, so its lines keep their order.
        settings = {"path": self._paths, "recursive": True, "split_bytes": 2**50, **self._watch}
        return read_with("file_source", settings, self._format, is_bounded=not self._watch)


class FileSourceBuilder:
    def __init__(self, source: FileSource) -> None:
        self._source = source

    def monitor_continuously(self, discovery_interval: Any) -> FileSourceBuilder:
        self._source._watch = {"watch": config.duration(discovery_interval)}
        return self

    def process_static_file_set(self) -> FileSourceBuilder:
        self._source._watch = {}
        return self

    def set_file_enumerator(self, file_enumerator: FileEnumeratorProvider) -> FileSourceBuilder:
        return self

    def set_split_assigner(self, split_assigner: FileSplitAssignerProvider) -> FileSourceBuilder:
        return self

    def build(self) -> FileSource:
        return copy(self._source)


class BucketAssigner:
    def __init__(self, is_by_time: bool) -> None:
        self._is_by_time = is_by_time

    @staticmethod
    def base_path_bucket_assigner() -> BucketAssigner:
        return BucketAssigner(False)

    @staticmethod
    def date_time_bucket_assigner(format_str: str = "yyyy-MM-dd--HH", timezone_id: str | None = None) -> BucketAssigner:
        return BucketAssigner(True)


class RollingPolicy:
    """A part ends with each checkpoint at the latest, so its rows appear no later than in Flink."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings

    @staticmethod
    def default_rolling_policy(
        part_size: int = 128 * 1024 * 1024, rollover_interval: int = 60_000, inactivity_interval: int = 60_000
    ) -> DefaultRollingPolicy:
        return DefaultRollingPolicy({"roll_bytes": part_size})

    @staticmethod
    def on_checkpoint_rolling_policy() -> OnCheckpointRollingPolicy:
        return OnCheckpointRollingPolicy({})


class DefaultRollingPolicy(RollingPolicy):
    pass


class OnCheckpointRollingPolicy(RollingPolicy):
    pass


class OutputFileConfig:
    def __init__(self, part_prefix: str, part_suffix: str) -> None:
        self._part_prefix = part_prefix
        self._part_suffix = part_suffix

    def get_part_prefix(self) -> str:
        return self._part_prefix

    def get_part_suffix(self) -> str:
        return self._part_suffix

    class OutputFileConfigBuilder:
        def __init__(self) -> None:
            self._part_prefix = "part"
            self._part_suffix = ""

        def with_part_prefix(self, prefix: str) -> OutputFileConfig.OutputFileConfigBuilder:
            self._part_prefix = prefix
            return self

        def with_part_suffix(self, suffix: str) -> OutputFileConfig.OutputFileConfigBuilder:
            self._part_suffix = suffix
            return self

        def build(self) -> OutputFileConfig:
            return OutputFileConfig(self._part_prefix, self._part_suffix)

    @staticmethod
    def builder() -> OutputFileConfig.OutputFileConfigBuilder:
        return OutputFileConfig.OutputFileConfigBuilder()


class FileSink(Sink):
    def __init__(self, base_path: str, record_format: BulkWriterFactory | Encoder) -> None:
        self._path = _address(base_path)
        self._format = record_format
        self._rolling: dict[str, Any] = {}

    @staticmethod
    def for_row_format(base_path: str, encoder: Encoder) -> FileSinkBuilder:
        return FileSinkBuilder(FileSink(base_path, encoder))

    @staticmethod
    def for_bulk_format(base_path: str, writer_factory: BulkWriterFactory) -> FileSinkBuilder:
        return FileSinkBuilder(FileSink(base_path, writer_factory))

    def _write(self, stream: Stream) -> Node:
        # The slash keeps a path with an extension from naming a single file.
        settings = {"path": self._path.rstrip("/") + "/", "format": "raw", **self._rolling}
        if not isinstance(self._format, Encoder):
            settings |= self._format._format_settings()
        elif stream.type_info != Types.STRING():
            stream = _lines(stream)
        stream = in_type_of(self._format, stream)
        return Operator("file_sink", [graph.values_only(stream)], settings=settings)


def _lines(stream: Stream) -> Stream:
    """The text that Java gives each value. `print` has the same, except for a row that is not within a tuple."""
    if isinstance(stream.type_info, CompositeTypeInfo):
        wrapped = Types.TUPLE([stream.type_info])
        stream = graph.helper(program.map_step(lambda value: (value,)), stream, wrapped)
        stream = graph.helper(program.format_step(wrapped, has_prefix=False), stream, Types.STRING())
        return graph.helper(program.map_step(lambda line: line[1:-1]), stream, Types.STRING(), has_event_time=False)
    step = program.format_step(stream.type_info, has_prefix=False)
    return graph.helper(step, stream, Types.STRING(), has_event_time=False)


@_unbuilt.lacks("Lengthen the interval of checkpoints, which gives larger parts.", "enable_compact")
class FileSinkBuilder:
    def __init__(self, sink: FileSink) -> None:
        self._sink = sink

    def with_rolling_policy(self, rolling_policy: RollingPolicy) -> FileSinkBuilder:
        self._sink._rolling = rolling_policy._settings
        return self

    def with_bucket_assigner(self, bucket_assigner: BucketAssigner) -> FileSinkBuilder:
        if bucket_assigner._is_by_time:
            config.warn("A FileSink writes its parts directly into its directory. A SQL table can have partitions.")
        return self

    def with_output_file_config(self, output_file_config: OutputFileConfig) -> FileSinkBuilder:
        config.warn("The prefix and the suffix of a FileSink have no effect: its files are named part-*.")
        return self

    def with_bucket_check_interval(self, interval: int) -> FileSinkBuilder:
        return self

    def disable_compact(self) -> FileSinkBuilder:
        return self

    def build(self) -> FileSink:
        return copy(self._sink)


class StreamingFileSink(FileSink):
    pass


__getattr__ = _unbuilt.module_getattr(
    __name__,
    dict.fromkeys(
        ["FileCompactStrategy", "FileCompactor"], "Lengthen the interval of checkpoints, which gives larger parts."
    ),
)
