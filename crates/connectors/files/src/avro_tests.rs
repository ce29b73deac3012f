//! Tests of container files of Avro: written by others, damaged, and read on after a restore.

use std::path::Path;
use std::sync::Arc;

use arrow_array::{Int64Array, RecordBatch, StringArray};
use proptest::prelude::*;
use weir_core::{Settings, Value};
use weir_formats::Encode;
use weir_formats::avro::{Codec, ContainerEncoder};
use weir_formats::schema::columns;
use weir_testkit::sink_contract::{self, SinkHarness};
use weir_testkit::source_contract::{ReadAttempt, SourceOutput, check, context, read};
use weir_testkit::{TestSink, TestSource};

use super::sink_contract_tests::{self, rows_of, small_cuts};
use super::source_tests::{runtime, settings, splits};
use super::{FileSink, FileSource};

/// A file whose blocks have these numbers of rows.
fn write(path: &Path, blocks: &[usize], codec: Codec) {
    let schema = columns(&["s STRING", "m ARRAY<INT>", "n BIGINT"]);
    let mut encoder = ContainerEncoder::new(&Default::default(), &schema, codec).expect("types fit");
    let (mut file, mut next) = (Vec::new(), 0);
    encoder.header(&mut file);
    for rows in blocks {
        let numbers = next..next + *rows as i64;
        next = numbers.end;
        let texts = numbers.clone().map(|n| (n % 7 > 0).then(|| "x".repeat(n as usize % 50)));
        let lists = arrow_array::new_null_array(schema.field(1).data_type(), *rows);
        let columns = vec![
            Arc::new(texts.collect::<StringArray>()) as _,
            lists,
            Arc::new(numbers.map(|n| (n % 11 > 0).then_some(n)).collect::<Int64Array>()) as _,
        ];
        let rows = RecordBatch::try_new(Arc::clone(&schema), columns).expect("fits");
        encoder.rows(&rows, &mut file).expect("encodes");
    }
    std::fs::write(path, file).expect("writes");
}

proptest! {
    #![proptest_config(weir_testkit::cases(40))]
    /// `n` is NOT NULL: each eleventh record is bad.
    #[test]
    fn restored_readers_continue_where_the_old_ones_stopped(
        files in proptest::collection::vec(proptest::collection::vec(0usize..200, 0..6), 1..3),
        codec in prop_oneof![Just(Codec::None), Just(Codec::Deflate), Just(Codec::Zstd)],
        attempts in proptest::collection::vec((1usize..3, 1usize..60, 0usize..20), 0..4),
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        for (index, blocks) in files.iter().enumerate() {
            write(&directory.path().join(format!("{index}.avro")), blocks, codec);
        }
        let settings = settings(directory.path(), &[("format", "avro".into())]);
        let attempt = |(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events };
        let attempts: Vec<_> = attempts.into_iter().map(attempt).collect();
        let output = runtime().block_on(async {
            let splits = splits(&settings, 2).await.expect("lists");
            check(&FileSource, &settings, splits, None, &attempts).await
        });
        let count = |blocks: &Vec<usize>| blocks.iter().sum::<usize>();
        let bad = |blocks: &Vec<usize>| count(blocks).div_ceil(11);
        let rows: usize = output.rows.values().map(Vec::len).sum();
        prop_assert_eq!(output.bad.len(), files.iter().map(bad).sum::<usize>());
        prop_assert_eq!(rows + output.bad.len(), files.iter().map(count).sum::<usize>());
    }
}

fn read_file(path: &Path, more: &[(&str, Value)]) -> Result<SourceOutput, (&'static str, String)> {
    let settings = settings(path, more);
    runtime().block_on(async {
        let splits = splits(&settings, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&settings, splits, 1, 100)).await.expect("opens");
        let mut output = SourceOutput::default();
        let read = read(reader.as_mut(), usize::MAX, &mut output).await;
        read.map_err(|error| (error.code, weir_core::error::report(&error))).map(|()| output)
    })
}

