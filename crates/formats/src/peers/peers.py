"""Reads what Weir wrote with other people's libraries, and writes the same rows for Weir to read.

The rows and the schemas here owe nothing to Weir's. `mod.rs` has the table, and runs the commands.
"""

# The libraries are only in the environment of `scripts/python-readers`.
# mypy: disable-error-code="import-not-found, import-untyped"

import base64
import importlib
import json
import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.serialization import MessageField, SerializationContext

Row = dict[str, Any]

MOMENT = datetime(2026, 3, 1, 6, 0, 0, 123000, UTC)
ROWS: list[Row] = [
    {
        "id": 1, "yes": True, "tiny": 7, "small": 300, "big": 1 << 40, "f": 1.5, "d": 0.1,
        "amount": Decimal("1.2800"), "s": "Köln", "born": date(2025, 3, 4), "t": time(8, 30, 0, 123000),
        "ts": MOMENT, "codes": [1, -300], "m": {"a": 1}, "ship_to": {"town": "x"},
        "ship": {"to": {"port": 7}}, "stops": [{"since": MOMENT}], "cars": {"k": {"n": 2}}, "b": b"\0\xff",
    },
    {
        "id": -(1 << 31), "yes": False, "tiny": -128, "small": -32768, "big": -(1 << 63), "f": -0.25,
        "d": 1e300, "amount": Decimal("-" + "9" * 34 + ".9999"), "s": "", "born": date(1, 1, 1),
        "t": time(23, 59, 59, 999999), "ts": datetime(1969, 12, 31, 23, 59, 59, 999999, UTC),
        "codes": [], "m": {}, "ship_to": {"town": None}, "ship": {"to": None}, "stops": [], "cars": {},
        "b": b"",
    },
]
ROWS.append({name: None for name in ROWS[0]} | {"id": 0})


def context(topic: str) -> Any:
    return SerializationContext(topic, MessageField.VALUE)


def messages(directory: Path) -> list[bytes]:
    return [bytes.fromhex(line) for line in (directory / "weir.hex").read_text().splitlines()]


def same(found: list[Row], expected: list[Row]) -> None:
    assert found == expected, f"read\n{found}\nfor\n{expected}"


def avro_schema() -> Row:
    def record(name: str, /, **fields: Any) -> Row:
        optional = [{"name": field, "type": [of, "null"]} for field, of in fields.items()]
        return {"type": "record", "name": name, "fields": optional}

    moment = {"type": "long", "logicalType": "timestamp-micros"}
    return record(
        "acme.Every", b="bytes", id="int", yes="boolean", tiny="int", small="int", big="long", f="float",
        d="double", s="string", ts=moment, born={"type": "int", "logicalType": "date"},
        t={"type": "long", "logicalType": "time-micros"},
        amount={"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 4},
        codes={"type": "array", "items": "int"}, m={"type": "map", "values": "long"},
        ship_to=record("Town", town="string"), ship=record("Ship", to=record("Port", port="int")),
        stops={"type": "array", "items": record("Stop", since=moment)},
        cars={"type": "map", "values": record("Car", n="int")},
    )


def avro(registry: Any, directory: Path) -> None:
    import fastavro
    from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

    with open(directory / "weir.avro", "rb") as file:
        same(list(fastavro.reader(file)), ROWS)
    read = AvroDeserializer(registry)
    same([read(message, context("weir")) for message in messages(directory)], ROWS)

    with open(directory / "theirs.avro", "wb") as written:
        fastavro.writer(written, avro_schema(), ROWS, codec="deflate")
    write = AvroSerializer(registry, json.dumps(avro_schema()))
    for row in ROWS:
        print(write(row, context("theirs")).hex())


# The type is nested and comes after a map, so that records have to say which one they are.
PROTO = """syntax = "proto3";
package acme;
import "confluent/type/decimal.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "google/type/date.proto";
import "google/type/timeofday.proto";
message Outer {
  map<string, int32> first = 1;
  message Every {
    sfixed32 id = 30; google.protobuf.BoolValue yes = 2; optional sint32 tiny = 3; optional int32 small = 4;
    optional sint64 big = 5; optional float f = 6; optional double d = 7; confluent.type.Decimal amount = 8;
    optional string s = 9; google.type.Date born = 10; google.type.TimeOfDay t = 11;
    google.protobuf.Timestamp ts = 12; repeated int32 codes = 13; map<string, int64> m = 14;
    Town ship_to = 15; Ship ship = 16; repeated Stop stops = 17; map<string, Car> cars = 18;
    optional bytes b = 19;
  }
  message Town { optional string town = 1; }
  message Port { optional int32 port = 1; }
  message Ship { Port to = 1; }
  message Stop { google.protobuf.Timestamp since = 1; }
  message Car { optional int32 n = 1; }
}
"""


def library(name: str) -> Any:
    """The descriptor of a file that registries have built in."""
    package = "confluent_kafka.schema_registry." if name.startswith("confluent/") else ""
    return importlib.import_module(f"{package}{name.replace('/', '.')}_pb2").DESCRIPTOR


def compiled(text: str, name: str, directory: Path) -> Any:
    """The class of a message, by protoc."""
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
    from grpc_tools import protoc

    known = ["google/protobuf/timestamp", "google/protobuf/wrappers", "google/type/date"]
    known += ["google/type/timeofday", "confluent/type/decimal"]
    imports = descriptor_pb2.FileDescriptorSet()
    for file in known:
        library(file).CopyToProto(imports.file.add())
    (directory / "imports").write_bytes(imports.SerializeToString())
    (directory / f"{name}.proto").write_text(text)
    options = [f"-I{directory}", f"--descriptor_set_in={directory}/imports", f"-o{directory}/compiled"]
    assert protoc.main(["protoc", *options, f"{name}.proto"]) == 0, text
    (described,) = descriptor_pb2.FileDescriptorSet.FromString((directory / "compiled").read_bytes()).file
    descriptor_pool.Default().AddSerializedFile(described.SerializeToString())
    return message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(name))


