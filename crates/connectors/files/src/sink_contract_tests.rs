//! The contract tests of `file_sink`: files contain each row exactly once, whatever fails. `a5`: empty cuts.
//! `a7`: late and repeated publishing. `a8`: the last cut. `a11`: nothing is visible before its cut is
//! complete. `a12`: a crash between completing and publishing a cut.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use proptest::prelude::*;
use weir_connector_api::CommitControl;
use weir_core::Value;
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, run, script};
use weir_testkit::source_contract::SettingsMap;

use super::FileSink;
use super::enumerate::IN_PROGRESS;
use super::sink_state::MERGED_PARTS;

/// The sink under test.
static SINK: FileSink = FileSink::new();

pub(super) fn settings(path: &Path, more: &[(&str, Value)]) -> SettingsMap {
    let mut map = SettingsMap::from([("path".to_owned(), Value::from(path.to_str().expect("UTF-8")))]);
    map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    map
}

/// A format and a name for tests of all formats, which are others without Avro.
const AVRO: &str = if cfg!(feature = "schemas") { "avro" } else { "json" };
const AVRO_FILE: &str = if cfg!(feature = "schemas") { "out.avro" } else { "out.json" };

/// The numbers of the rows in a file, in its order; or of those in a partition.
pub(super) fn rows_of(path: &Path) -> Vec<i64> {
    if path.is_dir() {
        return visible_rows(path);
    }
    let name = path.to_str().expect("UTF-8");
    let file = File::open(path).expect("opens");
    if name.ends_with(".parquet") {
        let batches = ParquetRecordBatchReader::try_new(file, 100).expect("parquet");
        let numbers =
            |rows: arrow_array::RecordBatch| rows.column(1).as_primitive::<Int64Type>().values().to_vec();
        return batches.flat_map(|rows| numbers(rows.expect("reads"))).collect();
    }
    #[cfg(feature = "schemas")]
    if name.ends_with(".avro") {
        let batches = arrow_avro::reader::ReaderBuilder::new().build(std::io::BufReader::new(file));
        let numbers =
            |rows: arrow_array::RecordBatch| rows.column(1).as_primitive::<Int64Type>().values().to_vec();
        return batches.expect("a container").flat_map(|rows| numbers(rows.expect("reads"))).collect();
    }
    let mut text = String::new();
    match name.rsplit('.').next() {
        Some("gz") => flate2::read::MultiGzDecoder::new(file).read_to_string(&mut text),
        Some("zst") => zstd::Decoder::new(file).expect("a frame").read_to_string(&mut text),
        _ => { file }.read_to_string(&mut text),
    }
    .expect("reads");
    let mut lines = text.lines();
    if name.contains(".csv") {
        assert_eq!(lines.next(), Some("k,n"), "{name} has its header");
        return lines
            .map(|line| line.split(',').nth(1).expect("two cells").parse().expect("a number"))
            .collect();
    }
    lines
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON")["n"].as_i64().expect("n"))
        .collect()
}

fn is_note(name: &str) -> bool {
    [".pin", ".orphans", ".published", ".publishing", ".retired"].iter().any(|ending| name.ends_with(ending))
}

/// The pins, orphans and published parts that are recorded in a directory.
fn notes(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let names = entries.map(|entry| entry.expect("lists").file_name().into_string().expect("UTF-8"));
    names.filter(|name| is_note(name)).collect()
}

/// The names of the visible and the hidden files of a directory, without such records.
pub(super) fn names(directory: &Path) -> (Vec<String>, Vec<String>) {
    let Ok(entries) = fs::read_dir(directory) else { return Default::default() };
    let names = entries.map(|entry| entry.expect("lists").file_name().into_string().expect("UTF-8"));
    let names = names.filter(|name| !is_note(name));
    let (mut hidden, mut visible): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with('.'));
    assert!(hidden.iter().all(|name| name.ends_with(IN_PROGRESS)), "{hidden:?}");
    hidden.sort();
    visible.sort();
    (visible, hidden)
}

