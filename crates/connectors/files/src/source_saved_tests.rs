//! One table, saved as people save it. Each form gives the rows of the clean one, however the file is cut,
//! compressed or restored, or a message that names the cause.

use weir_core::Value;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read};

use super::FileSource;
use super::enumerate::FilePiece;
use super::position::FilePosition;
use super::settings::SourceSettings;
use super::source_tests::{gzip, runtime, settings, splits};
use super::text::TextSplit;

type More<'a> = &'a [(&'a str, Value)];

const ROWS: usize = 250;
const HEADER: &str = "truck_id,driver,event_time,speed\n";

/// A file in a directory of its own, and the settings that read it.
fn saved(name: &str, text: &str, more: More<'_>) -> (tempfile::TempDir, SettingsMap) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(name);
    std::fs::write(&path, if name.ends_with(".gz") { gzip(text) } else { text.into() }).expect("writes");
    let columns = ["truck_id INT", "driver STRING", "event_time TIMESTAMP", "speed DOUBLE"];
    let schema = ("schema", Value::List(columns.map(Value::from).to_vec()));
    let settings = settings(&path, &[&[schema, ("split_bytes", Value::Integer(1500))], more].concat());
    (directory, settings)
}

/// The rows in a form in which `N` stands for a number, `D` for a day, and `S` for digits of a speed.
fn rows(form: &str) -> String {
    let row = |n: usize| {
        let row = form.replace('N', &n.to_string()).replace('D', &format!("{:02}", n % 28 + 1));
        row.replace('S', &format!("{}", n + 100))
    };
    (0..ROWS).map(row).collect()
}

/// Checks that a file has the table, read whole and over restores. Returns what was read of it, uncut.
#[track_caller]
fn is_clean(extension: &str, text: &str, more: More<'_>) -> SourceOutput {
    let attempts = [(1, 1, 1), (2, 7, 3), (1, 40, 2), (3, 9, 4)]
        .map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    let clean = rows("N,Ann Meyer,2026-03-DT10:00:00Z,1S.25\n");
    let cut = if extension == "csv" { vec![("quoted_newlines", false.into())] } else { vec![] };
    let ways = [("", cut), ("", vec![("rate", Value::Integer(1_000))]), (".gz", vec![])];
    let outputs = ways.map(|(ending, way)| {
        let (_directory, settings) = saved(&format!("a.{extension}{ending}"), text, &[more, &way].concat());
        let output = runtime().block_on(async {
            check(&FileSource, &settings, splits(&settings, 2).await.expect("lists"), None, &attempts).await
        });
        let found: Vec<&str> = output.rows.values().flatten().map(String::as_str).collect();
        assert_eq!(output.bad.first(), None, "{ending} {way:?}");
        assert_eq!((found.len(), found.first()), (ROWS, clean.lines().next().as_ref()), "{ending} {way:?}");
        assert!(found.into_iter().eq(clean.lines()), "{ending} {way:?}");
        output
    });
    let [.., uncut] = outputs;
    uncut
}

/// The line and the text of the record of the second row.
fn second_record(output: &SourceOutput) -> (i64, String) {
    let (line, text) = output.records.values().flatten().nth(1).cloned().flatten().expect("it is noted");
    (line, String::from_utf8(text.expect("text")).expect("UTF-8"))
}

/// The rows of a file and the messages of its bad records, or its error.
fn outcome(name: &str, text: &str, more: More<'_>) -> Vec<String> {
    let (directory, settings) = saved(name, text, more);
    let mut output = SourceOutput::default();
    let result = runtime().block_on(async {
        let splits = splits(&settings, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&settings, splits, 1, 100)).await.expect("opens");
        read(reader.as_mut(), usize::MAX, &mut output).await
    });
    let error = result.err().map(|error| error.message.replace(&*directory.path().to_string_lossy(), "DIR"));
    output
        .rows
        .into_values()
        .flatten()
        .chain(output.bad.into_iter().map(|bad| bad.message))
        .chain(error)
        .collect()
}

fn warnings(name: &str, text: &str, more: More<'_>) -> Vec<String> {
    let (directory, settings) = saved(name, text, more);
    let settings = SourceSettings::of_checked(&"in".into(), &settings).expect("valid");
    let piece = FilePiece {
        path: directory.path().join(name).display().to_string(),
        start: 0,
        end: None,
        version: None,
    };
    let of_layout = settings.sniffer().expect("text").layout(text.as_bytes()).warnings;
    runtime().block_on(async {
        let input = settings.storage.input(&piece);
        let mut split = TextSplit::open(&settings, input, FilePosition::default(), false).expect("opens");
        while !split.advance(100).await.expect("reads").is_finished {}
        of_layout.into_iter().chain(split.row_warnings()).collect()
    })
}

fn clean_csv() -> String {
    HEADER.to_owned() + &rows("N,Ann Meyer,2026-03-D 10:00:00,1S.25\n")
}

#[test]
fn delimiter_is_the_one_under_which_the_header_has_the_columns() {
    for delimiter in [",", ";", "\t", "|"] {
        is_clean("csv", &clean_csv().replace(',', delimiter), &[]);
    }
    is_clean("csv", &format!("\u{feff}sep=~\r\n{}", clean_csv().replace(',', "~")), &[]);
    let quoted = "truck_id;driver;event_time;speed\n".to_owned() + &"1;\"a\nb\";;\n".repeat(900);
    assert_eq!(outcome("a.csv", &quoted, &[]), vec!["1,a\nb,,"; 900], "blocks end outside quotes");
    expect_test::expect![[r#"
        'DIR/a.csv': the header has no column 'truck_id'; it has truck_id;driver;event_time;speed; fields seem to be separated by ';': set 'delimiter: ";"'"#]]
        .assert_eq(&outcome("a.csv", &quoted, &[("delimiter", ",".into())]).concat());
}

#[test]
fn names_match_whatever_their_case_blanks_and_underscores() {
    is_clean("csv", &clean_csv().replace(HEADER, "Truck Id,DRIVER,eventTime,Speed\n"), &[]);
    assert_eq!(
        outcome("a.csv", "truck_id,Driver,DRIVER,event_time,speed\n", &[]),
        ["'DIR/a.csv': the column 'driver' may be 'Driver' or 'DRIVER' of the header"]
    );
}

#[test]
fn title_is_skipped_but_data_never() {
    let titled = format!("\u{feff}\"Trucks, March\",,,\n,,,\n\n# Exported: 2026-04-01\n{}", clean_csv());
    assert_eq!(second_record(&is_clean("csv", &titled, &[])).0, 7);
    assert_eq!(warnings("a.csv", &titled, &[]), ["skipped 4 lines above the header"]);
    is_clean("csv", &format!("Exported,2026-04-01\n{}", clean_csv()), &[]);
    // The first split ends within the title.
    is_clean("csv", &(format!("{}\n", "title ".repeat(9)).repeat(60) + &clean_csv().replace(',', ";")), &[]);
    for above in
        ["1,Ann,,2.5\n", "1,Ann,,\n", "no,text,a,b,c\n", "1,Ann\n", "truck_id,driver,event_time\n1,Ann,\n"]
    {
        let found = outcome("a.csv", &format!("{above}{HEADER}2,Bob,,1\n"), &[]);
        assert!(matches!(&found[..], [error] if error.contains("the header has no column")), "{found:?}");
    }
}

#[test]
fn lines_may_end_with_carriage_returns() {
    let text = clean_csv().replace('\n', "\r");
    assert_eq!(second_record(&is_clean("csv", &text, &[])).0, 3);
    is_clean("csv", &format!("Trucks\r{}", text.replace(',', ";")), &[]);
    is_clean("csv", &text[HEADER.len()..], &[("header", false.into())]);
    is_clean("json", &rows(&format!("{OBJECT}\r")), &[]);
    for stray in ["1,a\rb,,\n", "1,\"a\rb\",,"] {
        assert_eq!(outcome("a.csv", stray, &[("header", false.into())]), ["1,a\rb,,"]);
    }
}

#[test]
fn blanks_are_data_unless_the_header_has_them_too() {
    is_clean("csv", &clean_csv().replace(',', ", "), &[]);
    is_clean("csv", &clean_csv().replace("Ann Meyer", "\"Ann Meyer\"").replace(',', " ;  "), &[]);
    assert_eq!(outcome("a.csv", &format!("{HEADER}1, Ann ,,\n"), &[]), ["1, Ann ,,"]);
    let padded = HEADER.replace(',', ", ") + "1, \" a,\nb\", , \n";
    assert_eq!(outcome("a.csv", &padded, &[]), ["1, a,\nb,,"]);
}

#[test]
fn padding_is_guessed_with_a_warning_and_only_if_the_job_leaves_it_open() {
    let text = HEADER.replace(',', ", ") + "1, \"5 inch,,\n2, 7\",,\n";
    assert!(warnings("a.csv", &text, &[]).concat().contains("'padding: keep'"));
    for set in [[("padding", "keep".into())], [("delimiter", ",".into())]] {
        assert_eq!(outcome("a.csv", &text, &set), ["1, \"5 inch,,", "2, 7\",,"]);
        assert_eq!(warnings("a.csv", &text, &set), [""; 0]);
    }
    let (text, skip) = (format!("{HEADER}1, Ann ,,\n"), [("padding", "skip".into())]);
    assert_eq!(outcome("a.csv", &text, &skip), ["1,Ann,,"]);
    assert_eq!(warnings("a.csv", &text, &skip), [""; 0]);
}

#[test]
fn decimal_mark_is_that_of_all_numbers_in_the_file() {
    let header = HEADER.replace(',', ";");
    let text = header.clone() + "1.234.567;;;52.520\n";
    assert!(outcome("a.csv", &text, &[]).concat().contains("the setting 'decimal'"));
    assert_eq!(outcome("a.csv", &text, &[("decimal", ",".into())]), ["1234567,,,52520.0"]);
    assert_eq!(outcome("a.csv", &(header.clone() + "1.234;0.5;;12,50\n"), &[]), ["1234,0.5,,12.5"]);
    let found = outcome("a.csv", &(header + "1;;;0,5\n2;;;0,7\n3;;;1.250\n4;;;1.25\n"), &[]);
    assert_eq!(found[..3], ["1,,,0.5", "2,,,0.7", "4,,,1.25"]);
    assert!(found[3].contains("the setting 'decimal'"), "{found:?}");
}

#[test]
fn header_that_is_only_skipped_leaves_the_columns_in_their_places() {
    for header in ["Truck,Name,When,km/h\n", "speed,driver,event_time,truck_id\n"] {
        let text = format!("{header}1,Ann,,\n");
        assert_eq!(outcome("a.csv", &text, &[("skips_header", true.into())]), ["1,Ann,,"], "{header}");
    }
}

#[test]
fn rows_that_a_spreadsheet_may_have_added_are_kept_with_a_warning() {
    let text = format!("{HEADER}1,Ann,,\n,,,\r\n,,,\n");
    assert_eq!(outcome("a.csv", &text, &[]), ["1,Ann,,", ",,,", ",,,"]);
    let warned = warnings("a.csv", &text, &[]).concat();
    assert!(warned.contains("2 in all") && warned.contains("empty_rows: skip"), "{warned}");
    assert_eq!(warnings("a.csv", &text, &[("empty_rows", "keep".into())]), [""; 0]);
    let spaced = clean_csv().replace('\n', "\n,,,\n");
    let (line, record) = second_record(&is_clean("csv", &spaced, &[("empty_rows", "skip".into())]));
    assert_eq!((line, record.starts_with("1,Ann")), (5, true));
    assert!(warnings("a.csv", &(clean_csv() + ",Total:,,9\n"), &[]).concat().contains("looks like totals"));
    let headless = [("header", false.into())];
    assert!(warnings("a.csv", &clean_csv(), &headless).concat().contains("'weir.header' = 'true'"));
    assert_eq!(warnings("a.csv", &clean_csv()[HEADER.len()..], &headless), [""; 0]);
    assert_eq!(warnings("a.csv", &clean_csv(), &[]), [""; 0]);
}

#[test]
fn numbers_may_have_decimal_commas_and_marks_between_thousands() {
    let header = HEADER.replace(',', ";");
    is_clean("csv", &(header.clone() + &rows("N;Ann Meyer;2026-03-D 10:00:00;1.S,25\n")), &[]);
    is_clean("csv", &(HEADER.to_owned() + &rows("N,Ann Meyer,2026-03-D 10:00:00,\"1,S.25\"\n")), &[]);
    let commas = header + "1;;;0,5\n2;;;1.070\n3;;;1,070\n";
    assert_eq!(outcome("a.csv", &commas, &[]), ["1,,,0.5", "2,,,1070.0", "3,,,1.07"]);
    let open = format!("{HEADER}1,,,\"1,070\"\n");
    assert!(outcome("a.csv", &open, &[]).concat().contains("the setting 'decimal'"));
    assert_eq!(outcome("a.csv", &open, &[("decimal", ".".into())]), ["1,,,1070.0"]);
    assert_eq!(outcome("a.csv", &open, &[("decimal", ",".into())]), ["1,,,1.07"]);
}

const OBJECT: &str = r#"{"truck_id":N,"driver":"Ann Meyer","event_time":"2026-03-D 10:00:00","speed":1S.25}"#;

#[test]
fn dates_are_read_if_they_have_one_meaning_or_a_pattern() {
    let pattern = [("timestamps", Value::from([("event_time", "dd/MM/yyyy HH:mm:ss".into())]))];
    for (extension, header, form) in
        [("csv", HEADER, "N,Ann Meyer,2026-03-D 10:00:00,1S.25"), ("json", "", OBJECT)]
    {
        let with = |date| header.to_owned() + &rows(&(form.replace("2026-03-D", date) + "\n"));
        let name = format!("a.{extension}");
        is_clean(extension, &with("D.03.2026"), &[]);
        is_clean(extension, &with("D/03/2026"), &pattern);
        is_clean(extension, &with("D/03/2026"), &[pattern[0].clone(), ("convert", "flink".into())]);
        let all_say = |found: Vec<String>, what: &str| {
            found.len() == ROWS && found.iter().all(|bad| bad.contains("'event_time'") && bad.contains(what))
        };
        assert!(all_say(outcome(&name, &with("D/03/2026"), &[]), "the setting 'timestamps'"));
        assert!(all_say(outcome(&name, &with("D.03.2026"), &pattern), "with the pattern"));
        assert!(all_say(outcome(&name, &with("D.03.2026"), &[("convert", "flink".into())]), "timestamp"));
    }
}

#[test]
fn json_records_may_be_in_an_array_or_spread_over_lines() {
    let spread = OBJECT.replace(',', ",\r\n  ").replace('{', "{\r\n  ").replace('}', "\r\n}");
    let array = |form: &str| format!("\u{feff}[{}]\n", rows(&format!("{form},")).trim_end_matches(','));
    is_clean("json", &array(OBJECT), &[]);
    is_clean("json", &array(&format!("\n{OBJECT}")), &[]);
    is_clean("json", &rows(&format!("{spread}\n")), &[]);
    let (line, record) = second_record(&is_clean("json", &array(&format!("\n{spread}")), &[]));
    assert_eq!((line, record.lines().count(), record.contains(":1,")), (8, 6, true));
    assert_eq!(outcome("a.json", "[ ]", &[]), [""; 0]);
}

#[test]
fn spread_object_may_be_longer_than_the_front_of_its_file() {
    let items = "  {\"truck_id\": 1},\n".repeat(crate::layout::FRONT_BYTES / 8);
    let object = |first: &str| format!("{{\n\"{first}\": 7,\n\"items\": [\n{items}  {{}}]\n}}\n");
    assert_eq!(outcome("a.json", &object("truck_id"), &[]), ["7,,,"]);
    assert_ne!(outcome("a.json", &object("other"), &[]), [",,,"], "a wrapper is no row of nulls");
}

#[test]
fn damaged_json_record_takes_no_others_with_it() {
    let text = r#"[{"truck_id":1,"driver":"]}\"{","more":[{},{"a":[]}]}, 7,
        {"truck_id":2,
        {"truck_id":3},
        {"driver":"open},
        {"truck_id":4},
        {"truck_id":5]"#;
    let found = outcome("a.json", text, &[]);
    assert_eq!(found[..3], ["1,]}\"{,,", "3,,,", "4,,,"]);
    let lines: Vec<_> = found[3..].iter().filter_map(|bad| bad.split(':').next()).collect();
    assert_eq!(lines, ["line 1", "line 2", "line 4", "line 6"]);
    let lines = outcome("a.json", "[{\"truck_id\":1}]\n{\"truck_id\":2}\n", &[]);
    assert_eq!(lines, ["1,,,", "2,,,"]);
    let lines = outcome("a.json", "[{\"truck_id\":1}]\n[]\n{\"truck_id\":2}\n", &[]);
    assert_eq!(lines, ["1,,,", "2,,,"], "no array is open");
    assert_eq!(outcome("a.json", "{\n\"other\": 1\n}\n{\n\"truck_id\": 2\n}", &[]), [",,,", "2,,,"]);
    let wrapped = outcome("a.json", "{\n\"trucks\": [1]\n}", &[]);
    assert!(wrapped.iter().all(|bad| bad.starts_with("line")), "no row of nulls: {wrapped:?}");
    let long = format!("[{{\"driver\":\"{}\"}}]", "y".repeat(20_000));
    let found = outcome("a.json", &long, &[("max_line_bytes", Value::Integer(100))]).concat();
    assert!(found.starts_with("the record at byte 1 of 'DIR/a.json' is too long"), "{found}");
}

#[test]
fn object_within_a_damaged_record_is_no_row() {
    for damaged in
        [r#""child" {"truck_id":99}"#, r#"{"truck_id":99},"speed":1"#, r#""a":[{"b" {"truck_id":99}}]"#]
    {
        // Blocks end at many places within these.
        let text = format!(r#"{{"truck_id":1,{damaged}}},{{"truck_id":2}},"#).repeat(ROWS);
        let found = outcome("a.json", &format!("[{text}]"), &[]);
        assert_eq!(
            (&found[..ROWS], found.len()),
            (&vec!["2,,,".to_owned(); ROWS][..], 2 * ROWS),
            "{damaged}"
        );
    }
}

#[test]
fn array_that_is_cut_off_fails_the_job() {
    for (name, end) in [("a.json", ",\n"), ("a.json", ""), ("a.json.gz", ",{\"truck")] {
        let found = outcome(name, &format!("[ {{\"truck_id\":1}}, {{\"truck_id\":2}}{end}"), &[]);
        assert!(found.concat().contains("ends before the ']' of its array"), "{found:?}");
    }
}

#[test]
fn records_within_a_wrapper_bring_a_warning() {
    let warned = |more: &str| warnings("a.json", &format!("{{\n\"truck_id\":7,\n{more}\n}}"), &[]).concat();
    assert!(warned(r#""items":[{"truck_id":1,"driver":"a"}]"#).contains("the objects in 'items'"));
    assert!(warned(r#""data":{"items":[{"speed":1,"driver":"a"}]}"#).contains("the objects in 'data'"));
    assert_eq!(warned(r#""items":[{"truck_id":1,"other":"a"}]"#), "");
}

#[test]
fn pattern_comes_first_also_for_numbers_of_json() {
    let pattern = [("timestamps", Value::from([("event_time", "yyyyMMdd".into())]))];
    let line = |time: &str| format!("{{\"event_time\":{time}}}\n");
    let text = ["\"2026-01-31T00:00:00Z\"", "20260131", "\"20260131\""].map(line).concat().repeat(3);
    assert_eq!(outcome("a.json", &text, &pattern), [",,2026-01-31T00:00:00Z,"; 9]);
    assert!(outcome("a.json", &line("20261331"), &pattern).concat().contains("with the pattern"));
    let lenient = [pattern[0].clone(), ("convert", "flink_or_null".into())];
    assert_eq!(outcome("a.json", &line("20261331"), &lenient), [",,,"]);
}

#[test]
fn json_of_another_type_is_converted_or_named() {
    assert_eq!(outcome("a.json", "{\"speed\":\"61.5\"}", &[]), [",,,61.5"]);
    assert_eq!(
        outcome("a.json", "{\"speed\":\"fast\"}", &[]),
        ["line 1: column 'speed' (DOUBLE), byte 10: expected a number"]
    );
    assert!(warnings("a.json", "{\"truckId\":1}", &[]).concat().contains("has 'truckId' but no 'truck_id'"));
}
