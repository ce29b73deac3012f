//! Reads `WEIR_STANDBY`, and the credentials of the standby bucket (pure).

use std::collections::BTreeMap;

use weir_checkpoint::StoreOptions;
use weir_checkpoint::store::S3Environment;
use weir_core::FeatureLevel;
use weir_core::error::report;

use crate::job_defaults::entries;

pub(super) const VARIABLE: &str = "WEIR_STANDBY";
const SITE_BYTES_MAX: usize = 63;

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) site: String,
    pub(super) url: String,
    pub(super) oldest_site: FeatureLevel,
    pub(super) options: StoreOptions,
}

/// `None` if this environment names no standby bucket.
pub(super) fn read(mut environment: BTreeMap<String, String>) -> Result<Option<Settings>, String> {
    let mut keys = entries(&environment.remove(VARIABLE).unwrap_or_default())?;
    if keys.is_empty() {
        return Ok(None);
    }
    let (site, url) = (keys.remove("site").unwrap_or_default(), keys.remove("dir").unwrap_or_default());
    let oldest_site = match keys.remove("oldest-release") {
        None => FeatureLevel::OLDEST,
        Some(release) => FeatureLevel::of_version(&release).ok_or_else(|| {
            format!("oldest-release is a release like {}, not '{release}'", FeatureLevel::CURRENT)
        })?,
    };
    if let Some(key) = keys.keys().find(|key| !weir_core::buckets::is_store_key(key)) {
        return Err(format!(
            "there is no key '{key}': it takes site, dir, oldest-release and the keys of stores, such as s3.*"
        ));
    }
    let is_plain = site.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !is_plain || !(1..=SITE_BYTES_MAX).contains(&site.len()) {
        return Err(format!(
            "name this site with site=NAME: 1 to {SITE_BYTES_MAX} letters, digits, '.', '_' and '-'"
        ));
    }
    if !url.contains("://") && !url.starts_with('/') {
        return Err("name the bucket with dir=s3://BUCKET/PREFIX, or with an absolute directory".to_owned());
    }
    let own = environment.iter().filter(|(_, value)| !value.is_empty()).filter_map(|(name, value)| {
        Some((format!("AWS_{}", name.strip_prefix("WEIR_STANDBY_AWS_")?), value.clone()))
    });
    let own = Vec::from_iter(own);
    // Never mixed: the session token of one store must not go to the other.
    let is_of_aws = |name: &str| name.starts_with("AWS_") || name.starts_with("WEIR_AWS_");
    environment.retain(|name, _| own.is_empty() || !is_of_aws(name));
    let environment = S3Environment::of(environment.into_iter().chain(own));
    let options = StoreOptions::from_config(&keys).map_err(|error| report(&error))?;
    Ok(Some(Settings { site, url, oldest_site, options: StoreOptions { environment, ..options } }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str, more: &[&str]) -> Result<Option<Settings>, String> {
        let all = more.iter().map(|name| (*name, *name)).chain([(VARIABLE, text)]);
        read(all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn credentials_of_the_bucket_replace_all_of_the_process() {
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "WEIR_STANDBY_AWS_ACCESS_KEY_ID"];
        let with = |names| of("site=a;dir=s3://copies", names).unwrap().unwrap().options.environment;
        assert_eq!((with(&names).get(names[0]), with(&names).get(names[1])), (Some(names[2]), None));
        assert_eq!(with(&names[..2]).get(names[1]), Some(names[1]));
        let with_profile = ["WEIR_AWS_PROFILE", names[2]];
        assert_eq!(with(&with_profile).get(with_profile[0]), None);
    }

    #[test]
    fn other_site_counts_as_older_unless_its_release_is_named() {
        let is_upgraded = |entry: &str| {
            let settings = of(&format!("site=a;dir=/copies{entry}"), &[]).unwrap().unwrap();
            settings.oldest_site >= FeatureLevel::V0_4
        };
        let entries = ["", ";oldest-release=0.2", ";oldest-release=0.3", ";oldest-release=0.4"];
        assert_eq!(entries.map(is_upgraded), [false, false, false, true]);
    }

    #[test]
    fn wrong_setting_is_named() {
        assert!(of(" ", &[]).unwrap().is_none());
        for (text, expected) in [
            ("dir=/copies", "site=NAME"),
            ("site=a b;dir=/copies", "site=NAME"),
            ("site=a;dir=copies", "absolute directory"),
            ("site=a;dir=/copies;oldest-release=3", "a release like"),
            ("site=a;bucket=copies", "no key 'bucket'"),
            ("site=a;dir=/copies;s3.endpont=x", "s3.endpont"),
        ] {
            let reason = of(text, &[]).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
