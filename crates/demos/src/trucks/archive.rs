//! Counts the rows of the Parquet files that the job left in S3.

use anyhow::Context;
use futures::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt};
use parquet::file::reader::{FileReader, SerializedFileReader};

/// Rows of all files below `s3://bucket/directory`.
///
/// **Errors**: the server does not answer; a file is damaged.
pub fn rows(endpoint: &str, url: &str) -> anyhow::Result<i64> {
    let place = url.strip_prefix("s3://").and_then(|place| place.split_once('/'));
    let (bucket, directory) = place.with_context(|| format!("{url} is not s3://bucket/directory"))?;
    let store = AmazonS3Builder::from_env()
        .with_endpoint(endpoint)
        // The demo's server has no TLS, and the machine may have no certificates.
        .with_client_options(ClientOptions::new().with_allow_http(true).with_no_system_certificates(true))
        .with_region("us-east-1")
        .with_bucket_name(bucket)
        .build()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let files: Vec<_> = store.list(Some(&directory.into())).try_collect().await?;
        let mut rows = 0;
        for file in files.iter().filter(|file| file.location.as_ref().ends_with(".parquet")) {
            let content = store.get(&file.location).await?.bytes().await?;
            let reader = SerializedFileReader::new(content);
            let reader = reader.with_context(|| format!("{} is no Parquet file", file.location))?;
            rows += reader.metadata().file_metadata().num_rows();
        }
        Ok(rows)
    })
}
