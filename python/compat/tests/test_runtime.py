"""Drives stages as the engine does, without the engine."""

import contextlib
import datetime
import decimal
import fractions
import io
import os
import pickle
import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import pyarrow as pa
from weir import _columns, _sql_types
from weir._stage import StageContext, Step

from pyflink._runtime import batches, keys, program, stage
from pyflink._runtime.host import Cursor
from pyflink.common.time import Instant, Time
from pyflink.common.typeinfo import Types
from pyflink.common.types import Row, RowKind
from pyflink.datastream import StreamExecutionEnvironment, functions, state, window
from pyflink.datastream.output_tag import OutputTag

MIN = -(2**63)
END = 2**63 - 1
ANY = Types.PICKLED_BYTE_ARRAY()


def schema(type_info, **reserved):
    columns = _sql_types.parse(f"ROW<{', '.join(program.columns(type_info, **reserved))}>")
    return pa.schema(list(_columns.arrow_type(columns)))


class Engine:
    """Keeps the state between steps. Its records are pickled, and their key is their first field."""

    def __init__(self, *steps, output_type=None, side_outputs=(), has_change=False, parallelism=1):
        self.output_type = output_type
        self.payload = program.payload(
            steps, input_type=None, output_type=output_type, side_outputs=side_outputs, job_parameters={"limit": "5"}
        )
        schemas = [schema(output_type, has_time=True, has_change=has_change)]
        schemas += [schema(tag.type_info) for _, tag in side_outputs]
        self.context = StageContext("u", parallelism - 1, parallelism, schemas)
        self.stage = stage.create(self.payload, self.context)
        self.states = {}
        self.logs = {}
        # The bytes of state that have gone to the stage and back.
        self.moved = 0
        self.shared = None
        self.now = 0

    def apply(self, result):
        self.result = result
        self.states = {key: value for key, value in (self.states | result.changed).items() if value is not None}
        for key, number, is_appended, data in result.log_changes:
            log = self.logs.pop((key, number), b"")
            if data:
                self.logs[key, number] = log + data if is_appended else data
            self.moved += len(data)
        self.moved += sum(len(value[0]) for value in result.changed.values() if value)
        main = result.outputs[0]
        self.times = [] if main is None else batches.read_times(main, program.TIME)
        return [] if main is None else list(batches.read_values(self.output_type, main))

    def step(self, wanted, watermark=MIN):
        shared, self.shared = self.shared, None
        states = {key: self.states[key][0] for key in wanted if key in self.states}
        self.moved += sum(map(len, states.values()))
        return Step(watermark, self.now, states, shared, self.read_log)

    def read_log(self, key, number):
        self.moved += len(self.logs[key, number])
        return self.logs[key, number]

    def restart(self):
        self.stage = stage.create(self.payload, self.context)

    def send(self, *values, time=0, is_keyed=True, side=0, input_index=0, watermark=MIN):
        columns = {
            "value": [pickle.dumps(value) for value in values],
            "_time": pa.array([time * 1000] * len(values), pa.timestamp("us", "UTC")),
            "_input": [side] * len(values),
        }
        if is_keyed:
            columns["_key"] = [keys.encode(value[0]) for value in values]
        step = self.step(columns.get("_key", ()), watermark)
        results = self.apply(self.stage.process(input_index, pa.record_batch(columns), step))
        if self.result.rows_left:
            results += self.send(*values[-self.result.rows_left :], time=time, side=side, watermark=watermark)
        return results

    def due_keys(self, is_event_time, until):
        dues = {key: value[1 if is_event_time else 2] for key, value in self.states.items()}
        return [key for key, time in dues.items() if time is not None and time <= until]

    def fire(self, is_event_time, until):
        step = self.step(self.due_keys(is_event_time, until), until if is_event_time else MIN)
        return self.apply(self.stage.fire(is_event_time, until, step))

    def fire_all(self, is_event_time, until):
        results = []
        while self.due_keys(is_event_time, until):
            results += self.fire(is_event_time, until)
        return results


