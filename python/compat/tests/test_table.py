"""Runs tables on $WEIR_BINARY."""

import contextlib
import datetime
import decimal
import io
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from weir import _child

import pyflink.table
from pyflink.common import Row, RowKind, Types, WatermarkStrategy
from pyflink.common.watermark_strategy import TimestampAssigner
from pyflink.datastream import ProcessFunction, StreamExecutionEnvironment
from pyflink.table import (
    AggregateFunction,
    DataTypes,
    EnvironmentSettings,
    Schema,
    StreamTableEnvironment,
    TableDescriptor,
    TableEnvironment,
)
from pyflink.table._pandas import _dtype
from pyflink.table.catalog import ObjectPath
from pyflink.table.expressions import call, call_sql, col, lit, row_interval
from pyflink.table.udf import udaf, udf, udtf
from pyflink.table.window import Slide, Tumble
from pyflink.util.exceptions import TableException

PAYMENTS = [("a", 5), ("b", 7), ("a", 9)]
# Its module needs a variable at its import, its function reads a file, and its accumulator has a class of its own.
WITH_FUNCTIONS = """
import rates
from pyflink.table import AggregateFunction, EnvironmentSettings, TableEnvironment
from pyflink.table.udf import udaf, udf

class Total:
    value = 0

class Sum(AggregateFunction):
    def create_accumulator(self): return Total()
    def accumulate(self, total, value): total.value += value * int(open("factor").read())
    def get_value(self, total): return total.value

tables = TableEnvironment.create(EnvironmentSettings.in_streaming_mode())
tables.create_temporary_function("converted", udf(rates.converted, result_type="INT"))
tables.create_temporary_function("total", udaf(Sum(), result_type="INT"))
tables.execute_sql("CREATE TABLE shown (total INT, since TIMESTAMP(3)) WITH ('connector' = 'print')")
tables.execute_sql(
    "INSERT INTO shown SELECT total(converted(n)), TIMESTAMP '2025-01-02 03:04:00' FROM (VALUES (1), (2)) AS t (n)"
).wait()
"""
RATES = "import os\nRATE = int(os.environ['RATE'])\ndef converted(amount): return amount * RATE"


def rows_of(table):
    with table.execute().collect() as rows:
        return sorted(map(tuple, rows))


