//! Clients of the buckets that a job names. Making one resolves a name, and blocks.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::path::Path as Key;
use parking_lot::Mutex;
use weir_connector_kit::guard::hosts;
use weir_core::Settings;
use weir_s3::address::{Cloud, root, split};
use weir_s3::options::{KEYS, S3_ALLOW_HTTP, S3_ENDPOINT, S3_PATH_STYLE};
use weir_s3::{RequestLimits, S3Environment, S3Error, S3Options};

use crate::file::{FileError, JobFile, Place};

/// Limits for the files of a table, each of which is written in one request.
pub const TABLE_LIMITS: RequestLimits = RequestLimits {
    call_deadline: Duration::from_secs(120),
    request_timeout: Duration::from_secs(120),
    connect_timeout: Duration::from_secs(5),
    requests_in_flight_max: 8,
};

/// The buckets that one set of options reaches. A clone is cheap, and shares its connections.
#[derive(Clone)]
pub struct Buckets(Arc<Shared>);

struct Shared {
    options: S3Options,
    environment: S3Environment,
    limits: RequestLimits,
    clients: Mutex<BTreeMap<String, Arc<dyn ObjectStore>>>,
}

impl Buckets {
    /// Connects to nothing yet. Without an `environment`, the credentials are those of the process.
    pub fn new(options: &S3Options, environment: Option<&S3Environment>, limits: RequestLimits) -> Buckets {
        let environment = environment.cloned().unwrap_or_else(S3Environment::of_process);
        Buckets(Arc::new(Shared { options: options.clone(), environment, limits, clients: Mutex::default() }))
    }

    /// The object at an address, which has no escapes.
    ///
    /// **Errors**: an address or an option that cannot be used, or an endpoint that jobs may not reach.
    pub fn file(&self, url: &str) -> Result<JobFile, S3Error> {
        let key = Key::parse(split(url)?.1).map_err(|error| S3Error::new(url, error.to_string()))?;
        self.object(url, key)
    }

    /// An object in the bucket of an address.
    ///
    /// **Errors**: as [`Buckets::file`].
    pub fn object(&self, url: &str, key: Key) -> Result<JobFile, S3Error> {
        Ok(JobFile(Place::Bucket(self.clone(), self.client(url)?, key)))
    }

    /// The client for the bucket of an address. Show its errors only through [`Buckets::report`].
    ///
    /// **Errors**: as [`Buckets::file`].
    pub fn client(&self, url: &str) -> Result<Arc<dyn ObjectStore>, S3Error> {
        let (bucket, access) = (root(url)?, (&self.0.options, &self.0.environment));
        let mut clients = self.0.clients.lock();
        if !clients.contains_key(&bucket) {
            check_endpoint(url, access)?;
            let client = weir_s3::connect(url, access, &self.0.limits)?;
            clients.insert(bucket.clone(), client.store);
        }
        Ok(Arc::clone(&clients[&bucket]))
    }

    /// An error with its causes, and without the secrets that answers of a store may repeat.
    pub fn report(&self, error: &(dyn Error + 'static)) -> String {
        self.0.environment.without_secrets(&weir_core::error::report(error))
    }

    pub(crate) fn checked<T>(&self, answer: object_store::Result<T>) -> Result<T, FileError> {
        answer.map_err(|error| match error {
            object_store::Error::NotFound { .. } => FileError::Missing(self.report(&error)),
            _ => FileError::Failed(self.report(&error)),
        })
    }
}

/// Checks what the name of a job's endpoint resolves to. The client checks only numbers.
///
/// **Errors**: an address that jobs may not reach.
pub fn check_endpoint(url: &str, access: (&S3Options, &S3Environment)) -> Result<(), S3Error> {
    let (Some(cloud), Some((host, guard))) = (Cloud::of(url), weir_s3::clouds::named_host(url, access)?)
    else {
        return Ok(());
    };
    hosts::check(&guard, &host).map_err(|reason| S3Error::new(cloud.endpoint_key(), reason))
}

/// Reads the settings that say how buckets are reached, and records their problems. `keys` has the values of
/// those that are not given.
pub fn read_bucket_options(settings: &Settings<'_>, mut keys: BTreeMap<String, String>) -> S3Options {
    for key in KEYS {
        let given = match key {
            S3_PATH_STYLE | S3_ALLOW_HTTP => settings.boolean(key).map(|is_on| is_on.to_string()),
            _ => settings.text(key),
        };
        keys.extend(given.map(|value| (key.to_owned(), value)));
    }
    S3Options::from_config(&keys).unwrap_or_else(|error| {
        let key = KEYS.into_iter().find(|key| *key == error.subject).unwrap_or(S3_ENDPOINT);
        settings.problem(key, error.reason);
        S3Options::default()
    })
}

/// Whether a path in a bucket has a part between slashes that is empty, `.` or `..`.
pub fn has_unusable_part(path: &str) -> bool {
    path.split('/').any(|part| matches!(part, "" | "." | ".."))
}
