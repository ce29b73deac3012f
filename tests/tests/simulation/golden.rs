//! The jobs of the simulation, and what they must write. That is computed here, without the engine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use weir_checkpoint::Manifest;
use weir_graph::SubmittedJob;
use weir_tests::files_below;

use crate::invariants::{Checked, Invariant};
use crate::source;
use crate::world::{below, world};

/// Rows of the input.
pub const ROWS: i64 = 240;
/// The sink that publishes when the job ends.
pub const WHOLE: &str = "whole";
/// The operators that act on time by key.
pub const KEYED: [&str; 2] = ["counts", "firsts"];

/// Where the loader puts what it takes, below the directory of the job.
const TAKEN: &str = "taken";

/// With few key groups each of them has keys, and one that goes to the wrong subtask shows.
const HEAD: &str = r#"
name: golden
parameters: {directory: null, parallelism: null, restarts: null, copies: null, aligned: null, inline: null}
config:
  parallelism.default: "${parallelism}"
  pipeline.max-parallelism: 8
  execution.buffer-timeout.interval: 200 ms
  execution.checkpointing.interval: 600 ms
  execution.checkpointing.timeout: 5 s
  execution.checkpointing.aligned-checkpoint-timeout: "${aligned}"
  execution.checkpointing.local-backup.enabled: "${copies}"
  execution.checkpointing.data-inline-threshold: "${inline}"
  restart-strategy.type: "${restarts}"
  restart-strategy.fixed-delay.attempts: 1000
  restart-strategy.fixed-delay.delay: 200 ms
operators:"#;
const FROM_FILES: &str = r#"
  - uid: rows
    kind: file_source
    path: "${directory}/input"
    format: json
    rate: 50
    schema: [id BIGINT, at BIGINT]"#;
const FROM_TOPIC: &str = "
  - {uid: rows, kind: topic_source}";
const TIMES: &str = "
  - uid: times
    kind: watermark
    input: rows
    column: time
    time: from_epoch_millis(at)
    max_out_of_orderness: 0 s";
const ALL_ROWS: &str = "
  - {uid: keys, kind: project, input: times, columns: [time, id, id % 13 AS key]}";
/// Both rows of a pair are in one window.
const FIRST_OF_PAIRS: &str = "
  - {uid: pairs, kind: project, input: times, columns: [time, id - id % 2 AS id]}
  - {uid: firsts, kind: first_by_key, input: pairs, key: [id], processing_time: true}
  - {uid: keys, kind: project, input: firsts, columns: [time, id, id % 13 AS key]}";
const COUNTS: &str = "
  - uid: counts
    kind: window
    input: keys
    key: [key]
    window: {type: tumble, size: 1 s}
    aggregates: [count(*) AS n, sum(id) AS total]
  - uid: lines
    kind: project
    input: counts
    columns: [epoch_millis(window_start) AS second, key, n, total]";
const ROWS_TO_PARTS: &str = r#"
  - {uid: parts, kind: file_sink, input: rows, path: "${directory}/parts", format: csv, header: false}"#;
const ROWS_TO_TOPIC: &str = "
  - {uid: topic, kind: topic_sink, input: rows}";
const COUNTS_TO_FILE: &str = r#"
  - {uid: whole, kind: file_sink, input: lines, path: "${directory}/whole.csv", format: csv, header: false}"#;
const COUNTS_TO_TOPIC: &str = "
  - {uid: topic, kind: topic_sink, input: lines}";
/// Partitions are often silent for longer. Goes on from [`TIMES`].
const GO_IDLE: &str = "
    idle_timeout: 300 ms";
const LATE_TO_PARTS: &str = r#"
  - {uid: late, kind: project, input: counts.late, columns: [id]}
  - {uid: parts, kind: file_sink, input: late, path: "${directory}/parts", format: csv, header: false}"#;
/// Both rows of a key are in one partition.
const ENDINGS: &str = r#"
  - {uid: keys, kind: project, input: rows, columns: [id % 200 AS key, id]}
  - uid: parts
    kind: file_sink
    input: keys
    path: "${directory}/parts"
    format: csv
    header: false
    upsert_key: [key]
  - {uid: silent, kind: absence, input: rows, key: [id], timeout: 1 s, processing_time: true}
  - {uid: alarms, kind: project, input: silent, columns: [id]}
  - {uid: topic, kind: topic_sink, input: alarms}
  - {uid: hook, kind: hook_sink, input: alarms}"#;

/// A golden job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Job {
    /// Writes the rows of two files into a directory of parts, and their counts by key and second into one
    /// file.
    Files,
    /// Counts the rows of five partitions by key and second, into a topic.
    Windows,
    /// Copies five partitions into a topic and a directory of parts. It has no exchange, so no subtask
    /// depends on another.
    Forward,
    /// As [`Job::Windows`], with the first of each two rows only. Its table of keys is rolled back in memory.
    Pairs,
    /// As [`Job::Windows`], with partitions that go idle and wake, so that subtasks have different
    /// watermarks. The rows that are late go into a directory of parts, and all others are counted.
    Idling,
    /// Emits without input: the newest row of each key at the end, into a directory of parts, and an alarm
    /// for each row by the clock, into a topic and to a webhook.
    Endings,
}

