"""The results as Markdown tables, as JSON and as a chart."""

import json
import math
import os
import re
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import geometric_mean, median

from cases import PLAIN_TARGETS, TARGETS
from engines import PARALLELISM, Run

COLOURS = {"weir": "#0b6bcb", "flink": "#e08a1e"}
NAMES = {"weir": "Weir", "flink": "Flink", "beside": "the other Weir"}

# The runs of "weir" and of one other engine.
Pair = dict[str, Run]


@dataclass
class Result:
    suite: str
    query: str
    records: int
    compared_rows: int
    targets: tuple[int, int] | None
    pairs: list[Pair]

    @property
    def engines(self) -> list[str]:
        return [engine for engine in NAMES if engine in self.pairs[0]]

    def figure(self, engine: str, name: str) -> float:
        """The median of a field of `Run`."""
        return float(median(getattr(pair[engine], name) for pair in self.pairs))

    def rate(self, engine: str) -> float:
        """Million records per CPU-second."""
        return self.records / self.figure(engine, "cpu_s") / 1e6

    def ratios(self, name: str) -> list[float]:
        """The other engine's figure divided by Weir's, in each pair."""
        return sorted(getattr(pair[self.engines[1]], name) / getattr(pair["weir"], name) for pair in self.pairs)


@dataclass
class Report:
    setup: str
    is_production: bool
    # The engine that Weir is measured against.
    other: str
    results: list[Result] = field(default_factory=list)
    # Why cases have no result.
    failures: list[str] = field(default_factory=list)


def setup(runs: int, memory_mib: int, other: str, is_production: bool) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    form = "SASL_SSL, SCRAM-SHA-512 and lz4" if is_production else "no TLS, login or compression"
    return (
        f"{len(os.sched_getaffinity(0))} cores{f' of {model[1]}' if model else ''}, parallelism {PARALLELISM}, "
        f"pairs of runs: {runs}. Weir has `--memory {memory_mib}MiB`.\n{other} Kafka has {form}."
    )


def mean_ratio(results: list[Result], name: str) -> float:
    return geometric_mean(median(result.ratios(name)) for result in results)


def verdict(figure: float, targets: tuple[float, float] | None) -> str:
    if not targets:
        return "| |"
    floor, goal = targets
    meets_floor, meets_goal = (figure >= target if goal > floor else figure <= target for target in targets)
    word = "meets the goal" if meets_goal else "meets the floor" if meets_floor else "MISSES THE FLOOR"
    return f"{floor} | {goal} | {word}"


def span(counts: list[int]) -> str:
    return " to ".join(map(str, sorted({min(counts), max(counts)})))


def row(result: Result, name: str, digits: int = 1) -> str:
    ratios, engines = result.ratios("cpu_s"), result.engines
    cells = [name, f"{result.records / 1e6:.2f}", *(f"{result.rate(engine):.2f}" for engine in engines)]
    cells.append(f"{median(ratios):.{digits}f} ({ratios[0]:.{digits}f} to {ratios[-1]:.{digits}f})")
    cells.append(" / ".join(f"{result.figure(engine, 'wall_s'):.1f}" for engine in engines))
    cells.append(" / ".join(f"{result.figure(engine, 'peak_mib'):.0f}" for engine in engines))
    cells.append(" / ".join(span([pair[engine].checkpoints for pair in result.pairs]) for engine in engines))
    cells.append(" / ".join(f"{result.figure(engine, 'interval_ms') / 1000:.2f}" for engine in engines))
    return f"| {' | '.join(cells)} |"


def header(*names: str) -> list[str]:
    return ["", f"| {' | '.join(names)} |", "|---" * len(names) + "|"]


def summary(results: list[Result], targets: dict[str, tuple[float, float]]) -> list[str]:
    rate, memory = mean_ratio(results, "cpu_s"), 1 / mean_ratio(results, "peak_mib")
    least, slowest = min((median(result.ratios("cpu_s")), result.query) for result in results)
    return [
        *header(f"Geometric mean of {len(results)} queries", "Weir to Flink", "Floor", "Goal", "Verdict"),
        f"| Records per CPU-second | {rate:.1f} | {verdict(rate, targets['rate'])} |",
        f"| The same if Flink's JIT compiler counts | {mean_ratio(results, 'all_cpu_s'):.1f} | | | |",
        f"| The slowest query alone, {slowest} | {least:.1f} | {verdict(least, targets.get('slowest'))} |",
        f"| Peak memory | {memory:.2f} | {verdict(memory, targets['memory'])} |",
        f"| Wall time | {1 / mean_ratio(results, 'wall_s'):.2f} | | | |",
    ]


