//! The jobs of the matrix: how each is started, and what it must leave.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use crate::{command, defining, difference, files_below, first_more, root, run, succeed};

/// A query of the position reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Query {
    /// Tumbling windows.
    Tumble,
    /// Hopping windows.
    Hop,
    /// Session windows.
    Session,
    /// The newest row of each key.
    Latest,
}

impl Query {
    fn name(self) -> &'static str {
        match self {
            Query::Tumble => "tumble_1m_by_vehicle",
            Query::Hop => "hop_5m_1m_by_cell",
            Query::Session => "session_10m_by_vehicle",
            Query::Latest => "latest_by_vehicle",
        }
    }
}

/// A job whose undisturbed result is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Job {
    /// A NEXMark query, by its name, into a hash sink.
    Nexmark {
        /// Such as `q5`.
        query: &'static str,
        /// Events per second of event time: 1000, or 100000 for which windows are few and large.
        rate: u64,
    },
    /// A query over the real position reports, into a file.
    Positions(Query),
    /// The same into a directory of parts, which are shown checkpoint by checkpoint.
    PositionsInParts(Query),
    /// A window with a key for nearly every bid, so that checkpoints share most of what they hold, and with
    /// so many bids that the workers put state on disk.
    ManyKeys {
        /// Of all tables; every 1000 take some 42 kB of state.
        events: u64,
    },
    /// The generated fleet, four results and the broken records, each into a file.
    Trucks,
}

const MANY_KEYS: &str = r#"
name: many keys
parameters: {events: null, pace: 0}
operators:
  - {uid: bids, kind: nexmark, table: bid, events: "${events}", rate: 100000, pace: "${pace}"}
  - {uid: times, kind: watermark, input: bids, column: dateTime, max_out_of_orderness: 4 s}
  - uid: counts
    kind: window
    input: times
    key: [auction, bidder, dateTime]
    window: {type: tumble, size: 1 d}
    aggregates: [count(*) AS n]
  - {uid: out, kind: hash, input: counts}
"#;

/// The parameters of the fleet; two hours of it in some four seconds.
const FLEET: [(&str, &str); 2] = [("trucks", "200"), ("duration", "2 h")];
const FLEET_RESULTS: [&str; 5] = ["alerts", "broken", "latest", "regions", "silent"];

impl Job {
    /// All of them, each once.
    pub const ALL: [Job; 9] = [
        Job::Nexmark { query: "q5", rate: 1000 },
        Job::Positions(Query::Tumble),
        Job::Positions(Query::Latest),
        Job::Trucks,
        Job::Nexmark { query: "q8", rate: 1000 },
        Job::Positions(Query::Hop),
        Job::Positions(Query::Session),
        Job::Nexmark { query: "q11", rate: 1000 },
        Job::ManyKeys { events: 4_000_000 },
    ];