/// All rows that readers see.
pub(super) fn visible_rows(directory: &Path) -> Vec<i64> {
    let mut rows: Vec<i64> =
        names(directory).0.iter().flat_map(|name| rows_of(&directory.join(name))).collect();
    rows.sort_unstable();
    rows
}

pub(super) fn sorted(rows: &[i64]) -> Vec<i64> {
    let mut rows = rows.to_vec();
    rows.sort_unstable();
    rows
}

proptest! {
    #![proptest_config(weir_testkit::cases(150))]
    #[test]
    fn a5_a7_a8_a11_a12_directory_shows_each_row_once_and_only_what_is_published(
        script in script(25),
        (format, compression) in
            prop_oneof![
                Just(("csv", "none")),
                Just(("json", "gzip")),
                Just(("json", "none")),
                Just(("parquet", "zstd")),
                Just((AVRO, "zstd"))
            ],
        roll in prop_oneof![
            Just(vec![]),
            Just(vec![("roll_bytes", Value::Integer(30))]),
            Just(vec![("roll_interval", "10 s".into())])
        ],
        parallelism in 1usize..4,
        again: bool,
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("out");
        let mut more =
            [&[("format", format.into()), ("compression", compression.into())], roll.as_slice()].concat();
        if (format, compression) == ("json", "none") {
            more.push(("partition_by", "k".into()));
        }
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &more), parallelism).await;
            harness
                .run(&script, |harness| {
                    let published = sorted(&harness.covered[..harness.published_rows]);
                    assert_eq!(visible_rows(&target), published, "only what is published");
                })
                .await;
            harness.end(again).await;
            assert_eq!(visible_rows(&target), sorted(&harness.covered));
        });
        let (visible, hidden) = names(&target);
        prop_assert_eq!(hidden, Vec::<String>::new());
        prop_assert!(target.is_dir(), "an empty result leaves its directory");
        for name in visible {
            prop_assert!(!rows_of(&target.join(&name)).is_empty(), "{} is empty", name);
        }
    }

    #[test]
    fn a5_a7_a8_a11_a12_single_file_is_shown_once_and_whole(
        script in script(25),
        name in prop_oneof![
            Just("out.csv"),
            Just("out.csv.gz"),
            Just("out.json.zst"),
            Just("out.parquet"),
            Just(AVRO_FILE)
        ],
        has_old: bool,
        again: bool,
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join(name);
        if has_old {
            fs::write(&target, "old").expect("writes");
        }
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness
                .run(&script, |_| {
                    let old = fs::read_to_string(&target).ok();
                    assert_eq!(
                        old.as_deref(),
                        has_old.then_some("old"),
                        "readers see nothing before the end"
                    );
                })
                .await;
            harness.end(again).await;
            assert_eq!(rows_of(&target), harness.covered, "all rows in their order");
        });
        prop_assert_eq!(names(directory.path()), (vec![name.to_owned()], vec![]));
    }
}

/// A script of many small cuts, each with a row.
pub(super) fn small_cuts(count: usize) -> Vec<SinkStep> {
    let cut = [SinkStep::Write { subtask: 0, rows: 2 }, SinkStep::Checkpoint { completes: true }];
    cut.iter().cycle().take(2 * count).cloned().collect()
}

#[test]
fn many_small_parts_are_put_together_and_old_checkpoints_stay_valid() {
    for name in ["out.csv", "out.json.gz", "out.parquet", AVRO_FILE] {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join(name);
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(5 * MERGED_PARTS), |_| {}).await;
            // Restores the checkpoint before a merge, because the cut that merges is never completed.
            let crash =
                SinkStep::Crash { prepared: 1, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
            for _ in 0..2 * MERGED_PARTS {
                harness.run(&[SinkStep::Write { subtask: 0, rows: 1 }, crash.clone()], |_| {}).await;
                harness.run(&[SinkStep::Checkpoint { completes: true }], |_| {}).await;
            }
            harness.end(false).await;
            assert!(harness.covered.len() > 10 * MERGED_PARTS);
            assert_eq!(rows_of(&target), harness.covered, "all rows in their order");
        });
        assert_eq!(names(directory.path()), (vec![name.to_owned()], vec![]));
    }
}

