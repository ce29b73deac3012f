//! A restored job continues where it was, in any format and compression. A file that has changed is an error.

use std::io::Write;
use std::path::Path;

use proptest::prelude::*;
use weir_connector_api::{OperatorError, Split};
use weir_core::Value;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read, resume};

use super::FileSource;

pub(super) fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}

fn settings(path: &Path, more: &[(&str, Value)]) -> SettingsMap {
    let mut map = SettingsMap::from([
        ("path".to_owned(), Value::from(path.to_str().expect("UTF-8"))),
        ("schema".to_owned(), Value::from(vec![Value::from("n BIGINT NOT NULL"), Value::from("s STRING")])),
    ]);
    map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    map
}

pub(super) async fn splits(settings: &SettingsMap, parallelism: u32) -> Vec<Split> {
    FileSource.configured(settings).enumerate(parallelism).await.expect("lists")
}

pub(super) fn compressed(text: &[u8], ending: &str) -> Vec<u8> {
    match ending {
        ".gz" => {
            // Two members, as if two files had been concatenated.
            let member = |text: &[u8]| {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
                encoder.write_all(text).expect("compresses");
                encoder.finish().expect("compresses")
            };
            let (front, back) = text.split_at(text.len() / 3);
            [member(front), member(back)].concat()
        }
        ".zst" => zstd::encode_all(text, 1).expect("compresses"),
        _ => text.to_vec(),
    }
}

/// One line of a file: good, bad, blank, too long, or with a line end inside quotes.
fn record(format: &str, n: usize, kind: u8, len: usize) -> String {
    let text = "x".repeat(len);
    match (format, kind) {
        (_, 0) => "broken\n".to_owned(),
        (_, 1) => "\n".to_owned(),
        ("json", 2) => format!("{{\"n\":{n},\"s\":\"{}\"}}\n", "y".repeat(300 + 200 * len)),
        ("json", _) => format!("{{\"n\":{n},\"s\":\"{text}\"}}\r\n"),
        ("csv", 2) => format!("{n},{}\n", "y".repeat(300 + 200 * len)),
        ("csv", _) => format!("{n},{text}\n"),
        (_, 2) => format!("{n},\"{text}\n\"\"{text}\"\n"),
        (_, _) => format!("{n},\"{text}\"\r\n"),
    }
}

