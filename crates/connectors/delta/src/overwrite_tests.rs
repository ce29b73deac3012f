//! Overwrites of `delta_sink`: beside a live job, compaction and followers, and whatever fails.

use arrow_schema::SchemaRef;
use proptest::prelude::*;
use weir_connector_api::Result;
use weir_core::{RetryHint, Settings, Value};
use weir_s3::S3Environment;
use weir_testkit::s3_server::BUCKET;
use weir_testkit::{Fault, FaultProxy, S3Server, TestSink, read_rows, schema};

use crate::error::OVERWRITE_CONFLICT;
use crate::maintenance;
use crate::source_tests::{following, next_row, open, splits};
use crate::test_table::{Job, Table, assert_fails, texts};
use crate::version::commit_path;

fn input() -> SchemaRef {
    schema("p STRING, k BIGINT, n BIGINT")
}

fn partitioned() -> Table {
    Table::new().with("partition_by", texts(&["p"]))
}

fn fixed(table: &Table, column: &str, value: impl Into<Value>) -> Table {
    table.clone().with("overwrite_partition", Value::from([(column, value.into())]))
}

/// The sink of a job that is submitted now.
async fn submitted(table: &Table) -> Table {
    let mut table = table.clone().with("overwrite", true);
    let added = table.sink().settings_at_submission(&table.settings).await.expect("reads");
    table.settings.extend(added);
    table
}

async fn finish(job: &mut Job, rows: &str) -> Result<()> {
    let end = job.end(rows).await?;
    job.publish(&end).await
}

async fn overwrite(table: &Table, input: &SchemaRef, rows: &str) -> Result<()> {
    let incarnation = uuid::Uuid::new_v4().as_u128();
    finish(&mut submitted(table).await.job(incarnation, input).await, rows).await
}

fn read(table: &Table) -> String {
    table.python("print(*query('select p, k, n from t'))")
}

