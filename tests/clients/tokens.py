"""Tokens for some jobs, revoked tokens, and logins behind a proxy, which the cluster takes loopback to be."""

import os
from unittest import TestCase

from cluster import ENDLESS, Files, Refused, Session, call, command, eventually, output_of, state


def token(name, role="operator", jobs=""):
    return call("POST /api/tokens", {"name": name, "role": role, "jobs": jobs})["secret"]


def setUpModule():
    os.environ["WEIR_TOKEN"] = token("root", "admin")


class Tokens(TestCase):
    def test_team_runs_queries_and_reaches_only_its_own_names(self):
        own = token("fraud", jobs="fraud-*")
        session = Session(own)
        [[other]] = Session().rows(ENDLESS, {"pipeline.name": "orders"})
        self.assertEqual(session.rows("SELECT 1"), [[1]])
        self.assertIn("42", output_of(command("sql", "-e", "SELECT 6 * 7"), env={**os.environ, "WEIR_TOKEN": own}))
        self.assertEqual([row[1] for row in session.rows("SHOW JOBS")], ["fraud-query"] * 2)
        self.assertRaisesRegex(Refused, "pipeline.name", session.rows, ENDLESS)
        self.assertRaisesRegex(Refused, "pipeline.name", Session(token("one", jobs="orders")).rows, "SELECT 1")
        for job in other, "orders", "not-there-yet":
            self.assertRaisesRegex(Refused, "only for jobs", session.rows, f"STOP JOB '{job}'")
            self.assertRaisesRegex(Refused, "^403", call, f"PATCH /jobs/{job}", token=own)
        call("PATCH /jobs/orders")
        self.assertIn(("cancel", f"orders ({other})", "done"), [(of["verb"], of["object"], of["outcome"]) for of in call("GET /api/audit")["entries"]])

    def test_query_of_a_revoked_token_ends_with_its_session(self):
        own, files = token("leaver"), Files(self)
        query = call("POST /api/sql/run", {"text": files.tables() + "SELECT * FROM numbers"}, own)["results"][-1]
        page = {"nextResultUri": query["result_uri"]}
        (files.root / "a.json").write_text('{"n": 1}\n')
        (files.root / "a.json").rename(files.root / "in/a.json")
        eventually(lambda: page.update(call(f"GET {page['nextResultUri']}", token=own)) or page["results"]["data"])
        call("DELETE /api/tokens/leaver")
        eventually(lambda: state(query["job_id"]) == "FAILED")

    def test_failed_logins_of_one_user_lock_nobody_else_out(self):
        def login(secret, address):
            try:
                return call("POST /api/login", {"token": secret}, headers={"X-Forwarded-For": address})["name"]
            except Refused as refusal:
                return str(refusal)[:3]

        eventually(lambda: login("wrong", "192.0.2.1") == "429")
        self.assertEqual(login("wrong", "192.0.2.1, 192.0.2.2"), "401")
        self.assertEqual(login(token("neighbour"), "192.0.2.1"), "neighbour")
        self.assertIn("token neighbour (HTTP client at 192.0.2.1)", [of["principal"] for of in call("GET /api/audit")["entries"]])