class TableTest(unittest.TestCase):
    def setUp(self):
        self.tables = TableEnvironment.create(EnvironmentSettings.in_batch_mode())
        self.payments = self.tables.from_elements(PAYMENTS, ["card", "amount"])
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def file(self, name):
        return TableDescriptor.for_connector("filesystem").option("path", self.directory / name).format("json").build()

    def written(self, name):
        return sorted(tuple(json.loads(line).values()) for line in (self.directory / name).read_text().splitlines())

    def test_a_statement_set_writes_sql_and_expressions(self):
        self.tables.execute_sql(
            f"""CREATE TABLE large (card STRING) WITH (
                'connector' = 'filesystem', 'path' = '{self.directory}/large.json', 'format' = 'json')"""
        )
        owners = self.tables.from_elements([("a", "O'Neil ${x}")], ["id", "owner"])
        totals = self.payments.group_by(col("card")).select(col("card"), col("amount").sum.alias("total"))
        joined = totals.join(owners).where(col("card") == col("id")).select(owners.owner, totals.total * 2 - 1)
        inserts = self.tables.create_statement_set()
        inserts.add_insert_sql(f"INSERT INTO large SELECT card FROM {self.payments} WHERE amount > 6 -- cents")
        inserts.add_insert(self.file("joined.json"), joined)
        inserts.add_insert(self.file("second.json"), self.payments.order_by(col("amount").desc).offset(1).fetch(1))
        inserts.execute().wait()
        self.assertEqual(self.written("large.json"), [("a",), ("b",)])
        self.assertEqual(self.written("joined.json"), [("O'Neil ${x}", 27)])
        self.assertEqual(self.written("second.json"), [("b", 7)])
        self.assertEqual(self.tables.list_tables(), ["large"])

    def test_a_batch_gives_only_final_rows(self):
        # The sums of a key change after the first mini-batch.
        self.tables.execute_sql(
            """CREATE TABLE slow (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '20',
                'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '6')"""
        )
        sums = self.tables.from_path("slow").group_by((col("n") % 2).alias("odd")).select(col("odd"), col("n").sum)
        with sums.execute().collect() as rows:
            self.assertCountEqual(rows, [Row(0, 12), Row(1, 9)])

    def test_elements_come_back_as_they_were(self):
        self.tables.get_config().set_local_timezone("GMT+05:30")
        day = datetime.date(2025, 1, 2)
        time = datetime.datetime(2025, 1, 2, 3, 4, 5, 6)
        elements = [
            (1, -0.1, True, b"\0", decimal.Decimal("1.5"), day, time, [1, None], {"k": 1}, Row(x=1)),
            (2, None, None, None, None, None, None, [], {}, None),
        ]
        self.assertEqual(rows_of(self.tables.from_elements(elements)), elements)

    def test_functions_of_the_program_run_in_sql_and_in_expressions(self):
        class Longest(AggregateFunction):
            def create_accumulator(self):
                return [0]

            def accumulate(self, accumulator, value):
                accumulator[0] = max(accumulator[0], value)

            def get_value(self, accumulator):
                return accumulator[0]

        fee = 100
        self.tables.create_temporary_function("charged", udf(lambda x: x + fee, result_type=DataTypes.BIGINT()))
        twice = udtf(lambda card: [Row(card, 1), Row(card, 2)], result_types=[DataTypes.STRING(), DataTypes.INT()])
        repeated = self.payments.join_lateral(twice(col("card")).alias("same", "times"))
        self.tables.create_temporary_view("repeated", repeated)
        charged = self.tables.sql_query("SELECT same, charged(amount * times) AS price FROM repeated")
        longest = udaf(Longest(), result_type="BIGINT")
        result = charged.group_by(col("same")).select(col("same"), longest(col("price")))
        self.assertEqual(rows_of(result), [("a", 118), ("b", 114)])

    def test_only_the_table_that_ignores_parse_errors_skips_them(self):
        tables = TableEnvironment.create(EnvironmentSettings.in_batch_mode())
        with tempfile.TemporaryDirectory() as directory:
            for name, content in [("good", '{"n": 1}\n'), ("broken", '{"n": 2}\n{broken\n')]:
                Path(directory, name).write_text(content)
                for table, ignores in [(name, "false"), (f"{name}_lenient", "true")]:
                    tables.execute_sql(
                        f"CREATE TABLE {table} (n INT) WITH ('connector' = 'filesystem', 'format' = 'json', "
                        f"'path' = '{directory}/{name}', 'json.ignore-parse-errors' = '{ignores}')"
                    )
            skipping = tables.sql_query("SELECT * FROM good UNION ALL SELECT * FROM broken_lenient")
            self.assertEqual(sorted(row[0] for row in skipping.execute().collect()), [1, 2])
            failing = tables.sql_query("SELECT * FROM good_lenient UNION ALL SELECT * FROM broken")
            with self.assertRaisesRegex(Exception, "met a bad record at .*broken:2"):
                list(failing.execute().collect())

    def test_queries_keep_their_uids_when_they_change_places(self):
        def uids(*queries):
            environment = StreamExecutionEnvironment.get_execution_environment()
            tables = StreamTableEnvironment.create(environment)
            for path, aggregate in queries:
                lines = tables.from_data_stream(environment.read_text_file(path))
                tables.to_changelog_stream(tables.sql_query(f"SELECT {aggregate}(f0) FROM {lines}")).print()
            operators = json.loads(environment.get_execution_plan())["operators"]
            return [operator["uid"] for operator in operators if operator["kind"] == "group_aggregate"]

        for first, second in [(("a", "MAX"), ("b", "MAX")), (("a", "MAX"), ("a", "MIN"))]:
            self.assertEqual(uids(first, second), uids(second, first)[::-1])
        self.assertEqual(uids(("a", "MAX")), uids(("b", "MAX"), ("a", "MAX"))[1:])

    def test_queries_of_one_table_keep_their_sources_and_their_state(self):
        def uids(*queries):
            """Of each query, those of its source, its aggregate and a keyed step behind it."""
            environment = StreamExecutionEnvironment.get_execution_environment()
            tables = StreamTableEnvironment.create(environment)
            options = "'connector' = 'filesystem', 'path' = 'in', 'format' = 'csv'"
            tables.execute_sql(f"CREATE TABLE t (n INT) WITH ({options})")
            for aggregate, uid in queries:
                stream = tables.to_changelog_stream(tables.sql_query(f"SELECT {aggregate}(n) FROM t"))
                (stream.uid(uid) if uid else stream).key_by(len).reduce(max).print()
            operators = json.loads(environment.get_execution_plan())["operators"]
            kinds = ("t-file_source", "group_aggregate", "reduce")
            kept = [each["uid"] for each in operators if each["uid"].startswith(kinds) and each["kind"] != "project"]
            return [kept[first : first + 3] for first in range(0, len(kept), 3)]

        least, most = ("MIN", None), ("MAX", None)
        both = uids(least, most)
        self.assertEqual(both, uids(most, least)[::-1])
        self.assertEqual(uids(least), uids(("MAX", "most"), least)[1:])
        suffix = both[0][0].rpartition("-")[2]
        self.assertEqual(uids(("MIN", suffix)), both[:1])

    def test_inserts_of_one_table_keep_their_state_by_a_uid(self):
        def uids(*inserts):
            environment = StreamExecutionEnvironment.get_execution_environment()
            tables = StreamTableEnvironment.create(environment)
            tables.execute_sql("CREATE TABLE t (n INT) WITH ('connector' = 'datagen')")
            tables.execute_sql("CREATE TABLE u (n INT) WITH ('connector' = 'blackhole')")
            for aggregate, uid in inserts:
                if uid:
                    tables.get_config().set("python.statement-uid", uid)
                insert = f"INSERT INTO u SELECT {aggregate}(n) FROM t"
                tables.create_statement_set().add_insert_sql(insert).attach_as_datastream()
            operators = json.loads(environment.get_execution_plan())["operators"]
            return [each["uid"] for each in operators if each["kind"] != "project"]

        least = uids(("MIN", None))
        self.assertEqual(least, uids(("MAX", "most"), ("MIN", None))[len(least) :])
        beside_another = uids(("MIN", None), ("MAX", None))[: len(least)]
        self.assertNotEqual(beside_another, least)
        self.assertEqual(uids(("MIN", beside_another[0].rpartition("-")[2])), beside_another)
        with self.assertRaisesRegex(Exception, "2 statements have the uid 'same'"):
            uids(("MIN", "same"), ("MAX", "same"))

    def submitted(self, statements, status=0):
        """The operators of a program that `weir` submits, and its warnings."""
        program = """
from pyflink.common import Configuration
from pyflink.datastream import StreamExecutionEnvironment
from pyflink.table import StreamTableEnvironment
from pyflink.table.udf import udf
env = StreamExecutionEnvironment.get_execution_environment()
tables = StreamTableEnvironment.create(env)
tables.execute_sql("CREATE TABLE t (n INT) WITH ('connector' = 'datagen')")
tables.execute_sql("CREATE TABLE u (n INT) WITH ('connector' = 'blackhole')")
tables.execute_sql("CREATE TABLE v (n INT) WITH ('connector' = 'blackhole')")
"""
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "job.json")
            command = [sys.executable, str(Path(directory, "job.py"))]
            Path(command[1]).write_text("\n".join([program, *statements]))
            environment = {**os.environ, "WEIR_PYFLINK_JOB_FILE": str(path), "FRAUD_LIMIT": "100"}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, status, done.stderr)
            return None if status else json.loads(path.read_text())["operators"], done.stderr

    def test_a_function_gets_a_listed_variable_and_another_is_named(self):
        operators, warnings = self.submitted(
            [
                "import os",
                "limit = udf(lambda n: os.getenv('FRAUD_LIMIT', '9') + os.getenv('UNIT', ''), result_type='STRING')",
                "tables.create_temporary_function('f', limit)",
                "tables.get_config().set('python.environment', 'FRAUD_LIMIT')",
                "tables.execute_sql('INSERT INTO u SELECT CAST(f(n) AS INT) FROM t')",
            ]
        )
        self.assertTrue(warnings.strip().endswith("-D python.environment=UNIT."), warnings)
        (function,) = (operator["function"] for operator in operators if operator["kind"] == "call")
        self.assertTrue(function["has_secrets"])
        archive = self.directory / "code.zip"
        archive.write_bytes(_child._checked(function["code"], function["sha256"]))
        module = function["name"].partition(".")[0]
        call = f"import sys; sys.path.append(sys.argv[1]); import {module}; print({module}.function(1))"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", call, archive]), b"100\n")

    def test_a_function_of_sql_that_would_lack_its_variables_is_refused(self):
        (self.directory / "rules.py").write_text("from weir import udf\nsame = udf(lambda n: n, 'INT', 'INT')")
        statements = [
            f"tables.add_python_file({str(self.directory / 'rules.py')!r})",
            "tables.get_config().set('python.environment', 'FRAUD_LIMIT')",
            "tables.execute_sql(\"CREATE FUNCTION f AS 'rules.same' LANGUAGE PYTHON\")",
            "tables.execute_sql('INSERT INTO u SELECT f(n) FROM t')",
        ]
        self.assertIn("'rules.same' is declared by CREATE FUNCTION", self.submitted(statements, status=1)[1])

    def test_suffixes_are_printed_once_and_in_the_order_of_the_program(self):
        operators, warnings = self.submitted(
            [
                "tables.to_changelog_stream(tables.sql_query('SELECT SUM(n) FROM t')).print()",
                "tables.execute_sql('INSERT INTO u SELECT MIN(n) FROM t')",
                "tables.execute_sql('INSERT INTO u SELECT MAX(n) FROM t')",
                "env.execute()",
            ]
        )
        least, most, total = (each["uid"].rpartition("-")[2] for each in operators if "inputs" not in each)
        self.assertEqual(warnings.count("have suffixes"), 1)
        self.assertIn(f"they are: {total}, {least}, {most}.", warnings)

    def test_uids_of_look_alike_steps_are_printed_in_the_order_of_the_program(self):
        operators, warnings = self.submitted(
            [
                "numbers = env.from_collection([1])",
                "numbers.key_by(str).reduce(max).set_parallelism(2)",
                "numbers.key_by(str).reduce(min).set_parallelism(3)",
                "numbers.key_by(abs).reduce(max).set_parallelism(4)",
                "numbers.key_by(abs).reduce(min).set_parallelism(5)",
                "env.execute()",
            ]
        )
        uids = {each.get("parallelism"): each["uid"] for each in reversed(operators)}
        self.assertRegex(warnings, " for [^;]*; ".join(uids[parallelism] for parallelism in (2, 3, 4, 5)))

    def test_secrets_can_be_declared_after_a_table_became_a_stream(self):
        stream = [
            "tables.get_config().set('python.has-secrets', 'false')",
            "tables.to_data_stream(tables.from_path('t')).map(str).print()",
        ]
        self.assertIn('"has_secrets": false', json.dumps(self.submitted([*stream, "env.execute()"])[0]))
        for revoked in (
            "tables.get_config().set('python.has-secrets', 'true')",
            "env.configure(Configuration().set_string('python.has-secrets', 'true'))",
        ):
            operators, _ = self.submitted([*stream, revoked, "env.execute()"])
            self.assertNotIn('"has_secrets": false', json.dumps(operators))

    def test_environment_can_name_the_next_insert(self):
        operators, _ = self.submitted(
            [
                "env.configure(Configuration().set_string('python.statement-uid', 'first'))",
                "tables.execute_sql('INSERT INTO u SELECT MIN(n) FROM t')",
                "tables.execute_sql('INSERT INTO v SELECT MAX(n) FROM t')",
            ]
        )
        self.assertEqual([each["uid"].endswith("-first") for each in operators if "inputs" not in each], [True, False])

    def test_later_job_with_secrets_has_all_functions_sealed(self):
        first = [
            "tables.create_temporary_function('f', udf(lambda n: n, result_type='INT'))",
            "tables.get_config().set('python.has-secrets', 'false')",
            "tables.execute_sql('INSERT INTO u SELECT f(n) FROM t')",
        ]
        later = [
            "tables.get_config().set('python.has-secrets', 'true')",
            "tables.execute_sql('INSERT INTO v SELECT f(n) FROM t')",
        ]
        self.assertIn('"has_secrets": false', json.dumps(self.submitted(first)[0]))
        self.assertNotIn('"has_secrets": false', json.dumps(self.submitted(first + later)[0]))

    def test_function_that_is_too_large_when_sealed_runs_without_secrets(self):
        weights = os.urandom(600_000)
        tables = TableEnvironment.create(EnvironmentSettings.in_batch_mode())
        tables.create_temporary_function("f", udf(lambda n: n + len(weights), result_type="BIGINT"))
        query = tables.sql_query("SELECT f(f(f(n))) FROM (VALUES (1)) t(n)")
        with self.assertRaisesRegex(Exception, "python.has-secrets=false"):
            rows_of(query)
        tables.get_config().set("python.has-secrets", "false")
        self.assertEqual(rows_of(query), [(1_800_001,)])

    def test_pandas_gets_floats_only_where_they_change_no_integer(self):
        columns = [("BIGINT", [-(2**53) - 1, None]), ("BIGINT", [2**53, None]), ("INT", [1]), ("STRING", [None])]
        self.assertEqual([_dtype(*column) for column in columns], ["Int64", "float64", "int32", None])

    def test_an_aggregate_that_states_its_type_needs_no_udaf_and_its_fields_become_columns(self):
        class Span(AggregateFunction):
            create_accumulator = accumulate = get_value = lambda *arguments: None

            def get_result_type(self):
                return "ROW<least INT, most INT>"

        self.tables.create_temporary_function("span", Span())
        spans = self.payments.group_by(col("card")).aggregate(call("span", col("amount")))
        self.assertEqual(spans.select(col("*")).get_schema().get_field_names(), ["card", "least", "most"])

    def test_a_table_function_in_select_gives_the_row_that_it_returns(self):
        def parts(card):
            yield card

        pair = udtf(lambda card: Row(card, 1), result_types=["STRING", "INT"])
        pairs = self.payments.select(pair(col("card")))
        self.assertEqual(pairs.get_schema().get_field_data_types(), ["ROW<f0 STRING, f1 INT>"])
        with self.assertRaisesRegex(TableException, "needs join_lateral"):
            self.payments.select(udtf(parts, result_types="STRING")(col("card")))

    def test_times_of_elements_keep_their_milliseconds(self):
        whole, exact = datetime.time(1, 2, 3), datetime.time(1, 2, 3, 456000)
        table = self.tables.from_elements([(whole, exact, [None, exact])], "ROW<a TIME, b TIME, c ARRAY<TIME>>")
        self.assertEqual(table.get_schema().get_field_data_types(), ["TIME(0)", "TIME(3)", "ARRAY<TIME(3)>"])

    def test_a_wrong_statement_fails_at_once_and_the_session_goes_on(self):
        with self.assertRaisesRegex(TableException, "amont"):
            self.payments.select(col("amont"))
        self.tables.create_temporary_view("payments", self.payments)
        with contextlib.redirect_stdout(io.StringIO()) as output:
            self.tables.execute_sql("SHOW VIEWS").print()
        self.assertIn(" payments |", output.getvalue())
        self.assertEqual([self.tables.drop_temporary_view("payments") for _ in range(2)], [True, False])

    def test_texts_and_names_stay_what_they_are(self):
        texts = ["${a}", "$${a}", "${env:HOME}", "\\'; --", "`key`"]
        table = self.tables.from_elements([(1,)], ["a`b"]).group_by((col("a`b") + 1).alias("key"))
        table = table.select(col("key").alias("_change"), call_sql("'${b}' -- c"), *map(lit, texts))
        self.tables.create_temporary_view("`x` y", table)
        with self.tables.from_path("`x` y").execute().collect() as rows:
            self.assertEqual(list(rows), [Row(2, "${b}", *texts)])

    def test_a_table_keeps_its_meaning_or_says_that_it_has_lost_it(self):
        self.tables.create_temporary_view("cards", self.payments)
        cards = self.tables.sql_query("SELECT amount FROM cards ORDER BY amount DESC").limit(1)
        self.tables.execute_sql("CREATE DATABASE other; USE other; CREATE VIEW cards AS SELECT 0 AS amount")
        self.assertEqual(rows_of(cards.union_all(self.tables.from_path("cards"))), [(0,), (9,)])
        self.assertTrue(self.tables.drop_temporary_view("default_database.cards"))
        self.tables.create_temporary_view("default_database.cards", self.payments.limit(0))
        self.assertRaisesRegex(TableException, "'cards', which was dropped", cards.execute)

    def test_a_catalog_has_what_is_not_temporary(self):
        self.tables.execute_sql("CREATE TABLE kept (a INT) WITH ('connector' = 'print'); CREATE VIEW one AS SELECT 1")
        self.tables.create_temporary_view("brief", self.payments)
        catalog = self.tables.get_catalog(self.tables.get_current_catalog())
        self.assertEqual(catalog.list_tables(catalog.get_default_database()), ["kept", "one"])
        paths = map(ObjectPath.from_string, ["default_database.kept", "default_database.brief", "none.kept"])
        self.assertEqual(list(map(catalog.table_exists, paths)), [True, False, False])
        self.assertEqual(self.tables.list_temporary_views(), ["brief"])
        self.assertIsNone(self.tables.get_catalog("none"))

    def run_with_functions(self, program, directory, **variables):
        (self.directory / "job.py").write_text(WITH_FUNCTIONS)
        (self.directory / "rates.py").write_text(RATES)
        (self.directory / "factor").write_text("100")
        environment = {**os.environ, "RATE": "7", "PYTHONHASHSEED": "0", **variables}
        command = [sys.executable, "-B", program]
        ended = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout

    def test_functions_run_in_the_surroundings_of_the_program_and_print_is_that_of_flink(self):
        changes = self.run_with_functions("job.py", self.directory).replace(", 2025-01-02T03:04]", "]")
        self.assertEqual(changes.splitlines(), ["+I[700]", "-U[700]", "+U[2100]"])

    def test_a_job_with_functions_does_not_depend_on_the_search_path(self):
        def job(directory):
            path = self.directory / "job.json"
            search_path = f"{os.environ['PYTHONPATH']}{os.pathsep}."
            program = self.directory / "job.py"
            self.run_with_functions(program, directory, WEIR_PYFLINK_JOB_FILE=str(path), PYTHONPATH=search_path)
            return path.read_text()

        (self.directory / "other").mkdir()
        self.assertEqual(job(self.directory), job(self.directory / "other"))

    def test_every_name_imports_and_an_unbuilt_one_fails_at_its_use(self):
        for name in pyflink.table.__all__:
            getattr(pyflink.table, name)
        with self.assertRaisesRegex(NotImplementedError, "default dialect"):
            _ = pyflink.table.SqlDialect.HIVE


