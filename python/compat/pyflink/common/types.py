"""Rows, and the kinds of change that a row can be."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Any

__all__ = ["Row", "RowKind"]


class RowKind(Enum):
    INSERT = 0
    UPDATE_BEFORE = 1
    UPDATE_AFTER = 2
    DELETE = 3

    def __str__(self) -> str:
        return ("+I", "-U", "+U", "-D")[self.value]


class Row:
    """Values by position, which may also have names: `Row(1, "a")` or `Row(id=1, name="a")`."""

    # Programs read `_fields` and `_values`. A row without names has no `_fields`.
    __slots__ = ("_fields", "_row_kind", "_values")
    _fields: list[str]
    _values: list[Any]
    _row_kind: RowKind

    def __init__(self, /, *args: Any, **kwargs: Any) -> None:
        if kwargs:
            if args:
                raise ValueError("Give the values of a Row all by position, or all by name.")
            _set_fields(self, list(kwargs))
        _set_values(self, list(args or kwargs.values()))
        _set_kind(self, _INSERT)

    @staticmethod
    def of_kind(row_kind: RowKind, *args: Any, **kwargs: Any) -> Row:
        row = Row(*args, **kwargs)
        row.set_row_kind(row_kind)
        return row

    def get_row_kind(self) -> RowKind:
        return self._row_kind

    def set_row_kind(self, row_kind: RowKind) -> None:
        _set_kind(self, row_kind)

    def set_field_names(self, field_names: Sequence[str]) -> None:
        _set_fields(self, list(field_names))

    def get_fields_by_names(self, names: Sequence[str]) -> list[Any]:
        """The values in the order of these names. They are taken by position if the row has none of the names."""
        own = field_names(self)
        if own is None or own == names or set(own).isdisjoint(names):
            return self._values
        return [self[name] for name in names]

    def as_dict(self, recursive: bool = False) -> dict[str, Any]:
        names = field_names(self)
        if names is None:
            raise TypeError("A Row without field names cannot become a dict.")
        return dict(zip(names, map(_plain, self._values) if recursive else self._values, strict=False))

    def __call__(self, *args: Any) -> Row:
        """A row of names is a template: `Row("id", "name")(1, "a")`."""
        if len(args) > len(self._values):
            raise ValueError(f"{self} names {len(self._values)} fields, but got {len(args)} values.")
        return make_row(self._values, list(args), self._row_kind)

    def _position(self, name: str) -> int:
        try:
            return self._fields.index(name)
        except (ValueError, AttributeError):
            raise ValueError(f"{self!r} has no field {name!r}.") from None

    def __getitem__(self, item: Any) -> Any:
        return self._values[self._position(item) if isinstance(item, str) else item]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._values[self._position(key) if isinstance(key, str) else key] = value

    def __getattr__(self, item: str) -> Any:
        if item in Row.__slots__:
            raise AttributeError(item)
        try:
            return self._values[self._fields.index(item)]
        except (ValueError, AttributeError):
            raise AttributeError(f"The row has no field {item!r}. Its fields are {field_names(self)}.") from None

    def __setattr__(self, key: str, value: Any) -> None:
        if key in Row.__slots__:
            object.__setattr__(self, key, value)
        elif key in (field_names(self) or ()):
            self[key] = value
        else:
            raise AttributeError(f"The row has no field {key!r}. Its fields are {field_names(self)}.")

    def __contains__(self, item: object) -> bool:
        return item in (field_names(self) or self._values)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __reduce__(self) -> tuple[Any, ...]:
        if self._row_kind is _INSERT:
            return make_row, (field_names(self), list(self._values))
        return make_row, (field_names(self), list(self._values), self._row_kind)

    def _identity(self) -> Any:
        names = field_names(self)
        return self._values if names is None else dict(zip(names, self._values, strict=False))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Row) and self._row_kind is other._row_kind and self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(frozenset(self._values))

    def __repr__(self) -> str:
        names = field_names(self)
        if names is None:
            return f"<Row({', '.join(map(repr, self._values))})>"
        return f"Row({', '.join(f'{name}={value!r}' for name, value in zip(names, self._values, strict=False))})"


# The slots' own accessors are several times faster than going through `__setattr__` and `__getattr__`.
_get_fields = vars(Row)["_fields"].__get__
_set_fields = vars(Row)["_fields"].__set__
_set_values = vars(Row)["_values"].__set__
_set_kind = vars(Row)["_row_kind"].__set__
_INSERT = RowKind.INSERT


def field_names(row: Row) -> list[str] | None:
    try:
        names: list[str] = _get_fields(row)
    except AttributeError:
        return None
    return names


def make_row(names: list[str] | None, values: list[Any], kind: RowKind = _INSERT) -> Row:
    """Makes a row that keeps the given lists. Pickled state names this function."""
    row = object.__new__(Row)
    if names is not None:
        _set_fields(row, names)
    _set_values(row, values)
    _set_kind(row, kind)
    return row


def _plain(value: Any) -> Any:
    if isinstance(value, Row):
        return value.as_dict(recursive=True)
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    return value
