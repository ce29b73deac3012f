"""The client against a real cluster, which `tests/tests/suite/python.rs` starts. It runs in an empty directory.

Arguments: the coordinators, the process id of the leader, the directory with certificates, and the admin's token.
"""

import os
import signal
import sys
import unittest.mock
from pathlib import Path

from weir.client import Client, JobFailed, ScriptRefused, WeirError

coordinators, leader, certificates, token = sys.argv[1:]
ca, cert, key = (Path(certificates, name) for name in ("ca.pem", "client.pem", "client.key"))
check = unittest.TestCase()

SCRIPT = """
SET 'python.files' = '${code}';
-- CREATE FUNCTION old AS 'gone.old' LANGUAGE PYTHON;
CREATE FUNCTION twice AS 'doubling.twice' LANGUAGE PYTHON;
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '${here}/in', 'format' = 'csv' WATCH);
CREATE TABLE doubled (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '${here}/${out}', 'format' = 'csv');
INSERT INTO doubled SELECT twice(n) FROM numbers;
"""
Path("in").mkdir()
Path("in/1.csv").write_text("1\n2\n3\n")
Path("doubling.py").write_text("from weir import udf\n@udf\ndef twice(n: int) -> int: return 2 * n\n")


def submit(client, out, *, watch="", config=None, **options):
    parameters = {"code": "doubling.py", "here": os.getcwd(), "out": out, "python.executable": sys.executable}
    parameters |= {"pipeline.name": out, "execution.checkpointing.interval": "200 ms"} | (config or {})
    (job_id,) = client.submit_sql(SCRIPT.replace("WATCH", watch), parameters, **options).job_ids
    return job_id


def written(out):
    files = [Path(out)] if Path(out).is_file() else [file for file in Path(out).iterdir() if file.name[0] not in "._"]
    return sorted(int(line) for file in files for line in file.read_text().split())


with Client(coordinators, tls_ca=ca, token="wrong" * 8) as stranger, check.assertRaises(WeirError) as refused:
    stranger.jobs()
check.assertEqual(refused.exception.code, "UNAUTHENTICATED")

with Client(coordinators, tls_ca=ca, token=token, retry_seconds=120) as client:
    with check.assertRaisesRegex(ScriptRefused, "line 2, column .*there is no module 'missing'"):
        client.submit_sql("\nCREATE FUNCTION f AS 'missing.f' LANGUAGE PYTHON; SELECT f(1);")
    with check.assertRaises(WeirError) as refused:
        client.job("0" * 32)
    check.assertEqual(refused.exception.code, "NOT_FOUND")

    with unittest.mock.patch.object(client, "_answers", wraps=client._answers) as sent:
        check.assertTrue(client.call("SubmitJob", {"job": {"name": "empty"}})["problems"])
    check.assertEqual(sent.call_args.args[0], "SubmitJobOnce")

    finished = client.wait(submit(client, "bounded"))
    check.assertEqual((finished.source_records, written("bounded")), (3, [2, 4, 6]))
    check.assertIsNone(finished.left_out)

    Path("in/bad.csv").write_text("five\n")
    with check.assertRaisesRegex(JobFailed, "met a bad record at .*bad.csv:1"):
        client.wait(submit(client, "strict"))
    with check.assertLogs("weir.client", "WARNING") as logged:
        client.wait(submit(client, "incomplete", config={"dead-letters.budget.share": "100%"}))
    check.assertIn("0 late and 1 bad records, most often 1 bad-record-csv", logged.output[0])
    Path("in/bad.csv").unlink()

    watching = ", 'source.monitor-interval' = '100 ms'"
    endless = submit(client, "endless", watch=watching)
    updates = client.watch(endless, 0.05)
    next(job for job in updates if job.source_records == 3)
    os.kill(int(leader), signal.SIGKILL)
    Path("in/.2.csv").write_text("4\n")
    Path("in/.2.csv").rename("in/2.csv")
    # Not by the counters: they depend on whether a checkpoint came before the kill.
    next(job for job in updates if Path("endless").exists() and 8 in written("endless"))
    savepoint = client.stop(endless, savepoint_directory="savepoints")
    check.assertEqual((list(updates)[-1].state, written("endless")), ("FINISHED", [2, 4, 6, 8]))

with Client(coordinators, tls_ca=ca, tls_cert=cert, tls_key=key, retry_seconds=120) as client:
    resumed = submit(client, "endless", watch=watching, from_savepoint=savepoint)
    next(job for job in client.watch(resumed, 0.05) if job.state == "RUNNING")
    check.assertRaises(TimeoutError, client.wait, resumed, 0)
    client.cancel(resumed)
    check.assertRaisesRegex(JobFailed, "is CANCELED", client.wait, resumed)
    check.assertEqual(written("endless"), [2, 4, 6, 8])
    check.assertEqual([(job.id, job.name) for job in client.jobs()][:2], [(resumed, "endless"), (endless, "endless")])
