"""The same SQL on Weir and on Flink: equal results, then CPU time, seconds and memory."""

from functools import partial
from statistics import geometric_mean, median

from bench.harness.flink import flink_cluster
from bench.harness.report import Figure, Targets
from bench.harness.session import PEAK, RATE, SECONDS, Session
from bench.suites.flink.chart import chart
from bench.suites.flink.comparison import Comparison, FlinkEngine, heap_mib, sized
from bench.suites.flink.queries import QUERIES, Query

RATE_WITH_COMPILER = f"{RATE}, with Flink's JIT compiler"
SLOWEST = "slowest"
# For the NEXMark queries over Kafka as a whole.
TARGETS = {RATE: Targets(5, 10), SLOWEST: Targets(3, 5), PEAK: Targets(0.4, 0.2)}
PLAIN_TARGETS = {RATE: Targets(4, 8), PEAK: Targets(0.5, 0.25)}


def measure(query: Query, session: Session) -> None:
    query = sized(query, session)
    flink = session.shared(flink_cluster, heap_mib(query, session), session.options.rocksdb_mib)
    pairs = Comparison(session, query).pairs(FlinkEngine(flink))
    session.compare_runs(pairs, query.records, "Flink", query.targets)
    rates = [(query.records / own.cpu_s, query.records / (other.cpu_s + other.compiler_cpu_s)) for own, other in pairs]
    session.compare(RATE_WITH_COMPILER, rates, "Flink")
    if query.is_production:
        session.compare("Checkpoints", [(own.checkpoints, other.checkpoints) for own, other in pairs], "Flink")
        session.compare("Interval, ms", [(own.interval_ms, other.interval_ms) for own, other in pairs], "Flink")


def summarize(session: Session) -> None:
    """Adds the geometric means of the NEXMark queries over Kafka, and draws them."""
    picture = session.results.with_suffix(".svg")
    picture.unlink(missing_ok=True)
    nexmark = [figure for figure in session.report.figures if figure.case.startswith("nexmark/")]
    if not nexmark:
        return
    names = RATE, RATE_WITH_COMPILER, SECONDS, PEAK
    figures = {name: [figure for figure in nexmark if figure.name == name] for name in names}
    means = {name: geometric_mean(median(figure.ratios) for figure in figures[name]) for name in names}
    targets = PLAIN_TARGETS if session.options.is_plain else TARGETS
    title = f"Geometric mean of {len(figures[RATE])} queries"
    for name, mean in means.items():
        session.add(Figure(title, f"{name}: Weir to Flink", [mean], targets.get(name)))
    least, slowest = min((median(figure.ratios), figure.case) for figure in figures[RATE])
    session.add(Figure(f"The slowest, {slowest}", f"{RATE}: Weir to Flink", [least], targets.get(SLOWEST)))
    picture.write_text(chart(figures, means, session.options.is_plain))


CASES = {query.name: partial(measure, query) for query in QUERIES}
