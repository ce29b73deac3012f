//! What the tests with a bucket share: a server, and a view of it beside that of the sink.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::TryStreamExt;
use object_store::aws::AmazonS3;
use object_store::{ObjectStore, ObjectStoreExt};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use weir_core::Value;
use weir_s3::{RequestLimits, S3Environment, S3Options};
use weir_testkit::S3Server;
use weir_testkit::s3_server::{BUCKET, S3Program};
use weir_testkit::source_contract::SettingsMap;

use super::bucket::{Bucket, BucketAccess, LIMITS};

/// Runs these functions as tests: with versitygw, and in the long tests with MinIO.
macro_rules! on_each_server {
    ($($name:ident),* $(,)?) => {$(
        mod $name {
            use weir_testkit::s3_server::S3Program;

            use crate::bucket_kit::Store;

            #[test]
            #[ignore = "make test-long"]
            fn versitygw() {
                super::$name(&Store::start(S3Program::Versitygw));
            }

            #[test]
            #[ignore = "make test-long"]
            fn minio() {
                super::$name(&Store::start(S3Program::Minio));
            }
        }
    )*};
}
pub(super) use on_each_server;

/// Runs a test in a runtime that has the network.
pub(super) fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// Calls give up soon. Single requests do not: one that is repeated counts twice, or leaves an upload.
pub(super) fn limits() -> RequestLimits {
    RequestLimits { call_deadline: Duration::from_secs(20), ..LIMITS }
}

pub(super) fn settings(address: SocketAddr, path: &str, more: &[(&str, Value)]) -> SettingsMap {
    let mut map = SettingsMap::from([
        ("path".to_owned(), Value::Text(format!("s3://{BUCKET}/{path}"))),
        ("s3.endpoint".to_owned(), Value::Text(format!("http://{address}"))),
        ("s3.path-style-access".to_owned(), Value::Bool(true)),
    ]);
    map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    map
}

/// The options that lead to a server.
pub(super) fn options(address: SocketAddr) -> S3Options {
    S3Options { endpoint: Some(format!("http://{address}")), path_style: true, ..S3Options::default() }
}

/// A server with a client. Its methods block, also within a test's runtime.
pub(super) struct Store {
    server: S3Server,
    bucket: Bucket,
    runtime: Runtime,
    copies: TempDir,
}

impl Deref for Store {
    type Target = S3Server;

    fn deref(&self) -> &S3Server {
        &self.server
    }
}

impl Store {
    pub(super) fn start(program: S3Program) -> Store {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let server = runtime.block_on(S3Server::start_as(program));
        let environment = S3Environment::of(server.environment());
        let access = BucketAccess { options: options(server.address()), environment, limits: LIMITS };
        let bucket = Bucket::open(&format!("s3://{BUCKET}"), &access).expect("it is a good address");
        Store { server, bucket, runtime, copies: TempDir::new().expect("a directory") }
    }

    pub(super) fn with_bucket<T: Send>(&self, work: impl FnOnce(&Bucket) -> T + Send) -> T {
        let on_own_thread = || {
            let _entered = self.runtime.enter();
            work(&self.bucket)
        };
        std::thread::scope(|threads| threads.spawn(on_own_thread).join().expect("no panic"))
    }

    fn ask<T: Send>(&self, request: impl AsyncFnOnce(&AmazonS3) -> object_store::Result<T> + Send) -> T {
        let answer = self.with_bucket(|bucket| {
            tokio::runtime::Handle::current().block_on(request(bucket.s3().expect("it is in S3")))
        });
        answer.expect("the server answers")
    }

    pub(super) fn put(&self, key: &str, bytes: impl Into<Vec<u8>>) {
        let (key, bytes) = (object_store::path::Path::parse(key).expect("a key"), bytes.into());
        self.ask(async |store| store.put(&key, bytes.into()).await);
    }

    pub(super) fn delete(&self, key: &str) {
        self.ask(async |store| store.delete(&key.into()).await);
    }

    pub(super) fn names(&self, directory: &str) -> Vec<String> {
        let listed = self.ask(async |store| store.list_with_delimiter(Some(&directory.into())).await);
        listed.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect()
    }

    /// The keys and texts of the visible objects below a directory.
    pub(super) fn texts(&self, directory: &str) -> Vec<(String, String)> {
        let listed: Vec<_> = self.ask(async |store| store.list(Some(&directory.into())).try_collect().await);
        let keys = listed.into_iter().map(|object| object.location);
        let read = |key: object_store::path::Path| {
            let bytes = self.ask(async |store| store.get(&key).await?.bytes().await);
            (key.to_string(), String::from_utf8_lossy(&bytes).into_owned())
        };
        keys.filter(|key| !key.as_ref().contains("/.")).map(read).collect()
    }

    /// A directory on disk with the objects that a directory of the bucket has now. Those of MinIO are
    /// copies, without the markers of uploads.
    pub(super) fn seen(&self, directory: &str) -> PathBuf {
        if self.program() == S3Program::Versitygw {
            return self.file(directory);
        }
        let copy = TempDir::new_in(&self.copies).expect("a directory").keep();
        for name in self.names(directory).into_iter().filter(|name| !name.ends_with(".upload")) {
            let key = object_store::path::Path::from(format!("{directory}/{name}"));
            let bytes = self.ask(async |store| store.get(&key).await?.bytes().await);
            std::fs::write(copy.join(name), bytes).expect("writes");
        }
        copy
    }

    /// The hidden objects and open uploads of a directory. Of MinIO all open uploads count.
    pub(super) fn leftovers(&self, directory: &str) -> Vec<String> {
        let mut left: Vec<String> =
            self.names(directory).into_iter().filter(|name| name.starts_with('.')).collect();
        if self.program() == S3Program::Minio {
            left.extend(std::iter::repeat_n("an open upload".to_owned(), self.open_uploads_of_minio()));
        } else {
            let prefix = format!("{directory}/");
            let open = self.with_bucket(|bucket| bucket.open_uploads(Path::new(directory), &prefix));
            left.extend(open.expect("lists").into_iter().map(|(key, _)| key));
        }
        left
    }
}
