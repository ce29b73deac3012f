//! `file_sink` with `overwrite`.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use weir_connector_api::{Result, SinkContext, SinkCut};
use weir_core::Value;
use weir_testkit::TestSink;
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, batch, context};
use weir_testkit::source_contract::SettingsMap;

use crate::FileSink;
use crate::bucket_kit::{self, Store, on_each_server, run};
use crate::bucket_tests::sink;
use crate::commit::FileCommit;
use crate::confine::check_commit;
use crate::settings::SourceSettings;
use crate::sink_tests::{CUT, as_committables};

static SINK: FileSink = FileSink::new();

on_each_server!(
    partitions_in_a_bucket_are_replaced,
    emptied_prefix_is_read_as_no_rows,
    directory_is_not_taken_for_a_file
);

/// The settings of a sink that overwrites CSV, with partitions by `k` if `partition` is a map.
fn overwriting(mut settings: SettingsMap, partition: Value) -> SettingsMap {
    let mut more = vec![("format", "csv".into()), ("header", false.into()), ("overwrite", true.into())];
    if partition != Value::Null {
        more.extend([("partition_by", "k".into()), ("overwrite_partition", partition)]);
    }
    settings.extend(more.into_iter().map(|(name, value)| (name.to_owned(), value)));
    settings
}

fn on_disk(directory: &Path, partition: Value) -> SettingsMap {
    overwriting(crate::sink_tests::settings(directory, &[]), partition)
}

/// A directory with these files. Each has its path as its text.
fn directory_with(files: &[&str]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for file in files {
        let path = directory.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, file).unwrap();
    }
    directory
}

/// The sorted lines of all files below a directory, without the hidden ones of sinks.
fn lines(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            found.extend(lines(&entry.path()));
        } else if !entry.file_name().to_string_lossy().starts_with('.') {
            found.extend(fs::read_to_string(entry.path()).unwrap().lines().map(str::to_owned));
        }
    }
    found.sort();
    found
}

/// Runs a job with one subtask.
fn overwrite(settings: &SettingsMap, rows: &[i64]) -> Result<()> {
    // All jobs of the harness have one id, so only the attempt gives their parts different names.
    static ATTEMPT: AtomicU32 = AtomicU32::new(100);
    run(async {
        let mut writer = SINK.writer(context(settings, ATTEMPT.fetch_add(1, Ordering::Relaxed))).await?;
        if !rows.is_empty() {
            writer.write(batch(rows)).await?;
        }
        let output = as_committables(writer.prepare(SinkCut::End).await?);
        crate::sink_tests::committer_of(settings).await.publish(&CUT, output).await
    })
}

#[test]
fn old_files_go_only_with_the_last_commit_which_can_be_repeated_after_a_newer_job() {
    let old = ["000000_0", "_SUCCESS", "_notes/a.csv", "a.csv", "below/part-1-0"];
    let directory = directory_with(&old);
    let settings = on_disk(directory.path(), Value::Null);
    run(async {
        let mut harness = SinkHarness::open(&SINK, settings.clone(), 2).await;
        harness.write(0, vec![1]).await;
        for how in [AttemptEnd::Killed, AttemptEnd::Cancelled] {
            harness.run(&[SinkStep::Crash { prepared: 2, at_end: true, how, parallelism: 2 }], |_| {}).await;
        }
        harness.write(1, vec![2]).await;
        let output = harness.prepare_end().await;
        assert_eq!(lines(directory.path()), old);
        harness.committer().await.publish(&CUT, output.clone()).await.unwrap();
        assert_eq!(lines(directory.path()), ["1,1", "2,2", "_SUCCESS", "_notes/a.csv"]);

        fs::write(directory.path().join("part-newer.csv"), "3,3").unwrap();
        harness.committer().await.publish(&CUT, output).await.unwrap();
        assert_eq!(lines(directory.path()), ["1,1", "2,2", "3,3", "_SUCCESS", "_notes/a.csv"]);
    });
    overwrite(&settings, &[]).unwrap();
    assert_eq!(lines(directory.path()), ["_SUCCESS", "_notes/a.csv"]);
    let reading = crate::source_tests::settings(directory.path(), &[("format", "json".into())]);
    let reading = SourceSettings::of_checked(&"in".into(), &reading).unwrap();
    assert_eq!(crate::enumerate::files(&reading).unwrap(), []);
}