#[test]
fn a12_publisher_that_dies_anywhere_is_followed_by_another() {
    for dies_after in 0..4 {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("out.csv");
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(5), |_| {}).await;
            let hidden = |name: &str| directory.path().join(name);
            let output = harness.prepare_end().await;
            let parts = names(directory.path()).1;
            assert_eq!(parts.len(), 5);
            let whole = hidden(
                &parts[0].replace("-0.inprogress", "-x.inprogress").replace("8bb39110-0", "8bb39110-whole-0"),
            );
            // A publisher dies while it joins the parts, after the file is visible, or after it removed some
            // parts.
            let all: String =
                parts.iter().map(|name| fs::read_to_string(hidden(name)).expect("reads")).collect();
            match dies_after {
                0 => fs::write(&whole, &all[..all.len() / 2]).expect("writes"),
                shown => {
                    fs::write(&target, &all).expect("writes");
                    parts[..shown - 1]
                        .iter()
                        .for_each(|name| fs::remove_file(hidden(name)).expect("removes"));
                }
            }
            harness.publish_all(&output).await.expect("another publishes");
            harness.publish_all(&output).await.expect("and again");
            assert_eq!(rows_of(&target), harness.covered);
        });
        assert_eq!(names(directory.path()), (vec!["out.csv".to_owned()], vec![]), "after {dies_after}");
    }
}

#[test]
fn savepoint_still_holds_after_its_job_has_ended() {
    let files = [("out.csv", 1), ("out.csv", 4), ("out.json.gz", 3), ("out.parquet", 4)];
    for ((name, cuts), is_final) in files.iter().flat_map(|file| [(*file, false), (*file, true)]) {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join(name);
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(cuts), |_| {}).await;
            let pin = harness.end_kept(is_final).await;
            assert_eq!(rows_of(&target), harness.covered);
            assert_eq!(names(directory.path()).1.len(), cuts, "the savepoint needs them");
            // The next job starts from the savepoint and publishes everything at its end.
            harness.resume().await;
            harness.run(&small_cuts(2), |_| {}).await;
            harness.end(false).await;
            assert_eq!(rows_of(&target), harness.covered, "all rows in their order");
            assert_eq!(names(directory.path()).1.len(), cuts, "until its owner disposes of it");
            harness.release(&pin).await;
        });
        assert_eq!(names(directory.path()), (vec![name.to_owned()], vec![]));
        assert_eq!(notes(directory.path()), [""; 0]);
    }
}

#[test]
fn parts_that_someone_removed_are_an_error_and_never_a_shorter_file() {
    for (name, removed) in [("out.csv", 0), ("out.csv", 3), ("out.parquet", 0), ("out.parquet", 4)] {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join(name);
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(5), |_| {}).await;
            let output = harness.prepare_end().await;
            let parts = names(directory.path()).1;
            fs::remove_file(directory.path().join(&parts[removed])).expect("removes");
            let error = harness.publish_all(&output).await.expect_err("a part is gone");
            assert_eq!(error.code, "sink-part-lost");
            assert!(error.message.contains(&parts[removed]), "{error}");
            assert!(!target.exists(), "nothing is shown");
            fs::remove_dir_all(directory.path()).expect("removes");
            let error = harness.publish_all(&output).await.expect_err("the directory is gone");
            assert_eq!((error.code, error.domain), ("sink-part-lost", weir_core::ErrorDomain::External));
        });
    }
}

/// A frozen worker woke up after its job had ended, and replaced the file of a newer job by its own, older
/// one.
#[test]
fn late_publisher_leaves_the_file_of_a_newer_job_alone() {
    for (name, has_savepoint) in
        [("out.csv", false), ("out.csv", true), ("out.json.gz", true), ("out.parquet", true)]
    {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join(name);
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(3), |_| {}).await;
            if has_savepoint {
                harness.savepoint().await;
            }
            let output = harness.prepare_end().await;
            harness.publish_all(&output).await.expect("publishes");
            assert_eq!(rows_of(&target), harness.covered);
            fs::write(&target, "newer").expect("writes");
            // Whether it succeeds does not matter: nobody hears the answer.
            harness.publish_all(&output).await.ok();
            assert_eq!(fs::read(&target).expect("reads"), b"newer", "{name} {has_savepoint}");
        });
    }
}

