"""PyFlink's decorators and types. The wheel weir-pyflink has them from here, and `install` stands in for it."""

from __future__ import annotations

import functools
import re
import sys
import types
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec
from typing import Any, Generic, NoReturn

from weir import aggregates, functions
from weir._row import Row


class DataType(str):
    """A type is its name in SQL. Every type is nullable, and no text or binary has a greatest length."""

    def nullable(self) -> DataType:
        return self

    not_null = nullable

    def bridged_to(self, conversion_cls: Any) -> DataType:
        return self


class RowField(str):
    name: str
    data_type: DataType

    def __new__(cls, name: str, data_type: str | None = None, description: str | None = None) -> RowField:
        # Pickles give the whole text, and then the attributes.
        if data_type is None:
            return super().__new__(cls, name)
        field = super().__new__(cls, f"`{name.replace('`', '``')}` {data_type}")
        field.name = name
        field.data_type = data_type if isinstance(data_type, DataType) else DataType(data_type)
        return field


class RowType(DataType):
    """`add` changes it, which the text that it is made of cannot follow. So read it with `str`."""

    fields: list[RowField]

    def __new__(cls, fields: Sequence[RowField] | None = None, nullable: bool = True) -> RowType:
        # Pickles give the whole text, and then the attributes.
        if isinstance(fields, str):
            return super().__new__(cls, fields)
        row = super().__new__(cls, f"ROW<{', '.join(fields or ())}>")
        row.fields = list(fields or ())
        return row

    def __getnewargs__(self) -> tuple[str]:
        return (str(self),)

    def __str__(self) -> str:
        return f"ROW<{', '.join(self.fields)}>"

    __repr__ = __str__

    def __format__(self, format_spec: str) -> str:
        return format(str(self), format_spec)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str) and str(self) == str(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(str(self))

    def __len__(self) -> int:
        return len(self.fields)

    def __iter__(self) -> Iterator[RowField]:
        return iter(self.fields)

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, str):
            return {field.name: field for field in self.fields}[key]
        return RowType(self.fields[key]) if isinstance(key, slice) else self.fields[key]

    @property
    def names(self) -> list[str]:
        return self.field_names()

    def add(self, field: str, data_type: str | None = None) -> RowType:
        if not isinstance(field, RowField):
            if data_type is None:
                raise ValueError(f"the field {field} needs a type")
            field = RowField(field, data_type)
        self.fields.append(field)
        return self

    def field_names(self) -> list[str]:
        return [field.name for field in self.fields]

    def field_types(self) -> list[DataType]:
        return [field.data_type for field in self.fields]


def _plain(kind: str) -> Callable[..., DataType]:
    return staticmethod(lambda nullable=True: DataType(kind))


def _sized(kind: str) -> Callable[..., DataType]:
    return staticmethod(lambda length, nullable=True: DataType(kind))


def _timed(kind: str, default: int) -> Callable[..., DataType]:
    return staticmethod(lambda precision=default, nullable=True: DataType(f"{kind}({precision})"))


class DataTypes:
    BOOLEAN = _plain("BOOLEAN")
    TINYINT = _plain("TINYINT")
    SMALLINT = _plain("SMALLINT")
    INT = _plain("INT")
    BIGINT = _plain("BIGINT")
    FLOAT = _plain("FLOAT")
    DOUBLE = _plain("DOUBLE")
    STRING = _plain("STRING")
    CHAR = VARCHAR = _sized("STRING")
    BYTES = _plain("BYTES")
    BINARY = VARBINARY = _sized("BYTES")
    DATE = _plain("DATE")
    TIME = _timed("TIME", 0)
    TIMESTAMP = _timed("TIMESTAMP", 6)
    TIMESTAMP_LTZ = TIMESTAMP_WITH_LOCAL_TIME_ZONE = _timed("TIMESTAMP_LTZ", 6)

    @staticmethod
    def DECIMAL(precision: int, scale: int, nullable: bool = True) -> DataType:
        return DataType(f"DECIMAL({precision}, {scale})")

    @staticmethod
    def ARRAY(element_type: str, nullable: bool = True) -> DataType:
        return DataType(f"ARRAY<{element_type}>")

    @staticmethod
    def MAP(key_type: str, value_type: str, nullable: bool = True) -> DataType:
        return DataType(f"MAP<{key_type}, {value_type}>")

    LIST_VIEW = ARRAY
    MAP_VIEW = MAP

    @staticmethod
    def FIELD(name: str, data_type: str, description: str | None = None) -> RowField:
        return RowField(name, data_type)

    @staticmethod
    def ROW(row_fields: Sequence[RowField] = (), nullable: bool = True) -> RowType:
        return RowType(row_fields)


def _nullable(names: Any) -> Any:
    if isinstance(names, list | tuple):
        return list(map(_nullable, names))
    return re.sub(r"(?i)(`[^`]*`)|\s+NOT\s+NULL\b", r"\1", str(names)) if isinstance(names, str) else names


