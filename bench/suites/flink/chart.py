"""The picture of the README: a row for each query, with a pair of bars in each of three panels."""

import math
from dataclasses import dataclass
from statistics import median

from bench.harness.report import Figure
from bench.harness.session import PEAK, RATE, SECONDS

COLOURS = ("#0b6bcb", "#e08a1e")
TOP = 104
ROW_HEIGHT = 24
PANEL_WIDTH = 290
BOLD = 'font-weight="bold"'


@dataclass
class Panel:
    figure_name: str
    title: str
    # Formats the geometric mean.
    mean: str
    digits: int
    unit: float = 1


PANELS = (
    Panel(RATE, "Million records per CPU-second", "{:.1f} times", 2, 1e6),
    Panel(SECONDS, "Seconds", "{:.2f} of", 1),
    Panel(PEAK, "Peak memory, MiB", "{:.2f} of", 0),
)


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{words}</text>'


def bars(panel: Panel, figures: list[Figure], x: int) -> list[str]:
    rows = [[median(side) / panel.unit for side in (figure.values, figure.other_values)] for figure in figures]
    longest = max(map(max, rows))
    parts = []
    for index, row in enumerate(rows):
        for value, colour, offset in zip(row, COLOURS, (0, 10), strict=True):
            y = TOP + index * ROW_HEIGHT + offset
            length = math.ceil(value / longest * (PANEL_WIDTH - 60))
            parts.append(f'<rect x="{x}" y="{y}" width="{length}" height="9" fill="{colour}"/>')
            parts.append(text(x + length + 4, y + 8, f"{value:.{panel.digits}f}", 'font-size="10"'))
    return parts


def chart(figures: dict[str, list[Figure]], means: dict[str, float], is_plain: bool) -> str:
    """Its own background suits dark pages too."""
    title = "NEXMark from Kafka to Kafka, exactly once" + ("" if is_plain else ", with TLS and lz4")
    parts = [f"<title>{title}</title>", '<rect width="100%" height="100%" fill="#fff"/>']
    parts.append(text(16, 30, title, f'font-size="17" {BOLD}'))
    for x, colour, name in zip((740, 810), COLOURS, ("Weir", "Flink 2.3"), strict=True):
        parts += [f'<rect x="{x}" y="19" width="12" height="12" fill="{colour}"/>', text(x + 17, 30, name)]
    for index, figure in enumerate(figures[RATE]):
        parts.append(text(46, TOP + index * ROW_HEIGHT + 14, figure.case.split("/")[1], 'text-anchor="end"'))
    for place, panel in enumerate(PANELS):
        x = 56 + place * PANEL_WIDTH
        mean = panel.mean.format(means[panel.figure_name])
        parts += [text(x, 68, panel.title, BOLD), text(x, 87, f"Geometric mean: {mean} Flink's", 'fill="#555"')]
        parts += bars(panel, figures[panel.figure_name], x)
    size = f'viewBox="0 0 {56 + 3 * PANEL_WIDTH} {TOP + len(figures[RATE]) * ROW_HEIGHT + 10}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#222">'
    return "\n".join([opening, *parts, "</svg>\n"])
