//! The feature level of a cluster: the release whose settings and formats every process of it knows.
//!
//! Whatever the release before could not read must wait for the level of this one:
//!
//! | What is new | Where it names its level |
//! |---|---|
//! | A setting of a connector or format | `Setting::since` |
//! | A configuration key, an operator, its setting, a choice | `weir_graph::feature_level::NEW_FEATURES` |
//! | A function of expressions | The same |
//! | A stored format, or a change to jobs that nobody asked for | A test of `Cluster::feature_level` |

use std::fmt;

/// A release without its patch number, like 0.4.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel {
    major: u32,
    minor: u32,
}

impl FeatureLevel {
    /// Release 0.3, which knows no levels. A cluster without a stored level has this one.
    pub const V0_3: FeatureLevel = FeatureLevel { major: 0, minor: 3 };
    /// Release 0.4.
    pub const V0_4: FeatureLevel = FeatureLevel { major: 0, minor: 4 };

    /// The level of the oldest release that works together with this program.
    pub const OLDEST: FeatureLevel = FeatureLevel::V0_3;
    /// The level of this program.
    pub const CURRENT: FeatureLevel = FeatureLevel::V0_4;

    /// The level of a release or version, like `0.4` or `0.4.1-rc1`; `None` for any other text.
    pub fn of_version(version: &str) -> Option<FeatureLevel> {
        let mut numbers = version.split(['.', '-', '+']);
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(FeatureLevel { major, minor })
    }

    /// Whether a process of this version knows the level. One that tells no version counts as the oldest.
    pub fn is_known_to(self, version: &str) -> bool {
        self <= FeatureLevel::of_version(version).unwrap_or(FeatureLevel::OLDEST)
    }

    /// Whether the two are at most one release apart.
    pub fn is_next_to(self, other: FeatureLevel) -> bool {
        self.major == other.major && self.minor.abs_diff(other.minor) <= 1
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_those_of_this_release_and_the_one_before() {
        assert_eq!(FeatureLevel::of_version(env!("CARGO_PKG_VERSION")), Some(FeatureLevel::CURRENT));
        assert!(FeatureLevel::OLDEST < FeatureLevel::CURRENT);
        assert!(FeatureLevel::OLDEST.is_next_to(FeatureLevel::CURRENT));
    }

    #[test]
    fn level_is_known_from_its_release_on() {
        let versions = ["", "0.3.9", "0.4.0-rc1", "0.10.0", "1.0.0"];
        let known = versions.map(|version| FeatureLevel::V0_4.is_known_to(version));
        assert_eq!(known, [false, false, true, true, true]);
    }
}
