"""The queries, their sizes, and the sample of each result by which runs are compared."""

from dataclasses import dataclass, replace

from bench.harness.sql import create, example, generator, set_statements

# No workload spills with the first, and those of `ON_DISK` do with the second.
AMPLE_MIB = 12_288
SPILLING_MIB = 256
# A key that is cast only at the sink would make Weir keep every result a second time.
SCATTERED = "CAST(MOD(auction * 7654321 + bidder * 104729 + price * 7919, {events} + 1) AS BIGINT)"
NARROW = "SUBSTRING(extra, 1, 16)"
# About 400 bytes.
WIDE = "CONCAT(url, extra, url, extra, url, extra)"


@dataclass(frozen=True)
class Workload:
    # Reads the tables `bid` and `auction` of NEXMark, or the view `keyed`. `{events}` stands for their size.
    select: str
    result: str
    events: int
    # So many of the first compared columns are the key of an updating result.
    key_columns: int = 0
    payload: str = WIDE
    compared: str | None = None
    sampled: str = "MOD(k, 1009) = 0"
    auction_columns: str = "id BIGINT"

    def scaled(self, factor: float) -> Workload:
        return replace(self, events=max(1, round(self.events * factor / 50_000)) * 50_000)

    def script(self, settings: dict[str, str], is_flink: bool = False) -> str:
        """Drops the whole result, so that no planner can prune the state, and prints a sample of it."""
        compared, printing = self.compared or self.result, {"connector": "print"}
        if is_flink:
            # The harness answers on standard output.
            printing |= {"standard-error": "true"}
            # Or each sink would get its own copy of the query.
            shared = "table.optimizer.reuse-optimize-block-with-digest-enabled"
            settings = settings | {"parallelism.default": "1", shared: "true"}
        names = ", ".join(column.split()[0] for column in compared.split(", "))
        lines = [
            *set_statements(settings),
            create("bid", ", ".join(example("q18")[0]["bid"]), generator("bid", self.events)),
            create("auction", self.auction_columns, generator("auction", self.events)),
            create("dropped", self.result, {"connector": "blackhole"}),
            create("printed", compared, printing),
            f"CREATE VIEW keyed AS SELECT {SCATTERED} AS k, price, {self.payload} AS p, `dateTime` FROM bid;",
            f"CREATE VIEW answer AS {self.select};",
            # The harness ends a statement at the end of a line.
            (
                "EXECUTE STATEMENT SET BEGIN INSERT INTO dropped SELECT * FROM answer; "
                f"INSERT INTO printed SELECT {names} FROM answer WHERE {self.sampled}; END;\n"
            ),
        ]
        return "\n".join(lines).replace("{events}", str(self.events))


def nexmark(query: str, events: int, compared: str) -> Workload:
    tables, select = example(query)
    return Workload(select, ", ".join(tables["result"]), events, 2, WIDE, compared, "MOD(auction, 1009) = 0")


def q20(events: int) -> Workload:
    tables, select = example("q20")
    # Both tables have some of the names, which a view cannot take.
    listed, rest = select.removeprefix("SELECT ").split("\nFROM ")
    named = [
        f"{value} AS {column.split()[0]}" for value, column in zip(listed.split(","), tables["result"], strict=True)
    ]
    return Workload(
        f"SELECT {','.join(named)} FROM {rest}",
        ", ".join(tables["result"]),
        events,
        compared="auction BIGINT, bidder BIGINT, price BIGINT, bextra STRING, itemName STRING",
        sampled="MOD(price, 1009) = 0",
        auction_columns=", ".join(tables["auction"]),
    )


def last(order: str, events: int, payload: str) -> Workload:
    ranked = f"SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) AS rn FROM keyed"
    return Workload(f"SELECT k, price, p FROM ({ranked}) WHERE rn <= 1", ROW, events, 1, payload)