    /// Memory of its workers, where it is to be less than all of its state.
    pub fn memory(self) -> Option<&'static str> {
        matches!(self, Job::ManyKeys { .. }).then_some("128MiB")
    }

    /// The same job with its output in a directory of parts, where there is such a form.
    pub fn in_parts(self) -> Job {
        match self {
            // What replaces rows is one file.
            Job::Positions(query) if query != Query::Latest => Job::PositionsInParts(query),
            other => other,
        }
    }

    /// Its definition; one that is no example is written below `scratch`.
    pub fn file(self, scratch: &Path) -> Result<String, String> {
        let example = match self {
            Job::ManyKeys { .. } => {
                let file = scratch.join("many_keys.yaml");
                std::fs::write(&file, MANY_KEYS)
                    .map_err(|error| format!("write {}: {error}", file.display()))?;
                return Ok(file.display().to_string());
            }
            Job::Nexmark { query, .. } => format!("examples/nexmark/{query}.yaml"),
            Job::Positions(query) | Job::PositionsInParts(query) => {
                format!("examples/positions/{}.yaml", query.name())
            }
            Job::Trucks => "examples/truck-tracking/trucks.yaml".to_owned(),
        };
        Ok(example)
    }

    /// Its parameters, with results below `scratch`.
    pub fn definitions(self, scratch: &Path) -> Vec<(String, String)> {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let output = |name: &str| owned(("output", &scratch.join(name).display().to_string()));
        let positions = || {
            let input = root().join("testdata/positions/positions.jsonl.gz").display().to_string();
            vec![owned(("input", &input)), owned(("rate", "40000"))]
        };
        match self {
            Job::Nexmark { rate, .. } => {
                [("events", "1000000"), ("rate", &rate.to_string()), ("pace", "250000")].map(owned).into()
            }
            Job::ManyKeys { events } => {
                [("events", &*events.to_string()), ("pace", "1000000")].map(owned).into()
            }
            Job::Positions(_) => [positions(), vec![output("out.csv")]].concat(),
            Job::PositionsInParts(_) => [positions(), vec![output("out")]].concat(),
            Job::Trucks => {
                [FLEET.map(owned).into(), vec![owned(("speedup", "1800")), output("out")]].concat()
            }
        }
    }

    /// Compares the result that readers see with the undisturbed one. `info` is the output of `weir info` at
    /// its end.
    ///
    /// **Errors**: the first differences.
    pub fn compare(self, scratch: &Path, info: &str) -> Result<(), String> {
        match self {
            Job::Nexmark { query, rate } => {
                let golden = if rate == 1000 { "golden-1M-rate1000.txt" } else { "golden-1M.txt" };
                let golden = read(&root().join("testdata/nexmark").join(golden))?;
                let line = golden.lines().find(|line| line.split(' ').next() == Some(query));
                let expected = line.and_then(|line| line.split_once(' ')).ok_or("no golden line")?.1;
                same_totals(&totals(info), expected)
            }
            Job::ManyKeys { events } => same_totals(&totals(info), &undisturbed_totals(events)?),
            Job::Positions(query) => difference(&rows_of(&[scratch.join("out.csv")])?, &expected(query)?),
            Job::PositionsInParts(query) => difference(&rows_of(&visible(scratch))?, &expected(query)?),
            Job::Trucks => undisturbed_fleet().iter().try_for_each(|(name, expected)| {
                difference(&fleet_rows(scratch, name)?, expected)
                    .map_err(|reason| format!("{name}: {reason}"))
            }),
        }
    }

    /// Looks at what readers see of a job that did not come to its end, or that began with rows which lie
    /// elsewhere: parts hold nothing but rows of the result, none of them twice, and a single file is there
    /// whole or not at all.
    ///
    /// **Errors**: rows that should not be there.
    pub(super) fn compare_part(self, scratch: &Path) -> Result<(), String> {
        let files = visible(scratch);
        match self {
            Job::PositionsInParts(_) if files.is_empty() => Ok(()),
            Job::PositionsInParts(query) => {
                let (found, expected) = (rows_of(&files)?, expected(query)?);
                let extra = first_more(&found, &expected);
                if extra.is_empty() {
                    Ok(())
                } else {
                    Err(format!("rows that are not committed are seen: {extra:#?}"))
                }
            }
            _ if files.is_empty() => Ok(()),
            _ => Err(format!("files are seen of a job that has not come to its end: {files:?}")),
        }
    }

    /// Whether a job that starts from a savepoint with another output path writes its whole result there.
    /// Parts that were seen before stay where they are.
    pub(super) fn takes_all_with_it(self) -> bool {
        !matches!(self, Job::PositionsInParts(_))
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Job::Nexmark { query, rate: 1000 } => f.write_str(query),
            Job::Nexmark { query, rate } => write!(f, "{query} at {rate} events/s"),
            Job::Positions(query) => f.write_str(query.name()),
            Job::ManyKeys { .. } => f.write_str("many keys"),
            Job::PositionsInParts(query) => write!(f, "{}, in parts", query.name()),
            Job::Trucks => f.write_str("trucks"),
        }
    }
}

/// The totals of the hash sink, as golden lines have them.
pub fn totals(text: &str) -> String {
    let total = |name: &str| -> u64 {
        let behind = text.split(name).nth(1).unwrap_or_default();
        let behind = behind.trim_start_matches(|letter: char| !letter.is_ascii_digit());
        let digits = behind.split(|letter: char| !letter.is_ascii_digit()).next();
        digits.and_then(|text| text.parse().ok()).unwrap_or(0)
    };
    format!("{} {} {:016x}", total("hash_inserts"), total("hash_retracts"), total("hash_value"))
}

fn same_totals(found: &str, expected: &str) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("the sink has '{found}', expected '{expected}'")) }
}

fn expected(query: Query) -> Result<Vec<String>, String> {
    rows_of(&[root().join(format!("testdata/positions/expected/{}.csv", query.name()))])
}

