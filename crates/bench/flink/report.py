"""The results as Markdown tables, as JSON and as a chart."""

import json
import math
import os
import re
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import geometric_mean, median

from cases import MEMORY_TARGETS, RATE_TARGETS
from engines import PARALLELISM, Run

COLOURS = {"weir": "#0b6bcb", "flink": "#e08a1e"}


@dataclass
class Pair:
    weir: Run
    flink: Run


@dataclass
class Result:
    suite: str
    query: str
    records: int
    compared_rows: int
    targets: tuple[int, int] | None
    pairs: list[Pair]

    def figure(self, engine: str, name: str) -> float:
        """The median of a field of `Run`."""
        return float(median(getattr(getattr(pair, engine), name) for pair in self.pairs))

    def rate(self, engine: str) -> float:
        """Million records per CPU-second."""
        return self.records / self.figure(engine, "cpu_s") / 1e6

    def ratios(self, name: str) -> list[float]:
        """Flink's figure divided by Weir's, in each pair."""
        return sorted(getattr(pair.flink, name) / getattr(pair.weir, name) for pair in self.pairs)


def setup(runs: int, memory_mib: int, heap_mib: int, rocksdb_mib: int | None) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    state = f"{rocksdb_mib} MiB for RocksDB" if rocksdb_mib else "its state on the heap"
    return (
        f"{len(os.sched_getaffinity(0))} cores{f' of {model[1]}' if model else ''}, parallelism {PARALLELISM}, "
        f"pairs of runs: {runs}. Weir has `--memory {memory_mib}MiB`.\nFlink has a heap of {heap_mib} MiB, and {state}."
    )


def mean_ratio(results: list[Result], name: str) -> float:
    return geometric_mean(median(result.ratios(name)) for result in results)


def verdict(targets: tuple[float, float], meets: Callable[[float], bool]) -> str:
    floor, goal = targets
    word = "meets the goal" if meets(goal) else "meets the floor" if meets(floor) else "MISSES THE FLOOR"
    return f"{floor} | {goal} | {word}"


def row(result: Result, name: str) -> str:
    ratios = result.ratios("cpu_s")
    cells = [name, f"{result.records / 1e6:.2f}", *(f"{result.rate(engine):.2f}" for engine in COLOURS)]
    cells.append(f"{median(ratios):.1f} ({ratios[0]:.1f} to {ratios[-1]:.1f})")
    cells.append(" / ".join(f"{result.figure(engine, 'wall_s'):.1f}" for engine in COLOURS))
    cells.append(" / ".join(f"{result.figure(engine, 'peak_mib'):.0f}" for engine in COLOURS))
    if result.targets:
        cells.append(verdict(result.targets, lambda target: median(ratios) >= target))
    return f"| {' | '.join(cells)} |"


def header(*names: str) -> list[str]:
    return ["", f"| {' | '.join(names)} |", "|---" * len(names) + "|"]


def markdown(results: list[Result], setup: str) -> str:
    lines = [setup, "Rates are million records per CPU-second. Pairs of figures are Weir / Flink."]
    columns = "Million records", "Weir", "Flink", "Ratio (range)", "Seconds", "Peak MiB"
    if headline := [result for result in results if not result.targets]:
        rate, memory = mean_ratio(headline, "cpu_s"), 1 / mean_ratio(headline, "peak_mib")
        lines += header(f"Geometric mean of {len(headline)} queries", "Weir to Flink", "Floor", "Goal", "Verdict")
        lines += [
            f"| Records per CPU-second | {rate:.1f} | {verdict(RATE_TARGETS, lambda target: rate >= target)} |",
            f"| The same if Flink's JIT compiler counts | {mean_ratio(headline, 'all_cpu_s'):.1f} | | | |",
            f"| Peak memory | {memory:.2f} | {verdict(MEMORY_TARGETS, lambda target: memory <= target)} |",
            f"| Wall time | {1 / mean_ratio(headline, 'wall_s'):.2f} | | | |",
        ]
        lines += header("Query", *columns) + [row(result, result.query) for result in headline]
    if others := [result for result in results if result.targets]:
        lines += header("Case", *columns, "Floor", "Goal", "Verdict")
        lines += [row(result, f"`{result.suite}/{result.query}`") for result in others]
    return "\n".join(lines)


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{words}</text>'


def chart(results: list[Result]) -> str:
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
    title = "NEXMark from Kafka to Kafka, exactly once"
    parts = [f"<title>{title}</title>", '<rect width="100%" height="100%" fill="#fff"/>']
    parts.append(text(16, 30, title, f'font-size="17" {bold}'))
    for x, engine, name in (740, "weir", "Weir"), (810, "flink", "Flink 2.3"):
        parts += [f'<rect x="{x}" y="19" width="12" height="12" fill="{COLOURS[engine]}"/>', text(x + 17, 30, name)]
    parts += [text(46, top + index * step + 14, of.query, 'text-anchor="end"') for index, of in enumerate(results)]
    for place, (name, mean, digits, figure) in enumerate(panels):
        x, longest = 56 + place * width, max(figure(result, engine) for result in results for engine in COLOURS)
        parts += [text(x, 68, name, bold), text(x, 87, f"Geometric mean: {mean} Flink's", 'fill="#555"')]
        for index, result in enumerate(results):
            for y, engine in (top + index * step, "weir"), (top + index * step + 10, "flink"):
                value = figure(result, engine)
                length = math.ceil(value / longest * (width - 60))
                parts.append(f'<rect x="{x}" y="{y}" width="{length}" height="9" fill="{COLOURS[engine]}"/>')
                parts.append(text(x + length + 4, y + 8, f"{value:.{digits}f}", 'font-size="10"'))
    size = f'viewBox="0 0 {56 + 3 * width} {top + len(results) * step + 10}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#222">'
    return "\n".join([opening, *parts, "</svg>\n"])


def write(results: list[Result], setup: str, directory: Path) -> None:
    (directory / "flink.md").write_text(markdown(results, setup) + "\n")
    (directory / "flink.json").write_text(json.dumps({"setup": setup, "results": list(map(asdict, results))}, indent=2))
    if headline := [result for result in results if not result.targets]:
        (directory / "flink.svg").write_text(chart(headline))
    else:
        (directory / "flink.svg").unlink(missing_ok=True)