def markdown(report: Report) -> str:
    results, other = report.results, report.other.title()
    lines = [report.setup, f"Rates are million records per CPU-second. Pairs of figures are Weir / {other}."]
    lines += [f"\nFAILED, and missing from the figures: {failure}" for failure in report.failures]
    columns = ("Million records", "Weir", other, "Ratio (range)", "Seconds", "Peak MiB", "Checkpoints", "Interval, s")
    if results and report.other != "flink":
        lines += header("Case", *columns) + [row(of, f"`{of.suite}/{of.query}`", digits=2) for of in results]
        return "\n".join([*lines, "", f"Geometric mean of the ratios: {mean_ratio(results, 'cpu_s'):.2f}"])
    if headline := [result for result in results if not result.targets]:
        lines += summary(headline, TARGETS if report.is_production else PLAIN_TARGETS)
        lines += header("Query", *columns) + [row(result, result.query) for result in headline]
    if others := [result for result in results if result.targets]:
        lines += header("Case", *columns, "Floor", "Goal", "Verdict")
        for of in others:
            lines.append(f"{row(of, f'`{of.suite}/{of.query}`')} {verdict(median(of.ratios('cpu_s')), of.targets)} |")
    return "\n".join(lines)


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{words}</text>'


def chart(results: list[Result], is_production: bool) -> str:
    """A row for each query, with a pair of bars in each of three panels. Its own background suits dark pages too."""
    top, step, width, bold = 104, 24, 290, 'font-weight="bold"'
    panels: list[tuple[str, str, int, Callable[[Result, str], float]]] = [
        ("Million records per CPU-second", f"{mean_ratio(results, 'cpu_s'):.1f} times", 2, Result.rate),
        ("Seconds", f"{1 / mean_ratio(results, 'wall_s'):.2f} of", 1, lambda of, by: of.figure(by, "wall_s")),
        (
            "Peak memory, MiB",
            f"{1 / mean_ratio(results, 'peak_mib'):.2f} of",
            0,
            lambda of, by: of.figure(by, "peak_mib"),
        ),
    ]
    title = "NEXMark from Kafka to Kafka, exactly once" + (", with TLS and lz4" if is_production else "")
    parts = [f"<title>{title}</title>", '<rect width="100%" height="100%" fill="#fff"/>']
    parts.append(text(16, 30, title, f'font-size="17" {bold}'))
    for x, engine, name in (740, "weir", "Weir"), (810, "flink", "Flink 2.3"):
        parts += [f'<rect x="{x}" y="19" width="12" height="12" fill="{COLOURS[engine]}"/>', text(x + 17, 30, name)]
    parts += [text(46, top + index * step + 14, of.query, 'text-anchor="end"') for index, of in enumerate(results)]
    for place, (name, mean, digits, figure) in enumerate(panels):
        x, longest = (56 + place * width, max(figure(result, engine) for result in results for engine in COLOURS))
        parts += [text(x, 68, name, bold), text(x, 87, f"Geometric mean: {mean} Flink's", 'fill="#555"')]
        for index, result in enumerate(results):
            for y, engine in ((top + index * step, "weir"), (top + index * step + 10, "flink")):
                value = figure(result, engine)
                length = math.ceil(value / longest * (width - 60))
                parts.append(f'<rect x="{x}" y="{y}" width="{length}" height="9" fill="{COLOURS[engine]}"/>')
                parts.append(text(x + length + 4, y + 8, f"{value:.{digits}f}", 'font-size="10"'))
    size = f'viewBox="0 0 {56 + 3 * width} {top + len(results) * step + 10}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#222">'
    return "\n".join([opening, *parts, "</svg>\n"])


def write(report: Report, directory: Path) -> None:
    (directory / f"{report.other}.md").write_text(markdown(report) + "\n")
    (directory / f"{report.other}.json").write_text(json.dumps(asdict(report), indent=2))
    if report.other != "flink":
        return
    if headline := [result for result in report.results if not result.targets]:
        (directory / "flink.svg").write_text(chart(headline, report.is_production))
    else:
        (directory / "flink.svg").unlink(missing_ok=True)