impl Job {
    /// All of them.
    pub const ALL: [Job; 6] = [Job::Files, Job::Windows, Job::Forward, Job::Pairs, Job::Idling, Job::Endings];

    /// The job, whose files lie below a directory; `restarts` is its strategy. Settings that must not change
    /// its results are drawn.
    pub fn document(self, directory: &Path, parallelism: u32, restarts: &str) -> SubmittedJob {
        let text = match self {
            Job::Files => [HEAD, FROM_FILES, ROWS_TO_PARTS, TIMES, ALL_ROWS, COUNTS, COUNTS_TO_FILE].concat(),
            Job::Windows => [HEAD, FROM_TOPIC, TIMES, ALL_ROWS, COUNTS, COUNTS_TO_TOPIC].concat(),
            Job::Pairs => [HEAD, FROM_TOPIC, TIMES, FIRST_OF_PAIRS, COUNTS, COUNTS_TO_TOPIC].concat(),
            Job::Forward => [HEAD, FROM_TOPIC, ROWS_TO_PARTS, ROWS_TO_TOPIC].concat(),
            Job::Idling => {
                [HEAD, FROM_TOPIC, TIMES, GO_IDLE, ALL_ROWS, COUNTS, COUNTS_TO_TOPIC, LATE_TO_PARTS].concat()
            }
            Job::Endings => [HEAD, FROM_TOPIC, ENDINGS].concat(),
        };
        let given = [
            ("directory", directory.display().to_string()),
            ("parallelism", parallelism.to_string()),
            ("restarts", restarts.to_owned()),
            ("copies", (below(2) == 0).to_string()),
            ("inline", if below(3) == 0 { "20 kb" } else { "0" }.to_owned()),
            ("aligned", if below(3) == 0 { "1 ms" } else { "1 s" }.to_owned()),
        ];
        let given = given.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        weir_graph::document::read(&text, &given, "golden.yaml").expect("the job is good").job
    }

    /// The job has finished: everything is there, once.
    pub fn is_whole(self, directory: &Path) -> Checked {
        let rows = rows_expected(0..ROWS);
        match self {
            Job::Files => {
                same("the directory of parts", &parts(directory), &rows).and(is_file_whole(directory))
            }
            Job::Windows => same("the topic", &topic(), &counts_expected(0..ROWS)),
            Job::Pairs => same("the topic", &topic(), &counts_expected((0..ROWS).step_by(2))),
            Job::Idling => {
                let found = parts(directory);
                let (late, counted): (Vec<_>, Vec<_>) =
                    (0..ROWS).partition(|id| found.contains(&id.to_string()));
                same("the late rows", &found, &sorted(late.iter().map(i64::to_string).collect()))?;
                same("the topic", &topic(), &counts_expected(counted))
            }
            Job::Endings => {
                let newest = (ROWS - 200..ROWS).map(|id| format!("{},{id}", id % 200));
                same("the directory of parts", &parts(directory), &sorted(newest.collect()))?;
                // The end of the input is no silence, so the last rows have no alarm.
                let delivered = world(|world| world.hook.ids.clone());
                let is_delivered = |id: &String| id.parse().is_ok_and(|id| delivered.contains(&id));
                same("the webhook", &topic().into_iter().filter(is_delivered).collect::<Vec<_>>(), &topic())
            }
            Job::Forward => are_forwarded(directory, &rows),
        }
    }

    /// The job was stopped with this savepoint: it shows the rows before it, and no others. What the other
    /// jobs show is judged when they have gone on from it.
    pub fn is_whole_up_to(self, directory: &Path, savepoint: &Manifest) -> Checked {
        match self {
            Job::Forward => are_forwarded(directory, &rows_expected(source::ids_before(savepoint))),
            Job::Files | Job::Windows | Job::Pairs | Job::Idling | Job::Endings => Ok(()),
        }
    }
}

fn topic() -> Vec<String> {
    world(|world| world.broker.rows.iter().cloned().collect())
}

fn are_forwarded(directory: &Path, rows: &[String]) -> Checked {
    same("the directory of parts", &parts(directory), rows).and(same("the topic", &topic(), rows))
}

/// The event time of a row: forty are in one window.
pub fn at_ms(id: i64) -> i64 {
    1_700_000_000_000 + id * 25
}

/// Writes what the job reads.
pub fn write_input(directory: &Path) {
    let input = directory.join("input");
    std::fs::create_dir_all(&input).expect("make the directory of the input");
    for file in 0..2 {
        let rows = (0..ROWS).filter(|id| id % 2 == file);
        let rows: String = rows.map(|id| format!("{{\"id\":{id},\"at\":{}}}\n", at_ms(id))).collect();
        std::fs::write(input.join(format!("{file}.jsonl")), rows).expect("write the input");
    }
}