pub(super) fn attempt() -> impl Strategy<Value = ReadAttempt> {
    let rows = prop_oneof![Just(1usize), 2usize..20, Just(1_000)];
    (1usize..4, rows, 0usize..60).prop_map(|(parallelism, batch_rows, events)| ReadAttempt {
        parallelism,
        batch_rows,
        events,
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(120))]
    #[test]
    fn restored_readers_continue_where_the_old_ones_stopped(
        format in prop_oneof![Just("json"), Just("csv"), Just("quoted")],
        ending in prop_oneof![Just(""), Just(""), Just(".gz"), Just(".zst")],
        files in proptest::collection::vec(proptest::collection::vec((0u8..9, 0usize..60), 0..150), 1..4),
        (is_marked, has_header, is_open) in (any::<bool>(), any::<bool>(), any::<bool>()),
        speed in 0usize..4,
        parallelism in 1u32..4,
        attempts in proptest::collection::vec(attempt(), 0..5),
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        let extension = if format == "json" { "json" } else { "csv" };
        for (index, records) in files.iter().enumerate() {
            let mut text = if is_marked { "\u{feff}".to_owned() } else { String::new() };
            if format != "json" && has_header {
                text.push_str(if format == "csv" { "n,s\n" } else { "\"n\",\"s\"\r\n" });
            }
            let records = records.iter().enumerate();
            records.for_each(|(n, (kind, len))| text.push_str(&record(format, n, *kind, *len)));
            if is_open && text.ends_with('\n') {
                text.pop();
            }
            let path = directory.path().join(format!("{index}.{extension}{ending}"));
            std::fs::write(path, compressed(text.as_bytes(), ending)).expect("writes");
        }
        let pace = |speedup| Value::from([("event_time", "n".into()), ("speedup", Value::Float(speedup))]);
        let mut more = vec![("format", Value::from(extension)), ("split_bytes", Value::Integer(1024))];
        match speed {
            0 => {}
            1 => more.push(("rate", Value::Integer(1_000))),
            2 => more.push(("rate", Value::Integer(100))),
            _ => more.push(("pace", pace(0.1))),
        }
        if format != "json" {
            more.extend([("header", has_header.into()), ("quoted_newlines", (format == "quoted").into())]);
        }
        if format != "quoted" {
            more.push(("max_line_bytes", Value::Integer(200)));
        }
        let settings = settings(directory.path(), &more);
        run(async {
            check(&FileSource, &settings, splits(&settings, parallelism).await, None, &attempts).await
        });
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(40))]
    /// Nothing is read of a raw line, so only those that are too long are bad.
    #[test]
    fn raw_lines_come_as_they_are_after_any_restore(
        lines in proptest::collection::vec("[a{\"\r, ]{0,6}(x{195,210}|y{5000})?", 0..100),
        ending in prop_oneof![Just(""), Just(".gz")],
        attempts in proptest::collection::vec(attempt(), 0..4),
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let path = directory.path().join(format!("a.txt{ending}"));
        std::fs::write(&path, compressed(text.as_bytes(), ending)).expect("writes");
        let schema = Value::from(vec![Value::from("line BYTES")]);
        let [line, split] = [200, 1024].map(Value::Integer);
        let more = [("schema", schema), ("max_line_bytes", line), ("split_bytes", split)];
        let settings = settings(&path, &more);
        let output = run(async {
            check(&FileSource, &settings, splits(&settings, 2).await, None, &attempts).await
        });
        let hex = |line: &str| line.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        let lines = lines.iter().map(|line| line.strip_suffix('\r').unwrap_or(line));
        let (kept, long): (Vec<_>, Vec<_>) = lines.partition(|line| line.len() <= 200);
        let found: Vec<_> = output.rows.into_values().flatten().collect();
        prop_assert_eq!(found, kept.into_iter().map(hex).collect::<Vec<_>>());
        prop_assert_eq!(output.bad.len(), long.len());
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]
    /// Small batches and few events put further checkpoints among the records that are still to be skipped.
    #[test]
    fn position_that_counts_rows_goes_on_after_them(
        format in prop_oneof![Just("json"), Just("csv"), Just("quoted")],
        ending in prop_oneof![Just(""), Just(".gz"), Just(".zst")],
        records in proptest::collection::vec((0u8..6, 0usize..60), 1..60),
        cuts in any::<[prop::sample::Index; 3]>(),
        rate in prop_oneof![Just(0), Just(100), Just(1_000)],
        attempts in proptest::collection::vec((prop_oneof![1usize..6, Just(1_000)], 0usize..4), 0..8),
    ) {
        // Records from `resumed` on are read again. Rows were emitted up to `rows_end`, bad ones up to
        // `bad_end`.
        let [resumed, rows_end, bad_end] = cuts.map(|cut| cut.index(records.len() + 1));
        let resumed = resumed.min(rows_end).min(bad_end).saturating_sub(3);
        let is_row = |n: &usize| records[*n].0 > 2 || (records[*n].0 == 2 && format == "quoted");
        let is_bad = |n: &usize| !is_row(n) && records[*n].0 != 1;
        let before = |end: usize| {
            let header = if format == "json" { "" } else { "n,s\n" };
            let texts = (0..end).map(|n| record(format, n, records[n].0, records[n].1));
            header.to_owned() + &texts.collect::<String>()
        };
        let directory = tempfile::tempdir().expect("a directory");
        let name = if format == "json" { "a.json" } else { "a.csv" };
        let path = directory.path().join(format!("{name}{ending}"));
        let bytes = compressed(before(records.len()).as_bytes(), ending);
        std::fs::write(&path, &bytes).expect("writes");
        let number = |number: usize| Value::Integer(number as i64);
        let mut position = SettingsMap::from([
            ("size".to_owned(), number(bytes.len())),
            ("lines".to_owned(), number(0)),
            ("rows".to_owned(), number((resumed..rows_end).filter(is_row).count())),
            ("bad_until".to_owned(), number(before(bad_end).len())),
        ]);
        if resumed > 0 {
            position.insert("offset".to_owned(), number(before(resumed).len()));
            position.insert("lines".to_owned(), number(before(resumed).lines().count()));
        }
        let mut more = vec![("rate", Value::Integer(rate)), ("split_bytes", Value::Integer(1 << 30))];
        more.extend((format == "csv").then_some(("quoted_newlines", false.into())));
        more.extend((format != "quoted").then_some(("max_line_bytes", Value::Integer(200))));
        let settings = settings(&path, &more);
        let attempt = |(batch_rows, events)| ReadAttempt { parallelism: 1, batch_rows, events };
        let attempts: Vec<_> = attempts.into_iter().map(attempt).collect();
        let output = run(async {
            let mut all = splits(&settings, 1).await;
            all[0].position = Some(Value::Map(position));
            check(&FileSource, &settings, all, None, &attempts).await
        });
        let first_column = |row: String| row.split(',').next().and_then(|n| n.parse().ok()).expect("n");
        let rows: Vec<usize> = output.rows.into_values().flatten().map(first_column).collect();
        prop_assert_eq!(rows, (rows_end..records.len()).filter(is_row).collect::<Vec<_>>());
        let mut bad_lines: Vec<_> = output.bad.iter().filter_map(|bad| bad.position).collect();
        bad_lines.sort_unstable();
        let line = |n| before(n).lines().count() as i64 + 1;
        prop_assert_eq!(bad_lines, (bad_end..records.len()).filter(is_bad).map(line).collect::<Vec<_>>());
    }
}

