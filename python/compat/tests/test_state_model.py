"""Random uses of state and timers give what plain dicts give, across batches, lost copies, restarts and rollbacks."""

import copy
import operator
import random
import unittest
from unittest import mock

import test_windows
from test_runtime import ANY, END, MIN, Engine, ttl

from pyflink._runtime import cells, handles, logs, packed, program
from pyflink.common import Time
from pyflink.datastream import functions, state, window

TTL_MS = 10_000
WEIGHTS = {
    "update": 3,
    "value": 3,
    "change value": 3,
    "clear value": 1,
    "sum": 3,
    "add": 30,
    "list": 1,
    "change elements": 0.3,
    "add while reading": 0.1,
    "halve": 0.3,
    "clear list": 0.3,
    "put": 40,
    "get": 10,
    "change entry": 10,
    "move entry": 3,
    "remove": 15,
    "items": 1,
    "change entries": 0.3,
    "remove while reading": 0.3,
    "clear map": 0.3,
    "clear all": 0.1,
    "set timer": 30,
    "delete timer": 10,
    "renew timer": 5,
    "set alarm": 10,
    "delete alarm": 3,
}


def act(key, action, number, time):
    """Uses the state and the timers of a key, which is a `Stateful` or a `PlainKey`. Returns what it has read."""
    match action:
        case "update":
            key.value.update([[number], number, None][number % 3])
        case "value":
            return key.value.value()
        case "change value":
            if isinstance(value := key.value.value(), list):
                value.append(number)
        case "clear value":
            key.value.clear()
        case "sum":
            key.sum.add(number)
            return key.sum.get()
        case "add":
            key.list.add([number])
        case "list":
            return key.list.get()
        case "change elements":
            for element in key.list.get():
                element.append(number)
        case "add while reading":
            for element in key.list.get():
                key.list.add(element)
        case "halve":
            key.list.update(key.list.get()[::2])
        case "clear list":
            key.list.clear()
        case "put":
            key.map.put(number, [number] if number % 2 else None)
        case "get":
            return key.map.get(number), key.map.contains(number)
        case "change entry":
            (key.map.get(number) or []).append(0)
        case "move entry":
            key.map.put(number + 1, key.map.get(number))
            key.map.remove(number)
        case "remove":
            key.map.remove(number)
        case "items":
            return key.map.items()
        case "change entries":
            for _, entry in key.map.items():  # noqa: PERF102 (items() is under test)
                (entry or []).append(1)
        case "remove while reading":
            for name, _ in key.map.items():  # noqa: PERF102
                if name > number:
                    key.map.remove(name)
        case "clear map":
            key.map.clear()
        case "clear all":
            for handle in (key.value, key.sum, key.list, key.map):
                handle.clear()
        case "set timer":
            key.timers.register_event_time_timer(time + number)
        case "delete timer":
            key.timers.delete_event_time_timer(time + number)
        case "renew timer":
            key.timers.delete_event_time_timer(time + number)
            key.timers.register_event_time_timer(time + number)
        case "set alarm":
            key.timers.register_processing_time_timer(400 * (time + number))
        case "delete alarm":
            key.timers.delete_processing_time_timer(400 * (time + number))
    return None


