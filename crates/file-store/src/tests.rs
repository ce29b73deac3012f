//! The same calls on disk and in a bucket.

use weir_s3::options::{S3_ENDPOINT, S3_PATH_STYLE};
use weir_s3::{S3Environment, S3Options};
use weir_testkit::s3_server::BUCKET;
use weir_testkit::{CloudEmulator, S3Server};

use super::*;

async fn assert_contract(file: impl Fn() -> JobFile) {
    assert_eq!(if_found(file().size().await), Ok(None));
    assert_eq!(if_found(file().read(9).await), Ok(None));
    assert_eq!((file().sync().await, file().delete().await), (Ok(()), Ok(())));
    assert_eq!(file().create("first".into()).await, Ok(true));
    assert_eq!(file().create("second".into()).await, Ok(false));
    assert_eq!(file().read(5).await, Ok("first".into()));
    assert_eq!(file().read(4).await, Err(FileError::TooLarge(5)));
    assert_eq!(file().replace("other".into()).await, Ok(()));
    assert_eq!(file().read_ranges(vec![3..5, 0..1]).await, Ok(vec!["er".into(), "o".into()]));
    assert_eq!(file().delete().await, Ok(()));
    assert_eq!(file().write("new".into()).await, Ok(()));
    assert_eq!(file().size().await, Ok(3));
}

#[tokio::test]
async fn disk_keeps_the_contract_and_leaves_no_hidden_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = || JobFile::on_disk(directory.path().join("a/b/file").to_str().unwrap()).unwrap();
    assert_contract(file).await;
    assert!(file().read_ranges(vec![0..1, 0..u64::MAX]).await.is_err());
    assert_eq!(directory.path().join("a/b").read_dir().unwrap().count(), 1);
}

#[tokio::test]
async fn bucket_keeps_the_contract() {
    let server = S3Server::start().await;
    let keys = [(S3_ENDPOINT, format!("http://{}", server.address())), (S3_PATH_STYLE, "true".to_owned())];
    let options = S3Options::from_config(&keys.map(|(key, value)| (key.to_owned(), value)).into()).unwrap();
    let buckets = Buckets::new(&options, Some(&S3Environment::of(server.environment())), TABLE_LIMITS);
    assert_contract(|| buckets.file(&format!("s3://{BUCKET}/a b/file")).unwrap()).await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn google_and_azure_keep_the_contract() {
    for server in CloudEmulator::each() {
        let options = S3Options::from_config(&server.keys()).unwrap();
        let buckets = Buckets::new(&options, Some(&S3Environment::of(server.environment())), TABLE_LIMITS);
        assert_contract(|| buckets.file(&server.url("a b/day=1%3A2/file")).unwrap()).await;
    }
}

#[cfg(debug_assertions)]
#[test]
fn write_syncs_directories_that_another_writer_has_made() {
    static SYNCED: parking_lot::Mutex<Vec<std::path::PathBuf>> = parking_lot::Mutex::new(Vec::new());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a/b/file");
    std::fs::create_dir_all(directory.path().join("a/b")).unwrap();
    weir_durable::watch_syncs_here(|path| SYNCED.lock().push(path.to_owned()));
    disk::write(&path, b"rows").unwrap();
    assert_eq!(SYNCED.lock()[..4], Vec::from_iter(path.ancestors().take(4)));
}