/// Header and sorted rows of CSV files with the same header.
fn rows_of(files: &[PathBuf]) -> Result<Vec<String>, String> {
    let (mut headers, mut rows) = (Vec::new(), Vec::new());
    for file in files {
        let text = read(file)?;
        let mut lines = text.lines().map(str::to_owned);
        headers.extend(lines.next().filter(|header| !headers.contains(header)));
        rows.extend(lines);
    }
    rows.sort();
    Ok([headers, rows].concat())
}

/// The files that readers see.
fn visible(directory: &Path) -> Vec<PathBuf> {
    files_below(directory).into_iter().filter(|path| !is_hidden(path)).collect()
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'))
}

/// What nobody needs any more and is there all the same: hidden files, and files that are no result.
pub fn leftovers(directory: &Path) -> Vec<PathBuf> {
    let is_result =
        |path: &Path| !is_hidden(path) && path.extension().is_some_and(|extension| extension == "csv");
    files_below(directory).into_iter().filter(|path| !is_result(path)).take(5).collect()
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("read {}: {error}", path.display()))
}

/// The totals of the job with many keys when nothing disturbs it; played once for each number of events.
fn undisturbed_totals(events: u64) -> Result<String, String> {
    static TOTALS: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());
    let mut known = TOTALS.lock().expect("no holder panics");
    if let Some(totals) = known.get(&events) {
        return Ok(totals.clone());
    }
    let directory =
        tempfile::tempdir().map_err(|error| format!("a directory for the undisturbed run: {error}"))?;
    let job = Job::ManyKeys { events }.file(directory.path())?;
    let summary = directory.path().join("summary.json");
    let arguments = ["local", "run", &job, "-p", "2", "--summary", &summary.display().to_string()];
    let output = run(defining(command(&arguments), &[("events", &events.to_string())]));
    if !output.status.success() {
        return Err(format!("the undisturbed run fails: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let totals = totals(&read(&summary)?);
    known.insert(events, totals.clone());
    Ok(totals)
}

/// A result of the fleet's job. Dead letters end with the time at which they failed, which no two runs
/// share, and the job.
fn fleet_rows(scratch: &Path, name: &str) -> Result<Vec<String>, String> {
    let mut rows = rows_of(&[scratch.join("out").join(name).with_extension("csv")])?;
    if name == "broken" {
        for row in &mut rows {
            row.truncate(row.rsplitn(4, ',').last().map_or(0, str::len));
        }
        rows[1..].sort();
    }
    Ok(rows)
}

/// The results of the fleet's job that the generator knows by itself: the file of its truth, and how many
/// columns the two have in common.
const FLEET_TRUTHS: [(&str, &str, usize); 2] =
    [("alerts", "truth.csv", 4), ("silent", "truth.csv.silent.csv", 2)];

/// Compares the alerts and silences of a run with what has really happened to the fleet.
fn compare_with_truth(scratch: &Path) -> Result<(), String> {
    FLEET_TRUTHS.iter().try_for_each(|(name, truth, columns)| {
        let common = |rows: Vec<String>| -> Vec<String> {
            rows.iter().map(|row| row.split(',').take(*columns).collect::<Vec<_>>().join(",")).collect()
        };
        let (found, truth) = (common(fleet_rows(scratch, name)?), common(rows_of(&[scratch.join(truth)])?));
        if truth.len() < 2 {
            return Err(format!("{name}: nothing has happened to this fleet, so nothing is checked"));
        }
        difference(&found, &truth).map_err(|reason| format!("{name}: {reason}"))
    })
}

/// What the fleet's job leaves when nothing disturbs it; played once, and held against the fleet's truth.
fn undisturbed_fleet() -> &'static BTreeMap<&'static str, Vec<String>> {
    static RESULTS: OnceLock<BTreeMap<&'static str, Vec<String>>> = OnceLock::new();
    RESULTS.get_or_init(|| {
        let directory = tempfile::tempdir().expect("a directory for the undisturbed run");
        let [output, truth] =
            ["out", "truth.csv"].map(|name| directory.path().join(name).display().to_string());
        let definitions = [&FLEET[..], &[("output", &output), ("truth", &truth)]].concat();
        let job = Job::Trucks.file(directory.path()).expect("an example of the repository");
        succeed(defining(command(&["local", "run", &job, "-p", "2"]), &definitions));
        assert_eq!(compare_with_truth(directory.path()), Ok(()), "the undisturbed run finds the truth");
        let rows = |name: &str| {
            let rows = fleet_rows(directory.path(), name);
            rows.unwrap_or_else(|reason| panic!("the undisturbed run leaves all results: {reason}"))
        };
        FLEET_RESULTS.map(|name| (name, rows(name))).into()
    })
}