def plain(value: Any) -> Any:
    """A value of Protobuf as one of Python."""
    if hasattr(value, "ToDatetime"):
        return value.ToDatetime(UTC)
    if hasattr(value, "DESCRIPTOR"):
        fields = value.DESCRIPTOR.fields
        absent = {field.name for field in fields if field.has_presence and not value.HasField(field.name)}
        return {of.name: None if of.name in absent else plain(getattr(value, of.name)) for of in fields}
    if hasattr(value, "items"):
        return {key: plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if hasattr(value, "extend") else value


def as_fields(row: Row) -> Row:
    """A row as the arguments of `Every`."""
    if row["born"] is None:
        return row
    born, clock, (sign, digits, _) = row["born"], row["t"], row["amount"].as_tuple()
    unscaled = int("".join(map(str, digits))) * (-1) ** sign
    nanos = clock.microsecond * 1000
    return row | {
        "yes": {"value": row["yes"]},
        "born": {"year": born.year, "month": born.month, "day": born.day},
        "t": {"hours": clock.hour, "minutes": clock.minute, "seconds": clock.second, "nanos": nanos},
        "amount": {"value": unscaled.to_bytes(17, "big", signed=True), "precision": 38, "scale": 4},
    }


def protobuf(registry: Any, directory: Path) -> None:
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

    text = registry.get_latest_version("weir-value").schema.schema_str
    read = ProtobufDeserializer(compiled(text, "weir.Every", directory))
    found = [plain(read(message, context("weir"))) for message in messages(directory)]
    for row in found:
        row["amount"] = row["amount"] and Decimal(row["amount"])
        row["born"] = row["born"] and date.fromisoformat(row["born"])
        row["t"] = row["t"] and time.fromisoformat(row["t"])
    # Protobuf has no null for what is repeated.
    same(found, [*ROWS[:2], ROWS[2] | {"codes": [], "m": {}, "stops": [], "cars": {}}])

    every = compiled(PROTO, "acme.Outer.Every", directory)
    write = ProtobufSerializer(every, registry)
    for row in ROWS:
        print(write(every(**as_fields(row)), context("theirs")).hex())


def main(command: str, *arguments: str) -> None:
    if command == "descriptors":
        for name in arguments[0].split():
            print(base64.b64encode(library(name).serialized_pb).decode())
    else:
        run = {"avro": avro, "protobuf": protobuf}[command]
        run(SchemaRegistryClient({"url": arguments[0]}), Path(arguments[1]))


main(*sys.argv[1:])
