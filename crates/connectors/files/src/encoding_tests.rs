//! Text in other encodings than UTF-8 gives the same rows, each of them once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use encoding_rs::{SHIFT_JIS, WINDOWS_1252};
use expect_test::expect;
use proptest::prelude::*;
use tempfile::{TempDir, tempdir};
use weir_connector_api::{Result, Split};
use weir_core::{Settings, Value};
use weir_testkit::TestSource;
use weir_testkit::source_contract::{SettingsMap, SourceOutput, check, context, read, resume};

use crate::FileSource;
use crate::infer::infer_table;
use crate::settings::SourceSettings;
use crate::source_resume_tests::{attempt, compressed, run, splits};
use crate::source_tests::{read_all, settings};

fn little_endian(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn big_endian(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// UTF-16LE in which each `#` is a surrogate without its partner.
fn damaged(text: &str) -> Vec<u8> {
    let units = text.encode_utf16().map(|unit| if unit == u16::from(b'#') { 0xd83d } else { unit });
    units.flat_map(u16::to_le_bytes).collect()
}

fn marked(text: &str) -> String {
    format!("\u{feff}{text}")
}

fn latin(text: &str) -> Vec<u8> {
    WINDOWS_1252.encode(text).0.into_owned()
}

/// JSON lines that all have the same text.
fn lines(count: usize, text: &str) -> String {
    (0..count).map(|n| format!("{{\"n\":{n},\"s\":\"{text}\"}}\r\n")).collect()
}

/// The rows of [`lines`].
fn rows_of_lines(count: usize, text: &str) -> Vec<String> {
    (0..count).map(|n| format!("{n},{text}")).collect()
}

fn file(name: &str, bytes: &[u8]) -> (TempDir, PathBuf) {
    let directory = tempdir().expect("a directory");
    let path = directory.path().join(name);
    std::fs::write(&path, bytes).expect("writes");
    (directory, path)
}

/// Settings that cut a file into small splits, where that is possible.
fn cutting(path: &Path, encoding: Option<&str>) -> SettingsMap {
    let mut more = vec![("split_bytes", Value::Integer(1024))];
    more.extend(encoding.map(|label| ("encoding", Value::from(label))));
    settings(path, &more)
}

/// Reads so many events. Returns the splits that a restored reader would get.
async fn read_on(
    settings: &SettingsMap,
    open: Vec<Split>,
    events: usize,
    given: &mut SourceOutput,
) -> Result<Vec<Split>> {
    let mut reader = FileSource.reader(context(settings, open.clone(), 1, 10)).await?;
    read(reader.as_mut(), events, given).await?;
    Ok(resume(&open, reader.positions()?))
}

fn rows(given: SourceOutput) -> Vec<String> {
    assert_eq!(given.bad, []);
    given.rows.into_values().flatten().collect()
}

fn read_rows(settings: &SettingsMap) -> Result<Vec<String>> {
    run(async {
        let mut given = SourceOutput::default();
        read_on(settings, splits(settings, 1).await, usize::MAX, &mut given).await?;
        Ok(rows(given))
    })
}

#[test]
fn byte_order_mark_decides_before_the_setting() {
    let text = "n,s\r\n1,Köln€\r\n";
    let with_mark = marked(text);
    for bytes in [little_endian(&with_mark), big_endian(&with_mark), with_mark.clone().into_bytes()] {
        for encoding in [None, Some("utf-8"), Some("windows-1252"), Some("UTF-16BE")] {
            let (_directory, path) = file("a.csv", &bytes);
            assert_eq!(read_rows(&cutting(&path, encoding)).expect("reads"), ["1,Köln€"], "{encoding:?}");
        }
    }
    let (_directory, path) = file("a.csv", &little_endian(&marked("")));
    assert!(read_rows(&cutting(&path, None)).expect("reads").is_empty());
}

#[test]
fn setting_says_the_encoding_of_a_file_without_a_mark() {
    // In Shift_JIS, the second byte of this text is a backslash.
    let japanese = SHIFT_JIS.encode(&lines(1, "表示")).0.into_owned();
    for (label, bytes, text) in
        [("latin1", latin(&lines(1, "Köln€")), "Köln€"), ("Shift_JIS", japanese, "表示")]
    {
        let (_directory, path) = file("a.json", &bytes);
        assert_eq!(read_rows(&cutting(&path, Some(label))).expect("reads"), rows_of_lines(1, text));
        let as_utf8 = read_all(&settings(&path, &[]), 1).expect("reads");
        assert_eq!((as_utf8.numbers(), as_utf8.bad.len()), (vec![], 1), "{label} is not guessed");
    }
}

/// The rows of a source, and the messages of its bad records.
fn rows_and_reasons(settings: &SettingsMap) -> (Vec<String>, Vec<String>) {
    run(async {
        let mut given = SourceOutput::default();
        read_on(settings, splits(settings, 1).await, usize::MAX, &mut given).await.expect("reads");
        let reasons = Vec::from_iter(given.bad.drain(..).map(|bad| bad.message));
        (rows(given), reasons)
    })
}

#[test]
fn damaged_record_is_bad_as_in_utf8_and_a_replacement_character_is_good() {
    let records = [r#"{"n":1,"s":"a"}"#, r##"{"n":2,"s":"#"}"##, "{\"n\":3,\"s\":\"\u{fffd}\"}"];
    let csv = "1,a\n2,#\n3,\u{fffd}\n";
    for (name, text) in [
        ("a.json", records.join("\n")),
        ("a.json", format!("[{}]\n", records.join(","))),
        ("a.json", format!("[\n{}\n]\n", records.join(",\n"))),
        ("a.csv", format!("n,s\n{csv}")),
        ("a.txt", csv.to_owned()),
    ] {
        let read_file = |bytes: &[u8]| {
            let (_directory, path) = file(name, bytes);
            let mut settings = settings(&path, &[]);
            if name == "a.txt" {
                settings.insert("schema".to_owned(), Value::from(vec![Value::from("line STRING")]));
            }
            rows_and_reasons(&settings)
        };
        let (good, reasons) = read_file(&damaged(&marked(&text)));
        assert!(good.len() == 2 && good[1].contains("3,\u{fffd}"), "{text}: {good:?}");
        assert!(reasons.len() == 1 && reasons[0].contains("not UTF-16LE"), "{text}: {reasons:?}");
        let in_utf8 = Vec::from_iter(text.bytes().map(|byte| if byte == b'#' { 0xf6 } else { byte }));
        assert_eq!(read_file(&in_utf8), (good, vec![reasons[0].replace("UTF-16LE", "UTF-8")]));
    }
}

#[test]
fn damage_and_a_truncated_last_character_are_bad_in_a_named_encoding() {
    let (_directory, path) = file("a.csv", b"n,s\n1,\x95\n2,\x95\x5c\n3,\x95");
    let (good, reasons) = rows_and_reasons(&cutting(&path, Some("shift_jis")));
    assert_eq!(good, ["2,表"]);
    assert_eq!(reasons, ["line 2: not Shift_JIS", "line 4: not Shift_JIS"]);
}

#[test]
fn restored_reader_goes_on_after_damaged_records() {
    let pair = |n: usize| format!("{{\"n\":{n},\"s\":\"#\"}}\n{{\"n\":{n},\"s\":\"Köln\"}}\n");
    let (_directory, path) = file("a.json", &damaged(&marked(&String::from_iter((0..500).map(pair)))));
    let settings = settings(&path, &[]);
    run(async {
        let mut given = SourceOutput::default();
        let open = read_on(&settings, splits(&settings, 1).await, 5, &mut given).await.expect("reads");
        read_on(&settings, open, usize::MAX, &mut given).await.expect("reads");
        let bad_lines = Vec::from_iter(given.bad.drain(..).map(|bad| bad.position));
        assert_eq!(bad_lines, Vec::from_iter((0..500_i64).map(|n| Some(2 * n + 1))));
        assert_eq!(rows(given), rows_of_lines(500, "Köln"));
    });
}

#[test]
fn damaged_record_gives_no_column() {
    let (_directory, path) = file("a.json", &damaged(&marked("{\"n\":1}\n{\"n#\":2}\n{\"s\":\"a\"}\n")));
    let table = infer_table(path.to_str().expect("UTF-8"), &BTreeMap::new()).expect("finds");
    assert_eq!(Vec::from_iter(table.columns.iter().map(|column| column.name.as_str())), ["n", "s"]);
}

#[test]
fn refusal_of_utf16_without_a_mark_names_the_setting_that_reads_it() {
    let text = lines(3, "Köln");
    for (label, bytes) in [("utf-16le", little_endian(&text)), ("utf-16be", big_endian(&text))] {
        let (_directory, path) = file("a.json", &bytes);
        let error = read_rows(&cutting(&path, None)).expect_err("is refused");
        assert!(error.code == "file-no-text" && error.message.contains(label), "{error}");
        assert_eq!(read_rows(&cutting(&path, Some(label))).expect("reads"), rows_of_lines(3, "Köln"));
    }
}

#[test]
fn compressed_file_under_a_plain_name_is_refused_in_any_encoding() {
    for (bytes, format) in [(&b"\x1f\x8b\x08\0abc\n"[..], "gzip"), (b"\xfd7zXZ\0abc\n", "xz")] {
        let (_directory, path) = file("a.json", bytes);
        let error = read_rows(&cutting(&path, Some("windows-1252"))).expect_err("is refused");
        assert!(error.code == "file-no-text" && error.message.contains(format), "{error}");
    }
}

#[test]
fn unknown_encoding_and_that_of_bytes_are_refused() {
    let problems = |name: &str, column: &str, label: &str| {
        let more = [("schema", Value::from(vec![Value::from(column)])), ("encoding", Value::from(label))];
        let given = settings(Path::new(name), &more);
        let reader = Settings::new("in", &given);
        SourceSettings::read(&reader);
        let problems = reader.finish();
        String::from_iter(problems.iter().map(|problem| format!("{}: {}\n", problem.field, problem.reason)))
    };
    let found = [
        problems("a.csv", "s STRING", "ebcdic"),
        problems("a.txt", "line BYTES", "latin1"),
        problems("a.parquet", "s STRING", "latin1"),
    ];
    expect![[r#"
        encoding: there is no encoding 'ebcdic': expected one such as utf-16le, windows-1252 or shift_jis
        encoding: these records are bytes, not text: leave it out
        encoding: these records are bytes, not text: leave it out
    "#]]
    .assert_eq(&found.concat());
}

proptest! {
    #![proptest_config(weir_testkit::cases(30))]
    #[test]
    fn each_row_comes_once_after_any_restore(
        form in 0..4,
        ending in prop_oneof![Just(""), Just(""), Just(".gz")],
        count in 0usize..400,
        is_paced in any::<bool>(),
        attempts in proptest::collection::vec(attempt(), 0..4),
    ) {
        // In UTF-16, one byte of 'Ċ' is that of a newline, and the truck takes two units.
        let text = if form == 3 { "Köln€" } else { "Ċ🚚ö" };
        let content = lines(count, text) + "broken\n";
        let (bytes, encoding) = match form {
            0 => (little_endian(&marked(&content)), None),
            1 => (big_endian(&marked(&content)), None),
            2 => (little_endian(&content), Some("utf-16le")),
            _ => (latin(&content), Some("windows-1252")),
        };
        let (_directory, path) = file(&format!("a.json{ending}"), &compressed(&bytes, ending));
        let mut settings = cutting(&path, encoding);
        settings.extend(is_paced.then(|| ("rate".to_owned(), Value::Integer(1_000))));
        let mut given =
            run(async { check(&FileSource, &settings, splits(&settings, 2).await, None, &attempts).await });
        let bad_lines = Vec::from_iter(given.bad.drain(..).map(|bad| bad.position));
        prop_assert_eq!(bad_lines, [Some(count as i64 + 1)]);
        prop_assert_eq!(rows(given), rows_of_lines(count, text));
    }
}

#[test]
fn restored_reader_goes_on_in_a_file_that_has_grown() {
    let content = |count| little_endian(&marked(&lines(count, "Köln")));
    let (_directory, path) = file("a.json", &content(500));
    let settings = cutting(&path, None);
    run(async {
        let mut given = SourceOutput::default();
        let open = read_on(&settings, splits(&settings, 1).await, 5, &mut given).await.expect("reads");
        std::fs::write(&path, content(700)).expect("writes");
        read_on(&settings, open, usize::MAX, &mut given).await.expect("reads");
        assert_eq!(rows(given), rows_of_lines(700, "Köln"));
    });
}

/// Its text has more bytes than the file had, so only a count of the file's own bytes shows the loss.
#[test]
fn file_that_is_cut_while_it_is_read_is_an_error() {
    let content = |count| latin(&lines(count, &"€".repeat(100)));
    let (_directory, path) = file("a.json", &content(2_000));
    let settings = cutting(&path, Some("windows-1252"));
    run(async {
        let all = splits(&settings, 1).await;
        let mut given = SourceOutput::default();
        let mut reader = FileSource.reader(context(&settings, all, 1, 10)).await.expect("opens");
        read(reader.as_mut(), 1, &mut given).await.expect("reads");
        let shrinking = std::fs::File::options().write(true).open(&path).expect("opens");
        shrinking.set_len(content(1_500).len() as u64).expect("truncates");
        let error = read(reader.as_mut(), usize::MAX, &mut given).await.expect_err("rows are gone");
        assert_eq!(error.code, "file-changed");
    });
}

#[test]
fn file_that_was_begun_in_another_encoding_is_an_error() {
    let content = lines(500, "plain");
    let (_directory, path) = file("a.json", content.as_bytes());
    let whole = settings(&path, &[]);
    let cut = cutting(&path, None);
    let declared = cutting(&path, Some("windows-1252"));
    for (before, events, after) in [(&whole, 3, &declared), (&cut, 0, &declared), (&declared, 3, &whole)] {
        run(async {
            let mut given = SourceOutput::default();
            let open = read_on(before, splits(before, 1).await, events, &mut given).await.expect("reads");
            let error = read_on(after, open.clone(), usize::MAX, &mut given).await.expect_err("is refused");
            assert!(error.code == "file-changed" && error.message.contains("'encoding'"), "{error}");
            read_on(before, open, usize::MAX, &mut given).await.expect("reads as before");
            assert_eq!(rows(given), rows_of_lines(500, "plain"));
        });
    }
}

#[test]
fn restore_warns_of_no_change_in_a_file_that_its_first_split_has_read() {
    let (_directory, path) = file("a.json", &little_endian(&marked(&lines(100, "Köln"))));
    let settings = cutting(&path, None);
    let finished = run(async {
        let mut all = splits(&settings, 1).await;
        assert!(all.len() > 1);
        let mut reader = FileSource.reader(context(&settings, all.clone(), 1, 10)).await.expect("opens");
        read(reader.as_mut(), usize::MAX, &mut SourceOutput::default()).await.expect("reads");
        for (split, saved) in all.iter_mut().zip(reader.positions().expect("positions")) {
            split.position = saved.position;
        }
        all
    });
    let source = SourceSettings::of_checked(&"in".into(), &settings).expect("they are right");
    assert_eq!(crate::unread::warnings(&source, &finished, &[]).expect("lists"), [""; 0]);
}

#[test]
fn columns_are_found_in_utf16() {
    for (name, text) in [("a.csv", "n,größe\r\n1,a\r\n"), ("export", "{\"n\":1,\"größe\":\"a\"}\r\n")] {
        let (_directory, path) = file(name, &little_endian(&marked(text)));
        let table = infer_table(path.to_str().expect("UTF-8"), &BTreeMap::new()).expect("finds");
        let columns = table.columns.iter().map(|column| format!("{} {}", column.name, column.sql_type));
        assert_eq!(Vec::from_iter(columns), ["n BIGINT", "größe STRING"], "{name}");
    }
}
