//! `file_source` in a bucket: it gives what it gives for the same files on disk, also across restores and
//! faults, and notices an object that was replaced.

use std::io::Write;
use std::sync::Arc;

use arrow_array::{Int64Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use weir_connector_api::{Result, Source, SourceFactory, SourceReader, Split};
use weir_core::{RetryHint, Settings, Value};
use weir_s3::{S3Environment, S3Options};
use weir_testkit::s3_server::{ACCESS_KEY, BUCKET, S3Program, SECRET_KEY, credentials};
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read};
use weir_testkit::{Fault, FaultProxy, TestSource};

use super::FileSource;
use super::bucket::BucketAccess;
use super::bucket_kit::{Store, limits, on_each_server, run, settings};
use super::enumerate::{FilePiece, discover};
use super::input::InputStorage;
use super::settings::SourceSettings;

on_each_server!(
    every_format_gives_each_row_once_across_restores,
    paths_name_the_objects_that_they_name_on_disk,
    watching_finds_each_new_object_once,
    replaced_object_is_an_error_and_never_a_mixture,
);

/// The source with this secret key, and not those of the process.
pub(super) struct BucketSource(&'static str);

pub(super) const SOURCE: BucketSource = BucketSource(SECRET_KEY);

impl BucketSource {
    fn settings(&self, map: &SettingsMap) -> SourceSettings {
        let endpoint = map["s3.endpoint"].as_text().map(str::to_owned);
        let options = S3Options { endpoint, path_style: true, ..S3Options::default() };
        let environment = S3Environment::of(credentials(ACCESS_KEY, self.0));
        let storage = InputStorage::with(BucketAccess { options, environment, limits: limits() });
        SourceSettings { storage, ..SourceSettings::of_checked(&"in".into(), map).expect("they are good") }
    }

    pub(super) async fn splits(&self, map: &SettingsMap) -> Result<Vec<Split>> {
        self.configured(map).enumerate(1).await
    }

    pub(super) async fn open(&self, map: &SettingsMap) -> Box<dyn SourceReader> {
        let splits = self.splits(map).await.expect("lists");
        self.reader(context(map, splits, 1, 50)).await.expect("opens")
    }
}

impl SourceFactory for BucketSource {
    fn kind(&self) -> &'static str {
        FileSource.kind()
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        FileSource.configure(settings)
    }

    fn configure_checked(&self, map: &SettingsMap) -> Result<Box<dyn Source>> {
        Ok(Box::new(self.settings(map)))
    }
}

const ROWS: i64 = 2000;

fn schema() -> (&'static str, Value) {
    ("schema", Value::List(vec!["n BIGINT".into(), "text STRING".into()]))
}

/// It is hard to compress, so that every object has several ranges.
fn text_of(n: i64) -> String {
    format!("t{:032x}", xxhash_rust::xxh3::xxh3_128(&n.to_le_bytes()))
}

fn expected() -> Vec<String> {
    (0..ROWS).map(|n| format!("{n},{}", text_of(n))).collect()
}

/// The rows in the format that a name says.
fn file(name: &str) -> Vec<u8> {
    let json: String = (0..ROWS).map(|n| format!("{{\"n\":{n},\"text\":\"{}\"}}\n", text_of(n))).collect();
    let numbers = Arc::new(Int64Array::from_iter_values(0..ROWS));
    let texts = Arc::new(StringArray::from_iter_values((0..ROWS).map(text_of)));
    let rows = RecordBatch::try_from_iter([("n", numbers as _), ("text", texts as _)]).expect("columns");
    match name.rsplit('.').next() {
        Some("csv") => format!("n,text\n{}\n", expected().join("\n")).into_bytes(),
        Some("gz") => {
            let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            packer.write_all(json.as_bytes()).expect("packs");
            packer.finish().expect("packs")
        }
        Some("zst") => zstd::encode_all(json.as_bytes(), 1).expect("packs"),
        Some("parquet") => {
            let groups = WriterProperties::builder().set_max_row_group_row_count(Some(700)).build();
            let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(groups)).expect("a writer");
            writer.write(&rows).expect("writes");
            writer.into_inner().expect("ends")
        }
        #[cfg(feature = "schemas")]
        Some("avro") => {
            let schema = rows.schema().as_ref().clone();
            let mut writer = arrow_avro::writer::AvroWriter::new(Vec::new(), schema).expect("a writer");
            (0..4).for_each(|block| writer.write(&rows.slice(block * 500, 500)).expect("writes"));
            writer.finish().expect("ends");
            writer.into_inner()
        }
        _ => json.into_bytes(),
    }
}

