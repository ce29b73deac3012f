"""Processing time within one step."""

import unittest
from unittest import mock

from test_runtime import ANY, Engine

from pyflink._runtime import clock, program
from pyflink.common import Time
from pyflink.datastream import functions, state

NOW_MS = 1_800_000_000_000


class ClockTest(unittest.TestCase):
    def seen(self, engine_ms):
        """The time and the state that each row of one step sees, if a row takes 6 ms and state lives for 10."""
        wall_ms = self.enterContext(mock.patch.object(clock, "_wall_ms", return_value=NOW_MS))

        class Remembering(functions.KeyedProcessFunction):
            def open(self, runtime_context):
                descriptor = state.ValueStateDescriptor("first", ANY)
                descriptor.enable_time_to_live(state.StateTtlConfig.new_builder(Time.milliseconds(10)).build())
                self.first = runtime_context.get_state(descriptor)

            def process_element(self, value, ctx):
                if self.first.value() is None:
                    self.first.update(value[1])
                yield ctx.timer_service().current_processing_time() - engine_ms, self.first.value()
                clock._wall_ms.return_value += 6

        engine = Engine(program.process_step(Remembering()))
        engine.now = engine_ms
        results = engine.send(("a", 1), ("a", 2), ("a", 3))
        self.assertEqual(wall_ms(), NOW_MS + 18)
        return results

    def test_time_passes_between_the_rows_of_a_step(self):
        self.assertEqual(self.seen(NOW_MS), [(0, 1), (6, 1), (12, 3)])

    def test_nothing_expires_within_one_read_of_a_map(self):
        self.enterContext(mock.patch.object(clock, "_wall_ms", return_value=NOW_MS))

        class Reading(functions.KeyedProcessFunction):
            def open(self, runtime_context):
                descriptor = state.MapStateDescriptor("seen", ANY, ANY)
                ttl = state.StateTtlConfig.new_builder(Time.milliseconds(10)).update_ttl_on_read_and_write()
                descriptor.enable_time_to_live(ttl.build())
                self.seen = runtime_context.get_map_state(descriptor)

            def process_element(self, value, ctx):
                self.seen.put_all({1: 1, 2: 2})
                clock._wall_ms.return_value += 11
                yield self.seen.get(1) if value[1] == "one" else self.seen.keys()

        engine = Engine(program.process_step(Reading()))
        engine.now = NOW_MS
        self.assertEqual(engine.send(("a", "all"), ("b", "one")), [[1, 2], 1])

    def test_the_clock_of_a_test_stands_still(self):
        for engine_ms in (0, 2 * NOW_MS):
            self.assertEqual(self.seen(engine_ms), [(0, 1), (0, 1), (0, 1)])
