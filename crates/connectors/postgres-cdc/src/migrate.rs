//! Converts the submissions and positions that earlier releases stored to today's form. *Pure*.
//!
//! What is damaged stays as it is, for the decoder to refuse.

use weir_core::Value;

use crate::identity::{Identity, Known};
use crate::position::Lsn;
use crate::stored::{field, items, of_list, optional};

/// A submission in today's form.
pub fn submission(mut stored: Value) -> Value {
    if let Value::Map(fields) = &mut stored
        && let Some(start) = fields.get_mut("start")
    {
        add_reach(start);
    }
    stored
}

/// A position in today's form. `submitted` is the table at the submission.
pub fn position(mut stored: Value, submitted: &Identity) -> Value {
    add_reach(&mut stored);
    add_known(&mut stored, submitted);
    stored
}

/// Weir 0.1 stored no reach, so its rows may depend on all of the log that it had read.
fn add_reach(position: &mut Value) {
    if field(position, "reach").is_none()
        && let Some(reach) = farthest_point(position)
        && let Value::Map(fields) = position
    {
        fields.insert("reach".to_owned(), reach.to_value());
    }
}

fn farthest_point(position: &Value) -> Option<Lsn> {
    let lsn = |of: &Value| Lsn::of_value(field(of, "lsn")?);
    let open = optional(position, "open", |open| Lsn::of_value(field(open, "commit")?))?;
    let after_open = open.map(|commit| Lsn(commit.0.saturating_add(1)));
    let segments = items(field(position, "segments")?, lsn)?;
    segments.into_iter().chain(after_open).chain([lsn(position)?]).max()
}

/// Of the table, Weir 0.1 stored only the ids of the partitions that the submission lacks.
fn add_known(position: &mut Value, submitted: &Identity) {
    if field(position, "known").is_none()
        && let Some(ids) = field(position, "new_partitions").and_then(of_list).filter(|ids| !ids.is_empty())
        && let Value::Map(fields) = position
    {
        let mut identity = submitted.clone();
        // The first file of a table has the table's id.
        identity.partitions.extend(ids.into_iter().map(|id| (id.clone(), id)));
        fields.insert("known".to_owned(), Known { identity, ..Known::default() }.to_value());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::position::{Position, Submission};

    fn position_of_0_1(open: Value, segments: Vec<Value>, new_partitions: Vec<Value>) -> Value {
        Value::from([
            ("version", Value::Integer(1)),
            ("lsn", "0/10".into()),
            ("membership", "16416".into()),
            ("new_partitions", Value::List(new_partitions)),
            ("open", open),
            ("segments", Value::List(segments)),
        ])
    }

    fn opened(stored: Value) -> Position {
        Position::of_value(&position(stored, &Identity::default())).expect("it is released")
    }

    #[test]
    fn reach_is_the_farthest_point_that_was_read() {
        let open = Value::from([("commit", "0/20".into()), ("steps", Value::Integer(3))]);
        let segment = Value::from([("lsn", "0/30".into()), ("last_key", Value::Null)]);
        let reach = |open, segments| opened(position_of_0_1(open, segments, Vec::new())).reach;
        assert_eq!(reach(Value::Null, Vec::new()), Lsn(0x10));
        assert_eq!(reach(open.clone(), Vec::new()), Lsn(0x21));
        assert_eq!(reach(open, vec![segment]), Lsn(0x30));
        let today = Position { lsn: Lsn(0x10), reach: Lsn(8), ..Position::default() };
        assert_eq!(opened(today.to_value()), today);
    }

    #[test]
    fn start_of_a_submission_gets_its_reach() {
        let stored = Identity::default().to_value([
            ("version", Value::Integer(1)),
            ("token", "46f6".into()),
            ("slot", "killed".into()),
            ("start", position_of_0_1(Value::Null, Vec::new(), Vec::new())),
        ]);
        let start = Submission::of_value(&submission(stored)).expect("it is released").start;
        assert_eq!(start.map(|start| start.reach), Some(Lsn(0x10)));
    }

    #[test]
    fn new_partitions_are_known_with_their_first_files() {
        let known = opened(position_of_0_1(Value::Null, Vec::new(), vec!["8".into()])).known;
        let partitions = BTreeMap::from([("8".to_owned(), "8".to_owned())]);
        assert_eq!(known.map(|known| known.identity.partitions), Some(partitions));
    }
}
