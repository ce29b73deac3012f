//! The names that an exactly-once sink uses on its brokers, as transactional ids and as consumer groups
//! (pure). Rights on a shared cluster are given by how names begin, so a sink may have a prefix.
//!
//! ```text
//! sink slot   [<prefix>-]weir-<incarnation>-<sink>-<slot>
//! submission  [<prefix>-]weir-preflight
//! ```
//! A job that starts from a savepoint also uses the slots of the job before, under the prefix of that.

use std::collections::BTreeMap;

use weir_connector_api::CommitContext;
use weir_core::{Incarnation, Settings, SubtaskIndex, Value};

use crate::migrate;
use crate::options::SINK;

/// The setting with the prefix.
pub const PREFIX: &str = "transactional_id_prefix";
/// The setting with the prefix of the job in the checkpoint.
pub const EARLIER_PREFIX: &str = "earlier_id_prefix";
/// What follows the prefix.
const WEIR: &str = "weir-";
/// Digits of an incarnation.
const INCARNATION_DIGITS: usize = 32;

/// The prefixes of a sink. An empty one is none.
#[derive(Clone, Debug, Default)]
pub struct IdPrefixes {
    /// That of this job.
    pub own: String,
    /// That of the job whose savepoint it has started from, if that may differ.
    earlier: Option<String>,
}

impl IdPrefixes {
    /// Reads them, after recording problems.
    pub fn read(settings: &Settings<'_>) -> IdPrefixes {
        let declared = SINK.on(settings);
        let own = migrate::id_prefix(declared.value::<String>(PREFIX), settings);
        IdPrefixes { own, earlier: declared.get(EARLIER_PREFIX) }
    }

    /// What all names of this job begin with.
    pub fn beginning(&self) -> String {
        beginning(&self.own)
    }

    /// The name of a slot's producer and group in an incarnation of the job.
    pub fn of_slot(&self, context: &CommitContext, incarnation: Incarnation, slot: SubtaskIndex) -> String {
        let earlier = self.earlier.as_ref().filter(|_| incarnation != context.incarnation);
        let beginning = beginning(earlier.unwrap_or(&self.own));
        format!("{beginning}{incarnation}-{}-{}", context.sink, slot.0)
    }
}

fn beginning(prefix: &str) -> String {
    if prefix.is_empty() { WEIR.to_owned() } else { format!("{prefix}-{WEIR}") }
}

/// Tells a restored sink the prefix that it had `before`. Under another one it would miss the markers, and
/// would not shut out the old job.
pub fn carry_over(before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
    settings.remove(EARLIER_PREFIX);
    if before.contains_key(PREFIX) || settings.contains_key(PREFIX) {
        let earlier = IdPrefixes::read(&Settings::new("", before)).own;
        settings.insert(EARLIER_PREFIX.to_owned(), Value::Text(earlier));
    }
}

/// Incarnation and sink in the name of a producer; `None` for producers of others.
pub fn owner(id: &str) -> Option<(&str, &str)> {
    id.match_indices(WEIR).find_map(|(start, _)| {
        let (incarnation, rest) = id[start + WEIR.len()..].split_at_checked(INCARNATION_DIGITS)?;
        let (sink, slot) = rest.strip_prefix('-')?.rsplit_once('-')?;
        let is_slot =
            incarnation.bytes().all(|digit| digit.is_ascii_hexdigit()) && slot.parse::<u32>().is_ok();
        is_slot.then_some((incarnation, sink))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_producers_tell_their_job_and_sink() {
        let incarnation = "000000000000000000000000000000ab";
        assert_eq!(owner(&format!("weir-{incarnation}-out-3")), Some((incarnation, "out")));
        assert_eq!(owner(&format!("weir-{incarnation}-a-b-12")), Some((incarnation, "a-b")));
        assert_eq!(owner(&format!("weir-team-weir-{incarnation}-out-3")), Some((incarnation, "out")));
        for other in
            ["weir-preflight", "connect-a-0", "weir-ab-out-3", "weir-", &format!("weir-{incarnation}-3")]
        {
            assert_eq!(owner(other), None, "{other}");
        }
    }

    #[test]
    fn restored_sink_learns_the_prefix_that_was_in_use() {
        let with_prefix = |prefix: &str| BTreeMap::from([(PREFIX.to_owned(), Value::from(prefix))]);
        let earlier = |before: &BTreeMap<String, Value>, mut settings: BTreeMap<String, Value>| {
            carry_over(before, &mut settings);
            IdPrefixes::read(&Settings::new("", &settings)).earlier
        };
        assert_eq!(earlier(&BTreeMap::new(), BTreeMap::new()), None);
        assert_eq!(earlier(&BTreeMap::new(), with_prefix("b")).as_deref(), Some(""));
        assert_eq!(earlier(&with_prefix("a"), BTreeMap::new()).as_deref(), Some("a"));
    }

    #[test]
    fn stored_job_keeps_its_names_and_its_successor_finds_them() {
        let read = |settings: &BTreeMap<String, Value>| IdPrefixes::read(&Settings::new("", settings));
        let mut planned = BTreeMap::from([(PREFIX.to_owned(), Value::from("team"))]);
        let mut stored = planned.clone();
        stored.insert(migrate::IGNORE_PREFIX.to_owned(), Value::Bool(true));
        assert_eq!(read(&stored).beginning(), "weir-");

        carry_over(&stored, &mut planned);
        assert_eq!(read(&planned).beginning(), "team-weir-");
        assert_eq!(read(&planned).earlier.as_deref(), Some(""));

        // The refusal of the setting advises to remove it together with the prefix.
        let mut advised = BTreeMap::new();
        carry_over(&stored, &mut advised);
        assert_eq!(read(&advised).beginning(), "weir-");
        assert_eq!(read(&advised).earlier.as_deref(), Some(""));
    }
}