fn rows_expected(ids: impl IntoIterator<Item = i64>) -> Vec<String> {
    sorted(ids.into_iter().map(|id| format!("{id},{}", at_ms(id))).collect())
}

fn counts_expected(ids: impl IntoIterator<Item = i64>) -> Vec<String> {
    let mut counts: BTreeMap<(i64, i64), (i64, i64)> = BTreeMap::new();
    for id in ids {
        let (n, total) = counts.entry((at_ms(id) / 1000 * 1000, id % 13)).or_default();
        (*n, *total) = (*n + 1, *total + id);
    }
    sorted(
        counts.into_iter().map(|((second, key), (n, total))| format!("{second},{key},{n},{total}")).collect(),
    )
}

fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'))
}

fn lines_of(files: &[PathBuf]) -> Vec<String> {
    let text = |path: &PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    sorted(files.iter().flat_map(|path| text(path).lines().map(str::to_owned).collect::<Vec<_>>()).collect())
}

fn visible(directory: &Path) -> Vec<PathBuf> {
    files_below(directory).into_iter().filter(|path| !is_hidden(path)).collect()
}

/// The rows that readers see in the directory of parts, and those that the loader has taken.
fn parts(directory: &Path) -> Vec<String> {
    lines_of(&[visible(&directory.join("parts")), visible(&directory.join(TAKEN).join("parts"))].concat())
}

/// What the loader does. A part that is shown again counts again; a later version of the one file replaces
/// the earlier. Returns whether that file was there.
pub fn take_away(directory: &Path) -> bool {
    let taken = directory.join(TAKEN);
    std::fs::create_dir_all(taken.join("parts")).expect("make the loader's directory");
    for path in visible(&directory.join("parts")) {
        let mut target = taken.join(path.strip_prefix(directory).expect("it is below"));
        while target.exists() {
            target.as_mut_os_string().push(".again");
        }
        std::fs::rename(&path, target).expect("move a file");
    }
    let is_shown = directory.join("whole.csv").exists();
    if is_shown {
        std::fs::rename(directory.join("whole.csv"), taken.join("whole.csv")).expect("move the file");
    }
    is_shown
}

fn same(what: &str, found: &[String], expected: &[String]) -> Checked {
    let invariant = if found.windows(2).any(|two| two[0] == two[1]) {
        Invariant::NothingTwice
    } else {
        Invariant::ExactOutput
    };
    weir_tests::difference(found, expected)
        .map_err(|difference| invariant.broken(format!("{what}: {difference}")))
}

/// The one file has everything; the directory may have more from another run.
pub fn is_file_whole(directory: &Path) -> Checked {
    let shown = Some(directory.join("whole.csv")).filter(|path| path.exists());
    let path = shown.unwrap_or_else(|| directory.join(TAKEN).join("whole.csv"));
    same("the whole file", &lines_of(&[path]), &counts_expected(0..ROWS))
}

/// The job was cancelled: what it has shown is right, as far as it goes, and its end is not there.
pub fn is_without_end(directory: &Path) -> Checked {
    let (found, expected) = (parts(directory), rows_expected(0..ROWS));
    let is_one_of = |line: &String| expected.binary_search(line).is_ok();
    if let Some(line) = found.windows(2).find(|two| two[0] == two[1] || !is_one_of(&two[0])) {
        return Err(Invariant::ExactOutput
            .broken(format!("the directory of parts has rows twice, or wrong ones: {line:?}")));
    }
    match directory.join("whole.csv").exists() {
        true => Err(Invariant::EndsAsOrdered.broken("the job is canceled and shows its end")),
        false => Ok(()),
    }
}

/// Nothing is left that no reader sees.
pub fn has_nothing_hidden(directory: &Path) -> Checked {
    none_of(&hidden(directory))
}

/// The same, but for the pins of savepoints that were never complete, and what belongs to them.
pub fn has_nothing_hidden_but_pinned(directory: &Path) -> Checked {
    let is_one = |path: &Path, ending: &str| path.extension().is_some_and(|own| own == ending);
    let (pins, mut others): (Vec<_>, Vec<_>) =
        hidden(directory).into_iter().partition(|path| is_one(path, "pin"));
    for pin in pins {
        let names = std::fs::read_to_string(&pin).expect("read a pin");
        let is_named =
            |path: &Path| path.file_name().is_some_and(|name| names.contains(&*name.to_string_lossy()));
        let is_list = |path: &Path| is_one(path, "orphans") || is_one(path, "published");
        others.retain(|path| path.parent() != pin.parent() || !is_named(path) && !is_list(path));
    }
    none_of(&others)
}

fn hidden(directory: &Path) -> Vec<PathBuf> {
    files_below(directory).into_iter().filter(|path| is_hidden(path)).collect()
}

fn none_of(hidden: &[PathBuf]) -> Checked {
    if hidden.is_empty() {
        Ok(())
    } else {
        Err(Invariant::NoOrphans.broken(format!("hidden files are left: {hidden:?}")))
    }
}