class TurnTest(unittest.TestCase):
    def test_turns_go_on_from_batch_to_batch(self):
        output = batches.Output(None, schema(None, has_turn=True), Cursor(), "the stream")
        for turns in ([0, 1], [2, 3]):
            output.emit("a")
            output.emit("b")
            self.assertEqual(output.take().column(program.TURN).to_pylist(), turns)


class Scripted(functions.KeyedProcessFunction):
    """Calls the method of its state that a record `(key, method, *arguments)` names, and yields what that returns."""

    def __init__(self, descriptor):
        self.descriptor = descriptor

    def open(self, runtime_context):
        self.state = runtime_context.get_state(self.descriptor)

    def process_element(self, value, ctx):
        result = getattr(self.state, value[1])(*value[2:])
        if value[1] in ("value", "get", "items"):
            yield result


def scripted(descriptor, ttl=None):
    if ttl is not None:
        descriptor.enable_time_to_live(ttl.build())
    return Engine(program.process_step(Scripted(descriptor)))


def renewing(goes_on):
    """Has a timer at 0, and each timer sets the next while `goes_on` says so."""

    class Renewing(functions.KeyedProcessFunction):
        def process_element(self, value, ctx):
            ctx.timer_service().register_event_time_timer(0)

        def on_timer(self, timestamp, ctx):
            if goes_on(timestamp, ctx.timer_service()):
                ctx.timer_service().register_event_time_timer(timestamp + 1)
            yield timestamp

    engine = Engine(program.process_step(Renewing()), output_type=Types.LONG())
    engine.send(("a",))
    return engine


def ttl():
    return state.StateTtlConfig.new_builder(Time.seconds(10))


class Undecodable:
    def __reduce__(self):
        return int, ("not a number",)


class UndecodableOnceCopied:
    def __reduce__(self):
        return Undecodable, ()


class KeysTest(unittest.TestCase):
    def test_keys_come_back_and_differ(self):
        samples = ["", "1", "é", 1, -(2**70), 1.5, True, None, b"1", (), ("a", ("b", 1)), ("a", "b", 1), [1], Row(1)]
        samples += [Row(a=1), {"a": 1}, frozenset({1, "a"}), decimal.Decimal("0.1"), Instant(1, 2), RowKind.DELETE]
        samples += [datetime.datetime(2020, 1, 2, 3), datetime.date(2020, 1, 2), datetime.time(3)]
        encoded = [keys.encode(key) for key in samples]
        self.assertEqual(list(map(keys.decode, encoded)), samples)
        self.assertEqual(len(set(encoded)), len(samples))

    def test_numbers_keep_their_type_and_their_digits(self):
        for key in (2, 2.0, (1.0, "a"), decimal.Decimal("10.00"), decimal.Decimal("0.50"), fractions.Fraction(1, 3)):
            self.assertEqual(repr(keys.decode(keys.encode(key))), repr(key))

    def test_equal_keys_have_the_bytes_that_state_was_stored_under(self):
        shared = "ab"
        for key in ((shared, shared, 1), (shared, "".join("ab"), 1)):
            self.assertEqual(keys.encode(key), b"t\0\0\0\3sab\0\0\0\3sab\0\0\0\2i1")
        self.assertEqual(keys.encode({"a": 1, "b": 2}), keys.encode({"b": 2, "a": 1}))
        with self.assertRaisesRegex(TypeError, "cannot be a key"):
            keys.encode(object())


