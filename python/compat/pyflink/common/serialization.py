"""How connectors turn records into values and back. Each class stands for a format of Weir."""

from __future__ import annotations

import codecs
from typing import Any

from pyflink import _unbuilt
from pyflink.common.typeinfo import TypeInformation, Types

_IN_MAP = "Use SimpleStringSchema or ByteArraySchema, and convert the values in `map`."


class _Format:
    # The type of the values, and the settings of the connector. Users' own classes have neither.
    _type_info: TypeInformation | None = None
    _settings: dict[str, Any] | None = None
    # Of strings that are not in UTF-8. The connector has their bytes, and a step in Python converts them.
    _other_charset: str | None = None

    def _set_strings(self, charset: str) -> None:
        name = codecs.lookup(charset).name
        if name in ("utf-16", "utf-32"):
            # Java and Python assume opposite orders of bytes.
            _unbuilt.refuse(f"charset {charset}", f"Name the order of the bytes, as in {charset}BE.")
        self._other_charset = None if name in ("utf-8", "ascii") else charset
        self._type_info = Types.PRIMITIVE_ARRAY(Types.BYTE()) if self._other_charset else Types.STRING()
        self._settings = {"format": "raw"}

    def _set_lines(self, charset: str) -> None:
        if "\n".encode(charset) != b"\n":
            _unbuilt.refuse(f"lines in the charset {charset}", "Use files in UTF-8.")
        self._set_strings(charset)

    def _format_settings(self) -> dict[str, Any]:
        if self._settings is None:
            _unbuilt.refuse(f"formats in Python, such as {type(self).__name__}", _IN_MAP)
        return dict(self._settings)


class SerializationSchema(_Format):
    def __init__(self, j_serialization_schema: Any = None) -> None:
        pass


class DeserializationSchema(_Format):
    def __init__(self, j_deserialization_schema: Any = None) -> None:
        pass


class SimpleStringSchema(SerializationSchema, DeserializationSchema):
    def __init__(self, charset: str = "UTF-8") -> None:
        self._set_strings(charset)


class ByteArraySchema(SerializationSchema, DeserializationSchema):
    def __init__(self) -> None:
        self._type_info = Types.PRIMITIVE_ARRAY(Types.BYTE())
        self._settings = {"format": "raw"}


class RowFieldExtractorSchema(SerializationSchema):
    """Writes one field of a row, which holds bytes."""

    def __init__(self, field_index: int) -> None:
        self._field_index = field_index


class Encoder(_Format):
    @staticmethod
    def simple_string_encoder(charset_name: str = "UTF-8") -> Encoder:
        encoder = Encoder()
        encoder._set_lines(charset_name)
        return encoder


class BulkWriterFactory(_Format):
    pass


class RowDataBulkWriterFactory(BulkWriterFactory):
    pass


def __getattr__(name: str) -> Any:
    """Older releases had the row formats here."""
    if name.startswith(("JsonRow", "CsvRow", "AvroRow")):
        from importlib import import_module

        return getattr(import_module(f"pyflink.datastream.formats.{name.partition('Row')[0].lower()}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
