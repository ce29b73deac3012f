"""What upgrades, rescales and rebuilds of a job that reads Kafka cost."""

import base64
import itertools
import json
import random
import time
from collections.abc import Callable
from threading import Event, Thread

from bench.harness.cluster import JOB, Layout, new_cluster
from bench.harness.kafka import kafka_broker
from bench.harness.report import Targets
from bench.harness.session import Session

PARTITIONS = 24
KEYS = 100_000
TEXT_BYTES = 1000
HISTORY_RECORDS = 10_000_000
LIVE_RECORDS_PER_S = 50
# A printed id is its revision times this, plus the id of its record.
REVISION_STEP = 10**9
# Between two changes of the job.
REST_S = 10


class FedCluster:
    """A cluster with one worker, and a topic of events. The job prints the ids of those that have no text."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.broker = session.shared(kafka_broker)
        self.topic = self.broker.new_topic("events", PARTITIONS)
        self.producer = self.broker.producer({})
        self.ids = itertools.count()
        self.cluster = session.stack.enter_context(new_cluster(session.weir(), Layout(slots=PARTITIONS)))

    def write(self, turn: int, text: str = "") -> None:
        record = json.dumps({"id": next(self.ids), "pad": text})
        self.producer.produce(self.topic, record, partition=turn % PARTITIONS)
        self.producer.poll(0)

    def write_history(self, count: int, text: Callable[[], str]) -> None:
        for number in range(count):
            # One partition at a time, since each costs the broker a request.
            self.write(number // 1000, text())
            if number % 50_000 == 0:
                self.producer.flush()
        self.producer.flush()

    def write_random_texts(self) -> None:
        seeded = random.Random(1)
        count = self.session.scaled(KEYS)
        self.write_history(count, lambda: base64.b85encode(seeded.randbytes(TEXT_BYTES * 4 // 5)).decode())

    def go_live(self) -> None:
        """Writes events without a text until the case ends."""
        ended = Event()

        def feed() -> None:
            began = time.monotonic()
            for turn in itertools.count():
                if ended.wait(began + turn / LIVE_RECORDS_PER_S - time.monotonic()):
                    break
                self.write(turn)
            self.producer.flush()

        thread = Thread(target=feed)
        thread.start()
        self.session.stack.callback(thread.join)
        self.session.stack.callback(ended.set)

    def apply(self, statements: str, *flags: str) -> None:
        self.cluster.apply(
            f"""SET 'execution.checkpointing.interval' = '5 s';
            SET 'parallelism.default' = '2';
            CREATE TABLE events (id BIGINT, pad STRING) WITH ('connector' = 'kafka', 'topic' = '{self.topic}',
              'properties.bootstrap.servers' = '{self.broker.address}',
              'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
            {statements}""",
            *flags,
        )

    def apply_totals(self, revision: int, aggregate: str, topic: str, *flags: str) -> None:
        """Keeps an aggregate for each key in a topic of upserts."""
        self.apply(
            f"""CREATE TABLE shown (id BIGINT) WITH ('connector' = 'print');
            CREATE TABLE totals (k BIGINT PRIMARY KEY NOT ENFORCED, total BIGINT) WITH ('connector' = 'upsert-kafka',
              'topic' = '{topic}', 'properties.bootstrap.servers' = '{self.broker.address}',
              'key.format' = 'json', 'value.format' = 'json', 'sink.delivery-guarantee' = 'at-least-once');
            EXECUTE STATEMENT SET BEGIN
              INSERT INTO totals SELECT MOD(id, {KEYS}), {aggregate} FROM events GROUP BY MOD(id, {KEYS});
              INSERT INTO shown SELECT id + CAST({revision} AS BIGINT) * {REVISION_STEP} FROM events WHERE pad = '';
            END;""",
            *flags,
        )

    def first_printed(self) -> dict[int, float]:
        """When each id first came, in that order."""
        times: dict[int, float] = {}
        for row in self.cluster.printed[:]:
            times.setdefault(row.first_number, row.came_at)
        return times

    def wait_for_state(self) -> None:
        """Waits until a checkpoint has all random texts, and reports its size."""
        cluster = self.cluster
        state_bytes = self.session.scaled(KEYS) * TEXT_BYTES

        def is_built() -> bool:
            return cluster.metric(cluster.workers[0], "task_stateBytes") >= state_bytes and bool(cluster.printed)

        cluster.wait("the state is built", is_built, JOB)
        cluster.pass_checkpoints(3)
        size = cluster.metric(cluster.coordinators[0], "job_lastCheckpointSize")
        self.session.record("MB of a checkpoint", [size / 1e6])

    def pause_s(self, change: Callable[[], object]) -> float:
        """The longest time without a new result, from the order until five seconds of results after its end."""
        first = len(self.first_printed()) - 1
        change()
        ended = time.monotonic()
        self.cluster.wait("results come again", lambda: max(self.first_printed().values()) > ended + 5)
        times = list(self.first_printed().values())[first:]
        time.sleep(REST_S)
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def printed_at(self, revision: int, ids: range, count: int) -> float:
        """Waits until a revision has printed `count` of these ids, and returns when it had."""

        def times() -> list[float]:
            return [at for number, at in self.first_printed().items() if number - revision * REVISION_STEP in ids]

        self.cluster.wait(f"revision {revision} catches up", lambda: len(times()) >= count)
        return times()[count - 1]


def upgrade_pause(session: Session) -> None:
    fed = FedCluster(session)
    timeouts_min = itertools.count(11)
    parallelisms = itertools.cycle("32")

    def upgrade() -> None:
        fed.apply(f"""SET 'execution.checkpointing.timeout' = '{next(timeouts_min)} min';
            CREATE TABLE shown (id BIGINT, size INT) WITH ('connector' = 'print');
            INSERT INTO shown SELECT id, CHAR_LENGTH(MAX(pad)) FROM events
            GROUP BY id HAVING CHAR_LENGTH(MAX(pad)) = 0;""")

    def rescale() -> None:
        fed.cluster.client("rescale", JOB, "-p", next(parallelisms))

    fed.write_random_texts()
    fed.go_live()
    upgrade()
    fed.wait_for_state()
    session.compare("Pause, s", session.pairs(lambda: fed.pause_s(upgrade), lambda: fed.pause_s(rescale)), "rescale")


def rebuild_pause(session: Session) -> None:
    fed = FedCluster(session)
    topic = fed.broker.new_topic("totals", 2)
    revisions = itertools.count(1)
    addend = 0

    def upgrade(*flags: str) -> None:
        fed.apply_totals(next(revisions), f"CHAR_LENGTH(MAX(pad)) + {addend + 1}", topic, *flags)

    def rebuild() -> None:
        """Every row of the sink changes."""
        nonlocal addend
        addend += 1
        upgrade("--rebuild")

    fed.write_random_texts()
    fed.go_live()
    upgrade()
    fed.wait_for_state()
    pairs = session.pairs(lambda: fed.pause_s(rebuild), lambda: fed.pause_s(upgrade))
    session.compare("Pause, s", pairs, "plain upgrade", Targets(10, 2))


def rebuild_time(session: Session) -> None:
    fed = FedCluster(session)
    history_count = session.scaled(HISTORY_RECORDS)
    fed.write_history(history_count, lambda: "x")
    for partition in range(PARTITIONS):
        fed.write(partition)
    fed.producer.flush()
    last_ids = range(history_count, history_count + PARTITIONS)
    fed.go_live()
    revisions = itertools.count(1, 2)

    def pair() -> tuple[float, float]:
        """A rebuild needs the new job before it, so the sides cannot take turns to begin."""
        topic = fed.broker.new_topic("totals", 2)
        revision = next(revisions)
        began = time.monotonic()
        fed.apply_totals(revision, "SUM(id)", topic, "--fresh")
        new_job_s = fed.printed_at(revision, last_ids, PARTITIONS) - began
        time.sleep(REST_S)
        began = time.monotonic()
        fed.apply_totals(revision + 1, "SUM(2 * id)", topic, "--rebuild")
        return fed.printed_at(revision + 1, range(REVISION_STEP), 1) - began, new_job_s

    session.compare("Seconds", session.repeat(pair), "new job", Targets(2, 1.2))


CASES = {"upgrade": upgrade_pause, "rebuild/pause": rebuild_pause, "rebuild/time": rebuild_time}
