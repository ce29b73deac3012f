"""One table of every SQL type, as pyarrow and DuckDB write and read it. `types_tests.rs` runs this.

`write DIRECTORY` writes it in each format with each program.
`check FILE` fails unless both read it from a file.
`maps FILE` prints the columns and rows of a Parquet file as DuckDB sees them.
"""

# mypy: disable-error-code="import-not-found"

import datetime as dt
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.csv
import pyarrow.json
import pyarrow.parquet

NAN, INF = float("nan"), float("inf")
EARLY = dt.datetime(1969, 12, 31, 23, 59, 59, 999999, dt.UTC)
LATE = dt.datetime(2026, 3, 1, 6, 0, 0, 123000, dt.UTC)
COUNTS = pa.map_(pa.string(), pa.int32())
NESTED = pa.struct({"n": pa.int32(), "maps": pa.list_(COUNTS)})
# Each has a third row of nulls.
COLUMNS: dict[str, tuple[Any, list[Any]]] = {
    "flag": (pa.bool_(), [True, False]),
    "tiny": (pa.int8(), [-128, 127]),
    "small": (pa.int16(), [-32768, 32767]),
    "whole": (pa.int32(), [-(2**31), 2**31 - 1]),
    "big": (pa.int64(), [-(2**63), 2**63 - 1]),
    "single": (pa.float32(), [0.1, -INF]),
    "wide": (pa.float64(), [1.7976931348623157e308, NAN]),
    "price": (pa.decimal128(5, 2), [Decimal("-999.99"), Decimal("0.05")]),
    "huge": (pa.decimal128(38, 10), [Decimal("9" * 28 + "." + "9" * 10), Decimal("-0.0000000001")]),
    "words": (pa.string(), ['é😀 "a",\nb\\', ""]),
    "day": (pa.date32(), [dt.date(1, 1, 1), dt.date(9999, 12, 31)]),
    "clock": (pa.time64("us"), [dt.time(0, 0), dt.time(23, 59, 59, 999999)]),
    "instant": (pa.timestamp("us", "UTC"), [EARLY, LATE]),
    "items": (pa.list_(pa.int32()), [[1, None], []]),
    "counts": (COUNTS, [[("a", 1), ("b", None)], []]),
    "nested": (NESTED, [{"n": 1, "maps": [[("c", 2)], None]}, {}]),
    "bytes": (pa.binary(), [b"\x00\xff", b""]),
}
TABLE = pa.table({name: pa.array([*values, None], of) for name, (of, values) in COLUMNS.items()})
# Text has no bytes, and CSV nothing nested.
TABLES = {"parquet": TABLE, "json": TABLE.select(range(16)), "csv": TABLE.select(range(13))}


def connect(table: Any) -> Any:
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.sql("SET TimeZone = 'UTC'")
    database.register("expected", table)
    return database


def write(directory: Path) -> None:
    pyarrow.parquet.write_table(TABLE, directory / "pyarrow.parquet")
    pyarrow.csv.write_csv(TABLES["csv"], directory / "pyarrow.csv")
    for extension, table in TABLES.items():
        connect(table).sql(f"COPY expected TO '{directory}/duckdb.{extension}'")
    others = {
        "MILLIS": pa.array([dt.time(6, 30, 0, 5000)], pa.time32("ms")),
        "Nanos": pa.array([dt.time(6, 30, 0, 7)], pa.time64("ns")),
        "noValue": pa.nulls(1),
    }
    pyarrow.parquet.write_table(pa.table(others), directory / "others.parquet")


def same(program: str, found: Any, expected: Any) -> None:
    # By their texts, since NaN equals nothing.
    for name in expected.column_names:
        one, other = (repr(table[name].cast(expected[name].type).to_pylist()) for table in (found, expected))
        assert one == other, f"{program} reads {name} as {one}, not {other}"


def check(path: Path) -> None:
    extension = path.suffix[1:]
    table = TABLES[extension]
    database = connect(table)
    types = {name: of for name, of, *_ in database.sql("DESCRIBE expected").fetchall()}
    if extension == "parquet":
        read, found = database.read_parquet(str(path)), pyarrow.parquet.read_table(path)
        assert dict(zip(read.columns, map(str, read.types))) == types, read.types
        assert pa.types.is_map(found["counts"].type), found.schema
    elif extension == "csv":
        read = database.read_csv(str(path), header=True, columns=types, allow_quoted_nulls=False)
        nulls = {"null_values": [""], "strings_can_be_null": True, "quoted_strings_can_be_null": False}
        conversion = pyarrow.csv.ConvertOptions(column_types=table.schema, **nulls)
        found = pyarrow.csv.read_csv(path, convert_options=conversion)
    else:
        read = database.read_json(str(path), columns=types)
        same("DuckDB", read.to_arrow_table(), table)
        # pyarrow's reader of JSON knows no dates, times of day or maps, and takes no text for a float.
        table = table.drop_columns(["day", "clock", "counts", "nested", "single", "wide"])
        options = pyarrow.json.ParseOptions(explicit_schema=table.schema, unexpected_field_behavior="ignore")
        return same("pyarrow", pyarrow.json.read_json(path, parse_options=options), table)
    same("DuckDB", read.to_arrow_table(), table)
    same("pyarrow", found, table)


def maps(path: Path) -> None:
    read = duckdb.read_parquet(str(path))
    print(*read.types, sep=", ")
    print(*read.fetchall(), sep="\n")


{"write": write, "check": check, "maps": maps}[sys.argv[1]](Path(sys.argv[2]))