/// An old file of the same name was taken for the published one, and the job finished without its output.
#[test]
fn missing_part_is_an_error_although_an_older_file_exists() {
    for cuts in [1, 3] {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("out.csv");
        fs::write(&target, "old").expect("writes");
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(cuts), |_| {}).await;
            let output = harness.prepare_end().await;
            fs::remove_file(directory.path().join(&names(directory.path()).1[0])).expect("removes");
            let error = harness.publish_all(&output).await.expect_err("the first part is gone");
            assert_eq!(error.code, "sink-part-lost");
        });
        assert_eq!(fs::read(&target).expect("reads"), b"old");
    }
}

#[test]
fn buffered_rows_are_in_the_memory_budget() {
    for format in ["csv", "parquet"] {
        let directory = tempfile::tempdir().expect("a directory");
        run(async {
            let settings = settings(directory.path(), &[("format", format.into())]);
            let mut harness = SinkHarness::open(&SINK, settings, 1).await;
            let write = SinkStep::Write { subtask: 0, rows: 100_000 };
            harness.run(&[write.clone(), write], |_| {}).await;
            let buffered = harness.memory.used();
            assert!(buffered > 100_000, "{format}: {buffered}");
            harness.run(&[SinkStep::Checkpoint { completes: true }], |_| {}).await;
            assert!(
                format == "csv" || harness.memory.used() < buffered / 4,
                "a finished row group is on disk"
            );
            harness.end(false).await;
        });
    }
}

