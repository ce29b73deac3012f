"""Statements that Flink's clients send, through the SQL Gateway and `weir sql`."""

import subprocess
import time
from datetime import datetime
from unittest import TestCase

from cluster import ENDLESS, Files, Refused, Session, call, command, eventually, output_of, state


def copy(version):
    return f"INSERT INTO copies SELECT n, {version} FROM numbers"


class Statements(TestCase):
    def test_session_and_script_upgrade_a_job(self):
        files, session = Files(self), Session()
        config = {**files.config, "pipeline.name": "Copy"}
        [[job]] = session.rows(files.tables() + copy(1), config)
        files.feed(1)
        *listed, start = Session(version=4).rows("SHOW JOBS")[0]
        self.assertEqual(listed, [job, "Copy", "RUNNING"])
        self.assertAlmostEqual(datetime.fromisoformat(start).timestamp(), time.time(), delta=900)
        [[path]] = Session().rows("STOP JOB 'Copy' WITH SAVEPOINT")
        self.assertEqual(session.rows(f"SET 'execution.savepoint.path' = '{path}'; SELECT 7"), [[7]])
        session.rows(copy(2), config)
        files.feed(2)

        said = output_of(command("sql", "-e", "SHOW JOBS; STOP JOB 'Copy' WITH SAVEPOINT"))
        self.assertIn(job, said)
        script = f"SET 'execution.state-recovery.path' = '{said.split()[-1]}'; {files.tables()} {copy(3)}"
        job = output_of(command("sql", "-d", "-D", "execution.checkpointing.interval=500 ms", "-e", script)).split()[-1]
        files.feed(3)
        self.assertRaisesRegex(Refused, "say where the savepoint goes", session.rows, f"STOP JOB '{job}' WITH SAVEPOINT")
        self.assertEqual((session.rows(f"STOP JOB '{job}'"), state(job)), ([["OK"]], "FINISHED"))

    def test_model_of_dbt_goes_on_from_its_last_state_or_is_refused(self):
        files, session = Files(self), Session()
        session.rows(files.tables())

        def run(version, more=None):
            config = {"pipeline.name": "model", "execution.checkpointing.interval": "500 ms", **(more or {})}
            return session.rows("/** upgrade_mode('savepoint') */ " + copy(version), config)[0][0]

        def cancel(job):
            call(f"PATCH /jobs/{job}")
            eventually(lambda: state(job) == "CANCELED")

        run(1)
        files.feed(1)
        self.assertRaisesRegex(Refused, "is RUNNING", run, 2)
        [[first]] = session.rows("STOP JOB 'model' WITH SAVEPOINT", files.config)
        cancel(run(2, {"execution.savepoint.path": first, "execution.checkpointing.interval": "1 h"}))
        job = run(3)
        files.feed(3)
        cancel(job)
        self.assertRaisesRegex(Refused, "has newer state", run, 4, {"execution.savepoint.path": first})
        run(4)
        files.feed(4)
        session.rows("STOP JOB 'model' WITH DRAIN")
        self.assertRaisesRegex(Refused, "has left no state", run, 5)

    def test_job_can_be_stopped_right_after_its_submission(self):
        [[path]] = Session().rows(f"{ENDLESS}; STOP JOB 'brief' WITH SAVEPOINT", {**Files(self).config, "pipeline.name": "brief"})
        self.assertIn("/savepoints/", path)

    def test_stop_that_takes_long_is_an_operation_and_cancels_a_job_without_slots(self):
        session = Session()
        [[job]] = session.rows(ENDLESS, {"parallelism.default": "9"})
        operation = session.begin(f"STOP JOB '{job}'")
        eventually(lambda: call(f"GET {operation}/status")["status"] != "RUNNING")
        self.assertEqual((session.fetch(operation), state(job)), ([["OK"]], "CANCELED"))
        # dbt shows the text of an error only if it comes with the result.
        operation = session.begin("STOP JOB 'nothing'")
        self.assertRaisesRegex(Refused, "line 1, column 10.*nothing", session.fetch, operation)

    def test_query_without_rows_ends_when_its_client_is_killed(self):
        files = Files(self)
        (files.root / "in/a.json").write_text('{"n": 4711}\n')
        script = f"SET 'pipeline.name' = 'quiet'; {files.tables()} SELECT * FROM numbers"
        with subprocess.Popen(command("sql", "-e", script), stdout=subprocess.PIPE, text=True) as client:
            self.assertTrue(any("4711" in line for line in client.stdout))
            client.kill()
        eventually(lambda: state("quiet") == "FAILED")

    def test_describe_has_booleans_and_datagen_takes_options_for_nested_values(self):
        session = Session()
        table = """CREATE TABLE t (k INT NOT NULL, r ROW<id INT, kind STRING, a ARRAY<INT>>, m MAP<STRING, INT>) WITH (
            'connector' = 'datagen', 'fields.r.id.kind' = 'sequence', 'fields.r.id.start' = '4', 'fields.r.id.end' = '5',
            'fields.r.kind.null-rate' = '1', 'fields.r.a.length' = '2', 'fields.r.a.element.min' = '7', 'fields.r.a.element.max' = '7',
            'fields.m.length' = '1', 'fields.m.key.length' = '0', 'fields.m.value.min' = '9', 'fields.m.value.max' = '9');"""
        self.assertEqual([row[2] for row in session.rows(table + "DESCRIBE t")], [False, True, True])
        self.assertCountEqual(session.rows("SELECT r FROM t"), [[{"id": n, "kind": None, "a": [7, 7]}] for n in (4, 5)])
        self.assertEqual(session.rows("SELECT m FROM t"), [[{"": 9}]] * 2)
        self.assertRaisesRegex(Refused, "has no part 'b'", Session().rows, table.replace("r.a.length", "r.b.length") + "TABLE t")

    def test_query_in_batch_mode_gives_only_its_final_rows(self):
        script = """SET 'execution.runtime-mode' = 'batch';
            CREATE TABLE t (k INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'number-of-rows' = '9'); SELECT COUNT(*) FROM t"""
        self.assertEqual(Session().rows(script), [[9]])
