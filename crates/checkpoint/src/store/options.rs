//! The options of a store, from configuration keys and the environment. Credentials come only from the
//! environment and are never printed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Result;

pub use weir_s3::{S3Environment, S3Options};

/// Concurrent requests of one job.
const REQUESTS_MIN: usize = 8;
const REQUESTS_PER_CORE: usize = 4;

/// Options of a store. They bound every wait, request and read.
#[derive(Clone, PartialEq, Debug)]
pub struct StoreOptions {
    /// Longest time of a put, list or delete, or of the read of one range, with all retries. A put may still
    /// take effect later.
    pub call_deadline: Duration,
    /// Longest time of one HTTP request with its body.
    pub request_timeout: Duration,
    /// Longest time to open a connection.
    pub connect_timeout: Duration,
    /// Most concurrent requests.
    pub requests_in_flight_max: usize,
    /// Larger objects are read in ranges of this size, some of them in parallel.
    pub range_bytes: u64,
    /// Options of object stores.
    pub s3: S3Options,
    /// Credentials.
    pub environment: S3Environment,
}

impl Default for StoreOptions {
    fn default() -> Self {
        StoreOptions {
            call_deadline: Duration::from_secs(120),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(5),
            requests_in_flight_max: REQUESTS_MIN,
            range_bytes: 8 << 20,
            s3: S3Options::default(),
            environment: S3Environment::default(),
        }
    }
}

impl StoreOptions {
    /// Options from the store keys of a job, with the credentials of this process.
    ///
    /// **Errors**: `StoreUrl` for an unknown key or a value that cannot be read.
    pub fn from_config(keys: &BTreeMap<String, String>) -> Result<StoreOptions> {
        let s3 = S3Options::from_config(keys)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let requests_in_flight_max = REQUESTS_MIN.max(cores * REQUESTS_PER_CORE);
        let environment = S3Environment::of_process();
        Ok(StoreOptions { s3, environment, requests_in_flight_max, ..StoreOptions::default() })
    }
}