fn lines(numbers: std::ops::Range<i64>) -> String {
    numbers.map(|n| format!("{{\"n\":{n},\"s\":\"text\"}}\n")).collect()
}

/// Reads `events` events of a file, replaces its content, and continues.
fn reread(name: &str, events: usize, rate: i64, text: &str) -> Result<SourceOutput, OperatorError> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(name);
    let ending =
        path.extension().map(|ending| format!(".{}", ending.to_str().expect("UTF-8"))).unwrap_or_default();
    std::fs::write(&path, compressed(lines(0..2_000).as_bytes(), &ending)).expect("writes");
    let settings = settings(&path, &[("rate", Value::Integer(rate))]);
    run(async {
        let all = splits(&settings, 1).await;
        let mut given = SourceOutput::default();
        let mut reader = FileSource.reader(context(&settings, all.clone(), 1, 100)).await?;
        read(reader.as_mut(), events, &mut given).await?;
        let open = resume(&all, reader.positions()?);
        std::fs::write(&path, compressed(text.as_bytes(), &ending)).expect("writes");
        let mut reader = FileSource.reader(context(&settings, open, 1, 100)).await?;
        read(reader.as_mut(), usize::MAX, &mut given).await?;
        Ok(given)
    })
}

#[test]
fn another_file_under_the_old_name_is_an_error_that_names_it() {
    for name in ["a.json", "a.json.gz", "a.json.zst"] {
        for (events, rate) in [(10, 0), (2, 1_000)] {
            let is_changed = |text: &str| {
                let error = reread(name, events, rate, text).expect_err("the file changed");
                assert!(
                    error.code == "file-changed" && error.message.contains(name),
                    "{name} {events}: {error}"
                );
            };
            is_changed(&lines(0..300));
            is_changed("");
            is_changed(&lines(10_000..14_000));
        }
    }
}

/// A log was emptied while it was read, and the job finished without its last lines.
#[test]
fn file_that_is_cut_before_it_is_read_to_its_end_is_an_error() {
    for (events, split_bytes) in [(0, 1024), (0, 1 << 30), (1, 1 << 30), (3, 8192)] {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a.json");
        std::fs::write(&path, lines(0..2_000)).expect("writes");
        let settings = settings(&path, &[("split_bytes", Value::Integer(split_bytes))]);
        run(async {
            let all = splits(&settings, 1).await;
            let mut given = SourceOutput::default();
            let mut reader = FileSource.reader(context(&settings, all, 1, 100)).await.expect("opens");
            read(reader.as_mut(), events, &mut given).await.expect("reads");
            std::fs::write(&path, lines(0..10)).expect("writes");
            let rest = read(reader.as_mut(), usize::MAX, &mut given).await;
            // A file that nobody has opened yet, and that is one split, is read as it is.
            let is_unknown = events == 0 && split_bytes == 1 << 30;
            assert_eq!(rest.err().map(|error| error.code), (!is_unknown).then_some("file-changed"));
        });
    }
}

#[test]
fn touched_or_grown_file_is_the_same_file() {
    for name in ["a.json", "a.json.gz"] {
        for (events, rate) in [(10, 0), (2, 1_000), (0, 0)] {
            let rows = |given: SourceOutput| given.rows.values().map(Vec::len).sum::<usize>();
            assert_eq!(rows(reread(name, events, rate, &lines(0..2_000)).expect("the same file")), 2_000);
            assert_eq!(rows(reread(name, events, rate, &lines(0..2_500)).expect("a grown file")), 2_500);
        }
    }
}

