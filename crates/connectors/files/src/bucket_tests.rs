//! The contract tests of `file_sink` in a bucket, with a real S3 server and a proxy that loses, truncates and
//! refuses. They cover the same failures as `sink_contract_tests.rs` on disk, and `b10`: lost answers while
//! publishing.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use weir_connector_api::{PinnedOutput, SinkLeftovers};
use weir_core::{JobId, RetryHint, Value};
use weir_s3::S3Environment;
use weir_testkit::s3_server::{BUCKET, KMS_KEY, S3Program, credentials};
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, script};
use weir_testkit::{Fault, FaultProxy};

use super::FileSink;
use super::bucket_kit::{Store, limits, on_each_server, run, settings};
use super::fence_tests::{Parts, dying_at, freezes_in_vain};
use super::sink_contract_tests::{
    cancelled, names, published_cut, rows_of, small_cuts, sorted, visible_rows,
};
use super::sink_state::MERGED_PARTS;

on_each_server!(
    a5_a7_a8_a11_a12_directory_in_a_bucket_shows_each_row_once_and_only_what_is_published,
    a5_a7_a8_a11_a12_single_file_in_a_bucket_is_shown_once_and_whole,
    many_small_parts_in_a_bucket,
    b10_lost_answers_at_publishing_show_each_row_once,
    faults_while_writing_cost_time_and_no_row,
    only_dead_uploads_of_the_same_job_and_sink_are_swept,
    cancelled_jobs_leave_no_upload_and_no_part_in_a_bucket,
    readers_may_take_published_objects_away,
    loader_gets_a_single_file_once_wherever_its_publisher_dies,
    aborted_upload_loses_no_file,
    aborted_upload_does_not_leave_the_older_object,
    unusable_bucket_is_an_error_at_once,
    note_is_created_by_the_first_only_and_a_large_object_is_copied_whole,
    uploads_of_a_savepoint_outlive_their_job_until_it_is_disposed_of,
    upload_without_a_pin_that_expired_is_not_taken_for_published,
    hidden_objects_are_found_among_many_others,
    pieces_are_equal_and_an_upload_with_others_is_completed,
);

pub(super) fn sink(server: &Store) -> FileSink {
    FileSink::with(S3Environment::of(server.environment()), limits())
}

pub(super) fn runner(cases: u32) -> TestRunner {
    TestRunner::new(ProptestConfig { failure_persistence: None, ..weir_testkit::cases(cases) })
}

