"""The cases of the suite `flink`, with the baseline in Flink's place."""

from functools import partial

from bench.harness.session import NO_SLOWER, Session
from bench.suites.flink.comparison import Comparison, WeirEngine, heap_mib, sized
from bench.suites.flink.queries import QUERIES, Query


def measure(query: Query, session: Session) -> None:
    query = sized(query, session)
    pairs = Comparison(session, query).pairs(WeirEngine(session.baseline(heap_mib(query, session))))
    session.compare_runs(pairs, query.records, "baseline", NO_SLOWER)


CASES = {query.name: partial(measure, query) for query in QUERIES}
