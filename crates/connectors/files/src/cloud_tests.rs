//! `file_sink` in Google and Azure, where a staged object stands for an open upload.

use std::cell::Cell;
use std::io::Write;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use weir_core::{Settings, Value};
use weir_s3::{S3Environment, S3Options};
use weir_testkit::CloudEmulator;
use weir_testkit::cloud_emulator::Cloud;
use weir_testkit::sink_contract::{SinkHarness, script};
use weir_testkit::source_contract::SettingsMap;

use super::FileSink;
use super::bucket::{Bucket, BucketAccess, FinishedUpload, LIMITS, STAGING};
use super::bucket_kit::run;
use super::bucket_tests::runner;
use super::sink_contract_tests::{sorted, visible_rows};
use super::sink_settings::SinkSettings;

pub(crate) fn open(server: &CloudEmulator) -> (Bucket, Runtime) {
    let options = S3Options::from_config(&server.keys()).unwrap();
    let access =
        BucketAccess { options, environment: S3Environment::of(server.environment()), limits: LIMITS };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    (Bucket::open(&server.url(""), &access).unwrap(), runtime)
}

/// The rows that readers see in a directory, and how many of its parts are staged.
fn seen((bucket, runtime): &(Bucket, Runtime), directory: &Path) -> (Vec<i64>, usize) {
    let look = || {
        let _entered = runtime.enter();
        let copy = TempDir::new().unwrap();
        for (name, _) in bucket.objects_in(directory, "part").unwrap() {
            let mut file = std::fs::File::create(copy.path().join(&name)).unwrap();
            bucket.copy_to(&directory.join(name), &mut file).unwrap();
        }
        (visible_rows(copy.path()), bucket.objects_in(&directory.join(STAGING), "part").unwrap().len())
    };
    std::thread::scope(|threads| threads.spawn(look).join().unwrap())
}

#[test]
fn single_file_is_refused_with_the_cure() {
    for root in ["gs://bucket", "abfss://box@lake.dfs.core.windows.net"] {
        for (path, is_refused) in [("out.csv", true), ("out.csv/", false)] {
            let map = SettingsMap::from([
                ("path".to_owned(), Value::Text(format!("{root}/{path}"))),
                ("format".to_owned(), Value::from("csv")),
            ]);
            let settings = Settings::new("out", &map);
            SinkSettings::read(&settings);
            let problems = settings.finish();
            let refusals = problems.iter().filter(|problem| problem.reason.contains("name a directory"));
            assert_eq!([refusals.count(), problems.len()], [usize::from(is_refused); 2], "{problems:?}");
        }
    }
}

#[test]
#[ignore = "make test-long"]
fn directory_in_google_and_azure_shows_each_row_once_and_only_what_is_published() {
    for server in CloudEmulator::each() {
        let view = open(&server);
        let cases = Cell::new(0);
        let ran = runner(4).run(&(script(20), 1usize..4, any::<bool>()), |(script, parallelism, again)| {
            let url = server.url(&format!("d{}/out", cases.replace(cases.get() + 1)));
            let mut settings = SettingsMap::from([("format".to_owned(), Value::from("csv"))]);
            settings.insert("path".to_owned(), Value::Text(url.clone()));
            settings.extend(server.keys().into_iter().map(|(key, value)| (key, Value::Text(value))));
            run(async {
                let sink = FileSink::with(S3Environment::of(server.environment()), LIMITS);
                let mut harness = SinkHarness::open(&sink, settings, parallelism).await;
                let look = |harness: &SinkHarness<'_>| {
                    let published = sorted(&harness.covered[..harness.published_rows]);
                    assert_eq!(seen(&view, Path::new(&url)).0, published, "{url}");
                };
                harness.run(&script, look).await;
                harness.end(again).await;
                assert_eq!(seen(&view, Path::new(&url)), (sorted(&harness.covered), 0), "{url}");
            });
            Ok(())
        });
        ran.expect("every script keeps the contract");
    }
}

#[test]
#[ignore = "make test-long"]
fn staged_part_is_published_whole_or_not_at_all() {
    for server in CloudEmulator::each() {
        let (bucket, runtime) = open(&server);
        let _entered = runtime.enter();
        // The emulator of Google has no multipart uploads.
        let size: u32 = if server.cloud() == Cloud::Azure { 17 << 20 } else { 1000 };
        let bytes = Vec::from_iter((0..size).map(|index| (index % 251) as u8));
        let directory = PathBuf::from(server.url("out"));
        let stage = |name: &str| {
            let mut upload = bucket.begin(&directory.join(name), None).unwrap();
            upload.write_all(&bytes).unwrap();
            (directory.join(name), upload.finish().unwrap().0)
        };
        let (path, upload) = stage("a.csv");
        // Only there do the bytes pass through the publisher.
        if server.cloud() == Cloud::Azure {
            let damaged = FinishedUpload { tags: vec!["1".to_owned()], ..upload.clone() };
            assert_eq!(bucket.complete(&path, &damaged).unwrap_err().code, "sink-io");
        }
        assert_eq!(bucket.size(&path).unwrap(), None);
        assert_eq!(bucket.uploads_of(&path).unwrap(), std::slice::from_ref(&upload.id));
        for _ in 0..2 {
            bucket.complete(&path, &upload).unwrap();
        }
        let listed = bucket.objects_in(&directory, "a.csv").unwrap();
        assert_eq!(listed, [("a.csv".to_owned(), u64::from(size))]);
        let mut read = Vec::new();
        bucket.copy_to(&path, &mut read).unwrap();
        assert!(read == bytes, "{path:?} has other bytes");
        let (path, upload) = stage("b.csv");
        bucket.remove(&path).unwrap();
        assert_eq!(bucket.complete(&path, &upload).unwrap_err().code, "sink-part-lost");
        assert!(bucket.hidden_files(&directory).unwrap().is_empty());
    }
}
