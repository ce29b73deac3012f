//! Topic filters (pure). Unlike those of `rumqttc`, they know shared subscriptions and topics with `$`.
//!
//! **Source**: MQTT 5.0, sections 4.7 and 4.8.2.

use weir_core::Value;

/// The filter without the name of a shared subscription. EMQX has `$queue/` for one without a name.
fn unshared(filter: &str) -> &str {
    let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    shared.map(|(_, filter)| filter).or(filter.strip_prefix("$queue/")).unwrap_or(filter)
}

/// Whether a subscriber takes each of its messages away from the others of a group.
pub fn is_shared(filter: &str) -> bool {
    unshared(filter) != filter
}

/// The setting `topic` for a subscriber that joins no group, and gets copies of all messages.
pub fn outside_groups(topics: &Value) -> Value {
    match topics {
        Value::List(filters) => Value::List(filters.iter().map(outside_groups).collect()),
        Value::Text(filter) => unshared(filter).into(),
        other => other.clone(),
    }
}

pub fn is_valid(filter: &str) -> bool {
    let has_length = (1..=usize::from(u16::MAX)).contains(&filter.len());
    let is_whole = |level: &str| level.len() == 1 || !level.contains(['+', '#']);
    let has_early_hash = filter.find('#').is_some_and(|at| at + 1 < filter.len());
    has_length && !filter.contains('\0') && !has_early_hash && filter.split('/').all(is_whole)
}

/// Whether some topic matches both. A topic is a filter that only it matches.
pub fn overlap(one: &str, other: &str) -> bool {
    let (one, other) = (unshared(one), unshared(other));
    // No wildcard matches a first level that begins with `$`.
    if one.starts_with('$') != other.starts_with('$') {
        return false;
    }
    let (mut levels, mut other_levels) = (one.split('/'), other.split('/'));
    loop {
        match (levels.next(), other_levels.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(level), Some(other)) if level == other || level == "+" || other == "+" => {}
            _ => return false,
        }
    }
}

pub fn any_matches(filters: &[String], topic: &str) -> bool {
    filters.iter().any(|filter| overlap(filter, topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_stand_for_whole_levels() {
        for filter in ["#", "+", "a/+/b/#", "/", "a//b", "ü/+", "$share/group/a/#"] {
            assert!(is_valid(filter), "{filter}");
        }
        for filter in ["", "a#", "a/#/b", "a+/b", "##", "a\0"] {
            assert!(!is_valid(filter), "{filter}");
        }
    }

    #[test]
    fn filters_overlap_if_a_topic_matches_both() {
        for (one, other, do_overlap) in [
            ("a/#", "a", true),
            ("a/+", "a", false),
            ("a/+", "a/", true),
            ("a/+", "a/b/c", false),
            ("a/+/c", "+/b/#", true),
            ("#", "über/1", true),
            ("#", "$SYS/load", false),
            ("$SYS/#", "$SYS/load", true),
            ("$share/group/a/+", "a/b", true),
            ("$queue/a/+", "a/b", true),
        ] {
            assert_eq!([overlap(one, other), overlap(other, one)], [do_overlap; 2], "{one} {other}");
        }
    }
}
