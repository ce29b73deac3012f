//! A profile of AWS's tools, and its current keys. All clients of a process share them, so that a program is
//! run, or a role assumed, once for each session.

mod fetch;
mod files;
mod origin;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;

use self::fetch::Session;
use self::files::ProfileFiles;
use self::origin::Origin;
use crate::S3Environment;
use crate::credentials::unavailable;
use crate::region::{REGION_DEFAULT, is_region};

/// Names a profile that comes before all other credentials, like `--profile` of AWS's command line.
pub const OWN_PROFILE: &str = "WEIR_AWS_PROFILE";
pub(crate) const PROFILE: &str = "AWS_PROFILE";
pub(crate) const CREDENTIALS_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const DEFAULT_PROFILE: &str = "AWS_DEFAULT_PROFILE";
const CONFIG_FILE: &str = "AWS_CONFIG_FILE";
const HOME: &str = "HOME";
/// The variables that choose a profile and its files.
pub(crate) const VARIABLES: [&str; 6] =
    [OWN_PROFILE, PROFILE, DEFAULT_PROFILE, CREDENTIALS_FILE, CONFIG_FILE, HOME];

/// The files are read again, and a failure is tried again, after this time.
const CHECK_SECONDS: i64 = 5;
/// A session is renewed this long before its end, or after half its time. A repeated request keeps the
/// signature of its first try for up to 4 minutes.
const MARGIN_SECONDS: i64 = 10 * 60;

static PROFILES: Mutex<BTreeMap<S3Environment, Arc<Profile>>> = Mutex::new(BTreeMap::new());

/// The profile that an environment chooses.
pub(crate) struct Profile {
    pub(crate) name: String,
    /// As it was first read, so that all clients agree.
    pub(crate) region: Option<String>,
    environment: S3Environment,
    state: Mutex<State>,
    /// Held by the one caller that reads the files and gets new keys.
    renewal: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    held: Option<Held>,
    checked_unix_s: Option<i64>,
    /// Why the last check has failed.
    failure: Option<String>,
}

#[derive(Clone)]
struct Held {
    origin: Origin,
    session: Session,
    renew_unix_s: i64,
}

impl State {
    fn keys(&self, now_unix_s: i64) -> Result<Arc<AwsCredential>, String> {
        let session = self.held.as_ref().map(|held| &held.session);
        let valid = session.filter(|session| session.expires_unix_s.is_none_or(|end| now_unix_s < end));
        let failure = || self.failure.clone().unwrap_or_else(|| "the profile's keys have expired".to_owned());
        valid.map(|session| Arc::clone(&session.keys)).ok_or_else(failure)
    }

    fn is_fresh(&self, now_unix_s: i64) -> bool {
        let is_recent = |checked: i64| (0..CHECK_SECONDS).contains(&(now_unix_s - checked));
        self.checked_unix_s.is_some_and(is_recent)
            && (self.failure.is_some() || self.keys(now_unix_s).is_ok())
    }
}

impl Profile {
    /// Reads the files, if this process has not yet found the profile. Runs and sends nothing.
    ///
    /// **Errors**: a sentence with the profile or file, and the cure.
    pub(crate) fn of(environment: &S3Environment) -> Result<Arc<Profile>, String> {
        if let Some(known) = PROFILES.lock().get(environment) {
            return Ok(Arc::clone(known));
        }
        let name = [OWN_PROFILE, PROFILE, DEFAULT_PROFILE].iter().find_map(|name| environment.get(name));
        let name = name.unwrap_or("default");
        let files = ProfileFiles::read(environment)?;
        Origin::of(name, &files)?;
        let region = files.profile(name).and_then(|mut profile| profile.remove("region"));
        let profile = Profile {
            name: name.to_owned(),
            region: region.filter(|region| !region.is_empty()),
            environment: environment.clone(),
            state: Mutex::default(),
            renewal: tokio::sync::Mutex::new(()),
        };
        Ok(Arc::clone(PROFILES.lock().entry(environment.clone()).or_insert(Arc::new(profile))))
    }

    /// Keys stay in use while they are valid and no others can be had.
    async fn keys(&self, now_unix_s: impl Fn() -> i64) -> Result<Arc<AwsCredential>, String> {
        let current = || {
            let state = self.state.lock();
            (state.keys(now_unix_s()), state.is_fresh(now_unix_s()))
        };
        let _renewal = match (current(), self.renewal.try_lock()) {
            ((keys, true), _) => return keys,
            (_, Ok(turn)) => turn,
            // A valid session need not wait for the other caller. Keys in a file may have expired unseen.
            ((Ok(keys), _), Err(_)) if self.has_session() => return Ok(keys),
            (_, Err(_)) => self.renewal.lock().await,
        };
        if let (keys, true) = current() {
            return keys;
        }
        if self.has_session() {
            // If this caller gives up, the next one with valid keys does not begin the same wait at once.
            self.state.lock().checked_unix_s = Some(now_unix_s());
        }
        let held = self.state.lock().held.clone();
        let checked = self.check(held, &now_unix_s).await;
        let mut state = self.state.lock();
        state.checked_unix_s = Some(now_unix_s());
        match checked {
            Ok(None) => state.failure = None,
            Ok(Some(renewed)) => {
                state.failure = None;
                state.held = Some(renewed);
            }
            Err(reason) if state.failure.is_none() && state.keys(now_unix_s()).is_ok() => {
                tracing::warn!(reason, "the keys of an AWS profile cannot be renewed; the last ones stay");
                state.failure = Some(reason);
            }
            Err(reason) => state.failure = Some(reason),
        }
        state.keys(now_unix_s())
    }

    /// Whether the end of the keys is known.
    fn has_session(&self) -> bool {
        self.state.lock().held.as_ref().is_some_and(|held| held.session.expires_unix_s.is_some())
    }

    /// New keys, if the profile has changed or its session is due.
    async fn check(&self, held: Option<Held>, now_unix_s: &impl Fn() -> i64) -> Result<Option<Held>, String> {
        let read = || Origin::of(&self.name, &ProfileFiles::read(&self.environment)?);
        let failed = |reason: String| format!("the profile '{}' gives no keys: {reason}", self.name);
        let origin = read()?;
        match held {
            Some(held) if held.origin != origin => {
                // Half a file may have a cut key, or lack the role.
                pause(1).await;
                if read()? != origin {
                    return Err(failed("its files are being written".to_owned()));
                }
            }
            Some(held) if now_unix_s() < held.renew_unix_s => return Ok(None),
            _ => {}
        }
        let region = self.environment.region_of_variables().or(self.region.as_deref());
        let region = region.filter(|region| is_region(region)).unwrap_or(REGION_DEFAULT);
        let session = fetch::session(&origin, &self.environment, region).await.map_err(failed)?;
        let renew_unix_s = match session.expires_unix_s.map(|end| (end, end - now_unix_s())) {
            None => i64::MAX,
            Some((end, left)) if left > 0 => end - MARGIN_SECONDS.min(left / 2),
            Some(_) => return Err(failed("new ones have expired, or this machine's clock is wrong".into())),
        };
        Ok(Some(Held { origin, session, renew_unix_s }))
    }
}

#[allow(clippy::disallowed_methods, reason = "a bucket's client has no `Clock`, and signs by the real one")]
async fn pause(steps: u32) {
    tokio::time::sleep(Duration::from_millis(200) * steps).await;
}

#[async_trait]
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        // The clock by which the library signs.
        self.keys(|| chrono::Utc::now().timestamp()).await.map_err(unavailable)
    }
}

impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Profile").field(&self.name).finish()
    }
}
