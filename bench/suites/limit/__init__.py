"""How near NEXMark q2 and q0 come to a client that only moves their records, with TLS, SCRAM and lz4."""

import time
from dataclasses import replace
from functools import partial

from bench.harness.kafka import PARTITIONS
from bench.harness.pace import Pace
from bench.harness.process import BenchError
from bench.harness.report import Targets
from bench.harness.session import RATE, Session
from bench.harness.weir import Run
from bench.suites.flink.comparison import Comparison
from bench.suites.flink.queries import nexmark
from bench.suites.limit import bare_client


def measure(name: str, copies_all: bool, session: Session) -> None:
    """The bare client produces the records again only for a query that copies them all."""
    query = replace(nexmark("nexmark", name, session.scaled(5_000_000, 1000)), is_production=True)
    comparison = Comparison(session, query)
    broker, engine = comparison.broker, comparison.own
    if not (security := broker.security):
        raise BenchError("The bare client needs TLS: leave --plain out.")
    bids = comparison.inputs.of(query, engine.weir)["bid"]

    def check(written: int) -> None:
        if not written or (copies_all and written != query.records):
            raise BenchError(f"{written:,} of {query.records:,} records were written.")

    def run_weir(interval_ms: int) -> Run:
        run = comparison.run(engine, query, interval_ms)
        check(comparison.outputs[engine.name].count)
        return run

    def bare_rate() -> float:
        topic = broker.new_topic("result") if copies_all else None
        began = time.thread_time()
        read = bare_client.copy(security, bids, PARTITIONS, topic)
        cpu_s = time.thread_time() - began
        if read != query.records:
            raise BenchError(f"The bare client has read {read:,} of {query.records:,} records.")
        if topic:
            check(broker.count(topic, is_compressed=True))
            broker.delete(topic)
        return read / cpu_s

    bare_rate()
    # Five checkpoints would fit into the warm-up, which has the whole input.
    pace = Pace(run_weir(engine.warm_up_interval_ms).tasks_s * 1000 / 5)
    pairs = session.pairs(lambda: query.records / pace.run(run_weir).cpu_s, bare_rate)
    session.compare(RATE, pairs, "bare client", Targets(0.45, 0.7))


# q2 writes less than a hundredth of the records.
CASES = {"q2": partial(measure, "q2", False), "q0": partial(measure, "q0", True)}
