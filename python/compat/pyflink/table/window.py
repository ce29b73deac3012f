"""The windows of `Table.window` and `Table.over_window`, which become group windows, patterns and `OVER` in SQL."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from pyflink._unbuilt import refuse
from pyflink.table.expression import Expression, RowCount
from pyflink.table.expressions import CURRENT_RANGE, UNBOUNDED_RANGE

__all__ = ["GroupWindow", "Over", "OverWindow", "Session", "Slide", "Tumble"]


@dataclass(frozen=True, eq=False)
class GroupWindow:
    _function: str
    # In the order of the SQL function's arguments.
    _intervals: tuple[Expression, ...]
    _time: Expression | None = None
    _alias: str | None = None

    def every(self, slide: Expression) -> GroupWindow:
        return replace(self, _intervals=(slide, *self._intervals))

    def on(self, time_field: Expression) -> GroupWindow:
        return replace(self, _time=time_field)

    def alias(self, alias: str) -> GroupWindow:
        return replace(self, _alias=alias)

    def _call(self, suffix: str = "") -> str:
        return f"{self._function}{suffix}({', '.join(map(str, (self._time, *self._intervals)))})"

    def _counts_rows(self) -> bool:
        return any(isinstance(interval, RowCount) for interval in self._intervals)

    def _pattern(self) -> str:
        """Of a window of rows: the clauses of `MATCH_RECOGNIZE` that follow its measures."""
        counts = [int(str(of)) if isinstance(of, RowCount) and str(of).isdecimal() else 0 for of in self._intervals]
        if self._function == "SESSION" or 0 in counts:
            raise ValueError("only Tumble and Slide count rows, and then need a positive row_interval for each length")
        slide, size = counts[0], counts[-1]
        if slide > size:
            refuse("windows of rows with gaps between them", "Use count_window of a stream.")
        if slide == size:
            return f"AFTER MATCH SKIP PAST LAST ROW PATTERN (`$own`{{{size}}}) DEFINE `$own` AS TRUE"
        pattern = f"`$own`{{{slide}}} `$shared`{{{size - slide}}}"
        return f"AFTER MATCH SKIP TO FIRST `$shared` PATTERN ({pattern}) DEFINE `$own` AS TRUE"


class Tumble:
    @staticmethod
    def over(size: Expression) -> GroupWindow:
        return GroupWindow("TUMBLE", (size,))


class Slide:
    @staticmethod
    def over(size: Expression) -> GroupWindow:
        return GroupWindow("HOP", (size,))


class Session:
    @staticmethod
    def with_gap(gap: Expression) -> GroupWindow:
        return GroupWindow("SESSION", (gap,))


@dataclass(frozen=True, eq=False)
class OverWindow:
    _keys: tuple[Expression, ...] = ()
    _order: Expression | None = None
    _preceding: Expression | None = None
    _following: Expression | None = None
    _alias: str = ""

    def order_by(self, order_by: Expression) -> OverWindow:
        return replace(self, _order=order_by)

    def preceding(self, preceding: Expression) -> OverWindow:
        return replace(self, _preceding=preceding)

    def following(self, following: Expression) -> OverWindow:
        return replace(self, _following=following)

    def alias(self, alias: str) -> OverWindow:
        return replace(self, _alias=alias)

    def _definition(self, sql_of: Callable[[Expression], str]) -> str:
        if self._order is None:
            raise ValueError("an Over window needs order_by")
        partition = f"PARTITION BY {', '.join(map(sql_of, self._keys))} " if self._keys else ""
        unit = "ROWS" if isinstance(self._preceding, RowCount) else "RANGE"
        first = _bound(UNBOUNDED_RANGE if self._preceding is None else self._preceding, "PRECEDING")
        last = _bound(CURRENT_RANGE if self._following is None else self._following, "FOLLOWING")
        return f"({partition}ORDER BY {sql_of(self._order)} {unit} BETWEEN {first} AND {last})"


def _bound(distance: Expression, direction: str) -> str:
    return distance._sql if distance._sql == CURRENT_RANGE._sql else f"{distance} {direction}"


class Over:
    @staticmethod
    def partition_by(*partition_by: Expression) -> OverWindow:
        return OverWindow(partition_by)

    @staticmethod
    def order_by(order_by: Expression) -> OverWindow:
        return OverWindow(_order=order_by)
