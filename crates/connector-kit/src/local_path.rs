//! Tells a path on the local disk from an address (pure). A file system takes `gs://bucket/out` for a
//! directory `gs:`, so output would stay on a worker without any error.

use weir_core::Settings;

/// The scheme that a path begins with, as in `gs://bucket` and `file:/data`.
fn scheme_of(path: &str) -> Option<&str> {
    let (scheme, _) = path.trim_start().split_once(":/")?;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    let is_scheme =
        scheme.starts_with(|first: char| first.is_ascii_alphabetic()) && scheme.chars().all(is_allowed);
    is_scheme.then_some(scheme)
}

/// Records a problem if the path has a scheme. `expected` says which paths the field takes.
pub fn check(settings: &Settings<'_>, field: &str, path: &str, expected: &str) {
    // The rest of an address may hold a password.
    match scheme_of(path) {
        Some("file") => settings.problem(field, "leave out the scheme 'file:', as in /data/orders"),
        Some(scheme) => {
            settings.problem(field, format!("the scheme '{scheme}:' is not supported: expected {expected}"));
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_is_only_at_the_beginning() {
        let addresses = ["gs://b/out", "abfss://c@a/x", "hdfs:/x", "file:///x", " S3://b"];
        assert_eq!(addresses.map(scheme_of), ["gs", "abfss", "hdfs", "file", "S3"].map(Some));
        for path in ["/data/gs://x", "./gs://x", "out/at=10:/x", "a:b.csv", "10:/x", ""] {
            assert_eq!(scheme_of(path), None, "{path}");
        }
    }
}
