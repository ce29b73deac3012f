"""A project of dbt, run by dbt-flink-adapter."""

import json
import os
import sys
from pathlib import Path
from unittest import TestCase
from urllib.parse import urlparse

from cluster import GATEWAY, Files, Refused, Session, eventually, output_of


class Dbt(TestCase):
    def setUp(self):
        self.files, url = Files(self), urlparse(GATEWAY)
        output = {"type": "flink", "host": url.hostname, "port": url.port, "session_name": "dbt", "database": "d", "schema": "s"}
        self.write(".dbt/profiles.yml", {"config": {"send_anonymous_usage_stats": False}, "weir": {"target": "a", "outputs": {"a": output}}})
        seeds = {"+connector_properties": self.files.sink}
        self.write("dbt_project.yml", {"name": "shop", "version": "1.0", "config-version": 2, "profile": "weir", "seeds": seeds})
        config = {"type": "streaming", "connector_properties": self.files.source}
        table = {"name": "numbers", "config": config, "columns": [{"name": "n", "data_type": "INT"}]}
        self.write("models/sources.yml", {"version": 2, "sources": [{"name": "shop", "tables": [table]}]})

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