class StepsTest(unittest.TestCase):
    def test_fused_steps_with_a_side_output_and_new_times(self):
        small = OutputTag("small", Types.INT())

        class Split(functions.ProcessFunction):
            def open(self, runtime_context):
                self.limit = int(runtime_context.get_job_parameter("limit", "0"))

            def process_element(self, value, ctx):
                yield (small, value) if value < self.limit else (value, ctx.timestamp())
                yield OutputTag("unread"), value

        engine = Engine(
            program.flat_map_step(str.split),
            program.map_step(int),
            program.filter_step(lambda value: value != 7),
            program.process_step(Split()),
            program.timestamp_step(lambda value, previous: value[0] + previous),
            side_outputs=[(3, small)],
        )
        self.assertEqual(engine.send("1 6 7 8", "2", time=100, is_keyed=False), [(6, 100), (8, 100)])
        self.assertEqual(engine.times, [106, 108])
        self.assertEqual(engine.result.outputs[1].to_pydict(), {"value": [1, 2]})

    def test_a_stage_keeps_what_it_has_set_on_a_class_when_another_is_opened(self):
        class Model:
            name = None

        class Naming(functions.MapFunction):
            def open(self, runtime_context):
                Model.name = "loaded"

            def map(self, value):
                return Model.name

        first = Engine(program.map_step(Naming()))
        Engine(program.map_step(lambda value: Model.name))
        self.assertEqual(first.send(1, is_keyed=False), ["loaded"])
        self.assertIsNone(Model.name)

    def test_a_type_between_fused_functions_only_names_the_fields_of_rows(self):
        engine = Engine(program.cast_step(Types.STRING()), program.cast_step(Types.ROW_NAMED(["a"], [Types.FLOAT()])))
        self.assertEqual(engine.send({"a": 1}, Row(0.1), is_keyed=False), [{"a": 1}, Row(a=0.1)])

    def test_declared_values_come_back_from_their_columns(self):
        fields = {
            "tuple": (Types.TUPLE([Types.INT(), Types.ROW_NAMED(["x"], [ANY])]), (1, Row(x={2}))),
            "map": (Types.MAP(Types.LONG(), Types.LIST(Types.STRING())), {1: ["a", None]}),
            "bytes": (Types.PRIMITIVE_ARRAY(Types.BYTE()), b"\xff"),
            "decimal": (Types.BIG_DEC(), decimal.Decimal(100)),
            "instant": (Types.INSTANT(), Instant(-1, 5000)),
            "time": (Types.SQL_TIMESTAMP(), datetime.datetime(2020, 1, 2, 3)),
            "none": (Types.DOUBLE(), None),
        }
        row = Row.of_kind(RowKind.DELETE, **{name: value for name, (_, value) in reversed(fields.items())})
        declared = Types.ROW_NAMED(list(fields), [of for of, _ in fields.values()])
        self.assertEqual(Engine(output_type=declared, has_change=True).send(row, is_keyed=False), [row])

    def test_a_value_that_does_not_fit_is_named(self):
        pair = Types.ROW_NAMED(["a", "b"], [Types.STRING(), Types.INT()])
        for declared, value, message in [
            (Types.STRING(), {"a": 1}, "The dict {'a': 1} does not fit String"),
            (pair, Row("x", 2**31), "2147483648 does not fit Integer, the declared type of the field 'b'"),
            (pair, Row("x"), "expected 2 fields, but there are 1"),
            (pair, Row(b=1, typo="x"), "has no field 'a'"),
            (pair, None, "only its fields can be None"),
        ]:
            with self.subTest(value), self.assertRaisesRegex(TypeError, message):
                Engine(output_type=declared).send(value, is_keyed=False)

    def test_print_formats(self):
        numbers = Types.TUPLE([Types.DOUBLE(), Types.DOUBLE(), Types.FLOAT(), Types.BOOLEAN(), Types.STRING()])
        for declared, value, line in [
            (None, ("a", True), "('a', True)"),
            (Types.ROW([Types.STRING(), Types.BOOLEAN()]), Row(None, True), "+I[None,True]"),
            (numbers, (1, 12345678.0, 0.1, True, None), "(1.0,1.2345678E7,0.1,true,null)"),
            (Types.LIST(Types.ROW([Types.INT(), Types.DOUBLE()])), [Row(1, 1e-4)], "[+I[1, 1.0E-4]]"),
            (Types.MAP(Types.STRING(), Types.INT()), {"b": 2, "a": 1}, "{a=1, b=2}"),
            (Types.INSTANT(), Instant.of_epoch_milli(1500), "1970-01-01T00:00:01.500Z"),
        ]:
            self.assertEqual(Engine(program.format_step(declared)).send(value, is_keyed=False), [line])
        engine = Engine(program.format_step(None, "alerts"), parallelism=2)
        self.assertEqual(engine.send(1, is_keyed=False), ["alerts:2> 1"])

    def test_aggregates_emit_each_result_although_it_changes_in_place(self):
        rows = [["a", 2, "first"], ["b", 9, "other"], ["a", 1, "second"]]
        for operation, last in [("sum", ["a", 3, "first"]), ("min", ["a", 1, "first"]), ("min_by", rows[2])]:
            self.assertEqual(Engine(program.aggregate_step(operation, 1)).send(*rows), [*rows[:2], last])

    def test_a_later_step_cannot_change_what_was_reduced(self):
        def scale(value):
            value[1] *= 100
            return value[1]

        for step in (program.reduce_step(lambda a, b: [a[0], a[1] + b[1]]), program.aggregate_step("sum", 1)):
            self.assertEqual(Engine(step, program.map_step(scale)).send(*[["a", 1]] * 3), [100, 200, 300])

    def test_a_later_step_cannot_change_the_state_that_was_emitted(self):
        def spoil(value):
            value[0].append("spoiled")
            return len(value[0])

        for descriptor, write, read in [
            (state.ValueStateDescriptor("s", ANY), ("update", [[]]), ("value",)),
            (state.ListStateDescriptor("s", ANY), ("add", []), ("get",)),
            (state.MapStateDescriptor("s", ANY, ANY), ("put", 1, [[]]), ("get", 1)),
        ]:
            engine = Engine(program.process_step(Scripted(descriptor)), program.map_step(spoil))
            self.assertEqual(engine.send(("a", *write), ("a", *read), ("a", *read)), [1, 1])

    def test_a_value_between_fused_steps_need_not_be_picklable(self):
        class Lazy(Scripted):
            def process_element(self, value, ctx):
                self.state.update(1)
                yield (item for item in value)

        engine = Engine(program.process_step(Lazy(state.ValueStateDescriptor("s", ANY))), program.map_step(list))
        self.assertEqual(engine.send(("a", 1)), [["a", 1]])

    def test_a_decimal_is_not_changed_in_silence(self):
        third = decimal.Decimal(1) / 3
        for declared, value in [(Types.BIG_DEC(), third), (Types.LIST(Types.BIG_DEC()), [third])]:
            with self.subTest(value), self.assertRaisesRegex(TypeError, r"18 places.*round\(value, 18\)"):
                Engine(output_type=declared).send(value, is_keyed=False)
        engine = Engine(output_type=Types.BIG_DEC())
        self.assertEqual(engine.send(round(third, 18), is_keyed=False), [round(third, 18)])

    def test_a_window_warns_once_of_the_late_rows_that_it_drops(self):
        stream = StreamExecutionEnvironment.get_execution_environment().from_collection([0]).key_by(str)
        reduced = stream.window(window.TumblingEventTimeWindows.of(Time.seconds(1))).reduce(max)
        engine = Engine(reduced._stream.node.step)
        with contextlib.redirect_stderr(io.StringIO()) as errors:
            engine.send(("a",), time=5000, watermark=2000)
            self.assertEqual(errors.getvalue(), "")
            engine.send(("a",), ("b",), watermark=2000)
            self.assertEqual(engine.result.late_rows, [0, 1])
            engine.send(("a",), watermark=2000)
            self.assertEqual(engine.result.late_rows, [0])
        self.assertEqual(errors.getvalue().count("side_output_late_data"), 1)

    def test_two_inputs_share_state(self):
        class Join(functions.KeyedCoProcessFunction):
            def open(self, runtime_context):
                self.name = runtime_context.get_state(state.ValueStateDescriptor("name", ANY))

            def process_element1(self, value, ctx):
                yield ctx.get_current_key(), self.name.value()

            def process_element2(self, value, ctx):
                self.name.update(value[1])

        engine = Engine(program.co_process_step(Join()))
        self.assertEqual(engine.send((1, "Ada"), side=1), [])
        self.assertEqual(engine.send((1,), (2,)), [(1, "Ada"), (2, None)])
        self.assertEqual(engine.result.changed, {})

    def test_broadcast_state_is_restored(self):
        rules = state.MapStateDescriptor("rules", ANY, ANY)

        class Lookup(functions.BroadcastProcessFunction):
            def process_element(self, value, ctx):
                yield ctx.get_broadcast_state(rules).get(value)

            def process_broadcast_element(self, value, ctx):
                ctx.get_broadcast_state(rules).put(*value)

        first = Engine(program.broadcast_step(Lookup(), [rules]))
        first.send(("a", 1), is_keyed=False, input_index=1)
        second = Engine(program.broadcast_step(Lookup(), [rules]))
        second.shared = first.result.shared
        self.assertEqual(second.send("a", "b", is_keyed=False), [1, None])


