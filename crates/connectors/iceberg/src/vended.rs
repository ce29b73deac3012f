//! The keys for S3 that a REST catalog sends with a table. Each process asks for its own, and keeps them only
//! in memory. Loading the table renews them, which works with every catalog.

use std::fmt;
use std::time::Duration;

use futures::lock::Mutex;
use serde_json::Value as Json;
use weir_connector_api::Result;
use weir_core::error::report;
use weir_file_store::{Buckets, TABLE_LIMITS};
use weir_s3::address::canonical;
use weir_s3::{S3Environment, S3Options};

use crate::access::Vending;
use crate::catalog::Backend;
use crate::error::TableName;
use crate::rest::Rest;
use crate::store::with_key;

/// The least time between renewals by the clock, which may be ahead of the catalog's.
const KEPT_MIN: Duration = Duration::from_secs(10);

/// What a catalog has sent besides the metadata of a table.
pub struct Grant {
    pub catalog: Rest,
    pub config: Json,
    pub credentials: Json,
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant").finish_non_exhaustive()
    }
}

/// A key, and the clients that sign with it.
#[derive(Clone)]
pub struct Key {
    pub buckets: Buckets,
    pub secrets: S3Environment,
    /// Of the paths that it is for.
    prefix: String,
    /// By the monotonic clock.
    renew_at: Option<Duration>,
}

impl Grant {
    /// That of `config` is the first, so that all others win over it.
    fn keys(&self, job: &(S3Options, S3Environment)) -> Vec<Key> {
        let listed = self.credentials.as_array().into_iter().flatten();
        let listed = listed.filter_map(|of| self.key(of["prefix"].as_str()?, &of["config"], job));
        self.key("", &self.config, job).into_iter().chain(listed).collect()
    }

    fn key(&self, prefix: &str, own: &Json, (options, base): &(S3Options, S3Environment)) -> Option<Key> {
        let (id, secret) = (own["s3.access-key-id"].as_str()?, own["s3.secret-access-key"].as_str()?);
        let secrets = with_key([id, secret, own["s3.session-token"].as_str().unwrap_or_default()], base)?;
        let setting = |key: &str| {
            let found = own[key].as_str().or(self.config[key].as_str()).or(self.catalog.setting(key));
            found.filter(|value| !value.is_empty()).map(str::to_owned)
        };
        let mut options = options.clone();
        if self.catalog.session.access.s3.vending == Vending::Asked {
            // The catalog may say where its own key goes. The guard of addresses applies to that too.
            options.endpoint = options.endpoint.or(setting("s3.endpoint"));
            options.region = options.region.or(setting("s3.region")).or(setting("client.region"));
            options.path_style |=
                setting("s3.path-style-access").is_some_and(|is| is.eq_ignore_ascii_case("true"));
        } else if options.endpoint.is_none() && setting("s3.endpoint").is_some() {
            // It is for another store than the job's.
            return None;
        }
        let clock = &self.catalog.session.clock;
        let end_ms = setting("s3.session-token-expires-at-ms").and_then(|ms| ms.parse::<u64>().ok());
        let left =
            end_ms.map(|ms| Duration::from_millis(ms.saturating_sub(clock.wall_unix_us() as u64 / 1000)));
        Some(Key {
            buckets: Buckets::new(&options, Some(&secrets), TABLE_LIMITS),
            secrets,
            prefix: canonical(prefix.to_owned()),
            renew_at: left.map(|left| clock.monotonic() + (left / 2).max(KEPT_MIN)),
        })
    }
}

/// The keys of one table.
pub struct VendedKeys {
    catalog: Rest,
    name: TableName,
    job: (S3Options, S3Environment),
    keys: Mutex<Vec<Key>>,
}

impl VendedKeys {
    /// `None` if the catalog has sent none.
    pub fn new(grant: &Grant, name: &TableName, job: (S3Options, S3Environment)) -> Option<VendedKeys> {
        let keys = Mutex::new(Some(grant.keys(&job)).filter(|keys| !keys.is_empty())?);
        Some(VendedKeys { catalog: grant.catalog.clone(), name: name.clone(), job, keys })
    }

    /// The key for a path. It is renewed after half of its life, or if it is the one that has `failed`.
    pub async fn of(&self, path: &str, failed: Option<&Key>) -> Result<Option<Key>> {
        let mut keys = self.keys.lock().await;
        let Some(key) = best(&mut keys, path) else { return Ok(None) };
        let clock = &self.catalog.session.clock;
        let has_failed = failed.is_some_and(|failed| failed.secrets == key.secrets);
        if has_failed || key.renew_at.is_some_and(|at| at <= clock.monotonic()) {
            let loaded = self.catalog.load(&self.name).await;
            key.renew_at = key.renew_at.map(|_| clock.monotonic() + KEPT_MIN);
            match loaded {
                Ok(table) => {
                    let mut new = table.and_then(|of| Some(of.grant?.keys(&self.job))).unwrap_or_default();
                    // Without a new key the old one stays: the identity of the process must not take over.
                    if best(&mut new, path).is_some() {
                        *keys = new;
                    }
                }
                Err(error) if has_failed => return Err(error),
                Err(error) => tracing::warn!("the key for S3 is not renewed yet: {}", report(&error)),
            }
        }
        Ok(best(&mut keys, path).cloned())
    }
}

fn best<'k>(keys: &'k mut [Key], path: &str) -> Option<&'k mut Key> {
    keys.iter_mut().filter(|key| path.starts_with(&key.prefix)).max_by_key(|key| key.prefix.len())
}
