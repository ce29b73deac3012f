//! Upserts of `delta_sink`, also beside compaction, cleanup and other writers.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_connector_api::MemoryBudget;
use weir_core::ChangeKind::{self, Delete, Insert, UpdateAfter, UpdateBefore};
use weir_core::Clock;
use weir_testkit::schema;
use weir_testkit::source_contract::read_target;

use crate::maintenance;
use crate::test_table::{Table, joined, rows_of, texts};

fn keyed() -> Table {
    Table::new().with("upsert_key", texts(&["k"]))
}

fn changing() -> SchemaRef {
    let [k, p, n] = ["k", "p", "n"].map(|name| Field::new(name, DataType::Int64, true));
    Arc::new(Schema::new(vec![k, p, n, weir_core::batch::change_field()]))
}

fn changes(rows: &[(ChangeKind, [i64; 3])]) -> RecordBatch {
    let column =
        |index: usize| Arc::new(Int64Array::from_iter_values(rows.iter().map(|of| of.1[index]))) as ArrayRef;
    let kinds = Arc::new(Int8Array::from_iter_values(rows.iter().map(|of| of.0 as i8)));
    RecordBatch::try_new(changing(), vec![column(0), column(1), column(2), kinds]).expect("fits")
}

#[tokio::test(flavor = "multi_thread")]
async fn l6_checkpoints_in_one_commit_apply_in_their_order() {
    let table = keyed().with("partition_by", texts(&["p"]));
    let mut job = table.job(1, &changing()).await;
    job.write(changes(&[(Insert, [1, 0, 0]), (Insert, [2, 0, 0]), (Insert, [3, 0, 0]), (Insert, [4, 0, 0])]))
        .await;
    job.commit_written().await;
    job.write(changes(&[
        (UpdateAfter, [1, 1, 1]),
        (Delete, [2, 9, 9]),
        (Insert, [5, 1, 1]),
        (Insert, [6, 1, 1]),
    ]))
    .await;
    let first = job.cut().await;
    job.write(changes(&[(UpdateBefore, [1, 1, 1]), (UpdateAfter, [1, 2, 2]), (Insert, [2, 2, 2])])).await;
    job.write(changes(&[(Delete, [5, 1, 1]), (Insert, [7, 2, 2]), (Delete, [7, 2, 2]), (Delete, [3, 0, 0])]))
        .await;
    let second = job.cut().await;
    job.publish(&joined(&second, &first)).await.expect("publishes");
    let expected = ["1,2,2", "2,2,2", "4,0,0", "6,1,1"];
    assert_eq!(table.rows(), expected);
    let read =
        table.python("print(*query('select k, p, n from t'), *query('select count(*) from t where k < 5'))");
    assert_eq!(read, expected.join(" ") + " 3");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_two_writers_compaction_and_too_little_memory_keep_one_row_for_each_key() {
    let (table, mut model) = (keyed(), BTreeMap::new());
    let mut small = table.clone();
    small.memory = MemoryBudget::new(600);
    let mut jobs = [table.job(1, &changing()).await, small.job(2, &changing()).await];
    for round in 0..32 {
        let change = |step: i64| {
            let kind = if (round + step) % 5 == 0 { Delete } else { UpdateAfter };
            (kind, [(round * round + step * 7) % 90, 0, round])
        };
        let rows = Vec::from_iter((0..12).map(change));
        for (kind, [key, ..]) in &rows {
            model.insert(*key, kind.is_addition().then(|| format!("{key},0,{round}")));
        }
        let job = &mut jobs[usize::from(round % 3 == 0)];
        job.write(changes(&rows)).await;
        job.commit_written().await;
        assert!(small.memory.used() <= 200, "the index keeps to its third");
    }
    let mut expected = Vec::from_iter(model.into_values().flatten());
    expected.sort();
    assert_eq!(table.rows(), expected);
    assert!(table.version().number() > 32, "files were merged");
    table.wait_days(8);
    let now_ms = table.clock.wall_unix_us() / 1000;
    maintenance::clean_up(&table.version(), now_ms, &jobs[0].context()).expect("cleans up");
    assert_eq!(table.python("print(*query('select k, p, n from t'))"), expected.join(" "));
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_merge_does_not_revive_a_row_that_was_replaced_meanwhile() {
    let table = keyed();
    let mut job = table.job(1, &schema("k BIGINT, n BIGINT")).await;
    job.commit("1 0 | 2 0 | 3 0").await;
    job.commit("1 1").await;
    let merged = maintenance::rewrite(&table.version(), 1 << 20, &job.context()).expect("merges");
    assert_eq!(merged.len(), 1);
    job.commit("2 2").await;
    maintenance::swap(&table.store(), merged, &job.context()).expect("gives up");
    let expected = ["1,1", "2,2", "3,0"];
    assert_eq!((table.version().number(), table.rows()), (3, expected.map(String::from).to_vec()));

    // The files are old when they are removed, and the version before still needs them.
    table.wait_days(8);
    let merged = maintenance::rewrite(&table.version(), 1 << 20, &job.context()).expect("merges");
    maintenance::swap(&table.store(), merged, &job.context()).expect("commits");
    let now_ms = table.clock.wall_unix_us() / 1000;
    maintenance::clean_up(&table.version(), now_ms, &job.context()).expect("cleans up");
    assert!(table.version().files().expect("lists").iter().all(|file| file.deletion_vector.is_none()));
    assert_eq!(rows_of(&table.version().back_to(3).expect("is kept")), expected);
    assert_eq!(table.rows(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_keys_are_found_in_the_files_of_other_writers() {
    let table = keyed();
    table.python(
        "rows = pa.table({'k': ['a', 'b', 'c'], 'n': [0, 0, 0]})
write_deltalake(path, rows, configuration={'delta.enableDeletionVectors': 'true'})",
    );
    let mut job = table.job(1, &schema("k STRING, n BIGINT")).await;
    job.commit("a 1 | d 1").await;
    table.python("DeltaTable(path).optimize.compact()");
    job.commit("b 2 | d 2").await;
    assert_eq!(table.python("print(*query('select k, n from t'))"), "a,1 b,2 c,0 d,2");
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_reads_only_the_keys_of_a_table_with_other_columns() {
    let table = keyed();
    let source = crate::DeltaSource::with(table.environment.clone());
    let read = async |columns| read_target(&table.sink(), &source, &table.settings, &schema(columns)).await;
    assert_eq!(read("k BIGINT").await, [""; 0], "there is no table yet");
    let mut job = table.job(1, &changing()).await;
    job.write(changes(&[(Insert, [1, 2, 3])])).await;
    job.commit_written().await;
    assert_eq!(read("n BIGINT, k BIGINT").await, ["3,1"]);
    assert_eq!(read("k BIGINT, n BIGINT, new STRING").await, ["1,,"]);
    assert_eq!(read("k BIGINT, n INT").await, ["1,"]);
}
