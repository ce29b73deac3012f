//! Looks at the certificate of a process all along: shows as a metric when it expires, and warns before.
//! Clusters were lost because nobody knew: all certificates of an installation expire on the same day.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use weir_core::metric;

use super::credentials::date;
use super::{Tls, now};

/// How often it is looked at.
const INTERVAL: Duration = Duration::from_secs(30);
/// How often a warning is repeated.
const WARNED_AGAIN: Duration = Duration::from_secs(6 * 3600);
/// Warnings begin so long before the end, or in the last fifth of a short life: others renew earlier.
const WARNED_BEFORE: Duration = Duration::from_secs(14 * 24 * 3600);

impl Tls {
    /// Watches the certificate for ever, and takes over a new one also when nobody connects.
    pub async fn watch(&self) {
        let (clock, mut warned) = (&self.shared.clock, None::<Duration>);
        loop {
            let (from, until) = self.shared.credentials().await.validity;
            metrics::gauge!(metric::CERTIFICATE_EXPIRY).set(until.as_secs() as f64);
            let (name, at) = (self.shared.files.certificate.display(), clock.monotonic());
            let is_silent = warned.is_none_or(|warned| at.saturating_sub(warned) >= WARNED_AGAIN);
            match now(clock).current_time().and_then(|now| left(from, until, now)) {
                None => warned = None,
                Some(_) if !is_silent => {}
                Some(left) => {
                    warned = Some(at);
                    match left.is_zero() {
                        true => tracing::error!(
                            "the certificate '{name}' or its authority has expired on {}: nobody accepts new \
                             connections; put a new one there",
                            date(until)
                        ),
                        false => tracing::warn!(
                            "the certificate '{name}' or its authority expires on {}",
                            date(until)
                        ),
                    }
                }
            }
            clock.sleep(INTERVAL).await;
        }
    }
}

/// How long a certificate is still valid, if that is so short that a person should know.
fn left(from: UnixTime, until: UnixTime, now: UnixTime) -> Option<Duration> {
    let [from, until, now] = [from, until, now].map(|time| Duration::from_secs(time.as_secs()));
    let left = until.saturating_sub(now);
    (left < WARNED_BEFORE.min(until.saturating_sub(from) / 5)).then_some(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_comes_before_the_end() {
        let days = |days: u64| UnixTime::since_unix_epoch(Duration::from_secs(days * 24 * 3600));
        let left = |life, day| left(days(0), days(life), days(day)).map(|left| left.as_secs() / 24 / 3600);
        assert_eq!((left(365, 350), left(365, 352), left(365, 400)), (None, Some(13), Some(0)));
        // Renewed at two thirds of its life by those who renew by themselves.
        assert_eq!((left(30, 20), left(30, 25)), (None, Some(5)));
    }
}
