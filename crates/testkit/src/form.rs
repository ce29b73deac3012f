//! The two forms of a test: the quick one of `make test`, and the long one of `make test-long`, which sets
//! `WEIR_TEST_LONG`. A test that has only a long form is marked `#[ignore = "make test-long"]`.

use proptest::test_runner::{Config, RngSeed};

/// The quick form of a property test has one in so many cases.
const QUICK_SHARE: u32 = 6;

/// The value for the form that runs.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    if std::env::var_os("WEIR_TEST_LONG").is_some() { long } else { quick }
}

/// The configuration of a property test with so many cases in its long form. The quick form always plays
/// the same cases; the long form draws new ones.
pub fn cases(long: u32) -> Config {
    let quick = Config { rng_seed: RngSeed::Fixed(1), ..Config::with_cases(long.div_ceil(QUICK_SHARE)) };
    quick_or_long(quick, Config::with_cases(long))
}
