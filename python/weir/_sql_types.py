"""SQL types, read from their names or from Python's annotations."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import re
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any

DEPTH_MAX = 8


@dataclasses.dataclass(frozen=True)
class SqlType:
    """A type. `ANY` stands for the type that an argument has in SQL."""

    kind: str
    # The precision, and the scale of a decimal.
    numbers: tuple[int, ...] = ()
    # The item of an array, the key and value of a map, or the fields of a row.
    parts: tuple[SqlType, ...] = ()
    names: tuple[str, ...] = ()
    # The class whose instances stand for a row, if it was read from one.
    row_class: Callable[..., Any] | None = None
    # Of an instant, unless that is UTC: the zone in which it is read, and that of a result without one.
    zone: str | None = None

    def in_zone(self, zone: str | None) -> SqlType:
        """The same type, with this zone for all its instants."""
        parts = tuple(part.in_zone(zone) for part in self.parts)
        return dataclasses.replace(self, parts=parts, zone=zone if self.kind == "TIMESTAMP_LTZ" else None)

    def with_rows(self, row_class: Callable[..., Any]) -> SqlType:
        """The same type, with this class for all its rows."""
        return dataclasses.replace(self, parts=tuple(of.with_rows(row_class) for of in self.parts), row_class=row_class)

    def __str__(self) -> str:
        if self.kind == "ROW":
            pairs = zip(self.names, self.parts, strict=True)
            fields = (f"`{name.replace('`', '``')}` {part}" for name, part in pairs)
            return f"ROW<{', '.join(fields)}>"
        if self.parts:
            return f"{self.kind}<{', '.join(map(str, self.parts))}>"
        return f"{self.kind}({', '.join(map(str, self.numbers))})" if self.numbers else self.kind


ANY = SqlType("ANY")

_PLAIN = ("BOOLEAN", "TINYINT", "SMALLINT", "INT", "BIGINT", "FLOAT", "DOUBLE", "STRING", "BYTES", "DATE")
_SYNONYMS = {
    "INTEGER": "INT",
    "REAL": "FLOAT",
    "VARCHAR": "STRING",
    "CHAR": "STRING",
    "BINARY": "BYTES",
    "VARBINARY": "BYTES",
    "NUMERIC": "DECIMAL",
    "DEC": "DECIMAL",
}
# Unlike `\w`, SQL counts the vowel signs of Indic scripts among the letters.
_WORD = re.compile(r"(?:`[^`]*`)+|(?:'[^']*')+|(?:\w|[^\s\x00-\x7f])+|\S")
_PRECISIONS = {"TIME": 0, "TIMESTAMP": 6, "TIMESTAMP_LTZ": 6}
_CLASSES: dict[Any, SqlType] = {
    bool: SqlType("BOOLEAN"),
    int: SqlType("BIGINT"),
    float: SqlType("DOUBLE"),
    str: SqlType("STRING"),
    bytes: SqlType("BYTES"),
    decimal.Decimal: SqlType("DECIMAL", (38, 18)),
    datetime.date: SqlType("DATE"),
    datetime.time: SqlType("TIME", (6,)),
    datetime.datetime: SqlType("TIMESTAMP", (6,)),
}


def row_of(parts: Sequence[SqlType]) -> SqlType:
    """A row whose fields have Flink's default names."""
    return SqlType("ROW", parts=tuple(parts), names=tuple(f"f{index}" for index in range(len(parts))))


def parse(text: str) -> SqlType:
    """Reads a name like `ARRAY<DECIMAL(10, 2)>`."""
    if not isinstance(text, str):
        raise TypeError(f"expected the name of a SQL type, like 'BIGINT', and not {text!r}")
    parser = _Parser(str(text))
    found = parser.read(0)
    if parser.words:
        raise parser.wrong(f"unexpected '{parser.words[-1]}'")
    return found


def parse_argument(text: str) -> SqlType:
    """Reads the planner's name of a type. What Python lacks is read as its column is."""
    return _ArgumentParser(text).read(0)