class StreamTest(unittest.TestCase):
    def setUp(self):
        self.streams = StreamExecutionEnvironment.get_execution_environment()
        self.streams.set_parallelism(1)
        self.tables = StreamTableEnvironment.create(self.streams)
        row = Types.ROW_NAMED(["card", "amount"], [Types.STRING(), Types.INT()])
        self.payments = self.streams.from_collection([Row(*payment) for payment in PAYMENTS], row)

    def test_event_time_passes_from_a_stream_through_a_window_and_back(self):
        class AmountAsSeconds(TimestampAssigner):
            def extract_timestamp(self, value, record_timestamp):
                return value.amount * 1000

        class WithTime(ProcessFunction):
            def process_element(self, value, ctx):
                yield value.total, ctx.timestamp()

        self.tables.get_config().set_local_timezone("GMT+09:00")
        strategy = WatermarkStrategy.for_monotonous_timestamps().with_timestamp_assigner(AmountAsSeconds())
        schema = Schema.new_builder().column_by_metadata("t", "TIMESTAMP_LTZ(3)", "rowtime")
        schema.watermark("t", "SOURCE_WATERMARK()")
        table = self.tables.from_data_stream(self.payments.assign_timestamps_and_watermarks(strategy), schema.build())
        windows = table.window(Tumble.over(lit(8).seconds).on(col("t")).alias("w")).group_by(col("w"))
        totals = windows.select(col("amount").sum.alias("total"), col("w").end, col("w").rowtime.alias("t"))
        with self.tables.to_data_stream(totals).process(WithTime()).execute_and_collect() as results:
            self.assertEqual(list(results), [(12, 7999), (9, 15999)])

    def test_changes_become_a_table_only_as_a_changelog(self):
        kinds = [RowKind.INSERT, RowKind.INSERT, RowKind.UPDATE_AFTER, RowKind.DELETE]
        rows = [Row.of_kind(kind, *row) for kind, row in zip(kinds, [*PAYMENTS, ("b", 7)], strict=True)]
        changes = self.streams.from_collection(rows, self.payments.get_type())
        table = self.tables.from_changelog_stream(changes, Schema.new_builder().primary_key("card").build())
        self.assertEqual(table.execute()._final_rows(), [["a", 9]])
        with self.assertRaisesRegex(Exception, "from_changelog_stream"):
            rows_of(self.tables.from_data_stream(changes))

    def test_a_watermark_in_sql_stays_in_the_subtasks_of_its_stream(self):
        self.streams.set_parallelism(3)
        schema = Schema.new_builder().column_by_expression("t", "TO_TIMESTAMP_LTZ(amount, 0)").watermark("t", "t")
        table = self.tables.from_data_stream(self.payments, schema.build())
        self.tables.to_data_stream(table).print()
        operators = json.loads(self.streams.get_execution_plan())["operators"]
        (watermark,) = [operator for operator in operators if operator["kind"] == "watermark"]
        self.assertEqual((watermark.get("parallelism"), watermark.get("straggler_timeout")), (1, "1 s"))

    def test_a_stream_is_read_in_any_database_and_its_placeholder_never(self):
        self.tables.execute_sql("CREATE DATABASE `fraud.eu`; USE `fraud.eu`")
        table = self.tables.from_data_stream(self.payments)
        self.tables.use_database("default_database")
        self.tables.to_data_stream(table).print()
        operators = json.loads(self.streams.get_execution_plan())["operators"]
        self.assertEqual([each["kind"] for each in operators if each["uid"].endswith("Table_0-datagen")], ["project"])
        self.tables._stream_tables.clear()
        self.assertRaisesRegex(TableException, "stream of another table environment", table.execute)

    def test_a_table_is_refused_by_an_environment_in_which_its_name_means_another_stream(self):
        other = StreamTableEnvironment.create(self.streams)
        own, foreign = other.from_data_stream(self.payments), self.tables.from_data_stream(self.payments)
        for use in (own.union_all, other.to_data_stream, lambda table: other.create_temporary_view("v", table)):
            self.assertRaisesRegex(TableException, "belongs to another table environment", use, foreign)

    def test_the_aggregate_of_a_batch_is_a_stream_without_changes(self):
        tables = StreamTableEnvironment.create(self.streams, EnvironmentSettings.in_batch_mode())
        totals = tables.from_data_stream(self.payments).group_by(col("card")).select(col("amount").sum)
        self.assertFalse(tables.to_data_stream(totals)._stream.has_changes)

    def test_a_computed_column_reads_a_field_that_the_schema_leaves_out(self):
        schema = Schema.new_builder().column_by_expression("twice", "amount * 2").column("card", DataTypes.STRING())
        table = self.tables.from_data_stream(self.payments, schema.build())
        self.assertEqual(table.get_schema().get_field_names(), ["twice", "card"])

    def test_a_window_of_rows_closes_with_its_last_row(self):
        table = self.tables.from_data_stream(self.payments, col("card"), col("amount"), col("seen").proctime)

        def groups(window):
            return table.window(window.on(col("seen")).alias("w")).group_by(col("w"))

        pairs = Slide.over(row_interval(2))
        self.assertEqual(rows_of(groups(pairs.every(row_interval(1))).select(col("amount").sum)), [(12,), (16,)])
        self.assertRaisesRegex(NotImplementedError, "gaps", groups(pairs.every(row_interval(3))).select, lit(1))
        self.assertRaisesRegex(TableException, "no start", groups(Tumble.over(row_interval(2))).select, col("w").end)
        self.assertRaisesRegex(TableException, "card", groups(Tumble.over(row_interval(2))).select, col("card"))

    def test_an_updating_table_gives_its_changes(self):
        self.tables.get_config().set("table.exec.mini-batch.enabled", "false")
        self.tables.create_temporary_view("payments", self.payments, col("id"), col("cents"))
        totals = self.tables.sql_query("SELECT SUM(cents) AS total FROM payments WHERE id = 'a' GROUP BY id")
        with self.assertRaisesRegex(TableException, "to_changelog_stream"):
            self.tables.to_data_stream(totals)
        changes = self.tables.to_changelog_stream(totals).map(lambda row: (row.get_row_kind(), row.total))
        with changes.execute_and_collect() as results:
            expected = [(RowKind.INSERT, 5), (RowKind.UPDATE_BEFORE, 5), (RowKind.UPDATE_AFTER, 14)]
            self.assertEqual(list(results), expected)


if __name__ == "__main__":
    unittest.main()