fn a5_a7_a8_a11_a12_directory_in_a_bucket_shows_each_row_once_and_only_what_is_published(server: &Store) {
    let format = prop_oneof![Just(("csv", "none")), Just(("json", "gzip")), Just(("parquet", "zstd"))];
    let roll = prop_oneof![
        Just(vec![]),
        Just(vec![("roll_bytes", Value::Integer(30))]),
        Just(vec![("roll_interval", Value::from("10 s"))])
    ];
    let cases = std::cell::Cell::new(0);
    let case = (script(20), format, roll, 1usize..4, any::<bool>());
    let ran = runner(30).run(&case, |(script, (format, compression), roll, parallelism, again)| {
        let directory = format!("d{}/out", cases.replace(cases.get() + 1));
        let more =
            [&[("format", format.into()), ("compression", compression.into())], roll.as_slice()].concat();
        let target = || server.seen(&directory);
        run(async {
            let sink = sink(server);
            let mut harness =
                SinkHarness::open(&sink, settings(server.address(), &directory, &more), parallelism).await;
            harness
                .run(&script, |harness| {
                    let published = sorted(&harness.covered[..harness.published_rows]);
                    assert_eq!(visible_rows(&target()), published, "only what is published");
                })
                .await;
            harness.end(again).await;
            assert_eq!(visible_rows(&target()), sorted(&harness.covered));
            assert_eq!(server.leftovers(&directory), [""; 0]);
        });
        let target = target();
        let (visible, hidden) = names(&target);
        prop_assert_eq!(hidden, Vec::<String>::new());
        for name in visible {
            prop_assert!(!rows_of(&target.join(&name)).is_empty(), "{} is empty", name);
        }
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

fn a5_a7_a8_a11_a12_single_file_in_a_bucket_is_shown_once_and_whole(server: &Store) {
    let name = prop_oneof![Just("out.csv"), Just("out.csv.gz"), Just("out.json.zst"), Just("out.parquet")];
    let cases = std::cell::Cell::new(0);
    let case = (script(20), name, any::<bool>(), any::<bool>());
    let ran = runner(30).run(&case, |(script, name, has_old, again)| {
        let directory = format!("f{}", cases.replace(cases.get() + 1));
        let target = || server.seen(&directory).join(name);
        if has_old {
            server.put(&format!("{directory}/{name}"), "old");
        }
        run(async {
            let (sink, path) = (sink(server), format!("{directory}/{name}"));
            let mut harness = SinkHarness::open(&sink, settings(server.address(), &path, &[]), 1).await;
            harness
                .run(&script, |_| {
                    let old = std::fs::read_to_string(target()).ok();
                    assert_eq!(
                        old.as_deref(),
                        has_old.then_some("old"),
                        "readers see nothing before the end"
                    );
                })
                .await;
            harness.end(again).await;
            assert_eq!(rows_of(&target()), harness.covered, "all rows in their order");
            assert_eq!(server.leftovers(&directory), [""; 0]);
        });
        prop_assert_eq!(names(&server.seen(&directory)), (vec![name.to_owned()], vec![]));
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

#[test]
fn publisher_that_freezes_at_any_step_leaves_the_object_of_a_newer_job_alone() {
    let server = Store::start(S3Program::Versitygw);
    for step in 0.. {
        let path = format!("f{step}/out.parquet");
        let place = (settings(server.address(), &path, &[]), server.file(&path));
        if !run(freezes_in_vain(&sink(&server), place, step, Parts::Pinned)) {
            break;
        }
    }
}

fn many_small_parts_in_a_bucket(server: &Store) {
    run(async {
        let sink = sink(server);
        for name in ["many.csv", "many.parquet"] {
            let map = settings(server.address(), &format!("m/{name}"), &[]);
            let mut harness = SinkHarness::open(&sink, map, 1).await;
            harness.run(&small_cuts(2 * MERGED_PARTS), |_| {}).await;
            let crash =
                SinkStep::Crash { prepared: 1, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
            harness.run(&[SinkStep::Write { subtask: 0, rows: 1 }, crash], |_| {}).await;
            harness.end(false).await;
            assert_eq!(rows_of(&server.seen("m").join(name)), harness.covered, "all rows in their order");
            assert_eq!(server.leftovers("m"), [""; 0]);
        }
    });
}

/// Faults of the request that makes output visible.
fn publish_faults() -> Vec<Vec<Fault>> {
    let mut faults = vec![vec![Fault::HalfHead], vec![Fault::Delay(Duration::from_millis(300))]];
    for applied in [false, true] {
        faults.extend([500, 503, 409].map(|code| vec![Fault::Status { code, applied }]));
        faults.extend(
            [Fault::Fin { applied }, Fault::Reset { applied }, Fault::Silence { applied }]
                .map(|one| vec![one]),
        );
    }
    faults.push(vec![Fault::Reset { applied: true }; 3]);
    faults.push(vec![Fault::Status { code: 503, applied: false }; 4]);
    faults
}

fn b10_lost_answers_at_publishing_show_each_row_once(server: &Store) {
    for (number, faults) in
        publish_faults().into_iter().enumerate().step_by(weir_testkit::quick_or_long(4, 1))
    {
        for name in ["", "out.json"] {
            run(async {
                let proxy = FaultProxy::start(server.address()).await;
                let mut limits = limits();
                if matches!(faults[0], Fault::Silence { .. }) {
                    limits.request_timeout = Duration::from_millis(1500);
                }
                let sink = FileSink::with(S3Environment::of(server.environment()), limits);
                let directory = format!("p{number}{name}");
                let path = format!("{directory}/{name}");
                let format = if name.is_empty() { &[("format", "json".into())][..] } else { &[] };
                let mut harness = SinkHarness::open(&sink, settings(proxy.address(), &path, format), 1).await;
                harness.run(&small_cuts(3), |_| {}).await;
                let output = harness.prepare_end().await;
                // The first request of a single file starts its upload. The faults hit it and the following
                // requests.
                proxy.next("POST", faults.clone());
                harness.publish_all(&output).await.expect("it is published");
                assert_eq!(proxy.waiting(), 0, "{faults:?} came");
                harness.publish_all(&output).await.expect("and again");
                harness.sweep_finished().await;
                assert_eq!(
                    visible_rows(&server.seen(&directory)),
                    sorted(&harness.covered),
                    "{name} {faults:?}"
                );
                assert_eq!(server.leftovers(&directory), [""; 0], "{name} {faults:?}");
            });
        }
    }
}

fn faults_while_writing_cost_time_and_no_row(server: &Store) {
    let broken = [
        ("POST", Fault::Reset { applied: true }),
        ("POST", Fault::Status { code: 503, applied: false }),
        ("PUT", Fault::Reset { applied: true }),
        ("PUT", Fault::Fin { applied: false }),
        ("PUT", Fault::Status { code: 503, applied: true }),
        ("PUT", Fault::FlipRequestBit(9)),
        ("GET", Fault::FlipAnswerBit(9)),
        ("GET", Fault::Truncate { keep: 3, is_length_matching: true }),
        ("GET", Fault::Status { code: 503, applied: false }),
    ];
    for (number, (method, fault)) in broken.into_iter().enumerate() {
        run(async {
            let proxy = FaultProxy::start(server.address()).await;
            let (sink, directory) = (sink(server), format!("w{number}"));
            let map = settings(proxy.address(), &format!("{directory}/out.csv"), &[]);
            let mut harness = SinkHarness::open(&sink, map, 1).await;
            proxy.next(method, [fault.clone()]);
            harness.run(&small_cuts(3), |_| {}).await;
            let output = harness.prepare_end().await;
            harness.publish_all(&output).await.expect("it is published");
            assert_eq!(proxy.waiting(), 0, "{method} {fault:?} came");
            harness.sweep_finished().await;
            assert_eq!(
                rows_of(&server.seen(&directory).join("out.csv")),
                harness.covered,
                "{method} {fault:?}"
            );
            assert_eq!(server.leftovers(&directory), [""; 0], "{method} {fault:?}");
        });
    }
}

#[test]
fn lost_parts_are_an_error_and_never_a_shorter_file() {
    let server = Store::start(S3Program::Versitygw);
    for (name, is_damaged) in [("out.csv", false), ("out.parquet", false), ("out.csv", true)] {
        run(async {
            let directory = format!("l{}{is_damaged}", name.len());
            let sink = sink(&server);
            let mut harness =
                SinkHarness::open(&sink, settings(server.address(), &format!("{directory}/{name}"), &[]), 1)
                    .await;
            harness.run(&small_cuts(5), |_| {}).await;
            let output = harness.prepare_end().await;
            let hidden = names(&server.file(&directory)).1;
            let part = server.file(&directory).join(&hidden[2]);
            match is_damaged {
                false => std::fs::remove_file(part).expect("removes"),
                true => {
                    let bytes = std::fs::read(&part).expect("reads");
                    std::fs::write(part, vec![b'1'; bytes.len()]).expect("writes");
                }
            }
            let error = harness.publish_all(&output).await.expect_err("a part is not what it was");
            assert_eq!(error.code, "sink-part-lost", "{error}");
            assert!(error.message.contains(&hidden[2]), "{error}");
            assert_eq!(names(&server.file(&directory)).0, [""; 0], "nothing is shown");
        });
    }
    run(async {
        let sink = sink(&server);
        let map = settings(server.address(), "aborted", &[("format", "csv".into())]);
        let mut harness = SinkHarness::open(&sink, map, 1).await;
        harness.run(&small_cuts(1), |_| {}).await;
        let output = harness.prepare_end().await;
        harness.committer().await.discard(output.clone()).await.expect("discards");
        let error = harness.publish_all(&output).await.expect_err("the upload is gone");
        assert_eq!(error.code, "sink-part-lost", "{error}");
    });
}

fn only_dead_uploads_of_the_same_job_and_sink_are_swept(server: &Store) {
    run(async {
        let mark = "000000000000000000000000000000db-8bb39110";
        let (ours, newer) = (format!("part-{mark}-2-1-1-7.csv"), format!("part-{mark}-2-2-1-7.csv"));
        let mut kept = vec![
            newer,
            "part-000000000000000000000000000000dc-8bb39110-2-1-1-7.csv".to_owned(),
            "part-000000000000000000000000000000db-00000000-2-1-1-7.csv".to_owned(),
            "other.csv".to_owned(),
        ];
        let begin = [&[ours][..], &kept].concat();
        server.with_bucket(|bucket| {
            for name in &begin {
                bucket.begin(Path::new(&format!("s3://{BUCKET}/s/{name}")), None).map(drop).expect("begins");
            }
        });
        let sink = sink(server);
        let mut harness =
            SinkHarness::open(&sink, settings(server.address(), "s", &[("format", "csv".into())]), 1).await;
        let crash = SinkStep::Crash { prepared: 0, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
        harness
            .run(
                &[SinkStep::Write { subtask: 0, rows: 1 }, SinkStep::Checkpoint { completes: true }, crash],
                |_| {},
            )
            .await;
        let output = harness.prepare_end().await;
        harness.publish_all(&output).await.expect("publishes");
        assert_eq!(names(&server.seen("s")).0.len(), 1);
        // The note stays until the job is swept.
        kept.push(format!(".{mark}.publishing"));
        let left = server.with_bucket(|bucket| bucket.hidden_files(Path::new(&format!("s3://{BUCKET}/s"))));
        let mut left: Vec<String> = left.expect("lists").into_iter().map(|file| file.name).collect();
        left.sort();
        kept.sort();
        assert_eq!(left, kept);
    });
}

fn cancelled_jobs_leave_no_upload_and_no_part_in_a_bucket(server: &Store) {
    let cases = std::cell::Cell::new(0);
    let case = (script(12), any::<bool>(), any::<bool>(), 1usize..3);
    let ran = runner(20).run(&case, |(script, keeps, is_file, parallelism)| {
        let script: Vec<SinkStep> =
            script.into_iter().filter(|step| !matches!(step, SinkStep::Zombie { .. })).collect();
        let directory = format!("c{}", cases.replace(cases.get() + 1));
        let path = if is_file { format!("{directory}/out.csv") } else { directory.clone() };
        run(async {
            let sink = sink(server);
            let map = settings(server.address(), &path, &[("format", "csv".into())]);
            let mut harness = SinkHarness::open(&sink, map, parallelism).await;
            cancelled(&mut harness, &script, (AttemptEnd::Killed, keeps)).await;
            if !is_file {
                assert_eq!(visible_rows(&server.seen(&directory)), sorted(&harness.covered));
            }
            if !is_file || !keeps {
                assert_eq!(server.leftovers(&directory), [""; 0]);
            }
            if keeps {
                let pin = harness.last_pin();
                harness.resume().await;
                harness.end(false).await;
                harness.release(&pin).await;
                assert_eq!(visible_rows(&server.seen(&directory)), sorted(&harness.covered));
                assert_eq!(server.leftovers(&directory), [""; 0]);
            }
        });
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

fn readers_may_take_published_objects_away(server: &Store) {
    run(async {
        let sink = sink(server);
        let take_away = || {
            let directory = server.seen("taken");
            let rows = visible_rows(&directory);
            names(&directory).0.iter().for_each(|name| server.delete(&format!("taken/{name}")));
            rows
        };
        let map = settings(server.address(), "taken", &[("format", "csv".into())]);
        let mut harness = SinkHarness::open(&sink, map.clone(), 1).await;
        harness.run(&published_cut(), |_| {}).await;
        let mut taken = take_away();
        harness.run(&[SinkStep::Write { subtask: 0, rows: 5 }], |_| {}).await;
        let savepoint = harness.savepoint().await;
        harness.run(&published_cut(), |_| {}).await;
        harness.end(false).await;
        taken.append(&mut take_away());
        assert_eq!(sorted(&taken), sorted(&harness.covered));
        let mut next = SinkHarness::begin_with(&sink, map, (&savepoint, 0xdd)).await;
        assert_eq!(take_away(), [0; 0], "the savepoint's rows were published");
        next.end(false).await;
        next.release(&savepoint.pin).await;
        assert_eq!(server.leftovers("taken"), [""; 0]);
    });
}

/// A publisher dies at each of its steps, and another finishes. `after` is called behind each of the two,
/// with the directory. Their rows together must be those of the job. If the second one stops in doubt, the
/// user has the file published again unless it has arrived.
fn with_dying_publisher(server: &Store, older: Option<&str>, after: impl Fn(&str, bool) -> Vec<i64>) {
    run(async {
        for step in 0.. {
            let (sink, directory) = (sink(server), format!("d{step}"));
            let path = format!("{directory}/out.csv");
            older.into_iter().for_each(|older| server.put(&path, older));
            let mut harness = SinkHarness::open(&sink, settings(server.address(), &path, &[]), 1).await;
            harness.run(&small_cuts(2), |_| {}).await;
            let output = harness.prepare_end().await;
            if harness.publish_under(&dying_at(step), &output).await.is_ok() {
                return assert!(step > 3, "it has steps to die at");
            }
            let mut rows = after(&directory, false);
            if let Err(doubt) = harness.publish_all(&output).await {
                assert!(older.is_none() && doubt.code == "sink-part-lost", "dead at {step}: {doubt}");
                if rows.is_empty() {
                    let note = server.names(&directory).into_iter().find(|name| doubt.message.contains(name));
                    server.delete(&format!("{directory}/{}", note.expect("the error names the note")));
                    harness.publish_all(&output).await.expect("it is joined again");
                }
            }
            rows.extend(after(&directory, true));
            assert_eq!(rows, sorted(&harness.covered), "dead at {step}");
            harness.sweep_finished().await;
            assert_eq!(server.leftovers(&directory), [""; 0], "dead at {step}");
        }
    });
}

fn loader_gets_a_single_file_once_wherever_its_publisher_dies(server: &Store) {
    with_dying_publisher(server, None, |directory, _| {
        let rows = visible_rows(&server.seen(directory));
        if !rows.is_empty() {
            server.delete(&format!("{directory}/out.csv"));
        }
        rows
    });
}

fn aborted_upload_loses_no_file(server: &Store) {
    with_aborted_upload(server, None);
}

fn aborted_upload_does_not_leave_the_older_object(server: &Store) {
    with_aborted_upload(server, Some("older"));
}

fn with_aborted_upload(server: &Store, older: Option<&str>) {
    with_dying_publisher(server, older, |directory, is_last| {
        let target = format!("s3://{BUCKET}/{directory}/out.csv");
        server.with_bucket(|bucket| bucket.abort_all(Path::new(&target))).expect("aborts");
        if is_last { visible_rows(&server.seen(directory)) } else { Vec::new() }
    });
}

fn unusable_bucket_is_an_error_at_once(server: &Store) {
    use weir_testkit::TestSink;
    run(async {
        let wrong_key = FileSink::with(S3Environment::of(credentials("nobody", "nothing")), limits());
        let no_key = FileSink::with(S3Environment::default(), limits());
        let good = sink(server);
        for (sink, path) in
            [(&wrong_key, "out.csv"), (&no_key, "out.csv"), (&good, "../no-such-bucket/out.csv")]
        {
            let mut map = settings(server.address(), path, &[]);
            if path.starts_with("..") {
                map.insert("path".to_owned(), "s3://no-such-bucket/out.csv".into());
            }
            let context = weir_testkit::sink_contract::context(&map, 1);
            let error = sink.writer(context).await.err().expect("it cannot be used");
            let report = weir_core::error::report(&error);
            assert_eq!((error.code, error.domain), ("sink-io", weir_core::ErrorDomain::User), "{report}");
        }
        let problems = |path: &str| {
            let map = settings(server.address(), "x", &[("path", path.into()), ("format", "csv".into())]);
            let reader = weir_core::Settings::new("out", &map);
            good.describe(&reader, &weir_testkit::sink_contract::schema());
            reader.finish().len()
        };
        assert_eq!(
            ["s3://UP/x", "s3://bucket/a//b", "s3://bucket/../b", "s3://bucket/a/"].map(problems),
            [1, 1, 1, 0]
        );
    });
}

fn note_is_created_by_the_first_only_and_a_large_object_is_copied_whole(server: &Store) {
    server.with_bucket(|bucket| {
        let url = format!("s3://{BUCKET}/notes/.first");
        let path = Path::new(&url);
        // The last is a put that is repeated because its answer was lost.
        let created = [b"a", b"b", b"a"].map(|bytes| bucket.create_note(path, bytes).expect("it answers"));
        assert_eq!(created, [true, false, true]);
        let large: Vec<u8> = (0..9_000_000_u32).map(|n| (n % 251) as u8).collect();
        bucket.write_note(path, &large).expect("writes");
        let mut copy: Vec<u8> = Vec::new();
        bucket.copy_to(path, &mut copy).expect("copies");
        assert!(copy == large, "the copy differs; it has {} bytes", copy.len());
    });
}

/// Pins and sweeps need the open uploads of a directory, which MinIO does not list.
fn uploads_of_a_savepoint_outlive_their_job_until_it_is_disposed_of(server: &Store) {
    run(async {
        let sink = sink(server);
        for (directory, is_resumed) in [("resumed", true), ("disposed", false)] {
            let map = settings(server.address(), directory, &[("format", "csv".into())]);
            let mut harness = SinkHarness::open(&sink, map.clone(), 1).await;
            harness.run(&[SinkStep::Write { subtask: 0, rows: 5 }], |_| {}).await;
            let savepoint = harness.savepoint().await;
            let crash =
                SinkStep::Crash { prepared: 0, at_end: false, how: AttemptEnd::Killed, parallelism: 1 };
            cancelled(&mut harness, &[crash], (AttemptEnd::Killed, false)).await;
            if is_resumed {
                SinkHarness::begin_with(&sink, map, (&savepoint, 0xdd)).await.end(false).await;
            }
            harness.release(&savepoint.pin).await;
            assert_eq!(visible_rows(&server.seen(directory)).len(), if is_resumed { 5 } else { 0 });
            assert_eq!(server.leftovers(directory), [""; 0], "{directory}");
        }
    });
}

/// The checkpoint of a job that crashed, or whose store was away at its end, has no pin.
fn upload_without_a_pin_that_expired_is_not_taken_for_published(server: &Store) {
    run(async {
        let sink = sink(server);
        for (directory, has_expired) in [("expired", true), ("open", false)] {
            let map = settings(server.address(), directory, &[("format", "csv".into())]);
            let mut harness = SinkHarness::open(&sink, map.clone(), 1).await;
            harness.run(&published_cut(), |_| {}).await;
            harness.run(&small_cuts(2), |_| {}).await;
            let kept = harness.savepoint().await;
            harness.release(&kept.pin).await;
            if has_expired {
                let oldest = kept.pin.committables[..1].to_vec();
                harness.committer().await.discard(oldest).await.expect("aborts");
            }
            // The second job finds that readers have taken what the first one has published.
            for job in [0xdd, 0xde] {
                let begun = SinkHarness::try_begin_with(&sink, map.clone(), (&kept, job)).await;
                assert_eq!(begun.err().map(|error| error.code), has_expired.then_some("sink-part-lost"));
                for name in names(&server.seen(directory)).0 {
                    server.delete(&format!("{directory}/{name}"));
                }
            }
        }
    });
}

fn hidden_objects_are_found_among_many_others(server: &Store) {
    let hidden: Vec<String> = (0..260).map(|n| format!(".{n:03}.pin")).collect();
    for directory in ["", "many/"] {
        let others = ["#a", "-/b", "0", "a/.b", "z"].map(str::to_owned);
        hidden.iter().chain(&others).for_each(|name| server.put(&format!("{directory}{name}"), ""));
        let found =
            server.with_bucket(|bucket| bucket.hidden_in(Path::new(&format!("s3://{BUCKET}/{directory}"))));
        assert_eq!(Vec::from_iter(found.expect("lists").into_iter().map(|object| object.name)), hidden);
    }
}

/// Earlier versions made pieces larger after the first thousand, and checkpoints hold such uploads.
fn pieces_are_equal_and_an_upload_with_others_is_completed(server: &Store) {
    let url = format!("s3://{BUCKET}/pieces/out.csv");
    let (path, mib) = (Path::new(&url), 1024 * 1024);
    server.with_bucket(|bucket| {
        // The size that is announced makes each piece 9 MiB. Equal pieces of zeros have equal tags.
        let mut upload = bucket.begin(path, Some(8000 * 9 * mib as u64)).expect("begins");
        upload.write_all(&vec![0; 18 * mib + 1]).expect("writes");
        let (mut upload, _) = upload.finish().expect("finishes");
        assert_eq!((upload.tags.len(), &upload.tags[0]), (3, &upload.tags[1]));
        let key = object_store::path::Path::from("pieces/out.csv");
        let smaller =
            bucket.repeated(|| bucket.store().put_part(&key, &upload.id, 0, vec![0_u8; 8 * mib].into()));
        upload.tags[0] = smaller.expect("replaces the first").content_id;
        bucket.complete(path, &upload).expect("completes");
        assert_eq!(bucket.size(path).expect("looks"), Some(17 * mib as u64 + 1));
    });
}

/// Such a job restarted without end, and a cancel waited for ten rounds of removal.
#[test]
fn store_that_refuses_ends_the_job_and_holds_up_no_cancel() {
    use weir_testkit::TestSink;
    let server = Store::start(S3Program::Versitygw);
    run(async {
        let (sink, proxy) = (sink(&server), FaultProxy::start(server.address()).await);
        let map = settings(proxy.address(), "r", &[("format", "csv".into())]);
        let mut harness = SinkHarness::open(&sink, map.clone(), 1).await;
        harness.run(&small_cuts(1), |_| {}).await;
        let output = harness.prepare_end().await;
        let again = RetryHint::RestartFromCheckpoint;
        for (code, attempt, retry) in [(403, 1, RetryHint::GiveUp), (403, 2, again), (409, 1, again)] {
            proxy.always("POST", Fault::Status { code, applied: false });
            let opened = sink.writer(weir_testkit::sink_contract::context(&map, attempt)).await;
            assert_eq!(opened.err().map(|error| error.retry), Some(retry), "{code}");
        }
        proxy.always("GET", Fault::Status { code: 403, applied: false });
        let published = harness.publish_all(&output).await.expect_err("it is refused");
        assert_eq!(published.retry, RetryHint::RestartFromCheckpoint, "committed output waits for the store");
        let last = Some(PinnedOutput { committables: output.clone(), ..harness.last_pin() });
        let kept = SinkLeftovers { job: JobId(0xdb), sink: "out".into(), last, keeps_last: true };
        let pinned = harness.committer().await.sweep(kept).await.expect_err("it is refused");
        assert_eq!(pinned.retry, again, "the pin of unpublished output is tried again");
        let discarded = harness.committer().await.discard(output).await.expect_err("it is refused");
        assert_eq!(discarded.retry, RetryHint::GiveUp);
        let (job, sink) = (JobId(0xdb), "out".into());
        let swept =
            harness.committer().await.sweep(SinkLeftovers { job, sink, last: None, keeps_last: false }).await;
        assert_eq!(swept.expect_err("it is refused").retry, RetryHint::GiveUp);
    });
}

#[test]
#[ignore = "make test-long"]
fn minio_encrypts_with_the_key_that_is_named() {
    use weir_testkit::TestSink;
    let server = Store::start(S3Program::Minio);
    let encrypted = |path, key: &str| {
        let more =
            [("format", "csv".into()), ("s3.sse.type", "sse-kms".into()), ("s3.sse.kms.key-id", key.into())];
        settings(server.address(), path, &more)
    };
    run(async {
        let sink = sink(&server);
        for (path, directory) in [("parts", "parts"), ("one/out.csv", "one")] {
            let mut harness = SinkHarness::open(&sink, encrypted(path, KMS_KEY), 1).await;
            harness.run(&small_cuts(2), |_| {}).await;
            harness.end(true).await;
            assert_eq!(visible_rows(&server.seen(directory)), sorted(&harness.covered));
            assert_eq!(server.leftovers(directory), [""; 0]);
        }
        let unknown =
            sink.writer(weir_testkit::sink_contract::context(&encrypted("parts", "other"), 1)).await;
        let report = weir_core::error::report(&unknown.err().expect("the store has no such key"));
        assert!(report.to_lowercase().contains("key"), "{report}");
    });
}