def act_on_timer(key, timestamp, is_event_time):
    if not is_event_time:
        return act(key, "get", timestamp // 400 % 50, timestamp)
    # A timer that sets another one sets one that does not.
    action = ["set timer", "delete timer", "remove", "add", "change entry", "get", "sum"][timestamp % 7]
    return act(key, action, 1 + timestamp % 5, timestamp)


class Stateful(functions.KeyedProcessFunction):
    def __init__(self, config):
        self.descriptors = [
            state.ValueStateDescriptor("value", ANY),
            state.ReducingStateDescriptor("sum", operator.add, ANY),
            state.ListStateDescriptor("list", ANY),
            state.MapStateDescriptor("map", ANY, ANY),
        ]
        for descriptor in self.descriptors if config else ():
            descriptor.enable_time_to_live(config.build())

    def open(self, runtime_context):
        self.value, self.sum, self.list, self.map = map(runtime_context.get_state, self.descriptors)

    def process_element(self, value, ctx):
        self.timers = ctx.timer_service()
        yield act(self, *value[1:], ctx.timestamp())

    def on_timer(self, timestamp, ctx):
        self.timers = ctx.timer_service()
        yield ctx.get_current_key(), timestamp, act_on_timer(self, timestamp, ctx.time_domain().name == "EVENT_TIME")


class PlainMap:
    """Map state as a dict. The other kinds of state are made of it."""

    def __init__(self, model):
        self.model = model
        self.stored = {}

    def alive(self):
        self.stored = {name: entry for name, entry in self.stored.items() if entry[1] > self.model.now}
        return self.stored

    def put(self, name, value):
        self.alive()[name] = (copy.deepcopy(value), self.model.now + self.model.ttl_ms)

    def contains(self, name):
        if self.model.reads_renew and name in self.alive():
            self.stored[name] = (self.stored[name][0], self.model.now + self.model.ttl_ms)
        return name in self.alive()

    def get(self, name):
        return self.stored[name][0] if self.contains(name) else None

    def remove(self, name):
        self.stored.pop(name, None)

    def items(self):
        return [(name, PlainMap.get(self, name)) for name in list(self.alive())]

    def clear(self):
        self.stored = {}


class PlainValue(PlainMap):
    def update(self, value):
        self.put(0, value)

    def value(self):
        return super().get(0)

    get = value

    def add(self, number):
        self.update((self.value() or 0) + number)


class PlainList(PlainMap):
    def add(self, value):
        self.put(1 + max(self.stored, default=0), value)

    def get(self):
        return [value for _, value in self.items()]

    def update(self, values):
        self.clear()
        for value in values:
            self.add(value)


class PlainTimers:
    def __init__(self):
        self.times = {True: set(), False: set()}

    def register_event_time_timer(self, time):
        self.times[True].add(time)

    def delete_event_time_timer(self, time):
        self.times[True].discard(time)

    def register_processing_time_timer(self, time):
        self.times[False].add(time)

    def delete_processing_time_timer(self, time):
        self.times[False].discard(time)


class PlainKey:
    def __init__(self, model):
        self.value = PlainValue(model)
        self.sum = PlainValue(model)
        self.list = PlainList(model)
        self.map = PlainMap(model)
        self.timers = PlainTimers()


class Model:
    def __init__(self, ttl_ms, reads_renew):
        self.ttl_ms = ttl_ms
        self.reads_renew = reads_renew
        self.now = 0
        self.keys = {name: PlainKey(self) for name in "ab"}

    def send(self, *rows, time):
        return [copy.deepcopy(act(self.keys[name], action, number, time)) for name, action, number in rows]

    def fire(self, is_event_time, until):
        results = []
        for name, key in self.keys.items():
            times = key.timers.times[is_event_time]
            while times and (time := min(times)) <= until:
                times.remove(time)
                results.append((name, time, copy.deepcopy(act_on_timer(key, time, is_event_time))))
        return results


class ModelTest(unittest.TestCase):
    def use_limits(self, limit, copies_bytes):
        for patch in (
            mock.patch.multiple(cells, LARGE_BYTES=10 * limit, MANY_TIMERS=limit, LONG_LIST=limit),
            mock.patch.object(handles, "LONG_LIST", limit),
            mock.patch.object(logs, "_copies", logs.Copies(copies_bytes)),
            mock.patch.object(packed, "BUCKET_BYTES", 20),
            mock.patch.object(logs, "READ_BYTES_MAX", copies_bytes // 10),
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def assert_same_timers(self, engine, model, is_event_time, until):
        fired = sorted(engine.fire_all(is_event_time, until), key=operator.itemgetter(0))
        self.assertEqual(fired, model.fire(is_event_time, until))

    def compare(self, chance, config, model):
        """Returns the most logs that there were."""
        engine = Engine(program.process_step(Stateful(config)))
        checkpoint = copy.deepcopy((engine.states, engine.logs, model))
        log_count = 0
        for time in range(100):
            # Now and then nearly all that has a time to live expires.
            engine.now = model.now = engine.now + chance.choices([400, TTL_MS - 400], [40, 1])[0]
            actions = chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=chance.randrange(1, 40))
            rows = [(chance.choice("ab"), action, chance.randrange(50)) for action in actions]
            self.assertEqual(engine.send(*rows, time=time), model.send(*rows, time=time))
            if chance.random() < 0.5:
                self.assert_same_timers(engine, model, True, time)
                self.assert_same_timers(engine, model, False, engine.now)
            log_count = max(log_count, len(engine.logs))
            if chance.random() < 0.3:
                checkpoint = copy.deepcopy((engine.states, engine.logs, model))
            if chance.random() < 0.1:
                engine.states, engine.logs, model = copy.deepcopy(checkpoint)
                model.now = engine.now
                engine.restart()
        self.assert_same_timers(engine, model, True, END)
        rows = [(name, action, 0) for name in "ab" for action in ("value", "sum", "list", "items", "clear all")]
        self.assertEqual(engine.send(*rows), model.send(*rows, time=0))
        self.assert_same_timers(engine, model, False, END)
        self.assertEqual((engine.states, engine.logs), ({}, {}))
        return log_count

    def test_state_and_timers_agree_with_plain_dicts(self):
        lifetimes = [(None, END, False), (ttl(), TTL_MS, False), (ttl().update_ttl_on_read_and_write(), TTL_MS, True)]
        limits = [(10**6, 1 << 30), (6, 1 << 30), (6, 10_000), (1, 1)]
        for seed in range(12):
            config, ttl_ms, reads_renew = lifetimes[seed % len(lifetimes)]
            limit, copies_bytes = limits[seed % len(limits)]
            with self.subTest(seed=seed):
                self.use_limits(limit, copies_bytes)
                log_count = self.compare(random.Random(seed), config, Model(ttl_ms, reads_renew))
                self.assertIn(log_count, range(1) if limit > 6 else range(6, 13))

    def test_sessions_whose_rows_and_timers_are_in_logs_agree_with_the_model_of_windows(self):
        class Describe(functions.ProcessWindowFunction):
            def process(self, key, context, elements):
                yield key, context.window().start, context.window().end, sorted(number for _, number in elements)

        self.use_limits(2, 5000)
        sessions = test_windows.keyed().window(window.EventTimeSessionWindows.with_gap(Time.milliseconds(4)))
        step = sessions.allowed_lateness(8).side_output_late_data(test_windows.LATE).process(Describe())
        for seed in range(4):
            chance = random.Random(seed)
            engine = Engine(step._stream.node.step)
            model = test_windows.Model(lambda time, _: [(time, time + 4)], is_merging=True, lateness=8)
            results = []
            watermark = MIN
            for number in range(200):
                time = number - chance.randrange(60)
                rows = [(chance.choice("ab"), number) for _ in range(chance.randrange(1, 3))]
                results += engine.send(*rows, time=time, watermark=watermark)
                for key, _ in rows:
                    model.send(key, time, number)
                if chance.random() < 0.2:
                    watermark = number - 45
                    results += engine.fire_all(True, watermark)
                    model.advance(watermark)
                if chance.random() < 0.1:
                    engine.restart()
            self.assertTrue(engine.logs)
            model.advance(END)
            self.assertEqual(sorted(results + engine.fire_all(True, END)), sorted(model.results))
            self.assertEqual((engine.states, engine.logs), ({}, {}))


if __name__ == "__main__":
    unittest.main()