#[test]
fn only_dead_hidden_parts_of_the_same_job_and_sink_are_swept() {
    let directory = tempfile::tempdir().expect("a directory");
    let mark = "000000000000000000000000000000db-8bb39110";
    let (ours, newer) = (format!(".part-{mark}-2-1-1-7.csv"), format!(".part-{mark}-2-2-1-7.csv"));
    let foreign = [
        ".part-000000000000000000000000000000dc-8bb39110-2-1-1-7.csv".to_owned(),
        ".part-000000000000000000000000000000db-00000000-2-1-1-7.csv".to_owned(),
        ".hidden".to_owned(),
    ];
    let put = |name: &String| {
        fs::write(directory.path().join(format!("{name}{IN_PROGRESS}")), "x").expect("writes")
    };
    [&[ours, newer.clone()], &foreign[..]].concat().iter().for_each(put);
    run(async {
        let map = settings(directory.path(), &[("format", "csv".into())]);
        let mut harness = SinkHarness::open(&SINK, map, 1).await;
        let crash = SinkStep::Crash { prepared: 0, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
        harness
            .run(
                &[SinkStep::Write { subtask: 0, rows: 1 }, SinkStep::Checkpoint { completes: true }, crash],
                |_| {},
            )
            .await;
        let output = harness.prepare_end().await;
        harness.publish_all(&output).await.expect("publishes");
    });
    let (visible, hidden) = names(directory.path());
    assert_eq!(visible.len(), 1);
    let mut kept: Vec<_> =
        [&[newer], &foreign[..]].concat().iter().map(|name| format!("{name}{IN_PROGRESS}")).collect();
    kept.sort();
    assert_eq!(hidden, kept);
}

/// Runs a script and cancels the job.
pub(super) async fn cancelled(
    harness: &mut SinkHarness<'_>,
    script: &[SinkStep],
    (how, keeps): (AttemptEnd, bool),
) {
    harness.run(script, |_| {}).await;
    harness.cancel(how, keeps).await;
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]
    #[test]
    fn cancelled_jobs_leave_only_what_a_kept_checkpoint_needs(
        script in script(20),
        how in prop_oneof![Just(AttemptEnd::Killed), Just(AttemptEnd::Cancelled)],
        keeps: bool,
        is_file: bool,
        parallelism in 1usize..4,
    ) {
        // Without attempts that were given up: what those write after the cancel, nobody removes.
        let script: Vec<SinkStep> =
            script.into_iter().filter(|step| !matches!(step, SinkStep::Zombie { .. })).collect();
        let directory = tempfile::tempdir().expect("a directory");
        let foreign = ".part-000000000000000000000000000000dc-8bb39110-0-1-1-0.csv.inprogress";
        fs::write(directory.path().join(foreign), "x").expect("writes");
        let target = if is_file { directory.path().join("out.csv") } else { directory.path().to_path_buf() };
        run(async {
            let mut harness =
                SinkHarness::open(&SINK, settings(&target, &[("format", "csv".into())]), parallelism).await;
            cancelled(&mut harness, &script, (how, keeps)).await;
            let (visible, hidden) = names(directory.path());
            let hidden: Vec<_> = hidden.into_iter().filter(|name| name != foreign).collect();
            if is_file {
                assert_eq!(visible, [""; 0], "nothing is shown");
                assert!(keeps || hidden.is_empty(), "{hidden:?}");
            } else {
                assert_eq!(
                    visible_rows(directory.path()),
                    sorted(&harness.covered),
                    "what was completed is shown"
                );
                assert_eq!(hidden, [""; 0]);
            }
            if keeps {
                // The checkpoint can be restored until its owner disposes of it.
                let pin = harness.last_pin();
                harness.resume().await;
                harness.end(false).await;
                assert_eq!(visible_rows(directory.path()), sorted(&harness.covered));
                harness.release(&pin).await;
            }
        });
        let (_, hidden) = names(directory.path());
        prop_assert_eq!(hidden, [foreign], "nothing of another job is touched");
        prop_assert_eq!(notes(directory.path()), [""; 0]);
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(150))]
    /// A restart from an older checkpoint once removed the parts that a savepoint needed.
    #[test]
    fn savepoint_is_safe_until_its_owner_disposes_of_it(
        (before, after) in (script(12), script(12)),
        is_file: bool,
        (is_cancelled, is_disposed_early) in any::<(bool, bool)>(),
        (parallelism, next_elsewhere) in (1usize..4, any::<bool>()),
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        let [first, second] = ["one", "two"].map(|name| directory.path().join(name));
        let target =
            |directory: &Path| if is_file { directory.join("out.csv") } else { directory.to_path_buf() };
        let csv = [("format", "csv".into())];
        let next = if next_elsewhere { &second } else { &first };
        let no_zombies = |script: Vec<SinkStep>| -> Vec<SinkStep> {
            script.into_iter().filter(|step| !matches!(step, SinkStep::Zombie { .. })).collect()
        };
        run(async {
            let mut harness = SinkHarness::open(&SINK, settings(&target(&first), &csv), parallelism).await;
            harness.run(&no_zombies(before), |_| {}).await;
            let savepoint = harness.savepoint().await;
            harness.run(&no_zombies(after), |_| {}).await;
            if is_cancelled {
                cancelled(&mut harness, &[], (AttemptEnd::Killed, false)).await;
            } else {
                harness.end(false).await;
            }
            // Two jobs start from it, one after the other.
            for job in [0xdd, 0xde] {
                let map = settings(&target(next), &csv);
                let mut again = SinkHarness::begin_with(&SINK, map, (&savepoint, job)).await;
                if is_disposed_early && job == 0xde {
                    harness.release(&savepoint.pin).await;
                }
                again.run(&small_cuts(2), |_| {}).await;
                again.end(false).await;
                if is_file {
                    assert_eq!(rows_of(&target(next)), again.covered, "all rows in their order");
                    assert_eq!(again.covered[..savepoint.rows.len()], savepoint.rows);
                }
            }
            harness.release(&savepoint.pin).await;
        });
        for directory in [first, second] {
            prop_assert_eq!((names(&directory).1, notes(&directory)), (vec![], vec![]), "nothing is left");
        }
    }
}

/// What a loader does: takes the rows of all visible files and removes the files.
pub(super) fn take_away(directory: &Path) -> Vec<i64> {
    let rows = visible_rows(directory);
    names(directory).0.iter().for_each(|name| fs::remove_file(directory.join(name)).expect("removes"));
    rows
}