#[test]
fn long_lines_do_not_pile_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.json");
    let long = "y".repeat(70_000) + "\n";
    std::fs::write(&path, long.repeat(300) + &lines(0..3)).expect("writes");
    let settings = settings(&path, &[("max_line_bytes", Value::Integer(200))]);
    run(async {
        let mut open = splits(&settings, 1).await;
        let mut given = SourceOutput::default();
        while !open.is_empty() {
            let before = given.bad.len();
            let mut reader =
                FileSource.reader(context(&settings, open.clone(), 1, 100)).await.expect("opens");
            read(reader.as_mut(), 1, &mut given).await.expect("reads");
            assert!(given.bad.len() - before < 150, "{} came together", given.bad.len() - before);
            open = resume(&open, reader.positions().expect("positions"));
        }
        assert_eq!((given.bad.len(), given.rows.into_values().flatten().count()), (300, 3));
    });
}

#[test]
fn raw_bytes_may_look_like_anything() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.txt");
    let read_as = |column: &str| {
        let settings = settings(&path, &[("schema", Value::from(vec![Value::from(column)]))]);
        run(async {
            let mut given = SourceOutput::default();
            let all = splits(&settings, 1).await;
            let mut reader = FileSource.reader(context(&settings, all, 1, 100)).await?;
            read(reader.as_mut(), usize::MAX, &mut given).await?;
            Ok::<_, OperatorError>(given.rows.into_values().flatten().collect::<Vec<_>>())
        })
    };
    for text in [b"\xef\xbb\xbfa".as_slice(), b"PK\x03\x04", b"\xff\xfea\0", b"a\0b\0"] {
        std::fs::write(&path, text).expect("writes");
        let hex: String = text.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(read_as("line BYTES").expect("reads"), [hex]);
        let as_text = read_as("line STRING");
        let is_marked = text.starts_with(b"\xef") || text.starts_with(b"\xff");
        assert!(if is_marked { as_text.expect("reads") == ["a"] } else { as_text.is_err() });
    }
}

/// A paced job may be stopped after any row.
#[test]
fn rows_of_one_change_event_come_once_wherever_a_job_is_restored() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("canal.json");
    let event = |n: usize| match n % 3 {
        0 => r#"{"type":"ALTER","data":null}"#.to_owned(),
        _ => format!(
            r#"{{"type":"UPDATE","data":[{{"n":"{n}","s":"a"}},{{"n":"{n}"}}],"old":[{{}},{{"s":"b"}}]}}"#
        ),
    };
    std::fs::write(&path, (0..9).map(event).collect::<Vec<_>>().join("\n")).expect("writes");
    let rows = |n| [format!("{n},a,1"), format!("{n},a,2"), format!("{n},b,1"), format!("{n},,2")];
    let expected: Vec<String> = [1, 2, 4, 5, 7, 8].into_iter().flat_map(rows).collect();
    for (rate, events) in [(0, 1), (10, 1), (10, 2), (10, 3)] {
        let map = settings(&path, &[("format", "canal-json".into()), ("rate", Value::Integer(rate))]);
        let attempts = [1, 7, 100].map(|batch_rows| ReadAttempt { parallelism: 1, batch_rows, events });
        let output = run(async { check(&FileSource, &map, splits(&map, 1).await, None, &attempts).await });
        assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), expected, "rate {rate}");
    }
}

#[test]
fn items_of_arrays_come_once_wherever_a_job_is_restored() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("uploads.json");
    let upload = |n: usize| {
        let [first, second, third] = [0, 1, 2].map(|item| format!(r#"{{"n":{}}}"#, 3 * n + item));
        format!("{first}\n[]\n[{{\"n\":\"x\"}}]\n[{second}, {{\"n\":\"y\"}}, {third}]\n")
    };
    std::fs::write(&path, (0..100).map(upload).collect::<String>()).expect("writes");
    for (rate, events, split_bytes) in [(0, 1, 1 << 20), (0, 2, 1500), (10, 1, 1500), (10, 3, 1 << 20)] {
        let more = [("rate", Value::Integer(rate)), ("split_bytes", Value::Integer(split_bytes))];
        let map = settings(&path, &more);
        let attempts =
            [7, 1, 2, 4, 1, 101].map(|batch_rows| ReadAttempt { parallelism: 1, batch_rows, events });
        let output = run(async { check(&FileSource, &map, splits(&map, 1).await, None, &attempts).await });
        assert!(output.rows.into_values().flatten().eq((0..300).map(|n| format!("{n},"))), "{more:?}");
        assert_eq!(output.bad.len(), 200);
        assert!(output.bad.iter().all(|bad| bad.original.as_ref().is_some_and(|item| item.len() == 9)));
        let third = output.records.into_values().flatten().nth(2).flatten();
        assert_eq!(third, Some((4, Some(br#"{"n":2}"#.to_vec()))));
    }
}