def windowed(window: str, events: int) -> Workload:
    select = f"SELECT k, COUNT(*) AS n, SUM(price) AS total FROM TABLE({window}) GROUP BY k, window_start, window_end"
    return Workload(select, "k BIGINT, n BIGINT, total BIGINT", events)


ROW = "k BIGINT, price BIGINT, p STRING"
JOIN = Workload(
    "SELECT a.k, a.p, b.p AS q FROM (SELECT * FROM keyed WHERE MOD(price, 2) = 0) a "
    "JOIN (SELECT * FROM keyed WHERE MOD(price, 2) = 1) b ON a.k = b.k",
    "k BIGINT, p STRING, q STRING",
    7_000_000,
)
AGGREGATE = Workload(
    "SELECT k, COUNT(*) AS n, SUM(price) AS total, MAX(p) AS p, MAX(SUBSTRING(p, 9)) AS q FROM keyed GROUP BY k",
    "k BIGINT, n BIGINT, total BIGINT, p STRING, q STRING",
    5_500_000,
    1,
)
# A minimum falls, so rows leave the top and others must move up.
RANKING = Workload(
    "SELECT rn, k, price, p FROM (SELECT *, ROW_NUMBER() OVER (ORDER BY price DESC, k) AS rn "
    "FROM (SELECT k, MIN(price) AS price, MAX(p) AS p FROM keyed GROUP BY k)) WHERE rn <= 100",
    f"rn BIGINT, {ROW}",
    2_000_000,
    1,
    sampled="TRUE",
)
# All bids have the key 0, as has their count, which comes at the end and reads the large key.
JOIN_KEY = Workload(
    "SELECT b.k, b.p, a.n FROM (SELECT k, p, k / ({events} + 1) AS j FROM keyed) b LEFT JOIN "
    "(SELECT COUNT(*) AS n FROM TABLE(TUMBLE(TABLE keyed, DESCRIPTOR(`dateTime`), INTERVAL '1' DAY)) "
    "GROUP BY window_start, window_end) a ON b.j = a.n / {events}",
    "k BIGINT, p STRING, n BIGINT",
    1_500_000,
)
# Of the auctions, which are 6 % of the events, 11 in 12 open a group each. The others then go to old groups.
BACKFILL = Workload(
    "SELECT k, COUNT(*) AS n, MAX(id) AS newest FROM (SELECT id, CASE WHEN id < {events} / 200 * 11 THEN id "
    "ELSE MOD(id * 104729, {events} / 200 * 11) END AS k FROM auction) GROUP BY k",
    "k BIGINT, n BIGINT, newest BIGINT",
    250_000_000,
    1,
    sampled="MOD(k, 251) = 0",
)

IN_MEMORY = {
    "join": replace(JOIN, events=4_000_000, payload=NARROW),
    "aggregate": replace(AGGREGATE, events=4_000_000, payload=NARROW),
    "last": last("`dateTime` DESC", 8_000_000, NARROW),
    "sessions": windowed(
        "SESSION(TABLE keyed PARTITION BY k, DESCRIPTOR(`dateTime`), INTERVAL '20' SECOND)", 4_000_000
    ),
    "window": windowed("TUMBLE(TABLE keyed, DESCRIPTOR(`dateTime`), INTERVAL '1' DAY)", 8_000_000),
    "ranking": replace(RANKING, events=1_000_000, payload="extra"),
}
# Each has about 2.5 GB of state.
ON_DISK = {
    "join": JOIN,
    "aggregate": AGGREGATE,
    # Ordered by time alone, Weir would keep only the time of each key.
    "last": last("`dateTime` DESC, price DESC, p DESC", 9_500_000, WIDE),
    "q18": nexmark("q18", 230_000_000, "auction BIGINT, bidder BIGINT, price BIGINT"),
    "q19": nexmark("q19", 33_000_000, "auction BIGINT, rn BIGINT, price BIGINT"),
}
LARGE_KEYS = {"join-key": JOIN_KEY, "ranking-key": RANKING}
GROWING = q20(4_000_000)
