//! Tests of a file source in the rounds of a rebuild.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array};
use proptest::prelude::*;
use weir_connector_api::replay::Replay;
use weir_core::Value;
use weir_testkit::replay_contract::SourceRun;

use super::FileSource;
use super::source_tests::{runtime, settings};

/// Writes a file in which each seventh record is bad.
fn write(directory: &Path, name: &str, format: &str, numbers: Range<i64>) {
    let path = directory.join(name);
    if format == "parquet" {
        let numbers: ArrayRef = Arc::new(numbers.map(|n| (n % 7 > 0).then_some(n)).collect::<Int64Array>());
        return super::parquet_tests::write(&path, vec![("n", numbers)]);
    }
    let line = |n: i64| match (format, n % 7) {
        (_, 0) => "x\n".to_owned(),
        ("csv", _) => format!("{n}\n"),
        _ => format!("{{\"n\": {n}}}\n"),
    };
    let header = if format == "csv" { "n\n" } else { "" };
    std::fs::write(path, header.to_owned() + &numbers.map(line).collect::<String>()).expect("writes");
}

fn run(directory: &Path, format: &str, more: &[(&str, Value)]) -> SourceRun<'static> {
    let own = [("format", format.into()), ("schema", Value::List(vec!["n BIGINT NOT NULL".into()]))];
    SourceRun::new(&FileSource, settings(directory, &[&own, more].concat()))
}

fn good(numbers: Range<i64>) -> Vec<String> {
    numbers.filter(|n| n % 7 > 0).map(|n| n.to_string()).collect()
}

proptest! {
    #![proptest_config(weir_testkit::cases(30))]
    #[test]
    fn rounds_and_the_next_run_read_each_record_once(
        format in proptest::sample::select(vec!["json", "csv", "parquet"]),
        rate in prop_oneof![Just(0), Just(1_000)],
        steps in proptest::collection::vec(0usize..200, 1..4),
        batch_rows in [1usize..90, 1usize..90],
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        write(directory.path(), "a", format, 0..300);
        write(directory.path(), "b", format, 300..400);
        let more = [("rate", Value::Integer(rate)), ("split_bytes", Value::Integer(1024))];
        let [mut served, mut build] = [(); 2].map(|()| run(directory.path(), format, &more));
        [served.batch_rows, build.batch_rows] = batch_rows;
        runtime().block_on(async {
            for step in steps {
                served.read_until(served.rows.len() + step).await;
                build.round(Some(&served), None).await.expect("reads");
                assert_eq!(build.rows, served.rows);
                assert!(!FileSource.is_ahead(&build.splits, &served.splits));
            }
            build.read_until(usize::MAX).await;
        });
        prop_assert_eq!(build.rows, good(0..400));
    }
}

#[test]
fn rounds_read_the_watched_files_that_the_serving_run_knows_and_those_of_added_paths() {
    let [watched, added] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let paths = [&watched, &added].map(|directory| Value::from(directory.path().to_str().expect("UTF-8")));
    let watch = ("watch", Value::from("1 s"));
    let mut served = run(watched.path(), "json", std::slice::from_ref(&watch));
    let mut build = run(watched.path(), "json", &[watch, ("path", Value::List(paths.to_vec()))]);
    runtime().block_on(async {
        write(watched.path(), "a", "json", 1..7);
        write(added.path(), "old", "json", 8..14);
        served.read_until(6).await;
        write(watched.path(), "b", "json", 15..21);
        build.round(Some(&served), None).await.expect("reads");
        assert_eq!(build.rows, good(0..14));
        served.read_until(12).await;
        // A file that a round has read may go.
        build.round(Some(&served), None).await.expect("reads");
        std::fs::remove_file(watched.path().join("a")).expect("removes");
        build.round(Some(&served), None).await.expect("reads");
        write(watched.path(), "c", "json", 22..28);
        build.read_until(24).await;
        assert_eq!(build.rows, good(0..28));
    });
}

#[test]
fn first_file_of_a_served_path_is_left_to_the_next_run() {
    let [busy, empty] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let paths = [&busy, &empty].map(|directory| Value::from(directory.path().to_str().expect("UTF-8")));
    let more = [("watch", Value::from("1 s")), ("path", Value::List(paths.to_vec()))];
    let [mut served, mut build] = [(); 2].map(|()| run(busy.path(), "json", &more));
    runtime().block_on(async {
        write(busy.path(), "a", "json", 1..7);
        served.read_until(6).await;
        write(empty.path(), "first", "json", 8..14);
        build.round(Some(&served), None).await.expect("reads");
        assert_eq!(build.rows, good(0..7));
        build.read_until(12).await;
        assert_eq!(build.rows, good(0..14));
    });
}

#[test]
fn directories_below_a_path_are_added_only_if_the_serving_run_does_not_read_them() {
    for (was_recursive, expected) in [(false, good(0..7)), (true, Vec::new())] {
        let directory = tempfile::tempdir().expect("a directory");
        let [mut served, mut build] = [was_recursive, true].map(|is_recursive| {
            run(directory.path(), "json", &[("watch", "1 s".into()), ("recursive", is_recursive.into())])
        });
        runtime().block_on(async {
            served.read_until(0).await;
            std::fs::create_dir(directory.path().join("below")).expect("creates");
            write(directory.path(), "below/a", "json", 1..7);
            write(directory.path(), "b", "json", 8..14);
            build.round(Some(&served), None).await.expect("reads");
        });
        assert_eq!(build.rows, expected);
    }
}

#[test]
fn files_that_are_gone_are_told_and_skipped_only_with_consent() {
    let directory = tempfile::tempdir().expect("a directory");
    write(directory.path(), "a", "json", 0..20);
    write(directory.path(), "b", "json", 20..40);
    let [mut served, mut strict, mut lenient] = [(); 3].map(|()| run(directory.path(), "json", &[]));
    runtime().block_on(async {
        served.read_until(1).await;
        let early = served.splits.clone();
        served.read_until(usize::MAX).await;
        assert_eq!(served.history().await.expired, None);
        FileSource.check_rewind(&served.settings, &early).await.expect("all files are there");
        std::fs::remove_file(directory.path().join("a")).expect("removes");
        assert!(
            served.history().await.expired.is_some_and(|what| what.ends_with("/a' is gone or has shrunk"))
        );
        FileSource.check_rewind(&served.settings, &early).await.expect_err("a file is gone");
        strict.round(Some(&served), None).await.expect_err("a file is gone");
        lenient.round(Some(&served), Some(0)).await.expect("reads");
        assert_eq!(lenient.rows, good(20..40));
    });
}
