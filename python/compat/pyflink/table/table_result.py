"""What a statement has given: a job, rows, or both."""

from __future__ import annotations

import collections
import datetime
from collections.abc import Generator, Iterable
from typing import Any

from weir._sql_types import SqlType, parse

from pyflink._runtime.printing import _java_float
from pyflink.common.job_client import JobClient
from pyflink.common.types import Row, RowKind
from pyflink.table.result_kind import ResultKind
from pyflink.table.table_schema import TableSchema

__all__ = ["CloseableIterator", "TableResult"]

# Rows are printed as they come, so a column's width cannot depend on them.
_WIDTHS = {"BOOLEAN": 6, "TINYINT": 6, "SMALLINT": 6, "INT": 11, "BIGINT": 20, "DATE": 10}
_WIDTH_DEFAULT = 30


class CloseableIterator:
    """Closing it cancels the job of a query."""

    def __init__(self, rows: Iterable[Row], job: JobClient | None) -> None:
        self._rows = iter(rows)
        self._job = job

    def __iter__(self) -> CloseableIterator:
        return self

    def __next__(self) -> Row:
        return next(self._rows)

    next = __next__

    def close(self) -> None:
        if isinstance(self._rows, Generator):
            self._rows.close()
            if self._job:
                self._job.cancel()

    def __enter__(self) -> CloseableIterator:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class TableResult:
    def __init__(
        self,
        schema: TableSchema | None = None,
        rows: Iterable[Row] = (),
        job: JobClient | None = None,
        is_batch: bool = False,
        text_width: int | None = None,
        zone: datetime.tzinfo = datetime.timezone.utc,
    ) -> None:
        """Only the rows of a query are a generator. Their instants are local times of `zone`."""
        self._zone = zone
        self._kind = ResultKind.SUCCESS_WITH_CONTENT if schema else ResultKind.SUCCESS
        self._schema = schema or TableSchema(["result"], ["STRING"])
        self._rows = rows if schema else [Row(result="OK")]
        self._job = job
        self._is_batch = is_batch
        self._text_width = text_width or _WIDTH_DEFAULT

    def get_job_client(self) -> JobClient | None:
        return self._job

    def wait(self, timeout_ms: int | None = None) -> None:
        """Waits for the end of an insert."""
        if self._job and not isinstance(self._rows, Generator):
            self._job._run.wait(None if timeout_ms is None else timeout_ms / 1000)

    def get_table_schema(self) -> TableSchema:
        return self._schema

    get_resolved_schema = get_table_schema

    def get_result_kind(self) -> ResultKind:
        return self._kind

    def collect(self) -> CloseableIterator:
        self.wait()
        return CloseableIterator(self._rows, self._job)

    def print(self) -> None:
        if self._kind is ResultKind.SUCCESS:
            print("OK")
            return
        names = self._schema.get_field_names()
        types = list(map(parse, self._schema.get_field_data_types()))
        with self.collect() as rows:
            lines: Iterable[list[str]]
            if not isinstance(self._rows, Generator):
                lines = [list(map(_cell, row, types)) for row in rows]
                widths = [max((len(line[index]) for line in lines), default=0) for index in range(len(names))]
            elif self._is_batch:
                widths = [_width(of) or self._text_width for of in types]
                lines = (list(map(_cell, row, types)) for row in rows)
            else:
                widths = [2, *(_width(of) or self._text_width for of in types)]
                names = ["op", *names]
                lines = ([str(row.get_row_kind()), *map(_cell, row, types)] for row in rows)
            _print_grid(names, [max(width, len(name)) for width, name in zip(widths, names, strict=True)], lines)

    def _final_rows(self) -> list[list[Any]]:
        # Values may be lists and maps, which have no hash.
        remaining: dict[str, list[list[Any]]] = collections.defaultdict(list)
        added = []
        with self.collect() as rows:
            for row in rows:
                values = list(row)
                if row.get_row_kind() in (RowKind.INSERT, RowKind.UPDATE_AFTER):
                    remaining[repr(values)].append(values)
                    added.append(values)
                else:
                    remaining[repr(values)].pop().clear()
        return list(filter(None, added))


def _width(of: SqlType) -> int | None:
    match of.kind:
        case "DECIMAL":
            # The digits, a sign, a point, and a zero before it.
            return max(of.numbers[0] + 2 + (of.numbers[0] == of.numbers[1]), len("<NULL>"))
        case "TIME" | "TIMESTAMP" | "TIMESTAMP_LTZ":
            return (8 if of.kind == "TIME" else 19) + (of.numbers[0] and of.numbers[0] + 1)
    return _WIDTHS.get(of.kind)


def _cell(value: Any, of: SqlType) -> str:
    return "<NULL>" if value is None else _shown(value, of)


def _shown(value: Any, of: SqlType) -> str:
    """As Flink casts a value to a text."""
    match value:
        case None:
            return "NULL"
        case bool():
            return str(value).upper()
        case float():
            return _java_float(value, is_single=of.kind == "FLOAT")
        case bytes():
            return f"x'{value.hex()}'"
        case datetime.datetime() | datetime.time():
            written = value.isoformat(timespec="microseconds").replace("T", " ")
            return f"{written}000"[: _width(of)]
        case Row():
            return f"({', '.join(map(_shown, value, of.parts))})"
        case list():
            return f"[{', '.join(_shown(item, of.parts[0]) for item in value)}]"
        case dict():
            return "{" + ", ".join("=".join(map(_shown, entry, of.parts)) for entry in value.items()) + "}"
    return f"{value:f}" if of.kind == "DECIMAL" else str(value)


def _print_grid(names: list[str], widths: list[int], lines: Iterable[list[str]]) -> None:
    def fitted(cell: str, width: int) -> str:
        return cell.rjust(width) if len(cell) <= width else f"{cell[: width - 3]}..."

    def print_line(cells: list[str]) -> None:
        print(f"| {' | '.join(map(fitted, cells, widths))} |", flush=True)

    border = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    count = 0
    for count, line in enumerate(lines, 1):
        if count == 1:
            print(border)
            print_line(names)
            print(border)
        print_line(line)
    print(f"{border}\n{count} row{'s' * (count > 1)} in set" if count else "Empty set")
