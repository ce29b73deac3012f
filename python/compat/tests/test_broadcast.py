"""Whether timers wait for a broadcast, on the binary in $WEIR_BINARY."""

import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PACKAGES = Path(__file__).resolve().parent.parent
NO_TIMESTAMP = -(2**63)
# Each drive sets a timer at its time. That shows the prices that are known then, with their timestamps.
PROGRAM = """
from pyflink.common import *
from pyflink.common.watermark_strategy import TimestampAssigner
from pyflink.datastream import *
from pyflink.datastream.connectors.file_system import *
from pyflink.datastream.state import MapStateDescriptor

PRICES = MapStateDescriptor("prices", Types.STRING(), Types.LONG())

class Number(TimestampAssigner):
    def extract_timestamp(self, value, record_timestamp):
        return int(value)

class Tolls(KeyedBroadcastProcessFunction):
    def process_element(self, value, ctx):
        ctx.timer_service().register_event_time_timer(int(value))

    def process_broadcast_element(self, value, ctx):
        ctx.get_broadcast_state(PRICES).put(value, ctx.timestamp())

    def on_timer(self, timestamp, ctx):
        yield f"{timestamp}: {dict(ctx.get_broadcast_state(PRICES).items())}"

def files(name, is_bounded=False):
    source = FileSource.for_record_stream_format(StreamFormat.text_line_format(), name)
    if not is_bounded:
        source = source.monitor_continuously(Duration.of_seconds(1))
    return env.from_source(source.build(), WatermarkStrategy.no_watermarks(), name).uid(name)

def timed(stream, has_watermarks=True):
    strategy = WatermarkStrategy.for_monotonous_timestamps() if has_watermarks else WatermarkStrategy.no_watermarks()
    return stream.assign_timestamps_and_watermarks(strategy.with_timestamp_assigner(Number()))

def tolls(prices):
    return timed(files("drives")).key_by(str).connect(prices.broadcast(PRICES)).process(Tolls(), Types.STRING())

env = StreamExecutionEnvironment.get_execution_environment()
"""


def give(source, *values):
    return {"give": {source: [{"value": value} for value in values]}}


def expect(*values):
    return {"expect": {"out": [{"value": value} for value in values]}}


class BroadcastTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def output_of(self, command, last_lines):
        (self.directory / "job.py").write_text(PROGRAM + last_lines)
        variables = {**os.environ, "PYTHONPATH": os.pathsep.join([str(PACKAGES), str(PACKAGES.parent)])}
        done = subprocess.run(
            command, cwd=self.directory, env=variables, capture_output=True, text=True, timeout=120, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def check(self, prices, *steps):
        parameters = {"python.executable": sys.executable}
        test = {"job": "job.py", "parameters": parameters, "tests": [{"name": "tolls", "steps": steps}]}
        (self.directory / "job.test.yaml").write_text(json.dumps(test))
        self.output_of([os.environ["WEIR_BINARY"], "test"], f"tolls({prices}).print().uid('out')\nenv.execute()")

    def test_timers_wait_for_its_watermarks(self):
        self.check(
            "timed(files('prices'))",
            give("drives", "10", "20", "30"),
            expect(),
            give("prices", "5", "15"),
            expect("10: {'5': 5, '15': 15}"),
        )

    def test_timers_wait_for_its_end_and_its_records_get_no_timestamp(self):
        self.check(
            "files('prices', is_bounded=True)",
            give("drives", "10", "20"),
            give("prices", "5"),
            expect(),
            {"end": "prices"},
            expect(f"10: {{'5': {NO_TIMESTAMP}}}"),
        )

    def test_an_endless_one_without_watermarks_stalls_no_timer_and_keeps_its_timestamps(self):
        for prices, timestamp in [
            ("files('prices')", NO_TIMESTAMP),
            ("timed(files('prices'), has_watermarks=False)", 5),
            ("timed(timed(files('prices')), has_watermarks=False).map(str)", 5),
            ("timed(files('prices')).union(files('silent'))", 5),
        ]:
            with self.subTest(prices):
                self.check(prices, give("prices", "5"), give("drives", "10", "20"), expect(f"10: {{'5': {timestamp}}}"))

    def test_timers_of_a_running_job_see_a_whole_collection(self):
        (self.directory / "drives").mkdir()
        (self.directory / "drives" / "a.txt").write_text("10\n20\n")
        last_lines = """
env.set_parallelism(2)
prices = env.from_collection(["5"]).map(str)
print(*tolls(prices).execute_and_collect(limit=1))
"""
        self.assertEqual(self.output_of([sys.executable, "job.py"], last_lines), f"10: {{'5': {NO_TIMESTAMP}}}\n")

    def test_batch_mode_is_refused_and_its_advice_gives_the_whole_broadcast(self):
        (self.directory / "drives").mkdir()
        (self.directory / "drives" / "a.txt").write_text("10\n")
        last_lines = """
def connected():
    drives = files("drives", is_bounded=True).key_by(str)
    return drives.connect(env.from_collection(["5"]).broadcast(PRICES)).process(Tolls(), Types.STRING())

env.set_runtime_mode(RuntimeExecutionMode.BATCH)
try:
    connected()
except NotImplementedError as refusal:
    print("RuntimeExecutionMode.STREAMING" in str(refusal))
env = StreamExecutionEnvironment.get_execution_environment()
env.set_runtime_mode(RuntimeExecutionMode.STREAMING)
print(*connected().execute_and_collect())
"""
        expected = f"True\n10: {{'5': {NO_TIMESTAMP}}}\n"
        self.assertEqual(self.output_of([sys.executable, "job.py"], last_lines), expected)


if __name__ == "__main__":
    unittest.main()
