//! The scenarios: jobs and sizes, each with a job that only reads the source, for comparison.

/// One measurement.
#[derive(Clone)]
pub struct Scenario {
    /// Short name; the query's name for NEXMark.
    pub name: &'static str,
    /// Description.
    pub what: &'static str,
    /// Job file, relative to the repository.
    pub job: &'static str,
    /// A job that only reads the same source: the upper limit.
    pub ceiling: Option<&'static str>,
    /// Records that one run processes.
    pub events: u64,
    /// Where they come from.
    pub input: Input,
    /// Processes it runs in.
    pub mode: Mode,
    /// Parallelism.
    pub parallelism: u32,
    /// Required million events per CPU-second on an idle machine with two cores; 0 for none.
    pub floor: f64,
    /// Further `-D name=value`.
    pub definitions: &'static [(&'static str, &'static str)],
    /// Memory of the worker; its default when absent.
    pub memory: Option<&'static str>,
}

/// Where the records come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// A generator inside the job.
    Generated,
    /// Real positions: this many copies of the file.
    Positions(u32),
    /// Reports of the source `fleet` as JSON lines.
    Trucks,
    /// A topic of Kafka with JSON reports.
    Topic,
}

/// In how many processes a scenario runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Coordinator and worker in one process.
    Local,
    /// A coordinator and two workers with one slot each.
    TwoWorkers,
}

const NEXMARK: Scenario = Scenario {
    name: "",
    what: "",
    job: "",
    ceiling: None,
    events: 20_000_000,
    input: Input::Generated,
    mode: Mode::Local,
    parallelism: 2,
    floor: 0.0,
    definitions: &[],
    memory: None,
};

/// All scenarios, sizes divided by `shrink`.
pub fn all(shrink: u64) -> Vec<Scenario> {
    let mut scenarios = nexmark();
    scenarios.extend(others());
    scenarios.extend(checkpoints());
    scenarios.extend(kafka());
    for scenario in &mut scenarios {
        scenario.events = (scenario.events / shrink.max(1) / 50).max(1) * 50;
        if let Input::Positions(copies) = &mut scenario.input {
            *copies = (*copies / shrink.max(1) as u32).max(1);
            scenario.events = u64::from(*copies) * 139_098;
        }
    }
    scenarios
}

fn nexmark() -> Vec<Scenario> {
    let query = |name, what, job, ceiling, floor| Scenario {
        name,
        what,
        job,
        ceiling: Some(ceiling),
        floor,
        ..NEXMARK
    };
    vec![
        query(
            "q0",
            "pass through",
            "examples/nexmark/q0_blackhole.yaml",
            "crates/bench/jobs/source_q0.yaml",
            6.0,
        ),
        query(
            "q1",
            "currency, decimal",
            "examples/nexmark/q1_blackhole.yaml",
            "crates/bench/jobs/source_q0.yaml",
            6.0,
        ),
        query("q2", "filter", "examples/nexmark/q2_blackhole.yaml", "crates/bench/jobs/source_q2.yaml", 6.0),
        query(
            "q7w",
            "highest bid per window",
            "examples/nexmark/q7w_blackhole.yaml",
            "crates/bench/jobs/source_q7w.yaml",
            5.0,
        ),
        query(
            "q8",
            "new users, window join",
            "examples/nexmark/q8_blackhole.yaml",
            "crates/bench/jobs/source_q8.yaml",
            6.0,
        ),
        query(
            "q5",
            "hot items, hopping window",
            "examples/nexmark/q5_blackhole.yaml",
            "crates/bench/jobs/source_q5.yaml",
            2.0,
        ),
        query(
            "q11",
            "sessions per bidder",
            "examples/nexmark/q11_blackhole.yaml",
            "crates/bench/jobs/source_q11.yaml",
            1.7,
        ),
        Scenario {
            mode: Mode::TwoWorkers,
            ..query(
                "q5-two-workers",
                "hot items, two workers over gRPC",
                "examples/nexmark/q5_blackhole.yaml",
                "crates/bench/jobs/source_q5.yaml",
                0.0,
            )
        },
    ]
}

fn others() -> Vec<Scenario> {
    vec![
        Scenario {
            name: "positions",
            what: "JSON lines of real positions, windows per vehicle and minute, written as CSV",
            job: "examples/positions/tumble_1m_by_vehicle.yaml",
            ceiling: Some("crates/bench/jobs/source_positions.yaml"),
            input: Input::Positions(20),
            events: 20 * 139_098,
            floor: 1.0,
            ..NEXMARK
        },
        Scenario {
            name: "trucks",
            what: "JSON lines of a fleet, reports and speed per region and minute, written as CSV",
            job: "crates/bench/jobs/trucks.yaml",
            ceiling: Some("crates/bench/jobs/source_trucks.yaml"),
            input: Input::Trucks,
            events: 3_000_000,
            floor: 1.0,
            ..NEXMARK
        },
        Scenario {
            name: "keys-10m",
            what: "tumbling count over 10 million keys: memory",
            job: "crates/bench/jobs/keys_10m.yaml",
            events: 166_700_000,
            ..NEXMARK
        },
        Scenario {
            name: "latency",
            what: "job with an exchange and no window, at half its top speed (75 M events/s): latency",
            job: "crates/bench/jobs/latency.yaml",
            events: 370_000_000,
            definitions: &[("pace", "37000000")],
            ..NEXMARK
        },
    ]
}