/// A cut whose output is published at once.
pub(super) fn published_cut() -> [SinkStep; 3] {
    let write = SinkStep::Write { subtask: 0, rows: 2 };
    [write, SinkStep::Checkpoint { completes: true }, SinkStep::Publish { twice: false }]
}

/// A loader had moved the published files away. The next cut repeated them and called them lost, and no job
/// could start from the checkpoint or savepoint any more.
#[test]
fn readers_may_take_published_files_away() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into())]);
    run(async {
        let mut harness = SinkHarness::open(&SINK, map.clone(), 2).await;
        let mut taken = Vec::new();
        for _ in 0..3 {
            harness.run(&published_cut(), |_| {}).await;
            taken.append(&mut take_away(directory.path()));
            // The answer was lost, and the same attempt publishes the cut again.
            harness.forget_last_publication();
            harness.run(&[SinkStep::Publish { twice: false }], |_| {}).await;
        }
        harness.run(&[SinkStep::Write { subtask: 1, rows: 5 }], |_| {}).await;
        let savepoint = harness.savepoint().await;
        harness.run(&published_cut(), |_| {}).await;
        taken.append(&mut take_away(directory.path()));
        let crash = SinkStep::Crash { prepared: 0, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
        harness.run(&[crash, SinkStep::Republish { which: 0 }], |_| {}).await;
        harness.end(false).await;
        taken.append(&mut take_away(directory.path()));
        assert_eq!(sorted(&taken), sorted(&harness.covered));
        let mut next = SinkHarness::begin_with(&SINK, map.clone(), (&savepoint, 0xdd)).await;
        assert_eq!(take_away(directory.path()), [0; 0], "the savepoint's rows were published");
        next.end(false).await;
        next.release(&savepoint.pin).await;
    });
    assert_eq!((names(directory.path()).1, notes(directory.path())), (vec![], vec![]), "nothing is left");
}

/// The publisher of the last output died before it had answered, and a loader was faster than the next one.
/// The job failed with `sink-part-lost`; a single file whose parts a savepoint kept was shown twice.
#[test]
fn readers_may_take_the_last_output_before_it_is_confirmed() {
    let cases = [("", 1, false), ("out.csv", 1, false), ("out.csv", 3, false), ("out.csv", 3, true)];
    for (name, cuts, has_savepoint) in cases {
        let directory = tempfile::tempdir().expect("a directory");
        let map = settings(&directory.path().join(name), &[("format", "csv".into())]);
        run(async {
            let mut harness = SinkHarness::open(&SINK, map, 1).await;
            harness.run(&small_cuts(cuts), |_| {}).await;
            let savepoint = if has_savepoint { Some(harness.savepoint().await) } else { None };
            let output = harness.prepare_end().await;
            harness.publish_all(&output).await.expect("publishes");
            assert_eq!(take_away(directory.path()), sorted(&harness.covered));
            let again = harness.publish_all(&output).await;
            again.unwrap_or_else(|error| panic!("'{name}' of {cuts} parts: {error}"));
            assert_eq!(take_away(directory.path()), [0; 0], "'{name}' is not shown again");
            harness.sweep_finished().await;
            if let Some(savepoint) = savepoint {
                harness.release(&savepoint.pin).await;
            }
        });
        assert_eq!((names(directory.path()).1, notes(directory.path())), (vec![], vec![]), "nothing is left");
    }
}

#[test]
fn hidden_file_that_is_removed_during_its_publication_gives_a_warning() {
    for file in ["", "out.csv"] {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, disk) = (directory.path(), crate::storage::OutputStorage::Disk);
        let map = settings(&path.join(file), &[("format", "csv".into())]);
        run(async {
            let mut harness = SinkHarness::open(&SINK, map.clone(), 1).await;
            harness.run(&[SinkStep::Write { subtask: 0, rows: 2 }], |_| {}).await;
            let (output, control) = (harness.prepare_end().await, CommitControl::default());
            let (hidden, context) = (names(path).1.remove(0), weir_testkit::sink_contract::context(&map, 1));
            let mark = crate::names::mark_of(context.job, &context.uid);
            // All that a publisher leaves which dies before the rename.
            crate::pins::replace_begun(&disk, path, (&mark, &[hidden.clone()].into())).expect("writes");
            fs::remove_file(path.join(&hidden)).expect("removes");
            harness.publish_under(&control, &output).await.expect("a reader may have taken it");
            assert!(control.warning().is_some_and(|text| text.contains("rows are lost")), "'{file}'");
            harness.sweep_finished().await;
            assert!(!crate::pins::Pins::read(&disk, path).expect("reads").is_in_doubt(&hidden));
        });
    }
}