fn names() -> Vec<&'static str> {
    let avro = cfg!(feature = "schemas").then_some("a.avro");
    ["a.json", "a.csv", "a.json.gz", "a.json.zst", "a.parquet"].into_iter().chain(avro).collect()
}

fn rows(output: SourceOutput) -> Vec<String> {
    output.rows.into_values().flatten().collect()
}

pub(super) async fn to_the_end(reader: &mut dyn SourceReader) -> Result<Vec<String>> {
    let mut output = SourceOutput::default();
    read(reader, usize::MAX, &mut output).await.map(|()| rows(output))
}

fn paths(descriptions: impl IntoIterator<Item = Value>) -> Vec<String> {
    let path = |description| FilePiece::of_value(&description).expect("a piece").path;
    descriptions.into_iter().map(path).map(|path| path.replace(&format!("s3://{BUCKET}/"), "")).collect()
}

fn every_format_gives_each_row_once_across_restores(server: &Store) {
    let attempts = [(2, 33, 3), (1, 100, 4), (3, 7, 9)]
        .map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    for name in names() {
        server.put(name, file(name));
        let mut more = vec![schema(), ("split_bytes", Value::Integer(30_000))];
        more.extend((name == "a.csv").then_some(("quoted_newlines", false.into())));
        let map = settings(server.address(), name, &more);
        run(async {
            let splits = SOURCE.splits(&map).await.expect("lists");
            assert_eq!(splits.len() > 2, matches!(name, "a.json" | "a.csv"), "{name}");
            assert_eq!(rows(check(&SOURCE, &map, splits, None, &attempts).await), expected(), "{name}");
        });
    }
}

fn paths_name_the_objects_that_they_name_on_disk(server: &Store) {
    let (escaped, null) = ("p/shop=a%2Fb c+/x.json", "p/shop=__HIVE_DEFAULT_PARTITION__/y.json");
    let keys =
        "top.json in/a.json in/b.txt in/_SUCCESS in/.c.json in/d/e.json in/_temporary/f.json input/g.json";
    keys.split(' ').chain([escaped, null]).for_each(|key| server.put(key, "{\"n\":1}\n"));
    server.put("empty/part-0.json", "");
    let map = |path: &str, more: &[(&str, Value)]| {
        settings(server.address(), path, &[&[schema(), ("format", "json".into())], more].concat())
    };
    run(async {
        for (path, is_recursive, expected) in [
            ("", false, "top.json"),
            ("in", false, "in/a.json in/b.txt"),
            ("in/", true, "in/a.json in/b.txt in/d/e.json"),
            ("in/*.json", true, "in/a.json"),
            ("in/.*", false, "in/.c.json"),
            ("in/_SUCCESS", false, "in/_SUCCESS"),
            ("empty", false, "empty/part-0.json"),
            ("i", true, "file-not-found"),
            ("in/*.csv", false, "file-not-found"),
        ] {
            let found = match SOURCE.splits(&map(path, &[("recursive", is_recursive.into())])).await {
                Ok(splits) => paths(splits.into_iter().map(|split| split.description)).join(" "),
                Err(error) => error.code.to_owned(),
            };
            assert_eq!(found, expected, "{path}");
        }
        assert_eq!(to_the_end(SOURCE.open(&map("empty", &[])).await.as_mut()).await.expect("reads"), [""; 0]);
        let metadata =
            [("at", "path"), ("bytes", "size")].map(|(name, fact)| (name.to_owned(), Value::from(fact)));
        let columns = ("schema", Value::List(vec!["n BIGINT".into(), "shop STRING".into()]));
        let mut parted =
            map("", &[columns, ("partition_by", "shop".into()), ("metadata", Value::Map(metadata.into()))]);
        parted.insert("path".to_owned(), Value::Text(format!("s3a://{BUCKET}/p")));
        assert!(FileSource.configured(&parted).describe().takes_store_keys);
        let found = to_the_end(SOURCE.open(&parted).await.as_mut()).await.expect("reads");
        assert_eq!(
            found,
            [format!("1,,s3://{BUCKET}/{null},8"), format!("1,a/b c+,s3://{BUCKET}/{escaped},8")]
        );
        let mut no_bucket = map("", &[]);
        no_bucket.insert("path".to_owned(), "s3://no-such-bucket/in".into());
        for (source, map) in [(BucketSource("wrong"), map("in", &[])), (SOURCE, no_bucket)] {
            let error = source.splits(&map).await.expect_err("it is refused");
            assert_eq!((error.code, error.retry), ("file-read", RetryHint::GiveUp), "{error}");
        }
    });
}

