"""The scripts that tests compare with Flink's results, with more events and a sink that drops the rows."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from bench.harness.process import ROOT
from bench.harness.session import Session
from bench.harness.sql import replaced
from bench.harness.weir import INTERVAL

MEMORY_MIB = 8192
MILLION_EVENTS = {"q3": 20, "q4": 3, "q7": 3, "q9": 3, "q15": 5, "q16": 3, "q17": 5, "q18": 4, "q19": 3, "q20": 3}
PATTERN_QUERIES = ("cep_q0", "cep_q1", "cep_q2", "cep_q3")
FRAUD_SCRIPTS = ("074-interval-join", "077-temporal-join", "090-match-card-testing", "100-fraud-velocity")
# The lines of testdata/fraud/txns.jsonl.gz, which has 2,000 cards.
TRANSACTIONS = 119_173
COPIES = 50
DROPPED = "'connector' = 'blackhole'"


def measure(session: Session, script: str, events: int) -> None:
    script = f"SET '{INTERVAL}' = '0 s';\n{script}"
    # The fraud data has late transactions.
    session.against_baseline(lambda weir: replace(weir, may_drop=True).sql(script, 1), events, MEMORY_MIB)


def nexmark(query: str, millions: int, session: Session) -> None:
    events = session.scaled(millions * 1e6, 50)
    script = (ROOT / f"examples/nexmark/{query}.sql").read_text()
    script = replaced(script, "'events' = '1000000'", f"'events' = '{events}'")
    measure(session, replaced(script, "'connector' = 'hash'", DROPPED), events)


@contextmanager
def fraud_data(directory: Path, copies: int) -> Iterator[Path]:
    """Each copy has cards of its own."""
    command = [sys.executable, "testdata/sql/replicate.py", "testdata/fraud", str(directory), str(copies)]
    subprocess.run(command, cwd=ROOT, check=True)
    yield directory


def fraud(name: str, session: Session) -> None:
    copies = session.scaled(COPIES)
    script = (ROOT / f"testdata/sql/{name}.sql").read_text()
    script = replaced(script, "'connector' = 'filesystem', 'path' = '${output}', 'format' = 'csv'", DROPPED)
    measure(session, replaced(script, "${data}", str(session.shared(fraud_data, copies))), copies * TRANSACTIONS)


CASES = {
    **{f"nexmark/{query}": partial(nexmark, query, millions) for query, millions in MILLION_EVENTS.items()},
    **{f"patterns/{query}": partial(nexmark, query, 3) for query in PATTERN_QUERIES},
    **{f"fraud/{name}": partial(fraud, name) for name in FRAUD_SCRIPTS},
}
