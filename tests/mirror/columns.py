"""The kinds of column of the mirror test: their types on each side, their values, and what a copy must hold."""

import json
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random

Draw = Callable[[Random], str]


@dataclass(frozen=True)
class Column:
    source: str
    declared: str
    # Empty if MySQL cannot hold the values.
    mysql: str
    # A value as PostgreSQL reads it.
    draw: Draw
    # The type in the copy in PostgreSQL, if it is not that of the source.
    postgres: str = ""
    # The right value, which the source database computes from its own.
    expected: str = "{}"


def either(draw: Draw, *edges: str) -> Draw:
    return lambda random: random.choice(edges) if random.random() < 0.2 else draw(random)


def integer(bits: int) -> Draw:
    end = 1 << (bits - 1)
    return either(lambda random: str(random.randrange(-end, end)), str(-end), str(end - 1), "0")


def decimal(digits: int, scale: int) -> Draw:
    return lambda random: f"{random.randrange(1 - 10**digits, 10**digits)}e-{scale}"


def text(length: int) -> Draw:
    letters = "aZ0 '\"\\\t\r\n,;{}%Łß漢🚚"
    return either(lambda random: "".join(random.choices(letters, k=random.randint(1, length))), "", "NULL", "\\N")


def moment(random: Random) -> str:
    microseconds = random.randrange(600 * 365 * 86_400_000_000)
    return (datetime(1600, 1, 1) + timedelta(microseconds=microseconds)).isoformat(" ")


def double(random: Random) -> str:
    return repr(random.uniform(-1, 1) * 10.0 ** random.randint(-300, 300))


def array(item: Draw) -> Draw:
    def quoted(random: Random) -> str:
        return '"' + item(random).replace("\\", "\\\\").replace('"', '\\"') + '"'

    return lambda random: "{" + ",".join(either(quoted, "NULL")(random) for _ in range(random.randrange(4))) + "}"


# Every table has these, which migrations change.
MIGRATED = {
    "mood": Column("mood", "STRING", "ENUM('calm', 'glad')", lambda random: random.choice(["calm", "glad"])),
    "amount": Column("int", "BIGINT", "INT", integer(32)),
    "label": Column("varchar(8)", "STRING", "VARCHAR(8)", text(8)),
}

OTHERS = {
    "flag": Column("boolean", "BOOLEAN", "BOOLEAN", lambda random: random.choice("tf")),
    "small": Column("smallint", "SMALLINT", "SMALLINT", integer(16)),
    "big": Column("bigint", "BIGINT", "BIGINT", integer(64)),
    "price": Column("numeric(12, 2)", "DECIMAL(12, 2)", "DECIMAL(12, 2)", decimal(12, 2)),
    "ratio": Column(
        "numeric", "DECIMAL(38, 18)", "DECIMAL(38, 18)", either(decimal(30, 20), "NaN", "5e-19", "-5e-19"),
        expected="round(nullif({}, 'NaN'), 18)",
    ),
    "roughly": Column("numeric", "DOUBLE", "DOUBLE", decimal(25, 12), postgres="float8", expected="{}::float8"),
    # MySQL prints six digits of a FLOAT.
    "single": Column("real", "FLOAT", "FLOAT", lambda random: str(random.randrange(-7999, 8000) / 8)),
    "finite": Column("float8", "DOUBLE", "DOUBLE", double),
    "special": Column("float8", "DOUBLE", "", either(double, "NaN", "Infinity", "-Infinity", "5e-324")),
    "toasted": Column("text", "STRING", "MEDIUMTEXT", text(6000)),
    "padded": Column("char(6)", "STRING", "VARCHAR(6)", text(6), postgres="text", expected="{}::text"),
    "octets": Column("bytea", "BYTES", "BLOB", lambda random: "\\x" + random.randbytes(random.randrange(40)).hex()),
    "token": Column("uuid", "STRING", "CHAR(36)", lambda random: str(uuid.UUID(bytes=random.randbytes(16)))),
    "document": Column("jsonb", "STRING", "TEXT", lambda random: json.dumps({"a": [text(9)(random), None, 1.5]})),
    "due": Column(
        "date", "DATE", "DATE", either(lambda random: moment(random)[:10], "infinity", "1970-01-01"),
        expected="CASE {0} WHEN 'infinity' THEN '9999-12-31' ELSE {0} END",
    ),
    "clock": Column("time", "TIME(6)", "TIME(6)", lambda random: moment(random)[11:]),
    "micros": Column("timestamp", "TIMESTAMP(6)", "DATETIME(6)", moment),
    "millis": Column(
        "timestamp", "TIMESTAMP(3)", "DATETIME(3)", either(moment, "2025-12-31 23:59:59.9999"),
        postgres="timestamp(3)", expected="date_trunc('milliseconds', {})",
    ),
    "instant": Column("timestamptz", "TIMESTAMP_LTZ(6)", "DATETIME(6)", lambda random: moment(random) + "+05:30"),
    "numbers": Column("int[]", "ARRAY<INT>", "", array(integer(32))),
    "words": Column("text[]", "ARRAY<STRING>", "", array(text(5))),
}