fn watching_finds_each_new_object_once(server: &Store) {
    let map =
        settings(server.address(), "w", &[schema(), ("format", "json".into()), ("watch", "1 s".into())]);
    assert!(run(SOURCE.splits(&map)).expect("nothing is there yet").is_empty());
    server.put("w/b.json", "");
    assert!(run(SOURCE.splits(&map)).expect("lists").is_empty(), "it is read when it is filled");
    let mut known = Vec::new();
    for (written, expected) in
        [("w/b.json", vec!["w/b.json"]), ("w/a.json", vec!["w/a.json"]), ("w/b.json", vec![])]
    {
        server.put(written, "{}\n");
        let found = server.with_bucket(|_| discover(&SOURCE.settings(&map), &known)).expect("lists");
        assert_eq!(paths(found.clone()), expected);
        known.extend(found);
    }
}

/// The proxy plays the object, because this server cannot have it beside a directory of its name.
#[test]
fn empty_object_does_not_hide_the_prefix_of_its_name() {
    let server = Store::start(S3Program::Versitygw);
    server.put("orders/a.json", "{}\n");
    server.put("alone", "");
    run(async {
        let proxy = FaultProxy::start(server.address()).await;
        proxy.next("HEAD", [Fault::Replace { status: 200, body: Vec::new() }]);
        for (path, expected) in [("orders", "orders/a.json"), ("alone", "alone")] {
            let map = settings(proxy.address(), path, &[schema(), ("format", "json".into())]);
            let splits = SOURCE.splits(&map).await.expect("lists");
            assert_eq!(paths(splits.into_iter().map(|split| split.description)), [expected]);
        }
    });
}

fn replaced_object_is_an_error_and_never_a_mixture(server: &Store) {
    let same_size = String::from_utf8(file("a.json")).expect("text").replace('a', "b");
    // While a split is read, by one that is too short for the next range, and between two splits.
    for (other, split_bytes, events) in
        [(&*same_size, 1 << 20, 1), ("{}\n", 1 << 20, 1), (&*same_size, 9000, 0)]
    {
        server.put("a.json", file("a.json"));
        let map =
            settings(server.address(), "a.json", &[schema(), ("split_bytes", Value::Integer(split_bytes))]);
        run(async {
            let mut reader = SOURCE.open(&map).await;
            read(reader.as_mut(), events, &mut SourceOutput::default()).await.expect("reads");
            server.put("a.json", other);
            let error = to_the_end(reader.as_mut()).await.expect_err("it was replaced");
            assert_eq!(error.code, "file-changed", "{}", weir_core::error::report(&error));
        });
    }
}

#[test]
fn faults_cost_time_and_no_row_and_are_not_taken_for_damage() {
    let server = Store::start(S3Program::Versitygw);
    for name in names() {
        server.put(name, file(name));
        run(async {
            let proxy = FaultProxy::start(server.address()).await;
            let map = settings(proxy.address(), name, &[schema()]);
            let cut = |is_length_matching| Fault::Truncate { keep: 3, is_length_matching };
            let whole = Fault::Replace { status: 200, body: file(name) };
            let busy = Fault::Status { code: 503, applied: false };
            proxy.next("GET", [Fault::None, cut(true), whole, Fault::None, busy, cut(false)]);
            let found = to_the_end(SOURCE.open(&map).await.as_mut()).await;
            assert_eq!((found.expect(name), proxy.waiting()), (expected(), 0), "{name}");
            proxy.next("GET", [Fault::None]);
            proxy.always("GET", Fault::Status { code: 403, applied: false });
            let error = to_the_end(SOURCE.open(&map).await.as_mut()).await.expect_err("it is refused");
            assert_eq!(error.code, "file-read", "{name}: {error}");
        });
    }
}
