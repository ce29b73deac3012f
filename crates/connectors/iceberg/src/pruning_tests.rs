//! Which files a source skips. It filters no rows, so its output shows the files that it has read.

use weir_connector_api::Split;
use weir_connector_api::replay::SavedSplit;
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::Value;
use weir_testkit::source_contract::{self, SourceOutput};
use weir_testkit::{TestSource, schema};

use crate::directory_tests::in_directory;
use crate::error::save;
use crate::source::place_of;
use crate::test_table::{TestTable, list};

/// Conditions, each with the ids of the rows that are read under it.
type Cases = &'static [(&'static str, &'static str)];

impl TestTable {
    /// With one condition, such as `=; p; 1`.
    pub fn needing(&self, condition: &str) -> TestTable {
        self.with("needed_partitions", Value::List(vec![list(condition)]))
    }
}

/// The rows of a number of batches of one row, and the splits as a checkpoint then has them.
async fn read_some(table: &TestTable, splits: Vec<Split>, events: usize) -> (String, Vec<Split>) {
    let context = source_contract::context(&table.settings, splits.clone(), 1, 1);
    let mut reader = table.source().reader(context).await.expect("opens");
    let mut output = SourceOutput::default();
    source_contract::read(reader.as_mut(), events, &mut output).await.expect("reads");
    let rows = Vec::from_iter(output.rows.into_values().flatten()).join(" ");
    (rows, source_contract::resume(&splits, reader.positions().expect("has positions")))
}

#[tokio::test(flavor = "multi_thread")]
async fn skips_files_by_each_transform() {
    let times = r#"1 "2025-12-31T23:59:59" | 2 "2026-01-01T00:00:00" | 3 "2026-02-01T01:00:00" | 4 -"#;
    let days = "1 2025-12-31 | 2 2026-01-01 | 3 2026-02-01 | 4 -";
    let numbers = "1 -1 | 2 0 | 3 34 | 4 -";
    let texts = "1 a | 2 abc | 3 iceberg | 4 -";
    let tables: [(&str, &str, &str, Cases); 10] = [
        ("p", "INT", numbers, &[("<>; p; 0", "1 3"), ("IS NULL; p", "4"), (">; id; 9", "1 2 3 4")]),
        ("truncate(10, p)", "INT", numbers, &[("=; p; -10; 39", "1 3"), (">; p; 9", "3")]),
        ("truncate(2, p)", "STRING", texts, &[("=; p; icy", "3"), ("<; p; ab", "1"), (">; p; b", "3")]),
        ("bucket(16, p)", "INT", numbers, &[("=; p; 34", "3"), (">; p; 99", "1 2 3")]),
        ("bucket(16, p)", "STRING", texts, &[("=; p; iceberg", "3"), ("IS NULL; p", "4")]),
        ("years(p)", "TIMESTAMP", times, &[(">=; p; 2026-12-31 23:59:59", "2 3")]),
        ("months(p)", "DATE", days, &[(">; p; 2026-01-31", "3"), ("=; p; 2026-01-31", "2")]),
        ("days(p)", "TIMESTAMP", times, &[("<; p; 2026-01-01 00:00:00", "1")]),
        ("hours(p)", "TIMESTAMP", times, &[("=; p; 2026-02-01 01:59:59.999999", "3")]),
        ("truncate(50, p)", "DECIMAL(5,2)", "1 0.49 | 2 0.50", &[(">=; p; 0.5", "2")]),
    ];
    for (partition, of, rows, cases) in tables {
        let (_directory, table) = in_directory();
        let sink = table.with("partition_by", list(partition));
        sink.job(1, &schema(&format!("id INT, p {of}"))).await.commit(rows).await;
        let declared = format!("id INT; p {}", of.replace("(5,2)", "(9,4)"));
        for (condition, expected) in cases {
            let rows = table.needing(condition).rows(&declared).await;
            let ids = Vec::from_iter(rows.iter().map(|row| &row[..1])).join(" ");
            assert_eq!(ids, *expected, "{partition} of {of}: {condition}");
        }
    }
}

/// The specification identifies the fields of a partition by id, so a manifest may call them anything.
#[tokio::test(flavor = "multi_thread")]
async fn field_with_another_name_in_its_manifest_skips_nothing() {
    let (directory, table) = in_directory();
    table.with("partition_by", list("p")).job(1, &schema("p INT, n INT")).await.commit("1 1 | 2 2").await;
    let files = std::fs::read_dir(directory.path().join("db/t/metadata")).expect("lists");
    let mut paths = files.map(|entry| entry.expect("lists").path());
    let manifest = paths.find(|path| path.to_string_lossy().ends_with("-m0.avro")).expect("there is one");
    let mut bytes = std::fs::read(&manifest).expect("reads");
    // With another name of the record too, the library treats the schema like that of any other writer.
    for (old, new) in [(r#""name":"p","type":["#, r#""name":"q","type":["#), ("r102", "part")] {
        let at = bytes.windows(old.len()).position(|window| window == old.as_bytes()).expect(old);
        bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
    }
    std::fs::write(manifest, bytes).expect("writes");
    assert_eq!(table.needing("=; p; 2").rows("p INT; n INT").await, ["1,1", "2,2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_hold_under_other_conditions() {
    let (_directory, table) = in_directory();
    let mut job = table.with("partition_by", list("p")).job(1, &schema("p INT, n INT")).await;
    for rows in ["1 1 | 1 2", "2 1 | 2 2", "3 1 | 3 2"] {
        job.commit(rows).await;
    }
    let table = table.with("schema", list("p INT; n INT"));
    let splits = table.splits(1).await.expect("lists");
    for (first, events) in [(table.clone(), 3), (table.needing("=; p; 2"), 1)] {
        let (_, saved) = read_some(&first, splits.clone(), events).await;
        assert_eq!(read_some(&table, saved.clone(), usize::MAX).await.0, "2,2 3,1 3,2");
        assert_eq!(read_some(&table.needing("<; p; 3"), saved.clone(), usize::MAX).await.0, "2,2");
        let last = table.needing("=; p; 3");
        assert_eq!(read_some(&last, saved.clone(), usize::MAX).await.0, "3,1 3,2");

        let (share, position) = place_of(&saved[0]).expect("is a split");
        let split = Split { position: Some(save(&position.resolved(&share))), ..saved[0].clone() };
        let served = ServedSplits(vec![SavedSplit { split, is_finished: false }]);
        let round = TestTable { settings: served.added_to(&last.settings), ..last };
        let (_, built) = read_some(&round, splits.clone(), 2).await;
        assert_eq!(
            built[0].position, saved[0].position,
            "a round of a rebuild ends where the serving run is"
        );
    }
}
