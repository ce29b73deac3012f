"""The types of columns. A type is its name in SQL, so the package `weir` takes it as it is."""

from collections.abc import Callable

from weir import _pyflink
from weir._pyflink import DataType as DataType
from weir._pyflink import RowField as RowField
from weir._pyflink import RowType as RowType

from pyflink._unbuilt import lacks, stand_in
from pyflink.common.types import Row, RowKind

__all__ = ["DataTypes", "Row", "RowKind", "UserDefinedType"]

UserDefinedType = stand_in(__name__, "UserDefinedType", "Use DataTypes.ROW.")


def _cast_target(data_type: str) -> str:
    """The name of a type with the lengths of its texts and binaries, to which only a cast keeps."""
    if isinstance(data_type, RowType):
        return str(DataTypes.ROW([DataTypes.FIELD(of.name, _cast_target(of.data_type)) for of in data_type.fields]))
    return str(getattr(data_type, "_cast_name", data_type))


def _cast_as(name: str, cast_name: str) -> DataType:
    data_type = DataType(name)
    if cast_name != name:
        vars(data_type)["_cast_name"] = cast_name
    return data_type


def _sized(kind: str, unlimited: str) -> Callable[..., DataType]:
    return staticmethod(lambda length, nullable=True: _cast_as(unlimited, f"{kind}({length})"))


def _with_lengths(container: Callable[..., DataType], *parts: str) -> DataType:
    return _cast_as(container(*parts), container(*map(_cast_target, parts)))


@lacks("Write the type in SQL.", "NULL", "MULTISET", "INTERVAL", "SECOND", "MINUTE", "HOUR", "DAY", "MONTH", "YEAR")
class DataTypes(_pyflink.DataTypes):
    CHAR = _sized("CHAR", "STRING")
    VARCHAR = _sized("VARCHAR", "STRING")
    BINARY = _sized("BINARY", "BYTES")
    VARBINARY = _sized("VARBINARY", "BYTES")

    @staticmethod
    def ARRAY(element_type: str, nullable: bool = True) -> DataType:
        return _with_lengths(_pyflink.DataTypes.ARRAY, element_type)

    @staticmethod
    def MAP(key_type: str, value_type: str, nullable: bool = True) -> DataType:
        return _with_lengths(_pyflink.DataTypes.MAP, key_type, value_type)
