"""A project of dbt, run by dbt-flink-adapter."""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from unittest import TestCase
from urllib.parse import urlparse

from cluster import GATEWAY, Files, Refused, Session, eventually, output_of, state


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()


class Dbt(TestCase):
    def setUp(self):
        self.files, url = Files(self), urlparse(GATEWAY)
        output = {"type": "flink", "host": url.hostname, "port": url.port, "session_name": "dbt", "database": "d", "schema": "s"}
        self.write(".dbt/profiles.yml", {"config": {"send_anonymous_usage_stats": False}, "weir": {"target": "a", "outputs": {"a": output}}})
        self.project(self.files.sink)
        config = {"type": "streaming", "connector_properties": self.files.source}
        table = {"name": "numbers", "config": config, "columns": [{"name": "n", "data_type": "INT"}]}
        self.write("models/sources.yml", {"version": 2, "sources": [{"name": "shop", "tables": [table]}]})

    def project(self, sink: dict, types: dict | None = None, **more: object) -> None:
        seeds = {"+connector_properties": sink, "+column_types": types or {}}
        self.write("dbt_project.yml", {"name": "shop", "version": "1.0", "config-version": 2, "profile": "weir", "seeds": seeds, **more})

    def write(self, name, content):
        path = self.files.root / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))

    def dbt(self, *words):
        environment = {**os.environ, "HOME": str(self.files.root), "DO_NOT_TRACK": "1"}
        return output_of([Path(sys.executable).with_name("dbt"), *words], cwd=self.files.root, env=environment)

    def run_model(self, version, **more):
        config = {
            "materialized": "table", "type": "streaming", "upgrade_mode": "savepoint", "connector_properties": self.files.sink,
            "execution_config": {**self.files.config, "pipeline.name": "copies"}, **more,
        }
        self.write("models/copies.sql", f"{{{{ config({config}) }}}} SELECT n, {version} AS v FROM {{{{ ref('valid') }}}}")
        self.dbt("run")

    def running(self):
        return [name for _, name, state, _ in Session().rows("SHOW JOBS") if state == "RUNNING"]

    def test_model_keeps_its_state_over_an_upgrade_a_mistake_and_a_pause(self):
        self.write("models/valid.sql", "{{ config(type='streaming') }} SELECT n FROM {{ source('shop', 'numbers') }} WHERE n >= 0")
        for version in 1, 2:
            self.run_model(version)
            self.files.feed(version)
        self.assertRaisesRegex(Refused, "no column 'mistake'", self.run_model, "mistake")
        self.run_model(3)
        self.files.feed(3)
        self.run_model(3, job_state="suspended")
        self.assertEqual(self.running(), [])
        self.run_model(4)
        self.files.feed(4)
        self.run_model(5, upgrade_mode="stateless")
        self.files.expected = sorted(self.files.expected + [(n, 5) for n in range(4)])
        eventually(lambda: self.files.published() == self.files.expected)
        self.assertEqual(self.running(), ["copies"])
        Session().rows("STOP JOB 'copies'")

    def test_seed_is_written_once_and_data_tests_judge_it(self):
        self.write("seeds/known.csv", "n,v\n1,10\n2,20\n3,30\n")
        self.dbt("seed")
        eventually(lambda: self.files.published() == [(1, 10), (2, 20), (3, 30)])
        self.assertRaisesRegex(Refused, "'known' has rows already", self.dbt, "seed")
        self.write("tests/holds.sql", "SELECT * FROM {{ ref('known') }} WHERE v > 30")
        self.write("tests/fails.sql", "SELECT * FROM {{ ref('known') }} WHERE v > 10")
        self.assertRaisesRegex(Refused, "(?s)Got 2 results.*PASS=1 WARN=0 ERROR=1", self.dbt, "test")

    def test_seed_is_not_rounded_or_repeated_with_any_comment(self) -> None:
        self.write("seeds/prices.csv", "n,v\n1,10\n2,2.5\n")
        self.assertRaisesRegex(Refused, "would round 2.5 in 'v'.*column_types", self.dbt, "seed")
        self.project(self.files.sink, {"n": "SMALLINT", "v": "DECIMAL(18, 6)"})
        (self.files.root / ".dbt/flink-session.yml").unlink()
        self.dbt("seed")
        eventually(lambda: self.files.published() == [(1, 10), (2, 2.5)])
        for comment in None, "ours", {"comment": "ours", "append": True}:
            self.project(self.files.sink, None, **{"query-comment": comment})
            self.assertRaisesRegex(Refused, "'prices' has rows already", self.dbt, "seed")

    def test_seed_is_refused_while_a_job_may_still_publish_rows(self) -> None:
        [[job]] = Session().rows(self.files.tables() + "INSERT INTO copies SELECT n, 1 FROM numbers")
        self.addCleanup(Session().rows, f"STOP JOB '{job}'")
        self.write("seeds/copies.csv", "n,v\n1,10\n")
        self.assertRaisesRegex(Refused, f"may get rows from job {job}", self.dbt, "seed")

    def test_seed_that_cannot_be_read_is_written_once(self) -> None:
        server = HTTPServer(("127.0.0.1", 0), Webhook)
        Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.project({"connector": "http", "url": f"http://127.0.0.1:{server.server_port}/"})
        self.write("seeds/posted.csv", "n,v\n1,10\n")
        self.dbt("seed")
        [job] = [job for job, name, *_ in Session().rows("SHOW JOBS") if name == "insert into posted"]
        eventually(lambda: state(job) == "FINISHED")
        self.assertRaisesRegex(Refused, f"job {job} has inserted into it", self.dbt, "seed")
