//! The real positions give exactly the expected results: at every parallelism and batch size, from one file
//! or many, in one process or over two workers; with a short watermark, results and late records add up to
//! the whole; and with allowed lateness, delayed uploads change nothing.

use std::io::Read;
use std::path::{Path, PathBuf};

use weir_tests::{Cluster, assert_same, command, defining, root, sorted_lines, succeed};

const JOBS: [&str; 5] = [
    "tumble_1m_by_vehicle",
    "hop_5m_1m_by_cell",
    "session_10m_by_vehicle",
    "latest_by_vehicle",
    "quality_10m",
];
const INPUT: &str = "testdata/positions/positions.jsonl.gz";

fn expected(job: &str) -> Vec<String> {
    sorted_lines(&root().join(format!("testdata/positions/expected/{job}.csv")))
}

struct Workspace(tempfile::TempDir);

impl Workspace {
    fn new() -> Self {
        Workspace(tempfile::tempdir().expect("a directory for results"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a job in one process and compares its result.
    fn check(&self, job: &str, parallelism: &str, input: &str, config: &[(&str, &str)]) {
        let output = self.path(&format!("{job}.csv"));
        let output_text = output.display().to_string();
        let run = command(&["local", "run", &format!("examples/positions/{job}.yaml"), "-p", parallelism]);
        succeed(defining(defining(run, &[("input", input), ("output", &output_text)]), config));
        let what = format!("{job}, parallelism {parallelism}, input {input}, {config:?}");
        assert_same(&sorted_lines(&output), &expected(job), &what);
    }

    /// Cuts the input: `count` files of consecutive lines, or of every count-th line.
    fn cut(&self, count: usize, is_consecutive: bool) -> PathBuf {
        let text = lines();
        let lines: Vec<&str> = text.lines().collect();
        let directory = self.path(if is_consecutive { "consecutive" } else { "dealt" });
        std::fs::create_dir_all(&directory).expect("a directory for the parts");
        let share = lines.len().div_ceil(count);
        for part in 0..count {
            let is_mine =
                |index: usize| if is_consecutive { index / share == part } else { index % count == part };
            let mine: String = lines
                .iter()
                .enumerate()
                .filter(|(index, _)| is_mine(*index))
                .flat_map(|(_, line)| [*line, "\n"])
                .collect();
            std::fs::write(directory.join(format!("part-{part}.jsonl")), mine).expect("write a part");
        }
        directory
    }
}

impl Workspace {
    /// The input, of which a quarter of the vehicles upload two hours at once; half of them newest first.
    fn delayed(&self) -> String {
        const OUTAGE_MS: i64 = 2 * 3_600_000;
        let text = lines();
        let mut reports: Vec<&str> = text.lines().collect();
        reports.sort_by_cached_key(|line| {
            let report: serde_json::Value = serde_json::from_str(line).expect("a report");
            let time = |name: &str| report[name].as_i64().expect("a time");
            let upload_ms = (time("arrival_time_ms") / OUTAGE_MS + 1) * OUTAGE_MS;
            match report["vehicle_id"].as_str().and_then(|id| id.chars().last()) {
                Some('0' | '1') => (upload_ms, time("event_time_ms")),
                Some('2' | '3') => (upload_ms, -time("event_time_ms")),
                _ => (time("arrival_time_ms"), 0),
            }
        });
        self.write("delayed.jsonl", &(reports.join("\n") + "\n"))
    }

    fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).expect("the directory is ours");
        self.path(name).display().to_string()
    }

    /// The mileage, the trips and the stops that `trips.sql` finds in a file of positions.
    fn trips(&self, name: &str, input: &str, delay_min: u32, lateness: &str) -> Vec<Vec<String>> {
        let table = format!(
            "CREATE TEMPORARY TABLE reports (
               vehicle_id STRING, event_time_ms BIGINT, lat DOUBLE, lon DOUBLE, speed_kt DOUBLE,
               truck_id AS vehicle_id, speed_kmh AS speed_kt - 420,
               measured_at AS TO_TIMESTAMP_LTZ(event_time_ms, 3),
               WATERMARK FOR measured_at AS measured_at - INTERVAL '{delay_min}' MINUTE
             ) WITH ('connector' = 'filesystem', 'path' = '{input}', 'format' = 'json',
               'scan.watermark.emit.strategy' = 'on-event');"
        );
        let init = self.write("reports.sql", &table);
        let output = self.path(name);
        let run = command(&["sql", "-p", "2", "-i", &init, "-f", "examples/truck-tracking/trips.sql"]);
        let definitions = [
            ("output", output.to_str().expect("a text path")),
            ("trucks", "1"),
            ("speedup", "0"),
            ("table.exec.emit.allow-lateness", lateness),
        ];
        succeed(defining(run, &definitions));
        let mut results =
            ["mileage.csv", "trips.csv", "stops.csv"].map(|file| sorted_lines(&output.join(file)));
        // These files have no header, so their first lines are rows too.
        results.iter_mut().for_each(|rows| rows.sort());
        results.into()
    }
}

