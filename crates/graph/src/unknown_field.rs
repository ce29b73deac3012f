//! Tells the problem of an unknown field from that of a wrong value (pure).
//!
//! `Problem` is public and cannot gain a field for a code, and a released coordinator sends only its reason.
//! So the first words of the reason serve as the code, and must not change.

/// Whether the reason of a problem says that nothing reads its field.
pub fn is_unknown_field(reason: &str) -> bool {
    reason.starts_with("unknown field")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weir_core::{Settings, Value};

    use super::*;

    #[test]
    fn settings_report_unknown_fields_as_every_release_does() {
        let fields = BTreeMap::from(["size", "sise"].map(|name| (name.to_owned(), Value::from("long"))));
        let settings = Settings::new("w", &fields);
        settings.duration("size");
        let problems = settings.finish();
        let found =
            problems.iter().map(|problem| (problem.field.as_str(), is_unknown_field(&problem.reason)));
        assert_eq!(Vec::from_iter(found), [("size", false), ("sise", true)]);
    }
}