/// The next attempt published on a worker that had an empty directory instead of the shared disk. It took the
/// missing parts for parts that a reader had taken away, and confirmed rows that were never visible.
#[test]
fn parts_that_were_never_published_are_not_taken_for_ones_that_readers_took() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into())]);
    run(async {
        let mut harness = SinkHarness::open(&SINK, map, 1).await;
        harness.run(&published_cut(), |_| {}).await;
        harness.run(&published_cut()[..2], |_| {}).await;
        let (shared, empty) = (directory.path(), tempfile::tempdir().expect("a directory"));
        let elsewhere = empty.path().join("shared");
        fs::rename(shared, &elsewhere).expect("moves");
        fs::create_dir(shared).expect("creates");
        for _ in 0..2 {
            let published = harness.try_publish().await;
            assert_eq!(published.err().map(|error| error.code), Some("sink-part-lost"));
        }
        fs::remove_dir_all(shared).expect("removes");
        fs::rename(&elsewhere, shared).expect("moves back");
        harness.try_publish().await.expect("the disk is back");
        harness.end(false).await;
        assert_eq!(visible_rows(shared), sorted(&harness.covered));
    });
}

#[test]
fn hidden_part_of_a_savepoint_that_someone_removed_is_an_error() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into())]);
    run(async {
        let mut harness = SinkHarness::open(&SINK, map.clone(), 1).await;
        harness.run(&[SinkStep::Write { subtask: 0, rows: 5 }], |_| {}).await;
        let savepoint = harness.savepoint().await;
        harness.cancel(AttemptEnd::Killed, false).await;
        let hidden = names(directory.path()).1;
        hidden.iter().for_each(|name| fs::remove_file(directory.path().join(name)).expect("removes"));
        let begun = SinkHarness::try_begin_with(&SINK, map, (&savepoint, 0xdd)).await;
        assert_eq!(begun.err().map(|error| error.code), Some("sink-part-lost"));
    });
}

#[test]
fn every_format_rolls_by_size_and_by_time() {
    let write = SinkStep::Write { subtask: 0, rows: 2 };
    let apart =
        vec![write.clone(), write.clone(), SinkStep::Wait, write.clone(), SinkStep::Wait, write.clone()];
    let together = vec![write; 6];
    for (format, compression) in [("csv", "none"), ("json", "zstd"), ("csv", "gzip"), ("parquet", "zstd")] {
        // Two rows have 8 bytes as CSV, with a header of 4, and 28 as JSON; in memory they have 32 and more.
        let by_size = ("roll_bytes", Value::Integer(if format == "csv" { 9 } else { 20 }));
        let cases = [
            (by_size.clone(), &together, vec![2, 2, 2, 2, 2, 2]),
            (("roll_bytes", Value::Integer(1 << 30)), &together, vec![12]),
            (("roll_interval", Value::from("10 s")), &apart, vec![4, 2, 2]),
            (("roll_interval", Value::from("1 h")), &apart, vec![8]),
        ];
        for (roll, script, expected) in cases {
            let directory = tempfile::tempdir().expect("a directory");
            let more = [("format", format.into()), ("compression", compression.into()), roll.clone()];
            run(async {
                let mut harness = SinkHarness::open(&SINK, settings(directory.path(), &more), 1).await;
                harness.run(script, |_| {}).await;
                harness.end(false).await;
                assert_eq!(visible_rows(directory.path()), sorted(&harness.covered));
            });
            // By the number at the end of the name.
            let parts = names(directory.path()).0;
            let rows: Vec<usize> =
                parts.iter().map(|name| rows_of(&directory.path().join(name)).len()).collect();
            assert_eq!(rows, expected, "{format} {compression} {roll:?}");
        }
    }
}