#[test]
fn old_files_stay_if_a_new_one_is_lost_between_two_tries() {
    let directory = directory_with(&["k=1/a.csv"]);
    let settings = on_disk(directory.path(), Value::from([]));
    run(async {
        let mut harness = SinkHarness::open(&SINK, settings.clone(), 1).await;
        harness.write(0, vec![1, 2]).await;
        let output = harness.prepare_end().await;
        let obstacle = directory.path().join("k=2");
        fs::write(&obstacle, "").unwrap();
        harness.committer().await.publish(&CUT, output.clone()).await.unwrap_err();
        fs::remove_file(obstacle).unwrap();
        for entry in fs::read_dir(directory.path()).unwrap().map(Result::unwrap) {
            if entry.file_name().to_string_lossy().ends_with(".csv.inprogress") {
                fs::remove_file(entry.path()).unwrap();
            }
        }
        let error = harness.committer().await.publish(&CUT, output).await.unwrap_err();
        assert!(error.code == "sink-part-lost" && error.message.contains("k=1/a.csv"), "{error}");
    });
    assert!(directory.path().join("k=1/a.csv").exists());
    overwrite(&settings, &[6, 7]).unwrap();
    assert_eq!(lines(directory.path()), ["6", "7"]);
}

#[test]
fn rows_outside_the_named_partition_replace_nothing() {
    let directory = directory_with(&["k=1/a.csv", "k=2/a.csv"]);
    let naming = |value: &str| on_disk(directory.path(), Value::from([("k", value.into())]));
    for (value, rows) in [("1", &[1, 2][..]), ("one", &[2])] {
        let error = overwrite(&naming(value), rows).unwrap_err();
        assert!(error.message.contains("'k=2/' gets rows, but is outside"), "{error}");
        assert_eq!(lines(directory.path()), ["k=1/a.csv", "k=2/a.csv"]);
    }
    overwrite(&naming("01"), &[1]).unwrap();
    assert_eq!(lines(directory.path()), ["1", "k=2/a.csv"]);
}

#[test]
fn partitions_are_replaced_only_if_they_get_rows_whatever_their_spelling() {
    let of_null = "k=__HIVE_DEFAULT_PARTITION__/a.csv";
    let directory = directory_with(&["README", "k=01/a.csv", "k=1/a.csv", "k=2/notes", "k=3/a.csv", of_null]);
    overwrite(&on_disk(directory.path(), Value::from([])), &[6]).unwrap();
    assert_eq!(lines(directory.path()), ["6", "README", "k=2/notes", "k=3/a.csv", of_null]);
    for partition in [Value::from([("k", Value::Null)]), Value::from([]), Value::from([("k", "3".into())])] {
        overwrite(&on_disk(directory.path(), partition), &[]).unwrap();
    }
    assert_eq!(lines(directory.path()), ["6", "README", "k=2/notes", "k=3/a.csv", of_null]);
}

#[test]
fn writers_share_the_room_for_the_names_of_old_files() {
    let directory = directory_with(&["k=1/a.csv", "k=1/b.csv"]);
    let settings = on_disk(directory.path(), Value::from([]));
    run(async {
        let crowded = SinkContext { parallelism: 1 << 20, ..context(&settings, 0) };
        let mut writer = SINK.writer(crowded).await.unwrap();
        writer.write(batch(&[1])).await.unwrap();
        let error = writer.prepare(SinkCut::End).await.expect_err("there is room for one name");
        assert!(error.message.contains("lower the parallelism"), "{error}");
    });
    overwrite(&settings, &[1]).unwrap();
    assert_eq!(lines(directory.path()), ["1"]);
}

#[test]
fn hidden_partitions_are_not_overwritten() {
    let mut given = on_disk(Path::new("/table"), Value::from([]));
    given.insert("partition_by".to_owned(), "_k".into());
    let settings = weir_core::Settings::new("out", &given);
    crate::sink_settings::SinkSettings::read(&settings);
    let problems = settings.finish();
    assert!(problems.iter().any(|problem| problem.reason.contains("'_k' are hidden")), "{problems:?}");
}

#[test]
fn files_that_may_not_be_the_tables_stop_the_job() {
    for (file, partition, words) in [
        ("thesis.pdf", Value::Null, "is not named like a file of csv"),
        ("part-0.parquet", Value::Null, "is not named like a file of csv"),
        ("_delta_log/0.json", Value::Null, "belongs to a Delta table"),
        ("flat.csv", Value::from([]), "is in no partition"),
        ("backup/k=1/a.csv", Value::from([]), "has other directories above"),
        ("k=2/k=1/a.csv", Value::from([]), "has other directories above"),
    ] {
        let directory = directory_with(&[file, "k=1/a.csv"]);
        let expected = if partition == Value::Null { "1,1" } else { "1" };
        let settings = on_disk(directory.path(), partition);
        let error = overwrite(&settings, &[1]).unwrap_err();
        assert!(error.message.contains(words), "{error}");
        assert_eq!(lines(directory.path()).len(), 2);
        if !file.starts_with("_delta_log") {
            fs::remove_file(directory.path().join(file)).unwrap();
            overwrite(&settings, &[1]).unwrap();
            assert_eq!(lines(directory.path()), [expected]);
        }
    }
    let outside = directory_with(&["a.csv"]);
    let directory = directory_with(&[]);
    std::os::unix::fs::symlink(outside.path(), directory.path().join("link")).unwrap();
    let error = overwrite(&on_disk(directory.path(), Value::Null), &[1]).unwrap_err();
    assert!(error.message.contains("is a link"), "{error}");

    let own = (directory.path(), None);
    let removal = |directory: &Path, file: &str| FileCommit::RemoveReplaced {
        directory: directory.to_path_buf(),
        files: vec![file.to_owned()],
    };
    assert!(check_commit(&removal(directory.path(), "k=1/a.csv"), own).is_ok());
    assert!(check_commit(&removal(outside.path(), "a.csv"), own).is_err());
    for file in ["../a.csv", "/a.csv", "link/a.csv", "_SUCCESS"] {
        assert!(check_commit(&removal(directory.path(), file), own).is_err(), "{file}");
    }
}

