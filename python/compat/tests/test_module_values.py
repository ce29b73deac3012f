"""Under `python job.py`, functions see the variables of the program's modules as the program has left them."""

import contextlib
import importlib
import io
import multiprocessing
import os
import pickle
import queue
import sys
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

from pyflink._job import config
from pyflink._runtime import channels, module_values

SOURCE = """
import queue
import threading

HIGH = 10_000
MISSING = object()
connection = None
alerts = queue.Queue()
outlets = [alerts]
commands = queue.SimpleQueue()
stop = threading.Event()
pool = queue.Queue()
pool.put(threading.Lock())
results = []

class Settings:
    country = "DE"

def is_high(amount, other=MISSING):
    return amount > HIGH and other is MISSING
"""


class ModuleValuesTest(unittest.TestCase):
    def setUp(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "own_limits.py").write_text(SOURCE)
        self.path = directory / "values"
        self.enterContext(mock.patch.object(sys, "path", [str(directory), *sys.path]))
        self.enterContext(mock.patch.object(sys, "meta_path", sys.meta_path.copy()))
        self.enterContext(mock.patch.dict(os.environ, {module_values.FILE_VARIABLE: str(self.path)}))
        self.enterContext(mock.patch.object(module_values, "_watched", []))
        self.enterContext(mock.patch.object(config, "_warned", set()))
        self.said = self.enterContext(contextlib.redirect_stderr(io.StringIO()))
        self.of_program = importlib.import_module("own_limits")
        self.addCleanup(sys.modules.pop, "own_limits")

    def of_functions(self):
        with mock.patch.object(module_values, "_own_modules", return_value=[("own_limits", self.of_program)]):
            module_values.write(self.path)
        del sys.modules["own_limits"]
        module_values.install.__wrapped__()
        return importlib.import_module("own_limits")

    def test_libraries_are_not_the_programs_own(self):
        names = dict(module_values._own_modules()).keys()
        self.assertEqual(names & {"own_limits", "json", "cloudpickle", "pyflink"}, {"own_limits"})

    def test_changed_values_arrive_and_others_keep_their_identity(self):
        self.of_program.HIGH = 100
        self.of_program.Settings.country = "FR"
        self.of_program.added = {"a": 1}
        limits = self.of_functions()
        self.assertEqual((limits.is_high(500), limits.Settings.country, limits.added), (True, "FR", {"a": 1}))
        self.assertNotIn("do not see", self.said.getvalue())

    def test_queues_and_events_are_those_of_the_program(self):
        limits = self.of_functions()
        limits.outlets[0].put({"amount": 700})
        self.assertEqual(self.of_program.alerts.get_nowait(), {"amount": 700})
        self.of_program.commands.put("pause")
        self.assertEqual(limits.commands.get(timeout=5), "pause")
        self.assertRaises(queue.Empty, limits.commands.get_nowait)
        self.of_program.stop.set()
        self.assertTrue(limits.stop.is_set())
        self.assertEqual(self.said.getvalue(), "")

    def serve_reader_that_has_ended(self, items):
        ours, theirs = multiprocessing.Pipe()
        with theirs:
            theirs.send((channels.share(items).number, "get", pickle.dumps(((), {}))))
        server = threading.Thread(target=channels._serve, args=(ours,), daemon=True)
        server.start()
        server.join(5)
        self.assertFalse(server.is_alive())

    def test_an_item_that_reaches_no_function_keeps_its_place_and_counts_once(self):
        for kind in (queue.Queue, queue.SimpleQueue, queue.PriorityQueue, queue.LifoQueue):
            with self.subTest(kind.__name__):
                items = kind()
                for item in (3, 2, 1) if kind is queue.LifoQueue else (1, 2, 3):
                    items.put(item)
                self.serve_reader_that_has_ended(items)
                self.assertEqual([items.get_nowait() for _ in range(items.qsize())], [1, 2, 3])
                self.assertEqual(getattr(items, "unfinished_tasks", 3), 3)

    def test_a_function_that_has_ended_stops_waiting_for_an_item(self):
        self.serve_reader_that_has_ended(queue.Queue())
        self.assertRaises(queue.Empty, self.of_functions().alerts.get, timeout=0.1)

    def test_only_the_own_user_reaches_the_queues(self):
        # Early releases of Python 3.10 choose an abstract socket, which has no permissions.
        with mock.patch("multiprocessing.connection.arbitrary_address", side_effect=AssertionError):
            address = channels._address.__wrapped__()
        self.assertEqual(os.stat(os.path.dirname(address)).st_mode & 0o777, 0o700)

    def test_what_cannot_be_pickled_stays_in_a_pool_and_is_refused_by_other_queues(self):
        limits = self.of_functions()
        with self.assertRaisesRegex(TypeError, "own_limits.alerts cannot be pickled"):
            limits.alerts.put(limits.pool.get_nowait())
        self.assertEqual(self.of_program.pool.qsize(), 1)

    def test_what_cannot_be_shared_is_named(self):
        self.of_program.connection = (number for number in ())
        self.of_functions().results.append(1)
        module_values.report_changes()
        for name in ("connection", "results"):
            self.assertIn(f"own_limits.{name}.", self.said.getvalue())