/// Written by `fastavro` 1.14 with the codec that Spark and Hive use.
const SNAPPY: &str = "\
    4f626a0104146176726f2e636f6465630c736e61707079166176726f2e736368656d61e8017b2274797065223a2022726563\
    6f7264222c20226e616d65223a202252222c20226669656c6473223a205b7b226e616d65223a202273222c20227479706522\
    3a205b226e756c6c222c2022737472696e67225d7d2c207b226e616d65223a20226e222c202274797065223a2022696e7422\
    7d5d7d00303132333435363738396162636465669802c60be20b20020c746578742030000d090431020d090432040d090433\
    060d090434080d0904350a0d0904360c0d0904370e0d090438100d090c3912020e055a08313014110a043116110a04321811\
    0a04331a110a04341c110a04351e110a043620110a043722110a043824110a0439260d0a08323028110a04312a110a04322c\
    110a04332e110a043430110a043532110a043634110a043736110a043838110a04393a0d0a0833303c110a04313e110a0432\
    40110a043342110a043444110a043546110a043648110a04374a110a04384c110a04394e0d0a08343050110a043152110a04\
    3254110a043356110a043458110a04355a110a04365c110a04375e110a043860110a0439620d0a08353064110a043166110a\
    043268110a04336a110a04346c110a04356e110a043670110a043772110a043874110a0439760d0a08363078110a04317a11\
    0a04327c110a04337e110a08348001110b043582150b043684150b043786150b043888150b04398a110b0837308c150b0431\
    8e150b043290150b043392150b043494150b043596150b043698150b04379a150b04389c150b04399e110b083830a0150b04\
    31a2150b0432a4150b0433a6150b0434a8150b0435aa150b0436ac150b0437ae150b0438b0150b0439b2110b083930b4150b\
    0431b6150b0432b8150b0433ba150b0434bc150b0435be150b0436c0150b0437c2150b0438c4150b1039c60102106da80430\
    c8190c0431ca190c0432cc190c0433ce190c0434d0190c0435d2190c0436d4190c0437d6190c0438d8190c0439da150c0831\
    30dc190c0431de190c0432e0190c0433e2190c0434e4190c0435e6190c0436e8190c0437ea190c0438ec190c0439ee150c08\
    3230f0190c0431f2190c0432f4190c0433f6190c0434f8190c0435fa190c0436fc190c0437fe190c08388002315c08323982\
    150c08333084190c043186190c043288190c04338a190c04348c190c04358e190c043690190c043792190c38389402021074\
    6578742031333996020c2be78630313233343536373839616263646566fa01b60adc0b2c021074657874203134309802150c\
    04319a190c04329c190c04339e190c0434a0190c0435a2190c0436a4190c0437a6190c0438a8190c0439aa150c083530ac19\
    0c0431ae190c0432b0190c0433b2190c0434b4190c0435b6190c0436b8190c0437ba190c0438bc190c0439be150c083630c0\
    190c0431c2190c0432c4190c0433c6190c0434c8190c0435ca190c0436cc190c0437ce190c0438d0190c0439d2150c083730\
    d4190c0431d6190c0432d8190c0433da190c0434dc190c0435de190c0436e0190c0437e2190c0438e4190c0439e6150c0838\
    30e8190c0431ea190c0432ec190c0433ee190c0434f0190c0435f2190c0436f4190c0437f6190c0438f8190c0439fa150c08\
    3930fc190c0431fe190c08328003517008393382190c043484190c043586190c043688190c04378a190c04388c190c04398e\
    110c0c32303090190c043192190c043294190c043396190c043498190c04359a190c04369c190c04379e190c0438a0190c04\
    39a2150c083130a4190c0431a6190c0432a8190c0433aa190c0434ac190c0435ae190c0436b0190c0437b2190c0438b4190c\
    0439b6150c083230b8190c0431ba190c0432bc190c0433be190c0434c0190c0435c2190c0436c4190c0437c6190c0838c803\
    2db00c323239ca150c083330cc190c0431ce190c0432d0190c0433d2190c0434d4190c0435d6190c0436d8190c0437da190c\
    0438dc190c0439de150c083430e0190c0431e2190c0432e4190c0433e6190c0434e8190c0435ea190c0436ec190c0437ee19\
    0c0438f0190c0439f2150c083530f4190c0431f6190c0432f8190c0433fa190c0434fc190c0435fe190c0836800431500835\
    3782190c043884190c043986150c08363088190c04318a190c04328c190c38338e040210746578742032363490044f16534e\
    30313233343536373839616263646566469003a4032c021074657874203236359204150c043694190c043796190c04389819\
    0c04399a150c0837309c190c04319e190c0432a0190c0433a2190c0434a4190c0435a6190c0436a8190c0437aa190c0438ac\
    190c0439ae150c083830b0190c0431b2190c0432b4190c0433b6190c0434b8190c0435ba190c0436bc190c0437be190c0438\
    c0190c0439c2150c083930c4190c0431c6190c0432c8190c0433ca190c0434cc190c0435ce190c0436d0190c0437d2190c38\
    38d40402107465787420323939d6046999552c30313233343536373839616263646566";