def _declare(decorator: Any, f: Any, inputs: Any, result: Any, deterministic: bool | None, func_type: str) -> Any:
    def declare(f: Any) -> Any:
        is_deterministic = deterministic is not False
        made = decorator(f, _nullable(inputs), _nullable(result), deterministic=is_deterministic, func_type=func_type)
        made.is_for_pyflink = True
        return made

    return declare if f is None else declare(f)


def udf(
    f: Any = None,
    input_types: Any = None,
    result_type: Any = None,
    deterministic: bool | None = None,
    name: str | None = None,
    func_type: str = "general",
    udf_type: str | None = None,
) -> Any:
    """`CREATE FUNCTION` gives the name."""
    return _declare(functions.udf, f, input_types, result_type, deterministic, udf_type or func_type)


def udtf(
    f: Any = None,
    input_types: Any = None,
    result_types: Any = None,
    deterministic: bool | None = None,
    name: str | None = None,
) -> Any:
    return _declare(functions.udtf, f, input_types, result_types, deterministic, "general")


def udaf(
    f: Any = None,
    input_types: Any = None,
    result_type: Any = None,
    accumulator_type: Any = None,
    deterministic: bool | None = None,
    name: str | None = None,
    func_type: str = "general",
) -> Any:
    """Accumulators are pickled, and results are retracted as they were emitted: neither needs declaring."""

    def decorator(f: Any, inputs: Any, result: Any, deterministic: bool, func_type: Any) -> Any:
        return aggregates.udaf(f, inputs, result, func_type=func_type)

    if result_type is None and isinstance(f, aggregates.AggregateFunction):
        result_type = f.get_result_type()
    return _declare(decorator, f, input_types, result_type, deterministic, func_type)


class TableAggregateFunction(Generic[aggregates.T, aggregates.A]):
    """Files import it without using it."""


def udtaf(*arguments: Any, **named: Any) -> NoReturn:
    way = "Return an array from an AggregateFunction, and UNNEST it."
    raise NotImplementedError(f"Weir does not have PyFlink's udtaf. {way}")


class _Absent(type):
    """What the rest of PyFlink imports as. It can be derived from and named, but has no instances or members."""

    def __call__(cls, *arguments: Any, **named: Any) -> NoReturn:
        way = "Beside a function of CREATE FUNCTION, use it only in code that the import does not run."
        raise NotImplementedError(f"Weir has only the udf, udtf and udaf of PyFlink here, and no {cls.__name__}. {way}")

    def __getattr__(cls, name: str) -> NoReturn:
        # `inspect`, `pickle` and `typing` probe for private members.
        if name.startswith("_"):
            raise AttributeError(name)
        cls()

    def __getitem__(cls, parameters: Any) -> Any:
        return cls


def _absent(module: str, name: str) -> Any:
    if name.startswith("_"):
        raise AttributeError(name)
    return _Absent(f"{module}.{name}", (), {})


class _AbsentModules:
    """Finds the modules that the stand-in does not have."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        is_ours = name.startswith("pyflink.") and getattr(sys.modules.get("pyflink"), "__loader__", None) is self
        return ModuleSpec(name, self, is_package=True) if is_ours else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: types.ModuleType) -> None:
        vars(module).update(__loader__=self, __getattr__=functools.partial(_absent, module.__name__))


_ABSENT_MODULES = _AbsentModules()


def install() -> None:
    """From now on `pyflink` is this stand-in, also where the real one is installed."""
    classes = {name: getattr(functions, name) for name in ("FunctionContext", "ScalarFunction", "TableFunction")}
    classes |= {"AggregateFunction": aggregates.AggregateFunction, "TableAggregateFunction": TableAggregateFunction}
    views = {"ListView": aggregates.ListView, "MapView": aggregates.MapView}
    of_types = {"DataType": DataType, "DataTypes": DataTypes, "Row": Row}
    contents: dict[str, dict[str, Any]] = {
        "pyflink": {},
        "pyflink.common": {"Row": Row},
        "pyflink.common.types": {"Row": Row},
        "pyflink.table": classes | of_types | views,
        "pyflink.table.data_view": views,
        "pyflink.table.types": of_types,
        "pyflink.table.udf": classes | {"udf": udf, "udtf": udtf, "udaf": udaf, "udtaf": udtaf},
    }
    for name, members in contents.items():
        module = sys.modules[name] = types.ModuleType(name)
        vars(module).update(members, __path__=[], __all__=list(members))
        _ABSENT_MODULES.exec_module(module)
        parent, _, child = name.rpartition(".")
        if parent:
            setattr(sys.modules[parent], child, module)
    if _ABSENT_MODULES not in sys.meta_path:
        sys.meta_path.insert(0, _ABSENT_MODULES)
    # Editors import these for the annotations of an aggregate. `import *` must not.
    vars(sys.modules["pyflink.table.udf"]).update(T=aggregates.T, ACC=aggregates.A)
