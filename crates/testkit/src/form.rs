//! The two forms of a test: the quick one of `make test`, and the long one of `make test-long`, which sets
//! `WEIR_TEST_LONG`. A test that has only a long form is marked `#[ignore = "make test-long"]`.
//!
//! `make test-long` repeats no quick test, so it must know which tests have both forms. `long-forms.txt`
//! lists them, and a test that asks for its form without being listed fails.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::sync::Once;

use proptest::test_runner::Config;

/// The quick form of a property test has one in so many cases.
const QUICK_SHARE: u32 = 6;
const LONG_FORMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/long-forms.txt");

/// The value for the form that runs.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    if std::env::var_os("WEIR_TEST_LONG").is_some() {
        return long;
    }
    static LISTED: Once = Once::new();
    LISTED.call_once(require_listing);
    quick
}

/// The configuration of a property test with so many cases in its long form.
pub fn cases(long: u32) -> Config {
    Config::with_cases(quick_or_long(long.div_ceil(QUICK_SHARE), long))
}

fn require_listing() {
    // Only nextest says which test a process runs.
    let Ok(program) = std::env::var("NEXTEST_BINARY_ID") else { return };
    let name = std::env::var("NEXTEST_TEST_NAME").expect("nextest names the test");
    let test = format!("{program} {name}");
    let list = Path::new(LONG_FORMS);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        add_to_list(list, &test).expect("the checkout is writable");
    } else {
        assert!(
            is_listed(list, &test),
            "this test has a long form, which `make test-long` would leave out. Add the line `{test}` to \
             {LONG_FORMS}, or run it with UPDATE_EXPECT=1"
        );
    }
}

fn is_listed(list: &Path, test: &str) -> bool {
    let text = std::fs::read_to_string(list).expect("the list is part of the checkout");
    text.lines().any(|line| line == test)
}

/// Keeps the list sorted. Several tests may add themselves at once.
fn add_to_list(list: &Path, test: &str) -> std::io::Result<()> {
    let mut file = File::options().read(true).write(true).open(list)?;
    file.lock()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let tests: BTreeSet<&str> = text.lines().chain([test]).collect();
    file.rewind()?;
    file.set_len(0)?;
    tests.into_iter().try_for_each(|test| writeln!(file, "{test}"))
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::RngSeed;

    use super::*;

    /// `.cargo/config.toml` sets the seed, so the test runner must pass its variables on.
    #[test]
    fn property_test_without_a_configuration_is_seeded() {
        assert!(matches!(Config::default().rng_seed, RngSeed::Fixed(_)));
    }

    #[test]
    fn list_of_long_forms_has_each_test_once_and_in_order() {
        let list = tempfile::NamedTempFile::new().unwrap();
        for test in ["weir-b second", "weir-a first", "weir-b second"] {
            add_to_list(list.path(), test).unwrap();
        }
        assert_eq!(std::fs::read_to_string(list.path()).unwrap(), "weir-a first\nweir-b second\n");
        assert!(is_listed(list.path(), "weir-a first"));
        assert!(!is_listed(list.path(), "weir-a fir"));
    }
}