class StateTest(unittest.TestCase):
    def test_a_key_without_state_is_removed(self):
        engine = scripted(state.MapStateDescriptor("s", ANY, ANY))
        engine.send(("a", "put", 1, 2), ("b", "put", 3, 4))
        self.assertEqual(engine.send(("a", "items"), ("a", "remove", 1)), [[(1, 2)]])
        self.assertEqual(list(engine.states), [keys.encode("b")])

    def test_state_does_not_keep_the_object_of_its_caller(self):
        class Reusing(Scripted):
            def process_element(self, value, ctx):
                self.reused = getattr(self, "reused", [0])
                self.reused[0] += 1
                if value[1] in ("update", "add", "put"):
                    value = (*value, self.reused)
                return super().process_element(value, ctx)

        for descriptor, write, read, expected in [
            (state.ValueStateDescriptor("s", ANY), ("update",), "value", [2]),
            (state.ListStateDescriptor("s", ANY), ("add",), "get", [[1], [2]]),
            (state.MapStateDescriptor("s", ANY, ANY), ("put", "k"), "items", [("k", [2])]),
            (state.ReducingStateDescriptor("s", min, ANY), ("add",), "get", [1]),
        ]:
            rows = [("a", *write), ("a", *write), ("a", read)]
            for cut in ([rows], [[row] for row in rows]):
                with self.subTest(type(descriptor).__name__, batches=len(cut)):
                    engine = Engine(program.process_step(Reusing(descriptor)))
                    self.assertEqual([result for batch in cut for result in engine.send(*batch)], [expected])

    def test_state_of_another_kind_is_refused_until_it_is_renamed(self):
        class Lazy(functions.KeyedProcessFunction):
            def open(self, runtime_context):
                self.context = runtime_context

            def process_element(self, value, ctx):
                ctx.timer_service().register_event_time_timer(1)
                yield self.context.get_state(state.ValueStateDescriptor("s", ANY)).value()

        before = scripted(state.ListStateDescriptor("s", ANY))
        before.send(("a", "add", 1))
        renamed = scripted(state.ValueStateDescriptor("t", ANY))
        renamed.states = before.states
        self.assertEqual(renamed.send(("a", "value"), ("a", "update", 2), ("a", "value")), [None, 2])
        for after in (scripted(state.ValueStateDescriptor("s", ANY)), Engine(program.process_step(Lazy()))):
            after.states = renamed.states
            with self.assertRaisesRegex(ValueError, "'s' was stored as list state.*as value state. Rename"):
                after.send(("a", "value"))

    def test_a_function_that_catches_the_refusal_of_a_kind_leaves_the_state_as_it_is(self):
        class Catching(functions.KeyedProcessFunction):
            def open(self, runtime_context):
                self.context = runtime_context

            def process_element(self, value, ctx):
                with contextlib.suppress(ValueError):
                    ctx.timer_service().delete_event_time_timer(1)
                    self.context.get_state(state.ValueStateDescriptor("s", ANY)).update(0)

        before = scripted(state.ListStateDescriptor("s", ANY))
        before.send(("a", "add", 1), ("b", "add", 2))
        after = Engine(program.process_step(Catching()))
        after.states = before.states
        after.send(("a",), ("a",))
        after.send(("new",), ("b",), ("b",))
        before.states = after.states
        self.assertEqual(before.send(("a", "get"), ("b", "get")), [[1], [2]])

    def test_a_long_chain_of_timers_takes_several_steps(self):
        engine = renewing(lambda timestamp, timers: timestamp < 25_000)
        steps = []
        while engine.states:
            steps.append(engine.fire(True, END))
        self.assertEqual([timestamp for fired in steps for timestamp in fired], list(range(25_001)))
        self.assertLess(max(map(len, steps)), 11_000)

    def test_endless_timers_fail_with_advice_that_ends_them(self):
        # The limit only keeps a failure of this test from hanging.
        engine = renewing(lambda timestamp, timers: timestamp < 200_000)
        with self.assertRaisesRegex(RuntimeError, r"key 'a'.*current_watermark\(\) < 2\*\*63 - 1"):
            while engine.states:
                engine.fire(True, END)
        engine = renewing(lambda timestamp, timers: timers.current_watermark() < 2**63 - 1)
        self.assertEqual((engine.fire(True, 1), engine.fire(True, END), engine.states), ([0, 1], [2], {}))

    def test_state_needs_a_key(self):
        with self.assertRaisesRegex(RuntimeError, "right after key_by"):
            scripted(state.ValueStateDescriptor("s", ANY)).send(("a", "value"), is_keyed=False)

    def test_adding_to_a_list_does_not_decode_it(self):
        class Poisoning(Scripted):
            def process_element(self, value, ctx):
                self.state.add(UndecodableOnceCopied())
                return super().process_element(value, ctx)

        engine = Engine(program.process_step(Poisoning(state.ListStateDescriptor("s", ANY))))
        engine.send(("a", "add", 1))
        engine.send(("a", "add", 2))
        with self.assertRaisesRegex(ValueError, "not a number"):
            engine.send(("a", "get"))

    def test_elements_expire_one_by_one_and_idle_keys_are_removed(self):
        for descriptor, first, second, read, left in [
            (state.ListStateDescriptor("s", ANY), ("add", 1), ("add", 2), "get", [2]),
            (state.MapStateDescriptor("s", ANY, ANY), ("put", 1, 1), ("put", 2, 2), "items", [(2, 2)]),
            (state.ReducingStateDescriptor("s", max, ANY), ("add", 3), ("add", 2), "get", 3),
        ]:
            engine = scripted(descriptor, ttl())
            engine.send(("a", *first))
            engine.now = 5000
            engine.send(("a", *second))
            engine.now = 10_000
            self.assertEqual(engine.send(("a", read)), [left])
            engine.now = 15_000
            engine.fire(False, engine.now)
            self.assertEqual(engine.states, {})

    def test_reads_renew_only_if_asked(self):
        for config, expected in [(ttl(), None), (ttl().update_ttl_on_read_and_write(), 1)]:
            engine = scripted(state.ValueStateDescriptor("s", ANY), config)
            engine.send(("a", "update", 1))
            engine.now = 9999
            self.assertEqual(engine.send(("a", "value")), [1])
            engine.now = 10_000
            self.assertEqual(engine.send(("a", "value")), [expected])

    def test_a_time_to_live_can_be_added_to_stored_state(self):
        before = scripted(state.ListStateDescriptor("s", ANY))
        before.send(("a", "add", 1))
        after = scripted(state.ListStateDescriptor("s", ANY), ttl())
        after.states = before.states
        self.assertEqual(after.send(("a", "add", 2), ("a", "get")), [[1, 2]])
        after.now = 10_000
        self.assertEqual(after.send(("a", "get")), [[1]])

    def test_timers_fire_in_order_with_those_that_they_set_and_delete(self):
        class Timers(functions.KeyedProcessFunction):
            def process_element(self, value, ctx):
                ctx.timer_service().register_event_time_timer(value[1])
                ctx.timer_service().register_processing_time_timer(7)

            def on_timer(self, timestamp, ctx):
                yield ctx.get_current_key(), timestamp, ctx.time_domain().name[0]
                if timestamp == 10:
                    ctx.timer_service().register_event_time_timer(15)
                    ctx.timer_service().delete_event_time_timer(30)

        engine = Engine(program.process_step(Timers()))
        engine.send(("b", 20), ("b", 20), ("a", 30), ("a", 10), ("b", 31))
        self.assertEqual(engine.fire(True, 30), [("a", 10, "E"), ("a", 15, "E"), ("b", 20, "E")])
        self.assertEqual(engine.times, [10, 15, 20])
        self.assertEqual(sorted(engine.fire(False, 7)), [("a", 7, "P"), ("b", 7, "P")])
        self.assertEqual([value[1:] for value in engine.states.values()], [(31, None)])


