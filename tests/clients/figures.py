"""Flink's routes for vertices, workers and metrics. web/test/flink-fields.json has their shapes."""

from unittest import TestCase

from cluster import ENDLESS, Refused, Session, call, eventually, state


class Figures(TestCase):
    def test_counters_add_up(self):
        bounded = ENDLESS.replace("'rows-per-second' = '20'", "'number-of-rows' = '11'")
        Session().rows(bounded, {"pipeline.name": "eleven", "parallelism.default": "2", "table.dml-sync": "true"})
        first, second = (f"GET /jobs/eleven/vertices/{of['id']}" for of in call("GET /jobs/eleven")["vertices"])
        [name] = [of["id"] for of in call(f"{first}/subtasks/metrics") if "datagen." in of["id"] and of["id"].endswith("RecordsOut")]
        self.assertEqual(call(f"{first}/subtasks/metrics?get={name}&agg=min,MAX,sum"), [{"id": name, "min": 5, "max": 6, "sum": 11}])
        self.assertEqual(call(f"{first}/subtasks/metrics?get={name}&agg=sum&subtasks=1-9"), [{"id": name, "sum": 5}])
        self.assertEqual(call(f"{first}/metrics?get=0.{name},unknown"), [{"id": f"0.{name}", "value": "6"}])
        self.assertEqual(call(second)["aggregated"]["metrics"]["read-records"]["sum"], 11)
        self.assertEqual(call(f"{second}/taskmanagers")["taskmanagers"][0]["metrics"]["read-records"], 11)
        for status, rest in [
            (404, "0"), (404, "/subtasks/2"), (404, "/subtasks/0/attempts/1"),
            (400, "/subtasks/metrics?agg=median"), (400, "/subtasks/metrics?subtasks=a"),
        ]:
            self.assertRaisesRegex(Refused, f"^{status}", call, first + rest)

    def test_running_job_has_watermarks_backpressure_and_slots(self):
        windows = ENDLESS + ", TUMBLE(t, INTERVAL '1' SECOND)"
        [[job]] = Session().rows(windows, {"pipeline.name": "endless", "parallelism.default": "2"})
        details = call("GET /jobs/endless")
        first, second = (f"GET /jobs/endless/vertices/{of['id']}" for of in details["vertices"])
        eventually(lambda: [int(of["value"]) > details["now"] for of in call(f"{second}/watermarks")] == [True, True])
        self.assertEqual(call(f"{first}/watermarks"), [])
        eventually(lambda: call(f"{second}/backpressure").get("backpressureLevel") == "ok")
        worker = call("GET /taskmanagers/" + call(f"{first}/subtasks/1")["taskmanager-id"])
        self.assertEqual([(of["jobId"], of["assignedTasks"]) for of in worker["allocatedSlots"]], [(job, 2)] * 2)
        self.assertGreater(call("GET /jobs/metrics?get=uptime&jobs=endless")[0]["max"], 0)
        self.assertEqual(call("GET /jobs/metrics?get=uptime&jobs=other"), [])
        call("PATCH /jobs/endless")
        eventually(lambda: state(job) == "CANCELED")
