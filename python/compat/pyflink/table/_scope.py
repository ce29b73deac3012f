"""Finds the types of expressions, on which the SQL of `+`, of a field's position and of a range of columns depends."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from weir._sql_types import parse

from pyflink.table._sql_text import names_after, quoted, replaced, unquoted
from pyflink.util.exceptions import TableException

if TYPE_CHECKING:
    from pyflink.table.table import Table


class Scope:
    """The columns that an expression can name, with their types. It has none while the expression is being built."""

    def __init__(self, *tables: Table, aliases: Mapping[str, str] | None = None) -> None:
        """`aliases` are the quoted names that `group_by` has given, with their SQL."""
        self._aliases = aliases or {}
        self.reader = tables[0] if tables else None
        self.columns: dict[str, str] = {name: kind for table in tables for name, kind in table._schema._types.items()}

    def _type_of(self, sql: str) -> str | None:
        """None leaves it to the planner of the whole query to say what is wrong."""
        sql = replaced(sql, self._aliases)
        if sql.startswith(("'", "CONCAT(")) and re.fullmatch(r"(?s)(?:'[^']*')+|CONCAT\(.*\)", sql):
            return "STRING"
        if sql.isdecimal():
            return "INT"
        if sql.startswith("`") and unquoted(sql) in self.columns:
            return self.columns[unquoted(sql)]
        if self.reader is None:
            return None
        # With constants for the columns, keys and aggregates can be mixed without a GROUP BY or a window.
        nulls = {quoted(name): f"(CAST(NULL AS {kind}))" for name, kind in self.columns.items()}
        windows = {f"OVER {quoted(name)}": "" for name in names_after("OVER", sql)}
        # The text of `call_sql` names columns without quotes.
        row = ", ".join(f"{null} AS {name}" for name, null in nulls.items())
        query = f"SELECT {replaced(sql, nulls | windows)} FROM (SELECT {row})"
        try:
            return self.reader._environment._session.describe(query).get_field_data_type(0)
        except TableException:
            return None

    def is_text(self, sql: str) -> bool:
        return (self._type_of(sql) or "").startswith(("STRING", "VARCHAR", "CHAR"))

    def fields_of(self, sql: str) -> Sequence[str]:
        """Of a row. Any other value has none."""
        found = self._type_of(sql) or ""
        return parse(found).names if found.startswith("ROW") else ()