PROGRAM = """
import pickle, sys
from pyflink._runtime import program
from pyflink.datastream.functions import KeyedProcessFunction
from pyflink.datastream.state import ValueStateDescriptor
class Total:
    def __init__(self): self.count = 0
    def show(self): return f"VERSION {self.count}"
class Count(KeyedProcessFunction):
    def open(self, context): self.state = context.get_state(ValueStateDescriptor("s", None))
    def process_element(self, value, ctx):
        total = self.state.value() or Total()
        total.count += 1
        self.state.update(total)
        yield total
first = program.payload([program.process_step(Count())], input_type=None, output_type=None)
second = program.payload([program.map_step(lambda total: total.show())], input_type=None, output_type=None)
sys.stdout.buffer.write(pickle.dumps((first, second)))
"""
CHILD = """
import pickle, sys
import pyarrow as pa
from pyflink._runtime import stage
from weir._stage import StageContext, Step
payload, value, states = pickle.load(sys.stdin.buffer)
running = stage.create(payload, StageContext("u", 0, 1, [pa.schema([("value", pa.binary())])]))
result = running.process(0, pa.record_batch({"value": [value], "_key": [b"n"]}), Step(0, 0, states, None))
states = {key: changed[0] for key, changed in result.changed.items()}
sys.stdout.buffer.write(pickle.dumps((result.outputs[0][0][0].as_py(), states)))
"""


