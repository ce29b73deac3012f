"""The time that a row takes from a source to a sink, and from a producer through a job to a consumer."""

from collections import Counter
from functools import partial
from itertools import accumulate

from bench.harness.kafka import kafka_broker
from bench.harness.payments import through_kafka_ms
from bench.harness.process import JOBS
from bench.harness.report import percentile
from bench.harness.session import Session
from bench.harness.weir import Run, definitions

PERCENTS = (50, 99)
# About half of the job's top speed.
EVENTS_PER_S = 37_000_000
BUCKET = "latency_us_le_"


def histogram_percentile_ms(run: Run, percent: int) -> float:
    """Of the histogram that `blackhole` sinks keep."""
    rows = Counter[int]()
    for sink in run.summary["sinks"]:
        rows.update({int(name.removeprefix(BUCKET)): n for name, n in sink["totals"].items() if BUCKET in name})
    bounds_us = sorted(rows)
    rows_within = zip(bounds_us, accumulate(rows[bound] for bound in bounds_us), strict=True)
    return next(bound for bound, within in rows_within if 100 * within >= percent * rows.total()) / 1000


def exchange(session: Session) -> None:
    pace = session.scaled(EVENTS_PER_S, 50)
    job = JOBS / "latency.yaml"
    own, other = (
        partial(weir.job, job, 2, {"events": 10 * pace, "pace": pace}) for weir in (session.weir(), session.baseline())
    )
    pairs = session.pairs(own, other)
    for percent in PERCENTS:
        figures = [(histogram_percentile_ms(a, percent), histogram_percentile_ms(b, percent)) for a, b in pairs]
        session.compare(f"p{percent}, ms", figures, "baseline")


def kafka(delivery: str, session: Session) -> None:
    broker = session.shared(kafka_broker)
    weir = session.weir()
    count = session.scaled(30_000, 6)

    def run() -> list[float]:
        payments, answers = broker.new_topic("payments"), broker.new_topic("answers")
        parameters = {"brokers": broker.address, "input": payments, "output": answers, "delivery": delivery}
        with weir.start(["local", "run", str(JOBS / "kafka_latency.yaml"), *definitions(parameters)], weir.log):
            # The job starts during the first ones.
            return through_kafka_ms(broker, payments, answers, count)[count // 6 :]

    # The broker warms up.
    run()
    runs = session.repeat(run)
    for percent in PERCENTS:
        session.record(f"p{percent}, ms", [percentile(latencies, percent) for latencies in runs])


CASES = {
    "exchange": exchange,
    "kafka/at-least-once": partial(kafka, "at_least_once"),
    "kafka/exactly-once": partial(kafka, "exactly_once"),
}
