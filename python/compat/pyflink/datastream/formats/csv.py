"""Rows as CSV, in Weir's format `csv`."""

from __future__ import annotations

from typing import Any, TypeVar

from pyflink import _unbuilt
from pyflink.common.serialization import BulkWriterFactory, DeserializationSchema, SerializationSchema, _Format
from pyflink.common.typeinfo import TypeInformation, Types
from pyflink.datastream.connectors.file_system import StreamFormat

Self = TypeVar("Self", bound="_Builder")
Made = TypeVar("Made", bound=_Format)

_FIELD_TYPES = {
    "TINYINT": Types.BYTE,
    "SMALLINT": Types.SHORT,
    "INT": Types.INT,
    "BIGINT": Types.LONG,
    "FLOAT": Types.FLOAT,
    "DOUBLE": Types.DOUBLE,
    "DECIMAL": Types.BIG_DEC,
    "BOOLEAN": Types.BOOLEAN,
    "STRING": Types.STRING,
    "VARCHAR": Types.STRING,
}


class _Builder:
    def __init__(self, type_info: TypeInformation | None = None) -> None:
        self._type_info = type_info
        self._settings: dict[str, Any] = {"format": "csv"}

    def _set(self: Self, name: str, value: Any) -> Self:
        self._settings[name] = value
        return self

    def _fill(self, made: Made, **settings: Any) -> Made:
        made._type_info = self._type_info
        made._settings = settings | self._settings
        return made

    def set_field_delimiter(self: Self, delimiter: str) -> Self:
        return self._set("delimiter", delimiter)

    def set_array_element_delimiter(self: Self, delimiter: str) -> Self:
        return self._set("item_delimiter", delimiter)

    def set_quote_character(self: Self, c: str) -> Self:
        return self._set("quote", c)

    def disable_quote_character(self: Self) -> Self:
        return self._set("quote", "none")

    def set_escape_character(self: Self, c: str) -> Self:
        return self._set("escape", c)

    def set_null_literal(self: Self, null_literal: str) -> Self:
        return self._set("null", null_literal)

    def set_allow_comments(self: Self, allow_comments: bool = True) -> Self:
        return self._set("comments", allow_comments)

    def set_line_delimiter(self: Self, delimiter: str) -> Self:
        if delimiter not in ("", "\n"):
            _unbuilt.refuse(f"line delimiter {delimiter!r}", "Build the lines in `map`, and write them as strings.")
        return self


class CsvRowDeserializationSchema(DeserializationSchema):
    class Builder(_Builder):
        def set_ignore_parse_errors(self, ignore_parse_errors: bool) -> CsvRowDeserializationSchema.Builder:
            return self._set("convert", "flink_or_null" if ignore_parse_errors else "flink")

        def build(self) -> CsvRowDeserializationSchema:
            return self._fill(CsvRowDeserializationSchema(), convert="flink")


class CsvRowSerializationSchema(SerializationSchema):
    class Builder(_Builder):
        def set_field_delimiter(self: Self, c: str) -> Self:
            return self._set("delimiter", c)

        def set_null_literal(self: Self, s: str) -> Self:
            return self._set("null", s)

        def build(self) -> CsvRowSerializationSchema:
            return self._fill(CsvRowSerializationSchema(), item_delimiter=";")


class CsvSchema:
    def __init__(self, columns: dict[str, TypeInformation], settings: dict[str, Any], is_strict: bool) -> None:
        self._is_strict = is_strict
        self._columns = columns
        self._settings = settings

    @staticmethod
    def builder() -> CsvSchemaBuilder:
        return CsvSchemaBuilder()

    def size(self) -> int:
        return len(self._columns)

    def _fill(self, made: Made, **settings: Any) -> Made:
        made._type_info = Types.ROW_NAMED(list(self._columns), list(self._columns.values()))
        made._settings = {"header": False, "delimiter": ",", **settings, **self._settings}
        return made


@_unbuilt.lacks(
    "Read the lines as strings, and split them in `map`.",
    "set_any_property_name",
    "set_skip_first_data_row",
    "disable_array_element_separator",
    "remove_array_element_separator",
)
class CsvSchemaBuilder(_Builder):
    def __init__(self) -> None:
        super().__init__()
        self._columns: dict[str, TypeInformation] = {}
        self._is_strict = False

    def _add(self, name: str, type_info: TypeInformation) -> CsvSchemaBuilder:
        self._columns[name] = type_info
        return self

    def set_allow_comments(self: Self, allow: bool = True) -> Self:
        return self._set("comments", allow)

    def add_string_column(self, name: str) -> CsvSchemaBuilder:
        return self._add(name, Types.STRING())

    def add_boolean_column(self, name: str) -> CsvSchemaBuilder:
        return self._add(name, Types.BOOLEAN())

    def add_number_column(self, name: str, number_type: Any = None) -> CsvSchemaBuilder:
        return self._add(name, _field_type(number_type or "BIGINT"))

    def add_array_column(self, name: str, separator: str = ";", element_type: Any = None) -> CsvSchemaBuilder:
        self._set("item_delimiter", separator)
        return self._add(name, Types.OBJECT_ARRAY(_field_type(element_type or "STRING")))

    def add_columns_from(self, schema: CsvSchema) -> CsvSchemaBuilder:
        self._columns.update(schema._columns)
        return self

    def clear_columns(self) -> CsvSchemaBuilder:
        self._columns.clear()
        return self

    def set_use_header(self, use: bool = True) -> CsvSchemaBuilder:
        return self._set("header", use)

    def set_strict_headers(self, strict: bool = True) -> CsvSchemaBuilder:
        """A strict header must have the names of the columns. Weir takes them in any order."""
        self._is_strict = strict
        return self

    def disable_escape_char(self) -> CsvSchemaBuilder:
        self._settings.pop("escape", None)
        return self

    def set_column_separator(self, char: str) -> CsvSchemaBuilder:
        return self.set_field_delimiter(char)

    def set_array_element_separator(self, separator: str) -> CsvSchemaBuilder:
        return self.set_array_element_delimiter(separator)

    def set_line_separator(self, separator: str) -> CsvSchemaBuilder:
        return self.set_line_delimiter(separator)

    def set_quote_char(self, char: str) -> CsvSchemaBuilder:
        return self.set_quote_character(char)

    def set_escape_char(self, char: str) -> CsvSchemaBuilder:
        return self.set_escape_character(char)

    def set_null_value(self, null_value: str) -> CsvSchemaBuilder:
        return self.set_null_literal(null_value)

    disable_quote_char = _Builder.disable_quote_character

    def size(self) -> int:
        return len(self._columns)

    def build(self) -> CsvSchema:
        return CsvSchema(dict(self._columns), dict(self._settings), self._is_strict)


def _field_type(data_type: Any) -> TypeInformation:
    """Takes one of `DataTypes`, or its name."""
    name = str(data_type).replace("(", " ").split()[0].upper()
    if name not in _FIELD_TYPES:
        _unbuilt.refuse(f"CSV columns of the type {data_type}", "Read the column as a string, and convert it in `map`.")
    return _FIELD_TYPES[name]()


class CsvReaderFormat(StreamFormat):
    @staticmethod
    def for_schema(schema: CsvSchema) -> CsvReaderFormat:
        is_skipped = schema._settings.get("header") and not schema._is_strict
        return schema._fill(CsvReaderFormat(), convert="flink", **({"skips_header": True} if is_skipped else {}))


class CsvBulkWriters:
    @staticmethod
    def for_schema(schema: CsvSchema) -> BulkWriterFactory:
        return schema._fill(BulkWriterFactory())