#[test]
fn delayed_uploads_give_the_same_windows() {
    let workspace = Workspace::new();
    let input = workspace.delayed();
    let replay = ("rate", "1000000000");
    for job in ["tumble_1m_by_vehicle", "session_10m_by_vehicle"] {
        let text = std::fs::read_to_string(root().join(format!("examples/positions/{job}.yaml")));
        let text = text.expect("the job is there").replace("input: rows", "input: corrected")
            + "  - {uid: corrected, kind: final_rows, input: rows}\n";
        let text = text.replace("    aggregates:", "    allowed_lateness: 6 h\n    aggregates:");
        let output = workspace.path(&format!("{job}.csv"));
        let run = command(&["local", "run", &workspace.write("job.yaml", &text), "-p", "2"]);
        let path = output.to_str().expect("a text path");
        succeed(defining(run, &[("input", &input), ("output", path), ("lateness", "10 s"), replay]));
        assert_same(&sorted_lines(&output), &expected(job), job);
    }
}

/// The script takes aircraft below 425 knots for standing trucks, so that it finds stops too.
#[test]
#[ignore = "make test-long"]
fn delayed_uploads_give_the_same_mileage_trips_and_stops() {
    let workspace = Workspace::new();
    let input = workspace.delayed();
    let punctual = workspace.trips("punctual", INPUT, 10, "0 s");
    let corrected = workspace.trips("corrected", &input, 1, "6 h");
    let uncorrected = workspace.trips("uncorrected", &input, 1, "0 s");
    for (index, what) in ["mileage", "trips", "stops"].into_iter().enumerate() {
        assert_same(&corrected[index], &punctual[index], what);
        assert!(uncorrected[index] != punctual[index], "no upload was late for the {what}");
    }
}

/// The table is that of the example's README.
#[test]
fn reports_sorted_by_truck_all_count() {
    const REPORTS: &str = "t1,52.00,13,60,2024-01-01T08:00:00Z
t1,52.01,13,60,2024-01-01T08:01:00Z
t1,52.01,13,0,2024-01-30T08:00:00Z
t1,52.01,13,0,2024-01-30T08:05:00Z
t2,48.00,11,60,2024-01-01T08:00:00Z
t2,48.02,11,60,2024-01-01T08:02:00Z
";
    let readme = std::fs::read_to_string(root().join("examples/truck-tracking/README.md"));
    let readme = readme.expect("the page is there");
    let between = |start: &str, end: &str| {
        let (_, rest) = readme.split_once(start).expect(start);
        rest.split_once(end).expect(end).0.to_owned()
    };
    let workspace = Workspace::new();
    let table = between("cat > my-reports.sql <<'EOF'\n", "\nEOF")
        .replace("reports.csv", &workspace.write("reports.csv", REPORTS));
    let init = workspace.write("my-reports.sql", &table);
    let output = workspace.path("results");
    let run = command(&["sql", "-i", &init, "-f", "examples/truck-tracking/trips.sql"]);
    let path = output.to_str().expect("a text path");
    succeed(defining(run, &[("output", path), ("trucks", "1"), ("speedup", "0")]));
    let rows = |file: &str| {
        let mut rows = sorted_lines(&output.join(file));
        // The first line is no header.
        rows.sort();
        rows
    };
    // A hundredth of a degree is 1,112 m.
    let mileage = [
        "t1,2024-01-01 08:00:00.000Z,1112",
        "t1,2024-01-30 08:00:00.000Z,0",
        "t2,2024-01-01 08:00:00.000Z,2224",
    ];
    let trips = [
        "t1,2024-01-01 08:00:00.000Z,2024-01-01 08:01:00.000Z,1112",
        "t2,2024-01-01 08:00:00.000Z,2024-01-01 08:02:00.000Z,2224",
    ];
    assert_eq!(rows("mileage.csv"), mileage);
    assert_eq!(rows("trips.csv"), trips);
    assert_eq!(rows("stops.csv"), ["t1,2024-01-30 08:00:00.000Z,2024-01-30 08:05:00.000Z"]);
}