#[test]
fn files_of_other_programs_are_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.avro");
    let digits: Vec<u32> = SNAPPY.chars().filter_map(|digit| digit.to_digit(16)).collect();
    let mut bytes: Vec<u8> = digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect();
    std::fs::write(&path, &bytes).expect("writes");
    let output = read_file(&path, &[]).expect("it is whole");
    let rows = output.rows.into_values().next().expect("rows");
    assert_eq!((rows.len(), rows[0].as_str(), rows[299].as_str()), (300, "0,text 0", "299,text 299"));

    // Cut, damaged, and no container at all.
    std::fs::write(&path, &bytes[..bytes.len() - 20]).expect("writes");
    let cut = read_file(&path, &[]).expect_err("it is cut");
    assert_eq!(cut.0, "file-damaged", "{}", cut.1);
    // One letter, which leaves the records whole.
    let letter = bytes.windows(6).position(|text| text == b"text 0").expect("it is not compressed");
    std::fs::write(&path, [&bytes[..letter], b"n", &bytes[letter + 1..]].concat()).expect("writes");
    let changed = read_file(&path, &[]).expect_err("it is damaged");
    assert!(changed.1.contains("checksum"), "{}", changed.1);
    let middle = bytes.len() / 2;
    bytes[middle..middle + 8].fill(0xff);
    std::fs::write(&path, &bytes).expect("writes");
    let damaged = read_file(&path, &[]).expect_err("it is damaged");
    assert_eq!(damaged.0, "file-damaged", "{}", damaged.1);
    std::fs::write(&path, "{}\n").expect("writes");
    let (code, message) = read_file(&path, &[]).expect_err("it is text");
    assert!(code == "file-damaged" && message.contains("no container file"), "{message}");
}

#[test]
fn a_file_without_a_column_that_must_be_there_is_all_bad() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.avro");
    write(&path, &[3, 2], Codec::None);
    let schema = Value::from(vec![Value::from("s STRING"), Value::from("gone INT NOT NULL")]);
    let output = read_file(&path, &[("schema", schema)]).expect("the job goes on");
    assert_eq!(output.rows.len(), 0);
    let bad: Vec<_> = output.bad.iter().map(|bad| (bad.code, bad.position)).collect();
    assert_eq!(bad[4], ("bad-record-schema", Some(5)), "{:?}", output.bad);
}

/// A file with this schema and these blocks of records, all of them short.
fn container(schema: &str, blocks: &[&[&[u8]]]) -> Vec<u8> {
    let sized = |bytes: &[u8]| {
        let len = 2 * bytes.len();
        [&[len as u8 | 0x80, (len >> 7) as u8], bytes].concat()
    };
    let mark = [7; 16];
    let mut file = [b"Obj\x01\x02", &*sized(b"avro.schema"), &sized(schema.as_bytes()), &[0], &mark].concat();
    for records in blocks {
        file.extend([&[2 * records.len() as u8], &*sized(&records.concat()), &mark].concat());
    }
    file
}

/// They were taken for the end of the file, and the job finished without the rest.
#[test]
fn blocks_without_records_end_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.avro");
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"n","type":"long"}]}"#;
    std::fs::write(&path, container(schema, &[&[&[2]], &[], &[], &[&[4]]])).expect("writes");
    let rows = read_file(&path, &[]).expect("it is whole").rows;
    assert_eq!(rows.into_values().flatten().count(), 2);
}

