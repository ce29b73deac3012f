"""The DB-API driver py-flink-sql-gateway, and flink-rest-client."""

import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal
from importlib.metadata import metadata
from unittest import TestCase
from urllib.parse import urlparse

from cluster import ENDLESS, GATEWAY, TIMEOUT_S, Files, Session, eventually, output_of, state
from flink_gateway import connect
from flink_rest_client import FlinkRestClient


class Driver(TestCase):
    def test_first_example_of_its_readme_runs(self):
        example = metadata("py-flink-sql-gateway")["Description"].split("```python\n")[1].split("```")[0]
        self.assertIn("http://localhost:8083", example)
        said = output_of([sys.executable, "-c", example.replace("http://localhost:8083", GATEWAY)])
        self.assertRegex(said, r"^(\d+\t\w{12}\t\S+\t\w{8} \w{10} \([2-6]\d\)\t\w{12}\n){5}$")
        eventually(lambda: Session().rows("SHOW JOBS")[0][2] == "CANCELED")

    def test_values_have_their_python_types(self):
        values = {
            "12345678901234567890.10": Decimal("12345678901234567890.10"),
            "DATE '2024-01-02'": date(2024, 1, 2),
            "TIME '03:04:05'": time(3, 4, 5),
            "TIMESTAMP '2024-01-02 03:04:05.6'": datetime(2024, 1, 2, 3, 4, 5, 600_000),
            "TO_TIMESTAMP_LTZ(1000, 3)": datetime.fromtimestamp(1, UTC),
            "MAP['k', ARRAY[TRUE, NULL]]": {"k": [True, None]},
        }
        with connect(GATEWAY, query_timeout=TIMEOUT_S) as connection, connection.cursor() as cursor:
            self.assertEqual(cursor.execute("SELECT " + ", ".join(values)).fetchall(), [tuple(values.values())])
            self.assertIsInstance(cursor.execute("SHOW JOBS").fetchone()[3], datetime)
            self.assertRaisesRegex(Exception, "no column 'x'", cursor.execute, "SELECT x")


class RestClient(TestCase):
    def test_its_calls_work(self):
        url, files = urlparse(GATEWAY), Files(self)
        client = FlinkRestClient.get(host=url.hostname, port=url.port)
        jobs, workers = client.jobs, client.taskmanagers
        [[job]] = Session().rows(ENDLESS, {**files.config, "parallelism.default": "2"})
        eventually(lambda: int(jobs.get_metrics(job)["numberOfCompletedCheckpoints"]))
        vertex, [worker] = jobs.get_vertex(job, jobs.get_vertex_ids(job)[1]), workers.taskmanager_ids()
        eventually(lambda: vertex.subtasks.metrics().get("numRecordsIn", {}).get("min"))
        for subject, arguments, methods in [
            (client, [], "overview config"),
            (client.jars, [], "all"),
            (client.jobmanager, [], "config metrics"),
            (workers, [], "all metrics"),
            (workers, [worker], "get get_metrics"),
            (jobs, [], "all overview metrics"),
            (jobs, [job], "get get_config get_exceptions get_execution_result get_plan get_accumulators"),
            (jobs, [job], "get_checkpointing_configuration get_checkpoints"),
            (vertex, [], "details backpressure metrics subtasktimes taskmanagers watermarks"),
            (vertex.subtasks, [1], "get get_attempt_accumulators"),
            (vertex.subtasks, [1, 0], "get_attempt"),
        ]:
            for method in methods.split():
                self.assertTrue(getattr(subject, method)(*arguments), method)
        self.assertEqual([client.datasets(), client.jobmanager.logs(), workers.get_logs(worker)], [[]] * 3)

        def outcome(trigger):
            eventually(lambda: trigger.status["status"]["id"] == "COMPLETED")
            return trigger.status["operation"]

        self.assertEqual((outcome(jobs.rescale(job, 3)), vertex.subtasks.subtask_ids()), ({}, [0, 1, 2]))
        for order in jobs.create_savepoint, jobs.stop:
            self.assertIn(str(files.root), outcome(order(job, str(files.root)))["location"])
        self.assertTrue(jobs.get_checkpoint_details(job, jobs.get_checkpoint_ids(job)[0], show_subtasks=True))
        [[job]] = Session().rows(ENDLESS)
        self.assertTrue(jobs.terminate(job))
        eventually(lambda: state(job) == "CANCELED")
