"""The life of one job on the chart's pods. Each test goes on where the one before has ended.

Orders flow through Kafka all along. The job numbers those of each shop, so lost state shows in its rows.
"""

import json
import re
import shlex
import shutil
import threading
import urllib.parse
import urllib.request
from datetime import UTC, datetime

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kubelet import PROBE_TLS
from servers import CHART, PATIENCE_SECONDS, ROOT, fetch, run, service, until
from stage import staged

SHOPS = 7
PATIENT = f"--timeout={PATIENCE_SECONDS}s"
KAFKA = "'connector' = 'kafka', 'properties.bootstrap.servers' = '${brokers}', 'format' = 'json'"
READ = f"{KAFKA}, 'scan.startup.mode' = 'earliest-offset'"
ORDERS = f"""CREATE TABLE orders (id BIGINT, shop INT, seen AS PROCTIME()) WITH ({READ}, 'topic' = 'orders');
CREATE TABLE numbered (id BIGINT, n BIGINT, edition INT)
WITH ({KAFKA}, 'topic' = 'numbered', 'sink.delivery-guarantee' = 'exactly-once');
INSERT INTO numbered SELECT id, COUNT(*) OVER (PARTITION BY shop ORDER BY seen), ${{edition}} FROM orders;
"""
# Some orders are late for it, and some are bad.
NO_BAD_RECORD = {
    "dead-letters.budget.share": "0%",
    "dead-letters.budget.min-bad-records": "1",
    "dead-letters.budget.then": "fail",
}
METER = f"""CREATE TABLE orders (price INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
WITH ({READ}, 'topic' = 'orders');
CREATE TABLE sums (total INT) WITH ('connector' = 'blackhole');
INSERT INTO sums SELECT SUM(price) FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '1' SECOND))
GROUP BY window_start, window_end;
"""
SCORE = """SET 'python.files' = '/shared/own.py';
CREATE FUNCTION twice AS 'own.twice' LANGUAGE PYTHON;
CREATE MODEL delay INPUT (a FLOAT, b FLOAT, c FLOAT, d FLOAT) OUTPUT (minutes FLOAT)
WITH ('provider' = 'onnx', 'path' = '/shared/lightgbm_regressor.onnx');
CREATE TABLE trips (id BIGINT, a FLOAT, b FLOAT, c FLOAT, d FLOAT)
WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '3');
CREATE TABLE scores (id BIGINT, minutes FLOAT)
WITH ('connector' = 'filesystem', 'path' = '/shared/scores', 'format' = 'json');
INSERT INTO scores
SELECT twice(id), minutes FROM ML_PREDICT(TABLE trips, MODEL delay, DESCRIPTOR(a, b, c, d));
"""
IDLE = """name: another-name
operators:
  - {uid: numbers, kind: datagen, schema: [id BIGINT], rate: 5}
  - {uid: nowhere, kind: blackhole, input: numbers}
"""


