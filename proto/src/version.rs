//! Which versions of the program work together. Coordinators ask this of each worker that registers, and of
//! each other. A rolling upgrade has two versions at the same time, and never three.

use std::fmt;

use weir_core::FeatureLevel;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Two programs that are more than one release apart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TooFarApart {
    /// Who has the other version, like "the worker".
    pub who: String,
    /// The other version.
    pub theirs: String,
    /// The version of this program.
    pub own: String,
}

impl fmt::Display for TooFarApart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TooFarApart { who, theirs, own } = self;
        write!(
            f,
            "{who} has version {theirs}, this coordinator {own}: they may be one release (0.3 and 0.4) \
             apart; upgrade by one release after another (docs/operating/upgrade.md)"
        )
    }
}

/// Checks that this program can work with one of version `theirs`.
///
/// **Errors**: they are more than one release apart, or `theirs` is no version.
pub fn check(who: &str, theirs: &str) -> Result<(), TooFarApart> {
    match are_neighbours(VERSION, theirs) {
        true => Ok(()),
        false => {
            let (theirs, own) = (theirs.to_owned(), VERSION.to_owned());
            Err(TooFarApart { who: who.to_owned(), theirs, own })
        }
    }
}

/// A release is MAJOR.MINOR; its patches are compatible with each other.
fn are_neighbours(one: &str, other: &str) -> bool {
    let levels = FeatureLevel::of_version(one).zip(FeatureLevel::of_version(other));
    levels.is_some_and(|(one, other)| one.is_next_to(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_release_apart_is_the_most() {
        for (one, other) in
            [("0.1.0", "0.1.7"), ("0.1.0", "0.2.0"), ("1.9.0", "1.10.3"), ("0.2.0-rc1", "0.1.0")]
        {
            assert!(are_neighbours(one, other) && are_neighbours(other, one), "{one} and {other}");
        }
        for (one, other) in [("0.1.0", "0.3.0"), ("0.9.0", "1.9.0"), ("0.1.0", ""), ("0.1.0", "other")] {
            assert!(!are_neighbours(one, other) && !are_neighbours(other, one), "{one} and {other}");
        }
        assert_eq!(check("the worker", VERSION), Ok(()));
        let error = check("the worker", "77.1.0").expect_err("it is far away").to_string();
        assert!(
            error.contains("77.1.0") && error.contains(VERSION) && error.contains("upgrade.md"),
            "{error}"
        );
    }
}
