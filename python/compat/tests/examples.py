"""Compares what the examples of an installed `apache-flink` write on Weir with what they write on Flink."""

import argparse
import logging
import os
import re
import runpy
import sys
from pathlib import Path

import numpy
from compare import Program, check, record

_NEEDS_SERVER = "It needs {} at a fixed address, and on Flink a jar that apache-flink lacks."
_ENDLESS = "It reads random rows without end."
# The examples that are not compared, each with its cause.
LEFT_OUT = {
    "datastream/asyncio/remote_model_inference": "Weir has no AsyncDataStream.",
    "datastream/connectors/elasticsearch": _NEEDS_SERVER.format("Elasticsearch") + " Weir has that sink only in SQL.",
    "datastream/connectors/kafka_avro_format": _NEEDS_SERVER.format("Kafka") + " Weir has Avro only in SQL.",
    "datastream/connectors/kafka_bytearray_format": _NEEDS_SERVER.format("Kafka"),
    "datastream/connectors/kafka_csv_format": _NEEDS_SERVER.format("Kafka"),
    "datastream/connectors/kafka_json_format": _NEEDS_SERVER.format("Kafka"),
    "datastream/connectors/kafka_row_field_extractor_example": _NEEDS_SERVER.format("Kafka"),
    "datastream/connectors/pulsar": _NEEDS_SERVER.format("Pulsar") + " Weir has no such connector.",
    "datastream/streaming_word_count": _ENDLESS,
    "table/async/async_scalar_function": "Weir has no AsyncScalarFunction.",
    "table/basic_operations": "It prints Flink's plans, and Weir has no table aggregates.",
    "table/streaming_word_count": _ENDLESS,
}
# These print random numbers of `datagen`, so only the form of their lines is compared.
RANDOM = {"table/mixing_use_of_datastream_and_table"}


class Example(Program):
    def __init__(self, installed: Path, path: str) -> None:
        self.name = path.replace("/", ".")
        self._installed = installed
        self._path = path
        self._source = examples_in(installed) / f"{path}.py"

    def comparable_lines(self, output: str) -> list[str]:
        """No example defines the order of its keys or sinks."""
        return sorted((re.sub(r"-?\d+", "N", output) if self._path in RANDOM else output).splitlines())

    def run_here(self) -> None:
        # An example would send the log of its engine to the standard output.
        logging.basicConfig(stream=sys.stderr)
        numpy.random.seed(1)
        sys.argv = [str(self._source)]
        runpy.run_path(str(self._source), run_name="__main__")

    def arguments_of_python(self) -> list[str]:
        return [str(Path(__file__).resolve()), "run", str(self._installed), self._path]


def examples_in(installed: Path) -> Path:
    (directory,) = installed.glob("lib/python*/site-packages/pyflink/examples")
    return directory


def compared_paths(installed: Path) -> list[str]:
    """An example that a later release adds is compared until `LEFT_OUT` names it."""
    directory = examples_in(installed)
    sources = (source for source in directory.rglob("*.py") if source.name != "__init__.py")
    paths = {source.relative_to(directory).with_suffix("").as_posix() for source in sources}
    if gone := sorted((LEFT_OUT.keys() | RANDOM) - paths):
        sys.exit(f"apache-flink does not have these examples: {', '.join(gone)}")
    return sorted(paths - LEFT_OUT.keys())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check", "run"])
    parser.add_argument("installed", type=Path, help="the environment that has apache-flink")
    parser.add_argument("paths", nargs="*", help="the examples, like table/word_count (default: all that can run)")
    parser.add_argument("--outputs", type=Path, default=Path(), help="the directory of Flink's outputs")
    arguments = parser.parse_args()
    installed = arguments.installed.resolve()
    examples = [Example(installed, path) for path in arguments.paths or compared_paths(installed)]
    if arguments.action == "run":
        for example in examples:
            example.run_here()
        return
    # Flink's default parallelism is the number of cores, and Weir's is 1.
    os.environ["JVM_ARGS"] = "-XX:ActiveProcessorCount=1 -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    action = record if arguments.action == "record" else check
    sys.exit(0 if action(examples, arguments.outputs) else 1)


if __name__ == "__main__":
    main()