fn partitions_in_a_bucket_are_replaced(server: &Store) {
    for key in ["t/k=1/a.csv", "t/k=1/_SUCCESS", "t/k=2/a.csv", "t/k=3/a.csv", "t2/k=1/a.csv"] {
        server.put(key, key);
    }
    run(async {
        let sink = sink(server);
        let settings = overwriting(bucket_kit::settings(server.address(), "t", &[]), Value::from([]));
        let mut harness = SinkHarness::open(&sink, settings, 2).await;
        harness.write(0, vec![1]).await;
        harness.write(1, vec![6, 7]).await;
        harness.end(true).await;
    });
    let texts = [server.texts("t"), server.texts("t2")].concat();
    let mut texts: Vec<&str> = texts.iter().map(|(_, text)| text.trim()).collect();
    texts.sort_unstable();
    assert_eq!(texts, ["1", "6", "7", "t/k=1/_SUCCESS", "t/k=3/a.csv", "t2/k=1/a.csv"]);
    assert_eq!(server.leftovers("t"), [""; 0]);
}

fn emptied_prefix_is_read_as_no_rows(server: &Store) {
    server.put("t/a.csv", "1,1");
    run(async {
        let sink = sink(server);
        let settings = overwriting(bucket_kit::settings(server.address(), "t", &[]), Value::Null);
        SinkHarness::open(&sink, settings, 2).await.end(true).await;
        let columns = [("schema", Value::List(vec!["n BIGINT".into()])), ("format", "json".into())];
        let reading = bucket_kit::settings(server.address(), "t", &columns);
        assert_eq!(crate::bucket_source_tests::SOURCE.splits(&reading).await.unwrap().len(), 0);
    });
}

fn directory_is_not_taken_for_a_file(server: &Store) {
    server.put("t.csv/part-0.csv", "1,1");
    let directory = directory_with(&["t.csv/part-0.csv"]);
    let in_bucket = overwriting(bucket_kit::settings(server.address(), "t.csv", &[]), Value::Null);
    for settings in [in_bucket, on_disk(&directory.path().join("t.csv"), Value::Null)] {
        let opened = run(async { sink(server).writer(context(&settings, 1)).await.map(drop) });
        assert!(opened.is_err_and(|error| error.message.contains("end the path with /")), "{settings:?}");
    }
    overwrite(&on_disk(&directory.path().join("t.csv/"), Value::Null), &[2]).unwrap();
    assert_eq!(lines(directory.path()), ["2,2"]);
}

#[tokio::test]
async fn single_file_with_rows_is_kept_unless_it_is_overwritten_or_its_job_is_restored() {
    let directory = directory_with(&["full.csv"]);
    fs::write(directory.path().join("empty.csv"), "").unwrap();
    let writing = |name: &str, overwrite: Option<bool>| {
        let mut settings = crate::sink_tests::settings(&directory.path().join(name), &[]);
        settings.extend(overwrite.map(|overwrite| ("overwrite".to_owned(), Value::Bool(overwrite))));
        settings
    };
    let restored_from = |name: &str| {
        let mut settings = writing("full.csv", Some(false));
        crate::overwrite::carry_over(&writing(name, Some(false)), &mut settings);
        settings
    };
    for refused in [writing("full.csv", Some(false)), restored_from("other.csv")] {
        let error = SINK.settings_at_submission(&refused).await.expect_err("it has rows");
        assert!(error.message.contains("INSERT OVERWRITE"), "{error}");
    }
    for accepted in [
        writing("new.csv", Some(false)),
        writing("empty.csv", Some(false)),
        writing("full.csv", Some(true)),
        writing("full.csv", None),
        restored_from("full.csv"),
    ] {
        SINK.settings_at_submission(&accepted).await.expect("it loses no rows unasked");
    }
}
