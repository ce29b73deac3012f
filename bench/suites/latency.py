"""The time that a row takes from a source to a sink, and from a producer through a job to a consumer."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import accumulate

from bench.harness.kafka import kafka_broker
from bench.harness.payments import through_kafka_ms
from bench.harness.process import JOBS
from bench.harness.report import Targets, percentile
from bench.harness.session import Session
from bench.harness.weir import Run, definitions

PERCENTS = (50, 99)
# About half of the job's top speed.
EVENTS_PER_S = 37_000_000
BUCKET = "latency_us_le_"
DEFAULT_P99_MS = Targets(1500, 1100)

# The brokers, the input and the output.
type Topics = dict[str, str]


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


def copy_job(topics: Topics) -> list[str]:
    return ["local", "run", str(JOBS / "kafka_latency.yaml"), *definitions(topics)]


def copy_script(topics: Topics) -> list[str]:
    return ["sql", "-f", str(JOBS / "kafka_latency.sql"), *definitions(topics)]


def kafka(command: Callable[[Topics], list[str]], p99_targets: Targets | None, session: Session) -> None:
    broker = session.shared(kafka_broker)
    weir = session.weir()
    count = session.scaled(30_000, 6)

    def run() -> list[float]:
        payments, answers = broker.new_topic("payments"), broker.new_topic("answers")
        with weir.start(command({"brokers": broker.address, "input": payments, "output": answers}), weir.log):
            # The job starts during the first ones.
            return through_kafka_ms(broker, payments, answers, count)[count // 6 :]

    # The broker warms up.
    run()
    runs = session.repeat(run)
    for percent in PERCENTS:
        figures = [percentile(latencies, percent) for latencies in runs]
        session.record(f"p{percent}, ms", figures, p99_targets if percent == 99 else None)


CASES = {
    "exchange": exchange,
    "kafka/at-least-once": partial(kafka, copy_job, None),
    "kafka/default": partial(kafka, copy_script, DEFAULT_P99_MS),
}