class EditTest(unittest.TestCase):
    def python(self, source, given=None):
        with tempfile.TemporaryDirectory() as directory:
            script = Path(directory, "job.py")
            script.write_text(source)
            environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
            output = subprocess.check_output([sys.executable, script], input=pickle.dumps(given), env=environment)
        return pickle.loads(output)

    def test_state_and_records_get_the_class_of_the_newest_program(self):
        states = {}
        for version in ("old", "new"):
            first, second = self.python(PROGRAM.replace("VERSION", version))
            total, states = self.python(CHILD, (first, pickle.dumps(None), states))
        shown, _ = self.python(CHILD, (second, total, {}))
        self.assertEqual(pickle.loads(shown), "new 2")


class HangupTest(unittest.TestCase):
    def test_a_child_ends_without_a_word_wherever_the_engine_hangs_up(self):
        source = (
            "import pathlib, sys; from weir import _child; "
            "_child.main(dict(modules={}, files=None, memory_bytes=None, is_local=False), pathlib.Path(sys.argv[1]))"
        )
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
        for is_in_request in (False, True):
            ours, theirs = socket.socketpair()
            with self.subTest(is_in_request), tempfile.TemporaryDirectory() as directory, ours, theirs:
                if is_in_request:
                    ours.sendall((100).to_bytes(8, "little") + b'{"do"')
                ours.shutdown(socket.SHUT_WR if is_in_request else socket.SHUT_RDWR)
                command = [sys.executable, "-c", source, f"{directory}/code"]
                ended = subprocess.run(
                    command, stdin=theirs, stderr=subprocess.PIPE, env=environment, text=True, check=False
                )
                self.assertEqual(ended.stderr, "")


if __name__ == "__main__":
    unittest.main()
