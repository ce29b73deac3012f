//! Files as Hadoop, Spark, spreadsheets, tapes and people leave them. Each is read correctly or refused with
//! a message that says what to do. None is silently misread.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;

use arrow_array::Array;
use arrow_array::cast::AsArray;
use expect_test::{Expect, expect};
use tempfile::TempDir;
use weir_connector_api::{SourceEvent, Split};
use weir_core::{ErrorDomain, SplitIndex, Value};
use weir_testkit::TestSource;

use super::FileSource;
use super::source_tests::{context, gzip, lines, read_all, runtime, settings, splits};

fn directory(files: &[(&str, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, bytes) in files {
        std::fs::write(directory.path().join(name), bytes).expect("writes");
    }
    directory
}

const JSON: (&str, &str) = ("format", "json");

fn more(pairs: &[(&'static str, &str)]) -> Vec<(&'static str, Value)> {
    pairs.iter().map(|(name, value)| (*name, Value::from(*value))).collect()
}

fn numbers(directory: &TempDir, path: &str) -> Vec<i64> {
    read_all(&settings(&directory.path().join(path), &more(&[JSON])), 1).expect("reads").numbers()
}

#[test]
fn directory_is_read_as_hadoop_and_spark_leave_it() {
    let directory = directory(&[
        ("part-00000.json", lines(0..2).as_bytes()),
        ("part-00001.json.GZ", &gzip(&lines(2..4))),
        ("_SUCCESS", b"{\"job\": \"job_1\"}"),
        ("_committed_42", b"{\"added\":[]}"),
        (".part-00000.json.crc", b"crc\0"),
        ("part-00002.json._COPYING_", b"{\"n\":"),
    ]);
    symlink("nowhere", directory.path().join("part-00003.json")).expect("links");
    symlink("part-00004.json", directory.path().join("part-00004.json")).expect("links");
    assert_eq!(numbers(&directory, ""), [0, 1, 2, 3]);
    assert_eq!(numbers(&directory, "*"), [0, 1, 2, 3]);
    std::fs::write(directory.path().join("_extra.json"), lines(7..8)).expect("writes");
    assert_eq!(numbers(&directory, "_extra.json"), [7], "a file that is named outright is read");
    assert_eq!(numbers(&directory, "_ex*"), [7]);
}

#[test]
fn file_that_is_named_twice_is_read_once() {
    let directory = directory(&[("a.json", lines(0..2).as_bytes()), ("b.json.gz", &gzip(&lines(2..4)))]);
    std::fs::create_dir(directory.path().join("x")).expect("a directory");
    symlink("b.json.gz", directory.path().join("latest")).expect("links");
    let root = directory.path().to_str().expect("UTF-8");
    let paths = ["", "/./a.json", "//a.json", "/x/../a.json", "/latest", "/*.json*"]
        .map(|path| format!("{root}{path}"));
    let paths = Value::from(paths.map(|path| Value::from(path.as_str())).to_vec());
    let settings = settings(directory.path(), &[("path", paths), ("format", "json".into())]);
    assert_eq!(read_all(&settings, 1).expect("reads").numbers(), [0, 1, 2, 3]);
}

#[test]
fn zeros_between_and_after_gzip_members_are_skipped() {
    let zeros = vec![0; 300_000];
    let padded = [gzip(&lines(0..2)), zeros.clone(), gzip(&lines(2..4)), zeros].concat();
    let directory = directory(&[("a.json.gz", &padded), ("b.json.gz", b"")]);
    assert_eq!(numbers(&directory, ""), [0, 1, 2, 3]);
}

fn refused(name: &str, bytes: &[u8], expected: Expect) {
    let directory = directory(&[(name, bytes)]);
    let error = read_all(&settings(&directory.path().join(name), &[]), 1).expect_err("refused");
    assert_eq!(error.domain, ErrorDomain::User, "no restart heals it");
    let text = error.message.replace(directory.path().to_str().expect("UTF-8"), "DIR");
    expected.assert_eq(&format!("{}: {text}", error.code));
}

#[test]
fn damaged_compression_is_an_error_with_its_offset() {
    let whole = gzip(&lines(0..2000));
    let mut broken = whole.clone();
    let checksum = broken.len() - 7;
    broken[checksum] ^= 1;
    refused(
        "a.json.gz",
        &broken,
        expect![
            "file-damaged: the compressed data of 'DIR/a.json.gz' is damaged after 40885 bytes of text: \
             copy it again"
        ],
    );
    let cut = &whole[..whole.len() - 9];
    refused(
        "a.json.gz",
        cut,
        expect![
            "file-damaged: 'DIR/a.json.gz' ends in the middle of its compressed data, after 40885 bytes of \
             text: copy it again, whole"
        ],
    );
    let followed = [whole.as_slice(), b"text after it"].concat();
    refused(
        "a.json.gz",
        &followed,
        expect![
            "file-damaged: the compressed data of 'DIR/a.json.gz' is damaged after 40885 bytes of text: copy \
             it again"
        ],
    );
    refused(
        "a.json.gz",
        lines(0..9).as_bytes(),
        expect![
            "file-damaged: 'DIR/a.json.gz' does not begin with the compressed data that its name or the \
             setting 'compression' says: set 'compression: none' if it is plain text, else copy it again"
        ],
    );
    refused(
        "a.json.zst",
        lines(0..9).as_bytes(),
        expect![
            "file-damaged: 'DIR/a.json.zst' does not begin with the compressed data that its name or the \
             setting 'compression' says: set 'compression: none' if it is plain text, else copy it again"
        ],
    );
}

#[test]
fn file_that_is_not_text_is_refused_and_gives_no_bad_records() {
    let wide: Vec<u8> = "n,s\r\n1,a\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    refused(
        "a.csv",
        &wide,
        expect![
            "file-no-text: 'DIR/a.csv' is UTF-16 without a byte order mark, or UTF-32, not text in UTF-8: \
             set 'encoding' (in SQL, 'weir.encoding') to utf-16le or utf-16be, or save it as UTF-8"
        ],
    );
    refused(
        "a.json",
        &gzip(&lines(0..2)),
        expect![
            "file-no-text: 'DIR/a.json' is gzip data, not text in UTF-8: set 'compression: gzip', or let its \
             name end in .gz"
        ],
    );
}

#[test]
fn blank_lines_of_csv_files_are_no_records() {
    let directory = directory(&[
        ("a.csv", b"\xef\xbb\xbf\r\n \r\n\nn,s\r\n1,a\r\n\r\n  \r\n2,b\r\nx,c\n\n"),
        ("b.csv", b"\n\n\n"),
        ("c.csv", &[b'\n'; 10_000]),
        ("d.csv", &[&[b'\n'; 10_000][..], b"n,s\n3,c\n"].concat()),
    ]);
    let read = read_all(&settings(directory.path(), &more(&[("format", "csv")])), 1).expect("reads");
    assert_eq!(read.numbers(), [1, 2, 3]);
    assert_eq!(
        read.bad.iter().map(|bad| bad.position).collect::<Vec<_>>(),
        [Some(9)],
        "blank lines count as lines"
    );
    // Cut inside the blank lines, so that the header is in the second piece.
    let cut = [("quoted_newlines", false.into()), ("split_bytes", Value::Integer(4096))];
    let read = read_all(&settings(&directory.path().join("d.csv"), &cut), 1).expect("reads");
    assert_eq!((read.numbers(), read.bad), (vec![3], vec![]));
}

#[test]
fn empty_line_of_a_file_with_one_column_is_a_null() {
    let directory = directory(&[("a.csv", b"\ns\na\n\n\"\"\n\n")]);
    let schema = |column: &str| ("schema", Value::from(vec![Value::from(column)]));
    let read =
        |column| read_all(&settings(&directory.path().join("a.csv"), &[schema(column)]), 1).expect("reads");
    let texts: Vec<Option<String>> = read("s STRING")
        .batches
        .iter()
        .flat_map(|(_, rows)| {
            let texts = rows.column(0).as_string::<i32>().clone();
            (0..texts.len())
                .map(move |row| texts.is_valid(row).then(|| texts.value(row).to_owned()))
                .collect::<Vec<_>>()
        })
        .collect();
    assert_eq!(texts, [Some("a".to_owned()), None, Some(String::new()), None]);
    let rows: usize = read("s STRING NOT NULL").batches.iter().map(|(_, rows)| rows.num_rows()).sum();
    assert_eq!(rows, 2, "where nothing can be null an empty line is only a blank one");
}

/// A bad record is replayed after its cause is fixed, so it must contain the original bytes.
#[test]
fn bad_records_keep_the_original_bytes() {
    let long = format!("{{\"n\":\"{}\"}}", "y".repeat(200_000));
    let directory = directory(&[("a.json", &[long.as_bytes(), b"\n{\"n\":\"K\xf6ln\"}\r\n"].concat())]);
    let read = read_all(&settings(&directory.path().join("a.json"), &[]), 1).expect("reads");
    let originals: Vec<_> = read.bad.iter().map(|bad| bad.original.as_deref().expect("kept")).collect();
    assert_eq!(originals[0], long);
    assert!(originals[1].starts_with("\\x7b226e223a224bf66c6e227d"), "{}", originals[1]);
}

/// Covers d5 and d6 of the failure list: files that arrive while the job runs are found once, and read from
/// their beginning.
#[test]
fn d5_watched_directory_gives_new_files_as_new_splits() {
    let directory = directory(&[]);
    // A rate, because a reader without files at the start once had one of 0.
    let rate = ("rate", Value::Integer(1_000_000));
    let settings = settings(directory.path(), &[more(&[JSON, ("watch", "1 s")]), vec![rate]].concat());
    runtime().block_on(async {
        assert_eq!(splits(&settings, 2).await.expect("an empty directory is no error"), []);
        let mut reader = FileSource.reader(context(&settings, Vec::new(), 100)).await.expect("opens");
        let (mut known, mut numbers) = (Vec::new(), Vec::new());
        for round in 0..3i64 {
            let name = format!("{}.json", 9 - round);
            std::fs::write(directory.path().join(&name), lines(round..round + 1)).expect("writes");
            symlink(&name, directory.path().join(format!("link-{round}"))).expect("links");
            let found = FileSource.configured(&settings).discover(known.clone()).await.expect("lists");
            assert_eq!(found.len(), 1, "{found:?}");
            let (index, description) = (SplitIndex(round as u32), found[0].clone());
            let split = Split { index, description, position: None };
            known.extend(found);
            reader.add_splits(vec![split]).expect("takes it");
            while let SourceEvent::Batch(batch) = reader.next().await.expect("reads") {
                let column = batch.records.column(0).as_primitive::<arrow_array::types::Int64Type>();
                numbers.extend(column.values().iter().copied());
            }
            let ended = tokio::select! {
                biased;
                event = reader.next() => Some(event),
                () = tokio::task::yield_now() => None,
            };
            assert!(ended.is_none(), "it waits for more: {ended:?}");
        }
        assert_eq!(numbers, [0, 1, 2]);
        assert_eq!(FileSource.configured(&settings).discover(known).await.expect("lists"), []);
    });
}

/// The numbers in the first rows of the file that a watch finds beside a known one.
async fn numbers_of_new_file(watching: &BTreeMap<String, Value>, known: &Split) -> Vec<i64> {
    let known = vec![known.description.clone()];
    let description = FileSource.configured(watching).discover(known).await.expect("lists").remove(0);
    let new = vec![Split { index: SplitIndex(1), description, position: None }];
    let mut reader = FileSource.reader(context(watching, new, 100)).await.expect("opens");
    let SourceEvent::Batch(batch) = reader.next().await.expect("reads") else { panic!("no rows") };
    batch.records.column(0).as_primitive::<arrow_array::types::Int64Type>().values().to_vec()
}

#[test]
fn watched_file_that_grows_after_its_end_fails_the_job_until_its_rest_has_a_new_name() {
    let (first, rest) = (lines(0..4), lines(4..10));
    let directory = directory(&[("a.json", first.as_bytes())]);
    let grown = directory.path().join("a.json");
    let bounded = settings(directory.path(), &more(&[JSON]));
    let watching = settings(directory.path(), &more(&[JSON, ("watch", "1 s")]));
    runtime().block_on(async {
        let mut finished = splits(&bounded, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&bounded, finished.clone(), 100)).await.expect("opens");
        while !matches!(reader.next().await.expect("reads"), SourceEvent::EndOfInput) {}
        finished[0].position = reader.positions().expect("has one").remove(0).position;
        let missed = || FileSource.configured(&watching).missed_input(finished.clone());
        assert!(missed().await.expect("looks").is_none());

        std::fs::write(&grown, format!("{first}{rest}")).expect("writes");
        let error = missed().await.expect("looks").expect("it has grown");
        assert_eq!(error.code, "file-changed");
        assert!(error.message.contains("a.json"), "{error}");
        assert!(error.message.contains(&format!("at {} bytes", first.len())), "{error}");

        std::fs::remove_file(&grown).expect("removes");
        std::fs::write(directory.path().join("b.json"), &rest).expect("writes");
        assert!(missed().await.expect("looks").is_none());
        assert_eq!(numbers_of_new_file(&watching, &finished[0]).await, Vec::from_iter(4..10i64));
    });
}

#[test]
fn new_file_under_a_used_name_fails_the_job_until_it_is_renamed() {
    let directory = directory(&[("a.json", lines(0..4).as_bytes())]);
    let reused = directory.path().join("a.json");
    let bounded = settings(directory.path(), &more(&[JSON]));
    let watching = settings(directory.path(), &more(&[JSON, ("watch", "1 s")]));
    runtime().block_on(async {
        let mut finished = splits(&bounded, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&bounded, finished.clone(), 100)).await.expect("opens");
        while !matches!(reader.next().await.expect("reads"), SourceEvent::EndOfInput) {}
        finished[0].position = reader.positions().expect("has one").remove(0).position;
        let missed = || FileSource.configured(&watching).missed_input(finished.clone());
        std::fs::remove_file(&reused).expect("removes");
        std::fs::write(&reused, lines(4..10)).expect("writes");
        let error = missed().await.expect("looks").expect("it is another file");
        assert!(error.message.contains("used name, give it a name that the job has not seen"), "{error}");

        std::fs::rename(&reused, directory.path().join("b.json")).expect("renames");
        assert!(missed().await.expect("looks").is_none());
        assert_eq!(numbers_of_new_file(&watching, &finished[0]).await, Vec::from_iter(4..10i64));
    });
}