class Orders:
    def __init__(self, port):
        self.brokers = f"127.0.0.1:{port}"
        client = {"bootstrap.servers": self.brokers, "log_level": 2}
        admin = AdminClient(client)
        for made in admin.create_topics([NewTopic("orders", 1), NewTopic("numbered", 1)]).values():
            made.result()
        self.producer = Producer(client | {"enable.idempotence": True})
        self.consumer = Consumer(client | {"group.id": "test", "isolation.level": "read_committed"})
        self.consumer.assign([TopicPartition("numbered", 0, 0)])
        self.sent, self.rows, self.closing = 0, [], threading.Event()
        self.thread = threading.Thread(target=self.send)
        self.thread.start()

    def send(self):
        while not self.closing.wait(0.5):
            now = datetime.now(UTC).strftime("%F %T")
            for price, ts in [(1, now)] * 8 + [("free", now), (1, "2001-01-01 00:00:00")]:
                order = {"id": self.sent, "shop": self.sent % SHOPS, "price": price, "ts": ts}
                self.producer.produce("orders", json.dumps(order))
                self.sent += 1
            self.producer.flush(PATIENCE_SECONDS)

    def check(self, edition):
        """Waits for an order that is not sent yet. All up to it must be there once, with the right number."""
        awaited = self.sent + 1

        def has_come():
            self.rows += [json.loads(record.value()) for record in self.consumer.consume(10000, 0.2)]
            return any(row["id"] >= awaited for row in self.rows)

        until(f"order {awaited} is numbered", has_come)
        found = sorted((row["id"], row["n"]) for row in self.rows if row["id"] <= awaited)
        assert found == [(order, order // SHOPS + 1) for order in range(awaited + 1)]
        assert self.rows[-1]["edition"] == edition
        print(f"{len(found)} rows are exact")


@pytest.fixture(scope="module")
def stage(control_plane):
    with staged(*control_plane) as stage:
        yield stage
        print(stage.api.kubectl("get", "weirjobs,pods", "--output=wide"))


@pytest.fixture(scope="module")
def orders(stage):
    with service("kafka", stage.api.directory) as port:
        orders = Orders(port)
        yield orders
        orders.closing.set()
        orders.thread.join()
        orders.consumer.close()


def declare(stage, orders, edition, sql=ORDERS, config=None, **spec):
    config = {"brokers": orders.brokers, "edition": str(edition), **(config or {})}
    stage.api.apply_job("orders", sql=sql, config=config, **{"probationSeconds": 3, **spec})


def reaches(stage, name, reason):
    """The status with the message of `Ready`, once that has this reason for the newest spec."""

    def look():
        job = stage.api.job(name)
        (ready,) = (one for one in job["status"]["conditions"] if one["type"] == "Ready")
        if ready.get("observedGeneration") != job["metadata"]["generation"]:
            return None
        assert ready["reason"] not in {"Refused", "Failed"} - {reason}, ready["message"]
        return ready["reason"] == reason and job["status"] | {"message": ready["message"]}

    return until(f"{name} is {reason}", look)


def test_notes_lead_into_the_ui_under_the_clusters_domain(stage):
    assert "https://localhost:8081" in stage.notes
    name, command = re.search(r"exec (\S+) -- (weir token .*)", stage.notes).groups()
    (pod,) = stage.kubelet.running(name)
    token = run(*pod.command(*shlex.split(command))).strip()
    headers = {"Host": "weir.data.svc.corp.example:8081", "Authorization": f"Bearer {token}"}
    request = urllib.request.Request(f"https://{pod.ip}:8081/overview", headers=headers)
    assert json.loads(fetch(request, PROBE_TLS))["slots-total"] == 4


def test_job_runs_with_checkpoints_at_the_charts_endpoint(stage, orders):
    stage.api.apply_job("foreign", cluster="other", job=IDLE)
    declare(stage, orders, 1)
    status = reaches(stage, "orders", "Running")
    stage.api.kubectl("wait", "weirjob/orders", "--for=condition=Stable", PATIENT)
    orders.check(1)
    assert list((stage.api.directory / "s3/buckets/weir/checkpoints").glob(f"{status['jobId']}*"))
    assert "finalizers" not in stage.api.job("foreign")["metadata"]
    path = re.search(r"s3://\S+\w", stage.weir("savepoint", status["jobId"], "s3://weir/savepoints"))[0]
    stage.weir("savepoint", "--dispose", path)


def test_wrong_script_is_refused_with_its_place_and_the_job_runs_on(stage, orders):
    before = stage.api.job("orders")["status"]["jobId"]
    declare(stage, orders, "no_such_column")
    assert "line 4, column" in reaches(stage, "orders", "Refused")["message"]
    declare(stage, orders, 1, sql=ORDERS.replace("'orders'", "'no-such-topic'"))
    assert "no-such-topic" in reaches(stage, "orders", "Refused")["message"]
    declare(stage, orders, 1, sql="-- Only a comment is new.\n" + ORDERS)
    assert reaches(stage, "orders", "Running")["jobId"] == before


def test_two_controllers_upgrade_the_job_once(stage, orders):
    stage.api.kubectl("scale", "deployment/weir-controller", "--replicas=2")
    until("two controllers run", lambda: len(stage.kubelet.running("weir-controller")) == 2)
    second = stage.kubelet.running("weir-controller")[1]
    until("the second one watches", lambda: "watches" in (second.directory / "log").read_text())
    declare(stage, orders, 2)
    stage.api.kubectl("wait", "weirjob/orders", "--for=condition=Stable", PATIENT)
    assert stage.api.job("orders")["status"]["revision"] == 2
    orders.check(2)
    stage.api.kubectl("scale", "deployment/weir-controller", "--replicas=1")


def test_failing_revision_is_rolled_back_and_tried_again_on_request(stage, orders):
    failing = {"config": NO_BAD_RECORD, "probationSeconds": 600}
    for retry in (0, 1):
        declare(stage, orders, "CAST('x' || CAST(shop AS STRING) AS INT)", retry=retry, **failing)
        assert reaches(stage, "orders", "RolledBack")["declaredRevision"] == 3 + retry
        orders.check(2)


def test_prometheus_answers_every_query_of_the_dashboard(stage, orders):
    config = {"brokers": orders.brokers, "execution.checkpointing.dir": "/shared/checkpoints"}
    stage.api.apply_job("meter", sql=METER, config=config)
    reaches(stage, "meter", "Running")
    directory = stage.api.directory
    targets = [f"{pod.ip}:8081" for of in ("coord", "worker") for pod in stage.kubelet.running(f"weir-{of}")]
    scrape = {"job_name": "weir", "scheme": "https", "static_configs": [{"targets": targets}]}
    scrape["tls_config"] = {"ca_file": f"{directory}/ca.crt", "server_name": "weir"}
    settings = {"global": {"scrape_interval": "3s", "evaluation_interval": "3s"}, "scrape_configs": [scrape]}
    settings["rule_files"] = [f"{CHART}/files/alerts.yaml"]
    (directory / "prometheus").mkdir()
    (directory / "prometheus/prometheus.yml").write_text(json.dumps(settings))
    panels = json.loads((CHART / "files/dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    queries += ["sum(up) == 5", 'ALERTS{alertname="WeirRevisionFailed", name="orders", alertstate="firing"}']
    with service("prometheus", directory) as port:
        until("Prometheus is ready", lambda: "Server is ready" in (directory / "prometheus/log").read_text())
        for query in queries:
            filled = query.replace("$__rate_interval", "1m").replace("$job", "orders|meter")
            url = f"http://127.0.0.1:{port}/api/v1/query?query={urllib.parse.quote(filled)}"
            until(f"{query} has a series", lambda url=url: json.loads(fetch(url))["data"]["result"])
        metrics = json.loads(fetch(f"http://127.0.0.1:{port}/api/v1/targets/metadata"))["data"]
        assert metrics and not {one["metric"] for one in metrics if not one["help"]}
    stage.api.kubectl("delete", "weirjob/meter", PATIENT)


def test_chart_upgrade_replaces_every_pod_and_keeps_the_rows(stage, orders):
    declare(stage, orders, 2)
    revision = reaches(stage, "orders", "Running")["revision"]
    old = stage.kubelet.running("weir")
    for component in ("coordinators", "workers", "controller"):
        stage.values[component]["podAnnotations"] = {"edition": "2"}
    scaling = {"enabled": True, "minReplicas": 2, "maxReplicas": 4, "scaleDownSeconds": 10}
    stage.values["workers"]["autoscaling"] = scaling
    stage.install()
    until("the old pods have ended", lambda: not set(old) & set(stage.kubelet.running("weir")))
    assert {(pod.starts, pod.process.returncode) for pod in old} == {(1, 0)}
    orders.check(2)
    assert reaches(stage, "orders", "Running")["revision"] == revision


def test_workers_follow_the_jobs_and_only_drained_ones_are_removed(stage, orders):
    stage.api.apply_job("wide", job=IDLE)
    reaches(stage, "wide", "Running")
    # It is refused until the workers are there.
    stage.api.apply_job("wide", job=IDLE, config={"parallelism.default": "5"})
    stage.api.kubectl("wait", "weirjob/wide", "--for=condition=Ready", PATIENT)
    until("four workers are ready", lambda: stage.weir("worker", "list").count(":6123") == 4)
    workers = stage.kubelet.running("weir-worker")
    stage.api.kubectl("delete", "weirjob/wide", PATIENT)
    until("two workers are left", lambda: len(stage.kubelet.running("weir-worker")) == 2)
    for pod in workers:
        is_marked = "controller.kubernetes.io/pod-deletion-cost" in pod.metadata["annotations"]
        assert is_marked == (pod.kill_at is not None), pod.name
    (controller,) = stage.kubelet.running("weir-controller")
    assert re.search(r"(?s)step=Drain.*step=Scale\(2\)", (controller.directory / "log").read_text())
    orders.check(2)


def test_suspended_and_deleted_job_goes_on_from_its_state(stage, orders):
    declare(stage, orders, 2, suspend=True)
    assert reaches(stage, "orders", "Suspended")["statePath"].startswith("s3://weir/checkpoints/")
    declare(stage, orders, 2)
    orders.check(2)
    assert "RUNNING" in stage.weir("list")
    stage.api.kubectl("delete", "weirjob/orders", PATIENT)
    assert "RUNNING" not in stage.weir("list")
    declare(stage, orders, 3)
    reaches(stage, "orders", "Running")
    orders.check(3)


def test_full_image_runs_python_and_a_model_from_a_volume(stage):
    shared = stage.api.directory / "claims/shared"
    shutil.copy(ROOT / "testdata/models/lightgbm_regressor.onnx", shared)
    (shared / "own.py").write_text("from weir import udf\n@udf\ndef twice(n: int) -> int: return 2 * n\n")
    stage.api.apply_job("score", sql=SCORE)
    reaches(stage, "score", "Finished")
    rows = [json.loads(line) for part in shared.glob("scores/part*") for line in part.open()]
    assert sorted(row["id"] for row in rows if row["minutes"] is not None) == [2, 4, 6]


def test_finalizer_outwaits_an_outage_and_ends_for_jobs_in_any_state(stage, orders):
    stage.api.apply_job("refused", sql="SELEKT")
    config = {"brokers": orders.brokers, **NO_BAD_RECORD}
    stage.api.apply_job("failed", sql=METER, config=config)
    reaches(stage, "refused", "Refused")
    reaches(stage, "failed", "Failed")
    stage.api.kubectl("scale", "statefulset/weir-coordinator", "--replicas=0")
    until("no coordinator runs", lambda: not stage.kubelet.running("weir-coordinator"))
    stage.api.kubectl("delete", "weirjobs", "--all", "--wait=false")
    reaches(stage, "orders", "Unreachable")
    stage.api.kubectl("scale", "statefulset/weir-coordinator", "--replicas=3")
    stage.api.kubectl("delete", "weirjobs", "--all", PATIENT)
    assert "RUNNING" not in stage.weir("list")
    declare(stage, orders, 4)
    reaches(stage, "orders", "Running")
    orders.check(4)