fn lines() -> String {
    let file = std::fs::File::open(root().join(INPUT)).expect("the positions are there");
    let mut text = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("the positions unpack");
    text
}

#[test]
#[ignore = "make test-long"]
fn results_are_exact_at_every_parallelism() {
    let workspace = Workspace::new();
    for job in JOBS {
        for parallelism in ["1", "2", "4"] {
            workspace.check(job, parallelism, INPUT, &[]);
        }
    }
}

#[test]
#[ignore = "make test-long"]
fn results_do_not_depend_on_batch_sizes() {
    let workspace = Workspace::new();
    for job in JOBS {
        workspace.check(job, "2", INPUT, &[("execution.batch.target-rows", "7")]);
        workspace.check(
            job,
            "4",
            INPUT,
            &[("execution.batch.target-rows", "333"), ("execution.buffer-timeout.interval", "0 ms")],
        );
        workspace.check(job, "2", INPUT, &[("execution.exchange.credit-bytes", "1")]);
    }
}

#[test]
#[ignore = "make test-long"]
fn results_do_not_depend_on_how_the_input_is_cut() {
    let workspace = Workspace::new();
    let plain = workspace.path("whole.jsonl");
    std::fs::write(&plain, lines()).expect("write the plain input");
    let inputs = [plain, workspace.cut(7, true), workspace.cut(5, false)];
    for job in JOBS {
        for input in &inputs {
            workspace.check(job, "4", &input.display().to_string(), &[]);
        }
    }
}

#[test]
fn results_are_exact_over_two_workers() {
    let workspace = Workspace::new();
    let cluster = Cluster::start(2, 2);
    for job in JOBS {
        let output = workspace.path(&format!("{job}.csv"));
        let file = format!("examples/positions/{job}.yaml");
        let definitions = [("input", INPUT), ("output", output.to_str().expect("a text path"))];
        succeed(defining(cluster.client(&["run", &file, "-p", "4"]), &definitions));
        assert_same(&sorted_lines(&output), &expected(job), &format!("{job} over two workers"));
    }
}

fn count_reports(path: &Path) -> usize {
    sorted_lines(path)[1..]
        .iter()
        .map(|line| line.split(',').nth(2).and_then(|n| n.parse::<usize>().ok()).expect("reports"))
        .sum()
}

#[test]
fn results_and_late_records_add_up_to_the_whole() {
    let workspace = Workspace::new();
    for parallelism in ["1", "3"] {
        let (output, late) = (workspace.path("timely.csv"), workspace.path("late.csv"));
        let run = command(&[
            "local",
            "run",
            "examples/positions/tumble_1m_by_vehicle_late.yaml",
            "-p",
            parallelism,
        ]);
        let text = |path: &Path| path.display().to_string();
        succeed(defining(
            run,
            &[("input", INPUT), ("output", &text(&output)), ("late_output", &text(&late))],
        ));
        let late_count = sorted_lines(&late).len() - 1;
        assert!(late_count > 0, "with a watermark of 10 s some records must be late");
        assert_eq!(count_reports(&output) + late_count, 139_098, "parallelism {parallelism}");
    }
}