#[test]
fn watched_file_with_other_rows_of_the_same_size_fails_the_job_and_a_touched_one_does_not() {
    let (old, new) = ("{\"n\":1}\n", "{\"n\":2}\n");
    let directory = directory(&[("a.json", old.as_bytes())]);
    let path = directory.path().join("a.json");
    let write = |text: &str| {
        std::fs::write(&path, text).expect("writes");
        let file = std::fs::File::options().write(true).open(&path).expect("opens");
        file.set_modified(std::time::UNIX_EPOCH).expect("sets the time");
    };
    let watching = settings(directory.path(), &more(&[JSON, ("watch", "1 s")]));
    runtime().block_on(async {
        let mut finished = splits(&watching, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&watching, finished.clone(), 100)).await.expect("opens");
        while !matches!(reader.next().await.expect("reads"), SourceEvent::SplitFinished(_)) {}
        finished[0].position = reader.positions().expect("has one").remove(0).position;
        let missed = || FileSource.configured(&watching).missed_input(finished.clone());
        write(old);
        assert!(missed().await.expect("looks").is_none());
        write(new);
        let error = missed().await.expect("looks").expect("it is another file");
        assert!(error.message.contains("at 8 bytes, and was written again"), "{error}");

        std::fs::rename(&path, directory.path().join("b.json")).expect("renames");
        assert!(missed().await.expect("looks").is_none());
        assert_eq!(numbers_of_new_file(&watching, &finished[0]).await, [2]);
    });
}

