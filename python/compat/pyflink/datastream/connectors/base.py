"""What all sources and sinks have. Each becomes one of Weir's own connectors."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any

from pyflink import _unbuilt
from pyflink._job import graph
from pyflink._job.graph import Node, Operator, Stream
from pyflink._job.job_file import upstream_first
from pyflink._runtime import program
from pyflink.common.serialization import _Format
from pyflink.common.typeinfo import Types
from pyflink.datastream.formats import _big_numbers

_NOT_IN_JAVA = "Use the connectors for Kafka, files and JDBC, or a SQL table."
# Of a source with the format `raw`.
AS_JAVA_READS_TEXT = {"invalid_utf8": "replace"}


@dataclass(eq=False)
class SourceOperator(Operator):
    is_bounded: bool = True


def is_bounded(stream: Stream) -> bool:
    """Whether all its sources end."""
    sources = [node for node in upstream_first([stream.node]) if not node.inputs]
    return all(isinstance(node, SourceOperator) and node.is_bounded for node in sources)


class Source:
    _format: _Format | None = None

    def __init__(self, source: Any = None) -> None:
        pass

    def _read(self) -> Stream:
        """The output of a new operator. If it has `_time`, the caller adds the watermarks."""
        _unbuilt.refuse("sources in Java", _NOT_IN_JAVA)

    def _decoded(self, stream: Stream) -> Stream:
        """The values of what `_read` gives. This follows the watermarks, which belong to the source."""
        charset = self._format._other_charset if self._format else None
        if charset is not None:
            return graph.helper(program.map_step(lambda line: line.decode(charset, "replace")), stream, Types.STRING())
        if self._format is None or self._format._type_info is None or self._format._type_info == stream.type_info:
            return stream
        ignores_errors = self._format._format_settings().get("convert") == "flink_or_null"
        return _big_numbers.parsed(stream, self._format._type_info, ignores_errors)


class Sink:
    def __init__(self, sink: Any = None) -> None:
        pass

    def _write(self, stream: Stream) -> Node:
        _unbuilt.refuse("sinks in Java", _NOT_IN_JAVA)


class DeliveryGuarantee(Enum):
    EXACTLY_ONCE = 0
    AT_LEAST_ONCE = 1
    NONE = 2


def read_with(kind: str, settings: dict[str, Any], record_format: _Format, is_bounded: bool) -> Stream:
    """A source whose columns are those of the format, and `_time` if that is among its metadata."""
    has_time = program.TIME in settings.get("metadata", {})
    node = SourceOperator(kind, settings={**settings, **record_format._format_settings()}, is_bounded=is_bounded)
    read_type = record_format._type_info and _big_numbers.as_texts(record_format._type_info)
    if read_type == Types.STRING():
        node.settings |= AS_JAVA_READS_TEXT
    node.settings["schema"] = Stream(node, read_type).schema()
    return Stream(node, read_type, has_event_time=has_time)


def in_type_of(record_format: _Format, stream: Stream) -> Stream:
    """The stream with the columns that the format writes."""
    written_type = record_format._type_info or stream.type_info
    if (charset := record_format._other_charset) is not None:
        # As in Java, a character that the charset lacks becomes a question mark. A lambda travels whole, so that a
        # worker of 0.3 can run it.
        encode = program.map_step(lambda text: None if text is None else str.encode(text, charset, "replace"))
        return graph.helper(encode, stream, written_type)
    if written_type is not None and _big_numbers.are_in(written_type):
        return _big_numbers.spelled(stream, written_type)
    return graph.for_engine(stream, written_type)


__getattr__ = _unbuilt.module_getattr(
    __name__, dict.fromkeys(["StreamTransformer", "SupportsPreprocessing"], "Use `map` before the sink.")
)
