"""Inserts that run as one job."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pyflink._unbuilt import lacks
from pyflink.table._sql_text import qualified
from pyflink.table.schema import Schema
from pyflink.table.table_descriptor import TableDescriptor
from pyflink.table.table_result import TableResult
from pyflink.util.exceptions import TableException

if TYPE_CHECKING:
    from pyflink.table.table import Table
    from pyflink.table.table_environment import TableEnvironment

__all__ = ["StatementSet"]


@lacks("Use explain or execute.", "compile_plan")
class StatementSet:
    def __init__(self, environment: TableEnvironment) -> None:
        self._environment = environment
        self._inserts: list[str] = []

    def add_insert_sql(self, stmt: str) -> StatementSet:
        self._inserts.append(stmt.rstrip().removesuffix(";"))
        return self

    def add_insert(
        self, target_path_or_descriptor: str | TableDescriptor, table: Table, overwrite: bool = False
    ) -> StatementSet:
        target = target_path_or_descriptor
        if isinstance(target, TableDescriptor):
            columns = Schema.new_builder().from_row_data_type(table.get_schema().to_row_data_type()).build()
            descriptor = target._or_schema(columns)
            target = self._environment._session.new_table_name()
            self._environment.create_temporary_table(target, descriptor)
        query = table._query_in(self._environment)
        return self.add_insert_sql(f"INSERT {'OVERWRITE' if overwrite else 'INTO'} {qualified(target)}\n{query}")

    def _statement(self) -> str:
        if not self._inserts:
            raise TableException("The statement set has no inserts.")
        return "STATEMENT SET BEGIN\n" + "".join(f"{insert}\n;\n" for insert in self._inserts) + "END"

    def explain(self, *extra_details: Any) -> str:
        return self._environment.explain_sql(self._statement())

    def execute(self) -> TableResult:
        result = self._environment.execute_sql(f"EXECUTE {self._statement()}")
        self._inserts.clear()
        return result

    def attach_as_datastream(self) -> None:
        """The inserts run with the next `execute` of the stream environment."""
        self._environment._attach(f"EXECUTE {self._statement()}")
        self._inserts.clear()