class _Parser:
    def __init__(self, text: str) -> None:
        self.text = text
        self.words: list[str] = _WORD.findall(text)[::-1]

    def wrong(self, reason: str) -> TypeError:
        return TypeError(f"cannot read the SQL type '{self.text}': {reason}")

    def next(self) -> str:
        if not self.words:
            raise self.wrong("it ends too early")
        return self.words.pop()

    def eat(self, word: str) -> bool:
        is_next = bool(self.words) and self.words[-1].upper() == word
        if is_next:
            self.words.pop()
        return is_next

    def expect(self, word: str) -> None:
        if not self.eat(word):
            raise self.wrong(f"expected '{word}'")

    def numbers(self) -> tuple[int, ...]:
        words: list[str] = []
        if self.eat("("):
            while not words or self.eat(","):
                words.append(self.next())
            self.expect(")")
        if not all(word.isdecimal() for word in words):
            raise self.wrong("expected numbers in the parentheses")
        return tuple(map(int, words))

    def read(self, depth: int) -> SqlType:
        if depth > DEPTH_MAX:
            raise self.wrong(f"it nests deeper than {DEPTH_MAX} levels")
        kind = self.next().upper()
        kind = _SYNONYMS.get(kind, kind)
        if kind in ("ARRAY", "MAP", "ROW"):
            self.expect("<")
            return self.nested(kind, depth)
        numbers = self.numbers()
        if kind in ("STRING", "BYTES") or (kind in _PLAIN and not numbers):
            return SqlType(kind)
        if kind == "DECIMAL":
            precision, scale = (*(numbers or (10,)), 0)[:2]
            if len(numbers) > 2 or not 1 <= precision <= 38 or scale > precision:
                raise self.wrong("DECIMAL(p, s) needs p from 1 to 38, and s at most p")
            return SqlType(kind, (precision, scale))
        if kind in _PRECISIONS:
            if len(numbers) > 1 or any(number > 9 for number in numbers):
                raise self.wrong(f"{kind}(p) needs p from 0 to 9")
            return SqlType(kind, numbers or (_PRECISIONS[kind],))
        known = [*_PLAIN, "DECIMAL(p, s)", *(f"{name}(p)" for name in _PRECISIONS), "ARRAY<t>", "MAP<k, v>"]
        raise self.wrong(f"known are {', '.join(known)} and ROW<name t, ...>")

    def nested(self, kind: str, depth: int) -> SqlType:
        names: list[str] = []
        parts: list[SqlType] = []
        while not parts or self.eat(","):
            if kind == "ROW":
                names.append(self.next().removeprefix("`").removesuffix("`").replace("``", "`"))
            parts.append(self.read(depth + 1))
        self.expect(">")
        if len(parts) != {"ARRAY": 1, "MAP": 2, "ROW": len(set(names))}[kind]:
            raise self.wrong("expected ARRAY<t>, MAP<k, v>, or ROW<name t, ...> with different names")
        return SqlType(kind, parts=tuple(parts), names=tuple(names))


class _ArgumentParser(_Parser):
    def read(self, depth: int) -> SqlType:
        # The planner has accepted the depth, so it is not counted.
        if self.eat("MULTISET"):
            self.expect("<")
            parts = (self.nested("ARRAY", 0).parts[0], ANY)
            # A list cannot be the key of a dict.
            entries = SqlType("ARRAY", parts=(SqlType("ROW", parts=parts, names=("key", "value")),))
            return entries if parts[0].parts else SqlType("MAP", parts=parts)
        if self.eat("STRUCTURED"):
            self.expect("<")
            self.next()
            self.expect(",")
            return self.nested("ROW", 0)
        if any(map(self.eat, ("INTERVAL", "VARIANT", "BITMAP", "NULL"))):
            while self.words and self.words[-1] not in (",", ">"):
                self.next()
            return ANY
        return super().read(0)


def of_annotation(annotation: Any, depth: int = 0) -> SqlType | None:
    """The type that an annotation stands for, if any. `Annotated[int, "INT"]` names it."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        names = [note for note in arguments[1:] if isinstance(note, str)]
        return parse(names[-1]) if names else of_annotation(arguments[0], depth)
    if origin in (typing.Union, types.UnionType):
        others = [argument for argument in arguments if argument is not type(None)]
        return of_annotation(others[0], depth) if len(others) == 1 else None

    def nested(kind: str, annotations: Sequence[Any]) -> SqlType | None:
        found = [of_annotation(part, depth + 1) for part in annotations] if depth < DEPTH_MAX else []
        parts = tuple(part for part in found if part is not None)
        if not parts or len(parts) < len(found):
            return None
        return row_of(parts) if kind == "ROW" else SqlType(kind, parts=parts)

    if origin in (list, Sequence) or (origin is tuple and arguments[1:] == (...,)):
        return nested("ARRAY", arguments[:1])
    if origin in (dict, Mapping):
        return nested("MAP", arguments)
    if origin is tuple:
        return nested("ROW", arguments)
    if not isinstance(annotation, type):
        return None
    if dataclasses.is_dataclass(annotation):
        fields = tuple(field.name for field in dataclasses.fields(annotation))
    else:
        fields = getattr(annotation, "_fields", ())
    if not fields:
        return _CLASSES.get(annotation)
    try:
        hints = typing.get_type_hints(annotation, include_extras=True)
    except (NameError, AttributeError, TypeError):
        # The type of a field is imported, or generic, only for type checkers.
        return None
    row = nested("ROW", [hints.get(name) for name in fields])
    return row and dataclasses.replace(row, names=fields, row_class=annotation)