#[tokio::test(flavor = "multi_thread")]
async fn replaces_the_partitions_of_its_rows_a_named_one_or_the_whole_table() {
    let (table, input) = (Table::new().with("partition_by", texts(&["p", "k"])), input());
    table.job(1, &input).await.commit("a 1 0 | a 2 0 | b 1 0 | - 1 0 | c 1 0").await;
    overwrite(&table, &input, "a 1 5 | a 1 6 | - 1 7 | d 1 8").await.expect("replaces");
    assert_eq!(read(&table), ",1,7 a,1,5 a,1,6 a,2,0 b,1,0 c,1,0 d,1,8");
    overwrite(&table, &input, "").await.expect("has nothing to replace");
    overwrite(&fixed(&table, "P", "a"), &input, "").await.expect("names no whole partition");
    assert_eq!(table.version().number(), 2);
    overwrite(&fixed(&table, "p", "a"), &input, "a 2 9").await.expect("replaces");
    for p in [Value::from("b"), Value::Null] {
        let named = table.clone().with("overwrite_partition", Value::from([("p", p), ("k", "01".into())]));
        overwrite(&named, &input, "").await.expect("empties");
    }
    let outside = overwrite(&fixed(&table, "p", "a"), &input, "a 1 1 | c 1 1").await;
    assert_fails(outside, OVERWRITE_CONFLICT, "a row of the partition (k = '1', p = 'c')");
    assert_eq!(read(&table), "a,1,5 a,1,6 a,2,9 c,1,0 d,1,8");

    let whole = Table::new();
    overwrite(&whole, &input, "a 1 1 | b 2 2").await.expect("creates");
    overwrite(&whole, &input, "c 3 3").await.expect("replaces");
    assert_eq!(read(&whole), "c,3,3");
    overwrite(&whole, &input, "").await.expect("empties");
    assert_eq!(whole.rows(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn finds_partitions_however_another_writer_spells_them() {
    let (table, input) = (Table::new(), schema("t TIMESTAMP, n BIGINT"));
    let append = "
times = [datetime.datetime(2026, 3, day, tzinfo=datetime.timezone.utc) for day in (1, 2)]
write_deltalake(path, pa.table({'t': times, 'n': [1, 2]}), partition_by=['t'], mode='append')
commit = f'{path}/_delta_log/{DeltaTable(path).version():020}.json'
text = open(commit).read()
assert 'T00:00:00.000000Z' in text
open(commit, 'w').write(text.replace('T00:00:00.000000Z', ' 00:00:00'))";
    table.python(append);
    let first = fixed(&table, "t", "2026-03-01T01:00:00+01:00");
    let mut job = submitted(&first).await.job(1, &input).await;
    table.python(append);
    assert_fails(job.end("").await, OVERWRITE_CONFLICT, "version 1 has changed rows of the partition (t =");
    overwrite(&first, &input, "").await.expect("empties");
    assert_eq!(table.python("print(*query('select n from t'))"), "2 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_a_live_job_commits_meanwhile_are_never_dropped() {
    let (table, input) = (partitioned(), input());
    let mut live = table.job(1, &input).await;
    live.commit("a 1 0 | b 1 0").await;

    // Between the submission, when the sources choose what they read, and the start of the writer.
    let sink = submitted(&table).await;
    live.commit("a 2 0").await;
    let ended = sink.job(2, &input).await.end("a 1 9").await;
    assert_fails(ended, OVERWRITE_CONFLICT, "version 2 has changed rows of the partition (p = 'a')");

    // Between the end of the input and the commit. Another try does not help.
    let mut job = submitted(&table).await.job(3, &input).await;
    let end = job.end("a 1 9").await.expect("prepares");
    live.commit("a 3 0").await;
    for _ in 0..2 {
        let error = assert_fails(job.publish(&end).await, OVERWRITE_CONFLICT, "version 3");
        assert_eq!(error.retry, RetryHint::GiveUp);
    }

    // Before the submission, and after the version for which a staging table was computed.
    let staged = table.clone().with("unchanged_since_version", 1);
    assert_fails(overwrite(&staged, &input, "a 1 9").await, OVERWRITE_CONFLICT, "version 2");
    overwrite(&staged, &input, "b 1 9").await.expect("that partition is as it was");

    // Before a new job starts from the savepoint of an overwrite.
    let mut old = submitted(&table).await.job(4, &input).await;
    old.prepare("a 1 9").await;
    live.commit("a 4 0").await;
    let mut new = submitted(&table).await.job(5, &input).await;
    new.saved = old.saved;
    new.restart().await;
    assert_fails(new.end("").await, OVERWRITE_CONFLICT, "version 5");

    // Rows that are published after the commit stay, also if they were written before it.
    let mut job = submitted(&table).await.job(6, &input).await;
    let waiting = live.prepare("b 2 0").await;
    finish(&mut job, "b 1 8").await.expect("replaces");
    live.publish(&waiting).await.expect("publishes");
    assert_eq!(read(&table), "a,1,0 a,2,0 a,3,0 a,4,0 b,1,8 b,2,0");

    table.version().snapshot.checkpoint(&table.store().engine, None).expect("writes");
    std::fs::remove_file(table.path().join(commit_path(2))).expect("removes");
    assert_fails(overwrite(&staged, &input, "c 1 1").await, OVERWRITE_CONFLICT, "version 2 has expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_merges_before_and_after_the_commit_bring_no_old_row_back() {
    let (table, input) = (partitioned().with("maintenance", false), input());
    let mut live = table.job(1, &input).await;
    for row in 0..8 {
        live.commit(&format!("a {row} 0 | b {row} 0")).await;
    }
    let merge = || maintenance::rewrite(&table.version(), 1 << 20, &live.context()).expect("merges");
    let (mut before, mut after) = (merge(), merge());
    assert_eq!((before.len(), after.len()), (2, 2));
    let mut job = submitted(&table).await.job(2, &input).await;
    let end = job.end("a 0 1 | b 0 1").await.expect("prepares");
    maintenance::swap(&table.store(), before.drain(..1).collect(), &live.context()).expect("commits");
    job.publish(&end).await.expect("merged files hold the same rows");
    maintenance::swap(&table.store(), after.split_off(1), &live.context()).expect("gives up");
    assert_eq!((table.version().number(), read(&table).as_str()), (10, "a,0,1 b,0,1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_unique_and_the_live_job_finds_the_new_rows() {
    let (table, input) = (partitioned().with("upsert_key", texts(&["k"])), input());
    let mut live = table.job(1, &input).await;
    live.commit("a 1 0 | a 2 0 | a 3 0 | a 4 0 | b 5 0 | b 6 0").await;
    live.commit("b 4 1").await;
    let mut job = submitted(&table).await.job(2, &input).await;
    // The key 2 moves on, so the partition b gets no row and is not replaced.
    job.prepare("a 1 7 | b 2 7 | a 7 7").await;
    live.commit("c 8 0").await;
    finish(&mut job, "a 1 8 | a 2 8").await.expect("replaces");
    assert_eq!(read(&table), "a,1,8 a,2,8 a,7,7 b,4,1 b,5,0 b,6,0 c,8,0");
    live.commit("b 1 2 | a 7 2 | a 3 2").await;
    assert_eq!(read(&table), "a,2,8 a,3,2 a,7,2 b,1,2 b,4,1 b,5,0 b,6,0 c,8,0");

    let twice = overwrite(&table, &input, "a 5 9").await;
    assert_fails(twice, OVERWRITE_CONFLICT, "is also in the partition (p = 'b')");
    // A key that leaves a partition changes it.
    let mut job = submitted(&table).await.job(3, &input).await;
    live.commit("b 8 3").await;
    assert_fails(job.end("c 9 9").await, OVERWRITE_CONFLICT, "(p = 'c')");
    overwrite(&table, &input, "a 5 9 | b 2 9").await.expect("both partitions are replaced");
    assert_eq!(read(&table), "a,5,9 b,2,9");
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Checkpoint,
    /// The worker dies, and leaves its files.
    Kill,
    /// Another task fails.
    Abort,
    /// The input ends, and the job fails before that is committed.
    EndInVain,
}

proptest! {
    #![proptest_config(weir_testkit::cases(25))]

    #[test]
    fn l12_checkpoints_publish_nothing_and_the_end_makes_one_commit_whatever_fails(
        steps in proptest::collection::vec(proptest::sample::select(
            &[Step::Write, Step::Write, Step::Checkpoint, Step::Kill, Step::Abort, Step::EndInVain][..],
        ), 0..14),
    ) {
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let (table, input) = (partitioned(), input());
            table.job(1, &input).await.commit("a 0 0 | b 0 0").await;
            let mut job = submitted(&fixed(&table, "p", "a")).await.job(2, &input).await;
            let (mut written, mut saved_count) = (0, 0);
            let after_checkpoint = |step| [Step::Write, Step::Checkpoint, Step::Write, step, Step::Abort];
            let failures = [Step::Kill, Step::Abort, Step::EndInVain].map(after_checkpoint);
            for step in steps.into_iter().chain(failures.into_iter().flatten()) {
                let saved = job.saved.clone();
                match step {
                    Step::Write => {
                        written += 1;
                        job.write(read_rows(&input, &format!("a {} 1", 100 + written))).await;
                    }
                    Step::Checkpoint => {
                        job.commit_written().await;
                        saved_count = written;
                    }
                    Step::Kill => {}
                    Step::Abort => job.writer.abort().await,
                    Step::EndInVain => drop(job.end("").await.expect("prepares")),
                }
                if !matches!(step, Step::Write | Step::Checkpoint) {
                    (job.saved, written) = (saved, saved_count);
                    job.restart().await;
                }
                assert_eq!(table.version().number(), 1);
            }
            let end = job.end("").await.expect("prepares");
            job.publish(&end).await.expect("publishes");
            // A checkpoint has the end of this sink, and another part of the job fails after it.
            job.restart().await;
            job.publish(&end).await.expect("publishes again");
            finish(&mut job, "").await.expect("has nothing left");
            let new = (1..=written).map(|row| format!("a,{},1", 100 + row));
            let expected = Vec::from_iter(new.chain(["b,0,0".to_owned()]));
            assert_eq!((table.version().number(), table.rows()), (2, expected));
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l4_lost_answer_is_no_conflict_and_replaces_nothing_a_second_time() {
    let server = S3Server::start().await;
    let proxy = FaultProxy::start(server.address()).await;
    let mut table = partitioned()
        .with("table_path", format!("s3://{BUCKET}/t").as_str())
        .with("s3.endpoint", format!("http://{}", proxy.address()).as_str())
        .with("s3.path-style-access", true);
    table.environment = S3Environment::of(server.environment());
    let mut live = table.job(1, &input()).await;
    live.commit("a 0 0").await;
    let faults = [Fault::Status { code: 403, applied: true }, Fault::Status { code: 503, applied: true }];
    for (round, fault) in (1..).zip(faults) {
        let mut job = submitted(&table).await.job(u128::from(round) + 1, &input()).await;
        let end = job.end(&format!("a 1 {round}")).await.expect("prepares");
        proxy.next("PUT", [fault]);
        let outcome = job.publish(&end).await;
        assert!(proxy.waiting() == 0 && outcome.err().is_none_or(|error| error.code == "delta-io"));
        live.commit(&format!("a 2 {round}")).await;
        job.publish(&end).await.expect("the engine tries again");
        let expected = vec![format!("a,1,{round}"), format!("a,2,{round}")];
        assert_eq!((table.version().number(), table.rows()), (1 + 2 * round, expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_stops_at_an_overwrite_unless_it_skips_changes() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut live = table.job(1, &input).await;
    live.commit("1").await;
    let (strict, skipping) = (following(&table), following(&table).with("skip_change_commits", true));
    let start = splits(&strict, 1).await.expect("lists");
    overwrite(&table, &input, "2").await.expect("replaces");
    live.commit("3").await;
    let (mut strict, mut skipping) = (open(&strict, start.clone()).await, open(&skipping, start).await);
    assert_eq!(next_row(&mut strict).await.expect("reads"), "1");
    assert_fails(next_row(&mut strict).await, "delta-rows-changed", "version 2");
    for row in ["1", "3"] {
        assert_eq!(next_row(&mut skipping).await.expect("reads"), row);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_settings_tables_and_checkpoints_are_refused() {
    let (table, input) = (partitioned(), input());
    let problems = |table: Table| {
        let settings = Settings::new("", &table.settings);
        let properties = table.sink().describe(&settings, &input).expect("describes");
        (properties.parallelism_max, settings.finish().iter().map(ToString::to_string).collect::<String>())
    };
    let overwriting = table.clone().with("overwrite", true);
    assert_eq!(problems(overwriting.clone()), (Some(1), String::new()));
    assert!(problems(fixed(&table, "p", "a")).1.contains("only for a sink that overwrites"));
    assert!(problems(fixed(&overwriting, "p", texts(&["a"]))).1.contains("expected a map"));
    let sink = table.sink();
    let needs_whole_input = |given| {
        sink.describe(&weir_core::Settings::new("out", given), &input).expect("is right").needs_whole_input
    };
    assert!(needs_whole_input(&overwriting.settings) && !needs_whole_input(&table.settings));

    let refused = async |table: Table, words| {
        assert_fails(sink.configured(&table.settings).preflight(&input).await, "delta-table", words);
    };
    refused(fixed(&overwriting, "k", 1), "is not partitioned by 'k'").await;
    let mut appending = table.job(1, &input).await;
    appending.commit("a 1 1").await;
    refused(fixed(&overwriting, "k", 1), "is not partitioned by 'k'").await;
    refused(fixed(&overwriting, "p", ""), "empty partition value").await;
    refused(overwriting.clone().with("unchanged_since_version", 2), "has no version 2").await;

    let mut job = fixed(&overwriting, "p", "a").job(2, &input).await;
    job.prepare("a 1 2").await;
    for (table, saved) in [(&table, &job.saved), (&overwriting, &appending.saved)] {
        assert_fails(
            sink.configured(&table.settings).check_restore(&input, saved),
            "state-incompatible",
            "overwrites",
        );
    }
    // A sink that is new in its job would get only the rows after the savepoint.
    let added = sink.configured(&overwriting.settings).check_restore(&input, &[]);
    assert_fails(added, "state-incompatible", "only the rest of its input");
    sink.configured(&table.settings).check_restore(&input, &[]).expect("appends can begin anywhere");
    sink.configured(&overwriting.settings).check_restore(&input, &job.saved).expect("has the rows so far");
    let other = fixed(&overwriting, "p", "b");
    assert_fails(
        other.restored_writer(&sink, &input, 1, &job.saved).await,
        "state-incompatible",
        "partition",
    );
    job.end("").await.expect("prepares");
    job.restart().await;
    assert_fails(job.end("a 2 2").await, "state-incompatible", "gets more rows");

    table.python("DeltaTable(path).alter.set_table_properties({'delta.appendOnly': 'true'})");
    refused(overwriting, "'delta.appendOnly' = 'false'").await;
}