#[test]
fn change_event_that_stops_the_job_is_named_by_file_and_line() {
    let events = [r#"{"op":"c","after":{"n":1}}"#, "", r#"{"op":"t"}"#].join("\n");
    let directory = directory(&[("a.json", events.as_bytes())]);
    let given = settings(directory.path(), &more(&[("format", "debezium-json")]));
    let error = read_all(&given, 1).expect_err("stops");
    assert_eq!(error.code, "change-event-unusable");
    assert!(error.message.contains("a.json', line 3: the table was truncated"), "{error}");
}

#[test]
fn watched_file_without_text_has_not_changed_until_it_gets_some() {
    let empty = gzip("");
    for (name, bytes, later) in [
        ("a.json.gz", &empty[..], gzip(&lines(0..1))),
        ("a.json.gz", &[][..], gzip(&lines(0..1))),
        ("a.json", &b"\xff\xfe"[..], lines(0..1).into_bytes()),
    ] {
        let directory = directory(&[(name, bytes)]);
        let bounded = settings(directory.path(), &more(&[JSON]));
        let watching = settings(directory.path(), &more(&[JSON, ("watch", "1 s")]));
        runtime().block_on(async {
            let mut finished = splits(&bounded, 1).await.expect("lists");
            let opened = FileSource.reader(context(&bounded, finished.clone(), 100)).await;
            let mut reader = opened.expect("opens");
            while !matches!(reader.next().await.expect("reads"), SourceEvent::EndOfInput) {}
            finished[0].position = reader.positions().expect("has one").remove(0).position;
            let missed = || FileSource.configured(&watching).missed_input(finished.clone());
            assert!(missed().await.expect("looks").is_none(), "{bytes:?}");
            std::fs::write(directory.path().join(name), &later).expect("writes");
            assert!(missed().await.expect("looks").is_some(), "{bytes:?}");
        });
    }
}

/// The environment of a process is a file, and has the secrets of whoever runs it.
#[cfg(target_os = "linux")]
#[test]
fn processes_are_no_data() {
    let error =
        read_all(&settings("/proc/self/environ".as_ref(), &more(&[JSON])), 1).expect_err("is refused");
    assert!(error.message.contains("may have secrets"), "{error}");
}

/// Anybody can write a savepoint with splits of their own, and make a listed file a link to another one.
#[cfg(target_os = "linux")]
#[test]
fn readers_refuse_secrets_that_were_not_listed() {
    let directory = directory(&[("a.json", b"{}\n")]);
    let path = directory.path().join("a.json");
    runtime().block_on(async {
        let listed = splits(&settings(&path, &more(&[JSON])), 1).await.expect("lists");
        std::fs::remove_file(&path).expect("removes");
        symlink("/proc/self/environ", &path).expect("links");
        for format in ["json", "parquet"] {
            let context = context(&settings(&path, &more(&[("format", format)])), listed.clone(), 10);
            let mut reader = FileSource.reader(context).await.expect("opens nothing yet");
            let error = reader.next().await.expect_err("is refused");
            assert!(weir_core::error::report(&error).contains("may have secrets"), "{format}: {error:?}");
        }
    });
}

#[test]
fn delimiter_may_end_all_rows_or_the_header_but_not_one_row() {
    for (text, expected) in [
        ("n,s\n1,a,\n2,b,\n3,c,", vec![1, 2, 3]),
        ("n,s,\n1,a\n2,b\n", vec![1, 2]),
        ("n,s\n1,a\n2,b,\n", vec![1]),
    ] {
        let directory = directory(&[("a.csv", text.as_bytes())]);
        let schema = ("schema", Value::List(vec!["n BIGINT".into(), "s STRING".into()]));
        let read = read_all(&settings(&directory.path().join("a.csv"), &[schema]), 1);
        assert_eq!(read.expect("reads").numbers(), expected, "{text}");
    }
}

#[test]
fn restore_warns_of_appended_lines_and_new_files_that_it_does_not_read() {
    let directory =
        directory(&[("a.json", lines(0..2).as_bytes()), ("blank.json", b"\n"), ("empty.json", b"")]);
    let settings = settings(directory.path(), &more(&[JSON]));
    runtime().block_on(async {
        let mut known = splits(&settings, 1).await.expect("lists");
        let context = weir_testkit::source_contract::context(&settings, known.clone(), 3, 100);
        let mut reader = FileSource.reader(context).await.expect("opens");
        while !matches!(reader.next().await.expect("reads"), SourceEvent::EndOfInput) {}
        for (split, at) in known.iter_mut().zip(reader.positions().expect("it has them")) {
            split.position = at.position;
        }
        let warnings = || FileSource.configured(&settings).restore_warnings(known.clone(), Vec::new());
        assert_eq!(warnings().await.expect("lists"), [""; 0]);
        for name in ["a.json", "empty.json", "new.json"] {
            std::fs::write(directory.path().join(name), lines(0..3)).expect("writes");
        }
        let found = warnings().await.expect("lists");
        assert!(found[0].contains("a.json' (one of 2 such files) has changed"), "{found:?}");
        assert!(found[1].contains("new.json' is new"), "{found:?}");
    });
}
