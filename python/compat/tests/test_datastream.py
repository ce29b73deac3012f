"""Tests of the job files that programs give, and of whole programs on the binary in $WEIR_BINARY."""

import base64
import contextlib
import decimal
import importlib
import io
import json
import os
import signal
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path
from unittest import mock

from pyflink import _missing
from pyflink._job import payloads, running
from pyflink._runtime import pickling
from pyflink.common import Configuration, Duration, SimpleStringSchema, Types, WatermarkStrategy
from pyflink.datastream import DataStream, KeyedProcessFunction, StreamExecutionEnvironment
from pyflink.datastream.connectors import kafka
from pyflink.datastream.formats import _big_numbers, csv
from pyflink.util.exceptions import JavaException

PACKAGES = Path(__file__).resolve().parent.parent
PRELUDE = """
from pyflink.common import *
from pyflink.datastream import *
from pyflink.datastream.connectors.file_system import *
env = StreamExecutionEnvironment.get_execution_environment()
"""


def kafka_stream(env, topic="in", **properties):
    builder = kafka.KafkaSource.builder().set_bootstrap_servers("127.0.0.1:1").set_topics(topic)
    source = builder.set_properties(properties).set_value_only_deserializer(SimpleStringSchema()).build()
    return env.from_source(source, WatermarkStrategy.for_bounded_out_of_orderness(Duration.of_seconds(2)), "in")


class Count(KeyedProcessFunction):
    def __init__(self, limit=0):
        self.limit = limit

    def process_element(self, value, context):
        yield value


class Total(Count):
    pass


class WithDirectory(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)