#[test]
fn events_of_debezium_are_read_in_order_by_one_subtask() {
    const EVENTS: &str = r#"{"type":"record","name":"Envelope","fields":[
        {"name":"before","type":["null",{"type":"record","name":"Value","fields":[
            {"name":"n","type":"long"},{"name":"s","type":["null","string"]}]}]},
        {"name":"after","type":["null","Value"]},{"name":"op","type":"string"}]}"#;
    let (created, updated) = (b"\0\x02\x02\x02\x02a\x02c", b"\0\x02\x02\x02\x02b\x02u");
    let (message, deleted) = (b"\0\0\x02m", b"\x02\x02\0\0\x02d");
    let directory = tempfile::tempdir().expect("a directory");
    let file = container(EVENTS, &[&[created, updated], &[message, deleted]]);
    std::fs::write(directory.path().join("a.avro"), file).expect("writes");
    let settings = settings(directory.path(), &[("format", "debezium-avro".into()), ("key", "n".into())]);
    let described = FileSource.describe(&Settings::new("in", &settings)).expect("is right");
    assert_eq!(described.parallelism_max, Some(1));
    let attempts = [1, 2].map(|events| ReadAttempt { parallelism: 1, batch_rows: 1, events });
    let output = runtime().block_on(async {
        check(&FileSource, &settings, splits(&settings, 1).await.expect("lists"), None, &attempts).await
    });
    assert_eq!(Vec::from_iter(output.rows.into_values().flatten()), ["1,a,0", "1,b,2", "1,,3"]);
    let bad: Vec<_> = output.bad.iter().map(|bad| (bad.code, bad.position)).collect();
    assert_eq!(bad, [("bad-record-avro", Some(3))]);
}

#[test]
fn snappy_is_written_for_other_readers_and_mixed_with_no_other_codec() {
    static SINK: FileSink = FileSink::new();
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().join("out.avro");
    let given = |word: &str| sink_contract_tests::settings(&target, &[("compression", word.into())]);
    sink_contract::run(async {
        let mut sink = SinkHarness::open(&SINK, given("snappy"), 1).await;
        sink.run(&small_cuts(2), |_| {}).await;
        let savepoint = sink.savepoint().await;
        let check =
            |word| SINK.configured(&given(word)).check_restore(&sink_contract::schema(), &savepoint.states);
        assert_eq!(["snappy", "none"].map(|word| check(word).is_ok()), [true, false]);
        let mut sink = SinkHarness::begin_with(&SINK, given("snappy"), (&savepoint, 0xdd)).await;
        sink.run(&small_cuts(2), |_| {}).await;
        sink.end(false).await;
        assert_eq!(rows_of(&target), sink.covered);
    });
    assert!(std::fs::read(&target).expect("reads").windows(6).any(|word| word == b"snappy"));

    let text = sink_contract_tests::settings(Path::new("/out.csv"), &[("compression", "snappy".into())]);
    let text = Settings::new("out", &text);
    crate::sink_settings::SinkSettings::read(&text);
    assert!(format!("{:?}", text.finish()).contains("only the format avro has snappy"));
}

/// All parts of a single file have the schema of the first one.
#[test]
fn a_file_that_began_with_the_legacy_schema_goes_on_with_it() {
    static SINK: FileSink = FileSink::new();
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().join("out.avro");
    let schema = weir_formats::avro::schema_of(sink_contract::schema().fields(), "acme.Other");
    let given = |keeps: bool| {
        let more = [("avro_schema", schema.as_str().into()), ("keep_legacy_schema", keeps.into())];
        sink_contract_tests::settings(&target, &more)
    };
    sink_contract::run(async {
        let mut first = SinkHarness::open(&SINK, sink_contract_tests::settings(&target, &[]), 1).await;
        first.run(&small_cuts(2), |_| {}).await;
        let savepoint = first.savepoint().await;
        let check =
            |keeps| SINK.configured(&given(keeps)).check_restore(&sink_contract::schema(), &savepoint.states);
        assert_eq!(
            [true, false].map(|keeps| check(keeps).err().map(|error| error.code)),
            [None, Some("sink-state")]
        );
        let mut second = SinkHarness::begin_with(&SINK, given(true), (&savepoint, 0xdd)).await;
        second.run(&small_cuts(2), |_| {}).await;
        second.end(false).await;
        assert_eq!(rows_of(&target), second.covered);
    });
}
