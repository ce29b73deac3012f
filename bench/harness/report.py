"""The figures of a suite, as a Markdown table and as JSON."""

import json
import math
import os
import re
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import NamedTuple


class Targets(NamedTuple):
    """The least that the project accepts, and what it aims at. Less is better if the goal is the lower one."""

    floor: float
    goal: float

    def verdict(self, value: float) -> str:
        meets_floor, meets_goal = (value >= bound if self.goal > self.floor else value <= bound for bound in self)
        word = "goal met" if meets_goal else "floor met" if meets_floor else "MISSED"
        return f"{word} ({self.floor:g}, {self.goal:g})"


def percentile(values: list[float], percent: int) -> float:
    """The least value that so many of them do not exceed."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def number(value: float) -> str:
    """With four digits, a ratio of 1.054 does not look as if it met a floor of 1.05."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.4g}"


def spread(values: list[float]) -> str:
    least, most = number(min(values)), number(max(values))
    return number(median(values)) + (f" ({least} to {most})" if least != most else "")


@dataclass
class Figure:
    case: str
    name: str
    # One for each run.
    values: list[float]
    # For the ratio if there is another side, and else for the values.
    targets: Targets | None = None
    # The other side, and its value in each pair.
    against: str = ""
    other_values: list[float] = field(default_factory=list)

    @property
    def ratios(self) -> list[float]:
        return [own / other for own, other in zip(self.values, self.other_values, strict=True)]

    def row(self) -> str:
        judged = self.ratios if self.against else self.values
        cells = [self.case, self.name, spread(self.values)]
        cells += [f"{self.against}: {spread(self.other_values)}", spread(judged)] if self.against else ["", ""]
        cells.append(self.targets.verdict(median(judged)) if self.targets else "")
        return f"| {' | '.join(cells)} |"


def processors() -> str:
    """Figures of two kinds of machine differ by more than most changes do."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return f"{os.process_cpu_count()} cores of {model[1] if model else 'an unknown processor'}"


@dataclass
class Report:
    # Sentences on the machine, the binaries and the options.
    setup: list[str]
    figures: list[Figure] = field(default_factory=list)
    # Why cases have no figures.
    failures: list[str] = field(default_factory=list)

    def markdown(self) -> str:
        failures = [f"FAILED, and missing from the figures: {failure}\n" for failure in self.failures]
        header = ["| Case | Figure | Weir | Against | Ratio | Verdict (floor, goal) |", "|---" * 6 + "|"]
        return "\n".join([*self.setup, "", *failures, *header, *(figure.row() for figure in self.figures)])

    def write(self, stem: Path) -> None:
        stem.with_suffix(".md").write_text(self.markdown() + "\n")
        stem.with_suffix(".json").write_text(json.dumps(asdict(self), indent=2) + "\n")