class JobFileTest(WithDirectory):
    def setUp(self):
        super().setUp()
        self.path = self.directory / "job.json"
        for patch in (
            mock.patch.dict(os.environ, {running.JOB_FILE_VARIABLE: str(self.path)}),
            mock.patch.object(running._WrittenJob, "_only", None),
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def written(self, build, env=None):
        running._WrittenJob._only = None
        env = env or StreamExecutionEnvironment.get_execution_environment()
        build(env)
        env.execute("job")
        return json.loads(self.path.read_text())

    def test_version_of_a_key_follows_its_selector(self):
        def versions(selector, stated=""):
            def build(env):
                env.configure(Configuration().set_string("python.same-keys-as", stated))
                kafka_stream(env).key_by(selector).process(Count()).print()

            (keyed,) = (each for each in self.written(build)["operators"] if "key" in each)
            return keyed["function"]["outline"].split("; key versions: ")[1].split()

        def by_card(payment):
            return payment["card"]

        def by(field):
            return lambda payment: payment[field]

        (card,) = versions(lambda row: row["card"])
        self.assertEqual(versions(by_card), [card])
        self.assertNotEqual(versions(lambda row: row["merchant"]), [card])
        self.assertNotEqual(versions(by("card")), versions(by("merchant")))
        self.assertEqual(versions(by("card"), stated=card)[1:], [card])

    def job_that_reads_a_variable(self, config):
        """Returns the payload of its stage, and its warnings."""
        rules = self.directory / "rules.py"
        rules.write_text("import os\nLIMIT = os.getenv('FRAUD_LIMIT', '9')\nZONE = os.environ.get('TZ')\n")

        def build(env):
            env._graph.config.update(config)
            env._graph.python_files.append(str(rules))
            env.from_collection([os.urandom(100_000)]).print()

        variables = {"FRAUD_LIMIT": "secret 100", "WEIR_PYFLINK_PICKLE_DIRECTORY": str(self.directory / "pickles")}
        with mock.patch.dict(os.environ, variables), mock.patch("pyflink._job.config.warn") as warn:
            stage = self.written(build)["operators"][1]
        return base64.b64decode(stage["function"]["payload"]), [call.args[0] for call in warn.call_args_list]

    def test_a_variable_that_functions_would_not_get_is_named(self):
        payload, (warning,) = self.job_that_reads_a_variable({})
        self.assertTrue(warning.endswith("-D python.environment=FRAUD_LIMIT."), warning)
        self.assertNotIn(b"secret 100", payload)

    def test_a_listed_variable_travels_only_in_what_is_sealed(self):
        payload, warnings = self.job_that_reads_a_variable({"python.environment": "FRAUD_LIMIT"})
        self.assertEqual(warnings, [])
        (unsealed,) = (self.directory / "pickles").iterdir()
        self.assertNotIn(b"secret 100", unsealed.read_bytes() + self.path.read_bytes())
        with (
            mock.patch.dict(os.environ),
            mock.patch("pyflink._runtime.stage.create", lambda *_: os.getenv("FRAUD_LIMIT")),
        ):
            self.assertEqual(payloads.create(payload, None), "secret 100")
        with self.assertRaisesRegex(JavaException, "in the clear"):
            self.job_that_reads_a_variable({"python.environment": "FRAUD_LIMIT", "python.has-secrets": "false"})

    def test_rebalance_counts_the_rows_for_the_next_function_and_changes_no_uid(self):
        def operators(spread, parallelism):
            def build(env):
                stream = spread(kafka_stream(env.set_parallelism(parallelism)).map(len))
                for keeps in (bool, abs):
                    stream.filter(keeps).key_by(str).process(Count())

            with mock.patch("pyflink._job.config.warn_at_exit"):
                return self.written(build)["operators"]

        def with_turns(job):
            return [each for each in job if {"name": "_turn", "type": "BIGINT"} in each.get("schema", ())]

        dealt = operators(DataStream.rebalance, 2)
        plain = operators(DataStream.forward, 2)
        self.assertEqual([len(with_turns(job)) for job in (dealt, plain, operators(DataStream.shuffle, 1))], [2, 0, 0])
        self.assertEqual(*([each["uid"] for each in job if "key" in each] for job in (dealt, plain)))

    def test_only_a_stage_that_workers_of_0_3_cannot_run_has_the_newer_factory(self):
        def stages(parallelism, **config):
            def build(env):
                env._graph.config.update(config)
                kafka_stream(env.set_parallelism(parallelism)).map(len).rebalance().map(abs)

            return [each["function"] for each in self.written(build)["operators"] if "function" in each]

        (fused,) = stages(1)
        settings, _ = pickling.load_program(payloads.unpacked(base64.b64decode(fused["payload"])))
        self.assertEqual([step["kind"] for step in settings["steps"]], ["map", "map"])
        self.assertTrue(fused["outline"].startswith("map(len), map(abs) on"), fused["outline"])
        all_stages = [fused, *stages(2), *stages(1, **{"python.environment": "PATH"})]
        names = [stage["factory"].removeprefix(f"{payloads.__name__}.") for stage in all_stages]
        self.assertEqual(names, ["create", "create_since_0_4", "create", "create_since_0_4"])
        self.assertIs(payloads.create_since_0_4, payloads.create)

    def test_strings_in_another_charset_reach_kafka_as_bytes(self):
        latin = SimpleStringSchema("ISO-8859-1")
        properties = {"bootstrap.servers": "127.0.0.1:1"}

        def build(env):
            texts = env.add_source(kafka.FlinkKafkaConsumer("in", latin, properties))
            texts.add_sink(kafka.FlinkKafkaProducer("out", latin, properties))

        operators = self.written(build)["operators"]
        (stage,) = (each for each in operators if "function" in each)
        self.assertEqual([each["schema"][0]["type"] for each in (operators[0], stage)], ["BYTES", "BYTES"])
        settings, _ = pickling.load_program(payloads.unpacked(base64.b64decode(stage["function"]["payload"])))
        decode, encode = (step["function"] for step in settings["steps"])
        self.assertEqual((decode(b"\x08\xc8"), encode("\x08\xc8\u20ac")), ("\x08\xc8", b"\x08\xc8?"))

    def test_only_a_strict_header_names_the_columns_of_csv(self):
        def skips(builder):
            return "skips_header" in csv.CsvReaderFormat.for_schema(builder.build())._format_settings()

        builder = csv.CsvSchema.builder().add_string_column("card")
        self.assertFalse(skips(builder))
        self.assertTrue(skips(builder.set_use_header()))
        self.assertFalse(skips(builder.set_strict_headers()))

    def test_a_row_with_a_big_number_has_field_names(self):
        payment = Types.ROW_NAMED(["card", "amount"], [Types.STRING(), Types.BIG_DEC()])
        env = StreamExecutionEnvironment.get_execution_environment()
        texts = env.from_collection([], _big_numbers.as_texts(payment))._stream
        parse = _big_numbers.parsed(texts, payment, ignores_errors=False).node.step["function"]
        self.assertEqual(parse(("a", "12.50")).as_dict(), {"card": "a", "amount": decimal.Decimal("12.50")})

    def test_functions_and_the_next_key_selector_share_a_stage(self):
        job = self.written(lambda env: kafka_stream(env).map(len).filter(bool).key_by(str).sum(0).map(str).print())
        kinds = [operator["kind"] for operator in job["operators"]]
        self.assertEqual(kinds, ["kafka_source", "watermark", "python_process", "python_process", "print"])
        self.assertEqual([operator.get("key") for operator in job["operators"][2:4]], [None, ["_key"]])

    def test_only_the_watermarks_of_a_source_wait_for_each_partition(self):
        strategy = WatermarkStrategy.for_monotonous_timestamps()
        job = self.written(lambda env: kafka_stream(env).assign_timestamps_and_watermarks(strategy).print())
        self.assertEqual(["straggler_timeout" in operator for operator in job["operators"][1:3]], [False, True])

    def test_state_keeps_its_uid_when_stateless_steps_and_parallelism_change(self):
        def keyed_uid(build):
            return next(operator["uid"] for operator in self.written(build)["operators"] if "key" in operator)

        first = keyed_uid(lambda env: kafka_stream(env).key_by(str).sum(0).print())
        edited = keyed_uid(lambda env: kafka_stream(env).map(len).set_parallelism(3).key_by(abs).sum(0).map(str))
        self.assertEqual(first, edited)
        self.assertNotEqual(first, keyed_uid(lambda env: kafka_stream(env, "other").key_by(str).sum(0)))
        self.assertEqual(keyed_uid(lambda env: kafka_stream(env).key_by(str).sum(0).uid("totals")), "totals")

    def uids(self, *branches):
        """The uid of the last step with state of each branch."""
        env = StreamExecutionEnvironment.get_execution_environment()
        stream = kafka_stream(env)
        for position, branch in enumerate(branches):
            branch(stream).set_parallelism(position + 2).print()
        with mock.patch("pyflink._job.config.warn_at_exit"):
            operators = self.written(lambda env: None, env)["operators"]
        uids = {step.get("parallelism"): step["uid"] for step in reversed(operators)}
        return [uids[position + 2] for position in range(len(branches))]

    def test_branches_keep_their_uids_when_they_change_places(self):
        def by(selector, function):
            return lambda stream: stream.key_by(selector).process(function)

        def after(condition):
            return lambda stream: stream.filter(condition).key_by(str).process(Count())

        def reducing(function):
            return lambda stream: stream.key_by(str).reduce(function)

        def summing(first):
            return lambda stream: first(stream).key_by(str).sum(0)

        def reading(path):
            return lambda stream: stream.get_execution_environment().read_text_file(path)

        pairs = {
            "classes": (by(str, Count()), by(str, Total())),
            "keys": (by(lambda row: row[0], Count()), by(lambda row: row[1], Count())),
            "arguments": (by(str, Count(5)), by(str, Count(10))),
            "opaque arguments": (by(str, Count(range(5))), by(str, Count(range(10)))),
            "filters": (after(lambda number: number > 5), after(lambda number: number < 5)),
            "lambdas": (reducing(lambda a, b: a + b), reducing(lambda a, b: a - b)),
            "paths": (reading("a"), reading("b")),
            "later steps": (summing(by(len, Count())), summing(by(str, Count()))),
        }
        for difference, (first, second) in pairs.items():
            with self.subTest(difference):
                self.assertEqual(self.uids(first, second), self.uids(second, first)[::-1])

    def test_an_edited_body_and_a_new_branch_keep_the_uid(self):
        edited = type("Count", (KeyedProcessFunction,), {"process_element": lambda self, value, context: None})

        def both(function):
            return [lambda stream, key=key: stream.key_by(key).process(function) for key in (len, str)]

        self.assertEqual(self.uids(*both(Count(5))), self.uids(*both(edited())))
        self.assertEqual(self.uids(both(Count())[0]), self.uids(both(Total())[0], both(Count())[0])[1:])

    def test_a_renamed_function_and_those_after_it_keep_their_state_by_its_old_uid(self):
        def keyed_uids(build):
            job = self.written(lambda env: build(kafka_stream(env).key_by(str)).key_by(str).sum(0))
            return [operator["uid"] for operator in job["operators"] if "key" in operator]

        old = keyed_uids(lambda keyed: keyed.process(Count()))
        self.assertNotEqual(keyed_uids(lambda keyed: keyed.process(Total()))[0], old[0])
        self.assertEqual(keyed_uids(lambda keyed: keyed.process(Total()).uid(old[0])), old)

    def test_configuration_has_the_names_of_weir_and_lacks_the_keys_of_the_jvm(self):
        given = {"restart-strategy": "fixed-delay", "execution.checkpointing.interval": "500", "rest.port": "1"}
        env = StreamExecutionEnvironment.get_execution_environment(Configuration.from_dict(given))
        with contextlib.redirect_stderr(io.StringIO()) as warnings:
            config = self.written(lambda env: kafka_stream(env).print(), env)["config"]
        expected = {"restart-strategy.type": "fixed-delay", "execution.checkpointing.interval": "500 ms"}
        budget = {"share": "0%", "min-bad-records": "1", "then": "fail"}
        self.assertEqual(config, expected | {f"dead-letters.budget.{key}": value for key, value in budget.items()})
        self.assertIn("rest.port has no effect", warnings.getvalue())

    def test_a_password_is_carried_for_the_cluster_to_seal(self):
        def login(password):
            jaas = {"sasl.jaas.config": f'x.PlainLoginModule required username="me" password="{password}";'}
            return self.written(lambda env: kafka_stream(env, **jaas).print())["operators"][0]["properties"]

        self.assertEqual(login("${env:KEY}"), {"sasl.username": "me", "sasl.password": "$${env:KEY}"})
        self.assertEqual(login("ab")["sasl.password"], "$${env:WEIR_WRITTEN_6162}")

    def test_a_plan_has_no_password_and_no_pickle(self):
        env = StreamExecutionEnvironment.get_execution_environment()
        kafka_stream(env, **{"sasl.password": "ab"}).map(len)
        source, _, stage, _ = json.loads(env.get_execution_plan())["operators"]
        self.assertEqual((source["properties"], stage["function"]["payload"]), ({"sasl.password": "******"}, ""))

    def test_a_changed_or_missing_pickle_is_not_loaded(self):
        pickled = bytes(100_000)
        payload = base64.b64decode(payloads.Payloads(self.directory / "pickles", {}).add(pickled, "map"))
        self.assertEqual(payloads.unpacked(payload), pickled)
        (path,) = (self.directory / "pickles").iterdir()
        path.write_bytes(b"other")
        self.assertRaisesRegex(OSError, "have changed", payloads.unpacked, payload)
        path.unlink()
        self.assertRaisesRegex(OSError, "python.pickle-directory", payloads.unpacked, payload)

    def test_jobs_side_by_side_become_one_and_a_later_one_is_refused(self):
        env = StreamExecutionEnvironment.get_execution_environment()
        kafka_stream(env, "a").print()
        env.execute_async("a")
        kafka_stream(env, "b").print()
        env.execute("b")
        operators = json.loads(self.path.read_text())["operators"]
        self.assertEqual([operator["topic"] for operator in operators if "topic" in operator], [["a"], ["b"]])
        self.assertEqual(len({operator["uid"] for operator in operators}), len(operators))
        kafka_stream(env, "c").print()
        with self.assertRaisesRegex(running.JobError, "after another has ended"):
            env.execute("c")
        self.assertFalse(self.path.exists())


class UnbuiltTest(unittest.TestCase):
    def test_names_import_from_the_modules_that_only_use_them(self):
        for module, name in [("datastream.functions", "ValueState"), ("common.watermark_strategy", "Duration")]:
            self.assertEqual(getattr(importlib.import_module(f"pyflink.{module}"), name).__name__, name)
        self.assertFalse(hasattr(kafka, "NoSuchClass"))

    def test_importing_all_names_leaves_those_of_the_program(self):
        names = {"datetime": "mine", "config": "mine"}
        exec("from pyflink.datastream.connectors.kafka import *", names)  # noqa: S102
        exec("from pyflink.datastream.connectors.file_system import *", names)  # noqa: S102
        self.assertEqual([names["datetime"], names["config"], names["KafkaSink"]], ["mine", "mine", kafka.KafkaSink])

    def test_settings_without_effect_can_be_read_again(self):
        env = StreamExecutionEnvironment.get_execution_environment()
        self.assertFalse(env.get_config().is_object_reuse_enabled())
        env.get_config().enable_object_reuse().set_latency_tracking_interval(interval=5)
        self.assertTrue(env.get_config().is_object_reuse_enabled())
        self.assertEqual(env.get_config().get_latency_tracking_interval(), 5)
        checkpoints = env.get_checkpoint_config().set_alignment_timeout(Duration.of_seconds(2))
        self.assertEqual(checkpoints.get_alignment_timeout(), Duration.of_seconds(2))

    def test_names_import_and_fail_at_their_use(self):
        for module, (way, names) in _missing.MODULES.items():
            for name in names.split():
                unbuilt = getattr(importlib.import_module(f"pyflink.{module}"), name)
                with self.assertRaises(NotImplementedError) as raised:
                    unbuilt.builder()
                self.assertIn(way, str(raised.exception))

    def test_a_method_names_the_nearest_way(self):
        stream = StreamExecutionEnvironment.get_execution_environment().from_collection([1], Types.INT())
        with self.assertRaisesRegex(NotImplementedError, "DataStream.partition_custom. Use `key_by`"):
            stream.partition_custom(None, None)


class ProgramTest(WithDirectory):
    def start(self, source):
        path = self.directory / "job.py"
        path.write_text(PRELUDE + textwrap.dedent(source))
        process = subprocess.Popen(
            [sys.executable, path],
            cwd=self.directory,
            env={**os.environ, "PYTHONPATH": os.pathsep.join([str(PACKAGES), str(PACKAGES.parent)])},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
        )
        self.addCleanup(process.kill)
        return process

    def output_of(self, source):
        process = self.start(source)
        output, errors = process.communicate(timeout=120)
        self.assertEqual(process.returncode, 0, errors)
        return output.splitlines()

    def test_files_and_print_keep_the_users_text(self):
        (self.directory / "${in}.txt").write_text("a\nb\na\n")
        (self.directory / "words.py").write_text("def pair(word):\n    return word, 1\n")
        printed = self.output_of("""
            import words
            env.set_runtime_mode(RuntimeExecutionMode.BATCH)
            pairs = env.read_text_file("${in}.txt").map(words.pair, Types.TUPLE([Types.STRING(), Types.INT()]))
            counts = pairs.key_by(lambda pair: pair[0]).sum(1)
            counts.print("${x}\\U0001F68C")
            rows = counts.map(lambda pair: Row(*pair), Types.ROW([Types.STRING(), Types.INT()]))
            rows.sink_to(FileSink.for_row_format("out.txt", Encoder.simple_string_encoder()).build())
            env.execute()
        """)
        self.assertEqual(sorted(printed), ["${x}\U0001f68c> (a,2)", "${x}\U0001f68c> (b,1)"])
        written = "".join(part.read_text() for part in (self.directory / "out.txt").glob("part-*"))
        self.assertEqual(sorted(written.splitlines()), ["+I[a, 2]", "+I[b, 1]"])

    def test_collecting_runs_unread_functions_and_cancels_at_its_limit(self):
        printed = self.output_of("""
            from pyflink.datastream.connectors.number_seq import NumberSequenceSource
            env.from_collection(["unread"]).map(print)
            print(list(env.from_collection([{"a": 1}, None]).execute_and_collect()))
            endless = env.from_source(NumberSequenceSource(5, 2**60), WatermarkStrategy.no_watermarks(), "numbers")
            print(endless.filter(lambda number: number < 9).execute_and_collect(limit=2))
        """)
        self.assertEqual(printed, ["unread", "[{'a': 1}, None]", "[5, 6]"])

    def test_annotations_may_name_what_only_type_checkers_import(self):
        annotation = "Unimported" if sys.version_info >= (3, 14) else "'Unimported'"
        printed = self.output_of(f"""
            def doubled(number: {annotation}):
                return 2 * number

            class Increment(MapFunction):
                def map(self, number: {annotation}):
                    return number + 1

            env.from_collection([20]).map(Increment()).map(doubled).print()
            env.execute()
        """)
        self.assertEqual(printed, ["42"])

    def test_files_of_the_command_line_can_be_imported_and_travel(self):
        (self.directory / "library").mkdir()
        (self.directory / "library" / "limits.py").write_text("def is_high(amount):\n    return amount > 100\n")
        source = "env.from_collection([1]).filter(limits.is_high)\nenv.execute()\n"
        (self.directory / "job.py").write_text(f"import limits{PRELUDE}{source}")
        launcher = (PACKAGES.parent.parent / "crates/cli/src/job_file/launch.py").read_text()
        variables = {"WEIR_PYFLINK_JOB_FILE": "job.json", "WEIR_PYFLINK_FILES": "library/limits.py"}
        command = [sys.executable, "-c", launcher, "job.py", ""]
        subprocess.run(command, cwd=self.directory, env=os.environ | variables, check=True)
        stage = json.loads((self.directory / "job.json").read_text())["operators"][-2]
        self.assertEqual(stage["function"]["files"], [str(self.directory.resolve() / "library" / "limits.py")])

    def test_a_directory_without_init_travels_with_a_submitted_job(self):
        (self.directory / "parts").mkdir()
        (self.directory / "parts" / "words.py").write_text("def shout(word):\n    return word.upper()\n")
        self.output_of("""
            import os
            from parts.words import shout
            os.environ["WEIR_PYFLINK_JOB_FILE"] = "job.json"
            env.from_collection(["a"]).map(shout)
            env.execute()
        """)
        stage = json.loads((self.directory / "job.json").read_text())["operators"][-2]
        self.assertIn(b"upper", payloads.unpacked(base64.b64decode(stage["function"]["payload"])))

    def test_the_advice_of_refusals_leads_to_right_rows(self):
        printed = self.output_of((Path(__file__).parent / "advice.py").read_text())
        expected = {
            "yield the records in `flat_map`": ["0", "1", "2"],
            "write the records in `map`": ["['a', 'b']"],
            "Make the call in `map`": ["a 1", "bb 2"],
            "Use `key_by`": ["1 subtask for a", "1 subtask for b"],
            "a sink for each topic": ["even ['2']", "odd ['1', '3']"],
            "Give it a MapStateDescriptor": ["rule r in 0", "rule r in 1"],
            "Return the present time": ["True"],
            "read those in the next job": ["x", "y"],
            "in the `open` method": ["locked 1"],
            "Load large values from a file in `open`": ["5242880 bytes"],
        }
        found = [line.split("> ", 1) for line in printed]
        self.assertEqual({way: sorted(row for of, row in found if of == way) for way, _ in found}, expected)

    def test_decimals_and_keys_are_those_of_flink(self):
        programs = Path(__file__).parent / "programs"
        printed = self.output_of((programs / "decimals_and_keys.py").read_text())
        self.assertEqual(sorted(printed), (programs / "decimals_and_keys.out").read_text().splitlines())

    def test_types_that_job_files_lack_pass_from_stage_to_stage(self):
        printed = self.output_of("""
            import datetime
            row = Row(datetime.time(1, 2, 3, 4), [Instant(10, 5000)], {1: {"a": 2}})
            numbers = Types.MAP(Types.INT(), Types.MAP(Types.STRING(), Types.INT()))
            rows = env.from_collection([row], Types.ROW([Types.SQL_TIME(), Types.LIST(Types.INSTANT()), numbers]))
            (passed,) = rows.key_by(len).reduce(max).execute_and_collect()
            print(list(passed) == list(row))
        """)
        self.assertEqual(printed, ["True"])

    def test_text_that_is_not_utf8_gets_replacement_characters(self):
        (self.directory / "cities").write_bytes(b"K\xf6ln\nBonn\n")
        printed = self.output_of("""
            env.read_text_file("cities").print("default")
            cities = env.read_text_file("cities", "ISO-8859-1")
            cities.print("named")
            cities.sink_to(FileSink.for_row_format("out", Encoder.simple_string_encoder("ISO-8859-1")).build())
            env.execute()
        """)
        self.assertEqual(b"".join(part.read_bytes() for part in self.directory.glob("out/part-*")), b"K\xf6ln\nBonn\n")
        self.assertEqual(sorted(printed), ["default> Bonn", "default> K\ufffdln", "named> Bonn", "named> K\u00f6ln"])

    def test_big_numbers_keep_their_digits_in_csv(self):
        lines = ["a,12.50", "b,123456789012345678901234.5", "c,0.00012345678901234567", "d,"]
        (self.directory / "in.csv").write_text("\n".join(lines))
        self.output_of("""
            from pyflink.datastream.formats.csv import CsvBulkWriters, CsvReaderFormat, CsvSchema
            schema = CsvSchema.builder().add_string_column("id").add_number_column("amount", "DECIMAL").build()
            source = FileSource.for_record_stream_format(CsvReaderFormat.for_schema(schema), "in.csv").build()
            rows = env.from_source(source, WatermarkStrategy.no_watermarks(), "in")
            rows.sink_to(FileSink.for_bulk_format("out", CsvBulkWriters.for_schema(schema)).build())
            env.execute()
        """)
        self.assertEqual("".join(part.read_text() for part in self.directory.glob("out/part-*")).split(), lines)

    def test_json_with_big_numbers_differs_from_that_of_a_sink_only_in_bytes(self):
        printed = self.output_of("""
            import datetime
            from pyflink._job import graph, running
            from pyflink.datastream.formats import _big_numbers
            fields = [
                (Types.STRING(), 'a "b"\\n\\u00f6'),
                (Types.BOOLEAN(), True),
                (Types.FLOAT(), 0.1),
                (Types.DOUBLE(), float("nan")),
                (Types.PRIMITIVE_ARRAY(Types.BYTE()), b"\\xff\\x00"),
                (Types.SQL_DATE(), datetime.date(2025, 1, 2)),
                (Types.SQL_TIMESTAMP(), datetime.datetime(2025, 1, 2, 3, 4, 0, 120000)),
                (Types.INSTANT(), Instant(10, 0)),
                (Types.MAP(Types.STRING(), Types.LIST(Types.BIG_INT())), {"a": [10**30, None]}),
            ]
            row_type = Types.ROW([field_type for field_type, _ in fields])
            rows = env.from_collection([Row(*(value for _, value in fields))], row_type)._stream
            by_python = DataStream(env, _big_numbers.with_json(rows, row_type))
            print(by_python.execute_and_collect(limit=1)[0][-1])
            by_sink = graph.values_only(graph.for_engine(rows))
            print(*running.collect(env._graph, "sink", by_sink, None, {"format": "json"})[1])
        """)
        self.assertEqual(printed[0], printed[1].replace('"ff00"', '"/wA="'))

    def test_a_failure_raises_with_the_users_traceback(self):
        printed = self.output_of("""
            def invert(number):
                return 1 / number
            env.from_collection([0]).map(invert).print()
            try:
                env.execute()
            except Exception as error:
                print(error)
        """)
        self.assertRegex("\n".join(printed), r'(?s)job\.py", line \d+, in invert.*ZeroDivisionError')

    def test_an_interrupt_ends_the_job(self):
        (self.directory / "in").mkdir()
        (self.directory / "in" / "a.txt").write_text("running\n")
        process = self.start("""
            import signal
            signal.signal(signal.SIGINT, signal.default_int_handler)
            files = FileSource.for_record_stream_format(StreamFormat.text_line_format(), "in")
            source = files.monitor_continuously(Duration.of_seconds(1)).build()
            env.from_source(source, WatermarkStrategy.no_watermarks(), "files").print()
            env.execute()
        """)
        self.assertEqual(process.stdout.readline(), "running\n")
        process.send_signal(signal.SIGINT)
        # The child has the same standard output, so that ends only when both have.
        errors = process.communicate(timeout=120)[1]
        self.assertIn("CANCELED", errors)
        self.assertIn("KeyboardInterrupt", errors)


if __name__ == "__main__":
    unittest.main()
