//! A restored job continues where it was, with the same disorder, duplicates, dead zones and malformed
//! reports.

use proptest::prelude::*;
use weir_connector_api::Split;
use weir_core::{SplitIndex, Value};
use weir_testkit::TestSource;
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read, resume};

use super::FleetSource;

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}

async fn splits(settings: &SettingsMap, parallelism: u32) -> Vec<Split> {
    FleetSource.configured(settings).enumerate(parallelism).await.expect("splits need nothing outside")
}

fn settings(pairs: &[(&str, Value)]) -> SettingsMap {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
}

fn attempt() -> impl Strategy<Value = ReadAttempt> {
    let rows = prop_oneof![Just(1usize), 2usize..50, Just(1_000)];
    (1usize..4, rows, 0usize..80).prop_map(|(parallelism, batch_rows, events)| ReadAttempt {
        parallelism,
        batch_rows,
        events,
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(60))]
    #[test]
    fn restored_readers_continue_where_the_old_ones_stopped(
        (seed, trucks, minutes) in (0i64..1_000, 1i64..60, 1i64..150),
        interval in prop_oneof![Just("30 s"), Just("60 s"), Just("7 s")],
        disorder in prop_oneof![Just("0 s"), Just("30 s"), Just("120 s")],
        (stored, malformed, is_paced, is_narrow) in (0usize..3, 0usize..3, any::<bool>(), any::<bool>()),
        has_troubles in any::<bool>(),
        parallelism in 1u32..4,
        attempts in proptest::collection::vec(attempt(), 0..6),
    ) {
        let share = |which: usize, most: f64| Value::Float([0.0, most / 10.0, most][which]);
        let mut more = vec![
            ("seed", Value::Integer(seed)),
            ("trucks", Value::Integer(trucks)),
            ("duration", Value::Text(format!("{minutes} min"))),
            ("report_interval", interval.into()),
            ("disorder_max", disorder.into()),
            ("duplicates", Value::Float(0.2)),
            ("stored_and_forwarded", share(stored, 0.1)),
            ("malformed", share(malformed, 0.5)),
        ];
        if has_troubles {
            more.extend([
                ("start", "2024-01-01T22:30:00Z".into()),
                ("night", "25 min".into()),
                ("offline", Value::Float(0.25)),
                ("offline_duration", "20 min".into()),
                ("newest_first", Value::Float(0.5)),
                ("repeated_uploads", Value::Float(0.5)),
                ("slow_clocks", Value::Float(0.2)),
            ]);
        }
        if is_paced {
            more.push(("speedup", Value::Integer(1_000)));
        }
        let settings = settings(&more);
        let projection = is_narrow.then(|| vec!["truck_id".to_owned(), "received_at".to_owned()]);
        run(async {
            check(&FleetSource, &settings, splits(&settings, parallelism).await, projection, &attempts).await
        });
    }
}

#[test]
fn truth_is_written_though_the_first_split_ends_before_a_crash() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("truth.csv");
    let text = path.to_str().expect("UTF-8");
    let settings = settings(&[
        ("trucks", 30.into()),
        ("duration", "2 h".into()),
        ("delayed", Value::Float(0.9)),
        ("truth_path", text.into()),
    ]);
    run(async {
        let all = splits(&settings, 2).await;
        let mut reader = FleetSource.reader(context(&settings, all.clone(), 2, 1_000)).await.expect("opens");
        let mut given = SourceOutput::default();
        while !given.finished.contains(&SplitIndex(0)) {
            read(reader.as_mut(), 1, &mut given).await.expect("reads");
        }
        assert!(path.is_file(), "the file is written before its split is finished");
        let open = resume(&all, reader.positions().expect("known"));
        drop(reader);
        let mut reader = FleetSource.reader(context(&settings, open, 2, 1_000)).await.expect("opens");
        read(reader.as_mut(), usize::MAX, &mut given).await.expect("reads");
        drop(reader);
        let lines: Vec<String> =
            std::fs::read_to_string(&path).expect("reads").lines().map(str::to_owned).collect();
        let mut distinct = lines.clone();
        distinct.dedup();
        assert!(lines.len() > 5 && distinct == lines, "written once: {lines:?}");
    });
    let left: Vec<_> = std::fs::read_dir(folder.path()).expect("lists").collect();
    assert_eq!(left.len(), 2, "{left:?}");
}