/// Reads 252-byte JSON records from Kafka.
fn kafka() -> Vec<Scenario> {
    let scenario = |name, what, job, floor| Scenario {
        name,
        what,
        job,
        floor,
        input: Input::Topic,
        events: 10_000_000,
        definitions: &[("execution.checkpointing.interval", "10 s")],
        ..NEXMARK
    };
    vec![
        scenario("kafka-raw", "Kafka: records as they are", "crates/bench/jobs/kafka_raw.yaml", 0.0),
        scenario("kafka-read", "Kafka: six fields of eleven", "crates/bench/jobs/kafka_read.yaml", 0.75),
        scenario(
            "kafka-window",
            "Kafka: windows per truck and minute",
            "crates/bench/jobs/kafka_window.yaml",
            0.6,
        ),
        // State goes to RocksDB only when memory is short, so all windows stay open until the end.
        Scenario {
            memory: Some("128MiB"),
            definitions: &[("execution.checkpointing.interval", "10 s"), ("patience", "1 h")],
            ..scenario(
                "kafka-rocksdb",
                "Kafka: the same windows, more than memory holds",
                "crates/bench/jobs/kafka_window.yaml",
                0.5,
            )
        },
        scenario(
            "kafka-to-kafka",
            "Kafka: the same windows, written to Kafka exactly once",
            "crates/bench/jobs/kafka_to_kafka.yaml",
            0.5,
        ),
        // Readers, state, output that is written ahead all at once, and its publishers share the memory.
        Scenario {
            memory: Some("256MiB"),
            definitions: &[("execution.checkpointing.interval", "10 s"), ("patience", "1 h")],
            ..scenario(
                "kafka-memory",
                "Kafka: all windows stay open and are written at the end, within 256 MiB",
                "crates/bench/jobs/kafka_to_kafka.yaml",
                0.0,
            )
        },
    ]
}

/// Checkpoint intervals: none, 10 s (the default), one second.
const INTERVALS: [(&str, &[(&str, &str)]); 3] = [
    ("", &[("execution.checkpointing.interval", "0 s")]),
    ("-10s", &[("execution.checkpointing.interval", "10 s")]),
    ("-1s", &[("execution.checkpointing.interval", "1 s")]),
];

/// Fifty times as many events in the same event time, so that state does not fit into a small memory.
const DENSE: &[(&str, &str)] = &[("rate", "5000000"), ("execution.checkpointing.interval", "10 s")];

const DENSE_SESSIONS: &[(&str, &str)] = &[("rate", "2000000"), ("execution.checkpointing.interval", "10 s")];

/// Measures the cost of checkpoints and of state on disk. The same jobs without them run in the same
/// measurement.
fn checkpoints() -> Vec<Scenario> {
    let jobs = [
        (["q5-long", "q5-long-10s", "q5-long-1s"], "examples/nexmark/q5_blackhole.yaml", 700_000_000),
        (["q11-long", "q11-long-10s", "q11-long-1s"], "examples/nexmark/q11_blackhole.yaml", 700_000_000),
        (
            ["keys-again", "keys-again-10s", "keys-again-1s"],
            "crates/bench/jobs/keys_again.yaml",
            8_000_000_000,
        ),
    ];
    let mut scenarios = Vec::new();
    for (names, job, events) in jobs {
        for (name, (_, definitions)) in names.into_iter().zip(INTERVALS) {
            let what = "the same job without checkpoints, with one every 10 s, and with one every second";
            scenarios.push(Scenario { name, what, job, events, definitions, ..NEXMARK });
        }
    }
    let dense = Scenario { events: 300_000_000, definitions: DENSE, memory: Some("128MiB"), ..NEXMARK };
    scenarios.push(Scenario {
        name: "q5-disk-10s",
        what: "hot items, 50 times as many per window, 128 MiB: state in RocksDB, checkpoint every 10 s",
        job: "examples/nexmark/q5_blackhole.yaml",
        ..dense.clone()
    });
    scenarios.push(Scenario {
        name: "q11-disk-10s",
        what: "sessions, 20 times as many at once, 128 MiB: state in RocksDB, checkpoint every 10 s",
        job: "examples/nexmark/q11_blackhole.yaml",
        definitions: DENSE_SESSIONS,
        ..dense
    });
    let (_, definitions) = INTERVALS[0];
    let disk =
        Scenario { job: "crates/bench/jobs/keys_10m.yaml", events: 500_000_000, definitions, ..NEXMARK };
    scenarios.push(Scenario { name: "keys-30m", what: "30 million keys in memory", ..disk.clone() });
    scenarios.push(Scenario {
        name: "keys-30m-disk",
        what: "30 million keys with 128 MiB of memory: state goes to RocksDB",
        memory: Some("128MiB"),
        ..disk
    });
    scenarios
}

/// Scenarios to compare: each with its baseline.
pub const RATIOS: [(&str, &str); 7] = [
    ("q5-long-10s", "q5-long"),
    ("q5-long-1s", "q5-long"),
    ("q11-long-10s", "q11-long"),
    ("q11-long-1s", "q11-long"),
    ("keys-again-10s", "keys-again"),
    ("keys-again-1s", "keys-again"),
    ("keys-30m-disk", "keys-30m"),
];
