"""Computes the random queries once more, with DataFusion, and compares its rows with Weir's. `scripts/sql` calls it.

Usage: datafusion_check.py CASES [SEED]. CASES is the file of WEIR_DIFFERENTIAL_CASES. With a seed, that case is shown
step by step. It must not know Weir. What DataFusion cannot compute is counted; other rows than Weir's are a failure.
"""

import json
import re
import sys
from collections import Counter, defaultdict

import pyarrow as pa
from datafusion import SessionConfig, SessionContext, udf

# As in reference.rs.
VIEWS = {
    "ticks": "SELECT value * 1000 AS t FROM generate_series(-60, 120)",
    "t0": "SELECT k, v, w, s, ts, seq FROM arrivals WHERE tab = 0",
    "t1": "SELECT k, v, w, s, ts, seq FROM arrivals WHERE tab = 1",
    "versions": "SELECT * FROM arrivals WHERE tab = 2",
    "c": "SELECT k, v, w, s, ts FROM arrivals WHERE NOT is_deleted "
    "AND seq IN (SELECT MAX(seq) FROM arrivals WHERE tab = 2 GROUP BY k)",
}
TYPES = {"s": pa.string(), "is_deleted": pa.bool_()}
# What DataFusion 55 computes wrongly; docs/internals/design/testing.md has examples.
# For such a query only SQLite can fail the test.
KNOWN_WRONG = {
    "nulls in NOT IN, behind OR or correlated": r"NOT IN \(SELECT",
    "the key of USING is always the left one": r"(RIGHT|FULL) JOIN \w+ b USING",
    "WHERE is moved before an outer join": r"(LEFT|RIGHT|FULL) JOIN .* ON .* WHERE \(",
}
# Beyond these shares, and a few cases more, the check itself is broken. Measured: 0.061 and 0.003.
SHARES_MAX = {"refused": 0.07, "known": 0.005}
FEW = 20


class Engine:
    def __init__(self):
        config = SessionConfig({"datafusion.sql_parser.default_null_ordering": "nulls_min"})
        self.context = SessionContext(config.with_target_partitions(1))
        self.context.register_udf(udf(self.mark, [pa.int64()] * 2, pa.int64(), "stable", "mark"))
        self.marks = {}

    def mark(self, seqs, tables):
        """The least watermark that each arrival met, of the tables whose bits are set."""
        pairs = zip(seqs.to_pylist(), tables.to_pylist())
        least = [min(self.marks[seq, tab] for tab in range(3) if bits >> tab & 1) for seq, bits in pairs]
        return pa.array(least, pa.int64())

    def put(self, name, columns):
        typed = {column: pa.array(values).cast(TYPES.get(column, pa.int64())) for column, values in columns.items()}
        self.context.deregister_table(name)
        self.context.register_record_batches(name, [[pa.record_batch(typed)]])

    def compute(self, case, shows):
        """The columns of the last step."""
        marks = case["marks"]
        self.marks = dict(zip(zip(marks["seq"], marks["tab"]), marks["mark"]))
        self.put("arrivals", case["arrivals"])
        words = {word for _, sql in case["steps"] for word in re.findall(r"\w+", sql)}
        for name, sql in [view for view in VIEWS.items() if view[0] in words] + case["steps"]:
            columns = self.context.sql(sql).to_pydict()
            if shows:
                print(f"{name} = {sql}\n  {list(zip(*columns.values()))}")
            self.put(name, columns)
        return columns


def judge(engine, case, shows):
    """What has become of a case: "same", "differs", or why it cannot be told."""
    try:
        columns = engine.compute(case, shows)
    except Exception as error:  # DataFusion has no class of its own for its errors.
        if shows:
            print(error)
        return "refused: " + re.match(r"[^(.]{0,120}", " ".join(str(error).split()))[0]
    weir, other = (Counter(zip(*(of[name] for name in case["result"]))) for of in (case["result"], columns))
    if weir == other:
        return "same"
    known = [what for what, text in KNOWN_WRONG.items() if any(re.search(text, sql) for _, sql in case["steps"])]
    if shows or not known:
        print(f"seed {case['seed']}: only Weir has {list(weir - other)}, only DataFusion {list(other - weir)}")
    return f"known to be wrong: {known[0]}" if known else "differs"


def main(path, seed=None):
    engine, seeds = Engine(), defaultdict(list)
    with open(path, encoding="utf-8") as lines:
        for case in (case for case in map(json.loads, lines) if seed in (None, str(case["seed"]))):
            seeds[judge(engine, case, shows=seed is not None)].append(case["seed"])
    for verdict, own in sorted(seeds.items(), key=lambda item: -len(item[1])):
        print(f"{len(own):6} {verdict} (first: seed {own[0]})")
    count = sum(map(len, seeds.values()))
    excused = {word: sum(len(own) for verdict, own in seeds.items() if verdict.startswith(word)) for word in SHARES_MAX}
    is_weak = not seeds["same"] or any(excused[word] > most * count + FEW for word, most in SHARES_MAX.items())
    if seed is None and (seeds["differs"] or is_weak):
        sys.exit(f"DataFusion does not confirm these queries. To see one: {sys.executable} {sys.argv[0]} {path} SEED")


if __name__ == "__main__":
    main(*sys.argv[1:])
