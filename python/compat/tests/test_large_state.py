"""Large lists, maps and sets of timers: a step moves only what it uses of them, and their copies fit in memory."""

import gc
import json
import pickle
import tracemalloc
import unittest
from unittest import mock

from test_runtime import ANY, END, Engine, Scripted, scripted, ttl

from pyflink._runtime import logs, program
from pyflink.common import Row, Time
from pyflink.datastream import StreamExecutionEnvironment, functions, state, window


class Buffer(functions.KeyedProcessFunction):
    """Keeps each record until its time has come."""

    def open(self, runtime_context):
        self.waiting = runtime_context.get_map_state(state.MapStateDescriptor("waiting", ANY, ANY))

    def process_element(self, value, ctx):
        self.waiting.put(value[1], {"record": value})
        ctx.timer_service().register_event_time_timer(value[1])

    def on_timer(self, timestamp, ctx):
        yield self.waiting.get(timestamp)["record"][1]
        self.waiting.remove(timestamp)


class Unequal:
    pass


class LargeStateTest(unittest.TestCase):
    def assert_linear(self, engine, give):
        """Gives 24,000 numbers in 240 steps. State that travelled whole would move over 1,000 bytes for each."""
        for first in range(0, 24_000, 100):
            give(range(first, first + 100))
        self.assertLess(engine.moved / 24_000, 300)

    def test_a_growing_list_or_map_moves_only_its_changes(self):
        for descriptor, write in [
            (state.ListStateDescriptor("s", ANY), lambda number: ("a", "add", f"element {number}")),
            (state.MapStateDescriptor("s", ANY, ANY), lambda number: ("a", "put", number, f"entry {number}")),
        ]:
            for config in (None, ttl()):
                engine = scripted(descriptor, config)

                def give(numbers, engine=engine, write=write):
                    engine.now = numbers[0]
                    engine.send(*map(write, numbers))

                with self.subTest(type(descriptor).__name__, has_ttl=bool(config)):
                    self.assert_linear(engine, give)

    def test_many_timers_of_a_key_move_only_their_changes(self):
        engine = Engine(program.process_step(Buffer()))
        fired = []

        def give(numbers):
            engine.send(*[("a", number) for number in reversed(numbers)])
            fired.extend(engine.fire(True, numbers[0] // 2))

        self.assert_linear(engine, give)
        engine.restart()
        self.assertEqual(fired + engine.fire(True, END), list(range(24_000)))
        self.assertEqual((engine.states, engine.logs), ({}, {}))

    def test_a_large_window_is_read_only_when_it_fires(self):
        class Total(functions.ProcessWindowFunction):
            def process(self, key, context, elements):
                yield [number for _, number in elements]

        keyed = StreamExecutionEnvironment.get_execution_environment().from_collection([0]).key_by(str)
        totals = keyed.window(window.TumblingEventTimeWindows.of(Time.seconds(1))).process(Total())
        engine = Engine(totals._stream.node.step)
        self.assert_linear(engine, lambda numbers: engine.send(*[("a", number) for number in numbers]))
        self.assertEqual(engine.fire(True, 999), [list(range(24_000))])
        self.assertEqual((engine.states, engine.logs), ({}, {}))

    def test_the_log_of_a_map_stays_in_proportion_to_it(self):
        engine = scripted(state.MapStateDescriptor("s", ANY, ANY))
        entries = {number: f"{number:100}" for number in range(300)}
        for _ in range(30):
            engine.send(("a", "put_all", entries))
        self.assertLess(sum(map(len, engine.logs.values())), 6 * len(pickle.dumps(entries)))
        engine.send(*[("a", "remove", number) for number in range(1, 300)])
        self.assertEqual((engine.send(("a", "items")), engine.logs), ([[(0, entries[0])]], {}))

    def test_a_step_that_has_read_much_leaves_other_keys_to_the_next(self):
        class Reading(Scripted):
            def process_element(self, value, ctx):
                ctx.timer_service().register_event_time_timer(1)
                ctx.timer_service().register_event_time_timer(2)
                return super().process_element(value, ctx)

            def on_timer(self, timestamp, ctx):
                yield ctx.get_current_key(), timestamp, len(self.state.get())

        engine = Engine(program.process_step(Reading(state.ListStateDescriptor("s", ANY))))
        engine.send(*[(key, "add", key * 20_000) for key in "abc"])
        with mock.patch.object(logs, "READ_BYTES_MAX", 30_000):
            with mock.patch.object(engine, "send", wraps=engine.send) as send:
                results = engine.send(*[(key, "get") for key in "abacb"])
            self.assertEqual(results, [[key * 20_000] for key in "abacb"])
            self.assertEqual([len(call.args) for call in send.call_args_list], [5, 2])
            self.assertEqual(engine.fire(True, 2), [("a", 1, 1), ("b", 1, 1), ("a", 2, 1), ("b", 2, 1)])
            self.assertEqual(engine.fire(True, 2), [("c", 1, 1), ("c", 2, 1)])

    def test_a_step_reads_no_more_timers_than_it_may(self):
        engine = Engine(program.process_step(Buffer()))
        engine.send(*[(key, time) for key in "ab" for time in range(300)])
        engine.restart()
        with mock.patch.object(logs, "READ_BYTES_MAX", 1):
            self.assertEqual([engine.fire(True, 1), engine.fire(True, 1)], [[0, 1], [0, 1]])

    def allow_copies(self, bytes_max):
        patch = mock.patch.object(logs, "_copies", logs.Copies(bytes_max))
        patch.start()
        self.addCleanup(patch.stop)

    def test_maps_beyond_the_memory_are_read_again_except_the_largest(self):
        self.allow_copies(1)
        closed = scripted(state.MapStateDescriptor("s", ANY, ANY))
        closed.send(("largest", "put", 1, "x" * 200_000))
        closed.stage.close()
        engine = scripted(state.MapStateDescriptor("s", ANY, ANY))
        engine.send(("large", "put", 1, "x" * 90_000), ("small", "put", 1, "y" * 30_000))
        for key, least, most in [("large", 0, 1000), ("small", 30_000, 31_000), ("large", 0, 1000)]:
            engine.moved = 0
            engine.send((key, "get", 1))
            self.assertIn(engine.moved, range(least, most))

    def test_maps_that_fit_only_when_packed_are_read_by_entry(self):
        self.allow_copies(1 << 20)
        engine = scripted(state.MapStateDescriptor("s", ANY, ANY))
        expected = {1000 * number: number for number in reversed(range(4000))}
        engine.send(*[(key, "put_all", expected) for key in range(12)])
        engine.moved = 0
        for key in range(12):
            self.assertEqual(engine.send((key, "put", 1, []), (key, "remove", 5000), (key, "get", 7000)), [7])
            self.assertEqual(engine.send((key, "get", 1), (key, "get", 5000)), [[], None])
        self.assertLess(engine.moved, 10_000)

        (items,) = engine.send((11, "remove", 9000), (11, "put", 9000, "last"), (11, "items"))
        del expected[5000], expected[9000]
        self.assertEqual(items, [*expected.items(), (1, []), (9000, "last")])
        engine.restart()
        self.assertEqual(engine.send((11, "items")), [items])

    def test_a_cleared_map_leaves_its_memory_to_others(self):
        self.allow_copies(1)
        engine = scripted(state.MapStateDescriptor("s", ANY, ANY))
        engine.send(("gone", "put", 1, "x" * 200_000))
        engine.send(("gone", "clear"), ("kept", "put", 1, "y" * 30_000))
        engine.moved = 0
        engine.send(("kept", "get", 1))
        self.assertLess(engine.moved, 1000)

    def test_the_decoded_maps_of_all_stages_take_about_the_memory_that_they_may(self):
        allowed = 2 << 20
        line = '{"id": 1000, "card": "c-1", "place": {"lat": 1.5, "lon": 2.5}, "tags": ["aa", "bb"]}'
        for value in (json.loads(line), 3 * line, list(range(1000, 1050))):
            self.allow_copies(allowed)
            engines = [scripted(state.MapStateDescriptor("s", ANY, ANY)) for _ in range(3)]
            entries = {number: pickle.loads(pickle.dumps(value)) for number in range(200)}
            tracemalloc.start()
            for key in range(15):
                for engine in engines:
                    engine.send((key, "put_all", entries))
                    engine.logs.clear()
            gc.collect()
            taken, _ = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            with self.subTest(type(value).__name__):
                self.assertAlmostEqual(taken / allowed, 1, delta=0.5)

    def test_an_entry_whose_key_equals_only_itself_is_neither_kept_nor_doubled(self):
        class Removing(Scripted):
            def process_element(self, value, ctx):
                if value[1] == "remove":
                    value = (*value, self.state.keys()[0])
                return super().process_element(value, ctx)

        for make_key in (Unequal, lambda: (1, Unequal()), lambda: float("nan")):
            with self.subTest(make_key()):
                engine = Engine(program.process_step(Removing(state.MapStateDescriptor("s", ANY, ANY))))
                engine.send(("a", "put_all", {make_key(): [f"{number:100}"] for number in range(300)}))
                engine.send(("a", "remove"), ("a", "items"))
                engine.restart()
                self.assertEqual(len(engine.send(("a", "items"))[0]), 299)

    def test_a_map_does_not_keep_the_key_object_of_its_caller(self):
        class Reusing(Scripted):
            def process_element(self, value, ctx):
                key = Row(value[2])
                if value[1] == "items":
                    yield {row[0]: entry for row, entry in self.state.items()}
                elif value[1] == "change":
                    self.state.get(key).append("changed")
                else:
                    getattr(self.state, value[1])(key, *value[3:])
                key[0] = "reused"

        for count in (3, 300):
            with self.subTest(count):
                engine = Engine(program.process_step(Reusing(state.MapStateDescriptor("s", ANY, ANY))))
                expected = {number: [f"{number:100}"] for number in range(count)}
                engine.send(*[("a", "put", *entry) for entry in expected.items()])
                engine.send(("a", "remove", 0), ("a", "put", 1, []), ("a", "change", 2))
                del expected[0]
                expected[1] = []
                expected[2].append("changed")
                engine.restart()
                self.assertEqual(engine.send(("a", "items", None)), [expected])


if __name__ == "__main__":
    unittest.main()
