//! The output of `weir dlq list` and `weir dlq show` (pure).

use std::collections::BTreeMap;

use weir_client::dead_letters::{Chosen, Letter, LetterId};

use crate::output::{number, wall_ms};
use crate::table::{Align, Table};

/// Characters of an example's message.
const MESSAGE_MAX: usize = 100;

/// Counts of letters by code and operator.
#[derive(Debug, Default)]
pub struct Listing {
    groups: BTreeMap<(String, String), Group>,
    /// Records that are no dead letters.
    pub unreadable: u64,
}

#[derive(Debug, Default)]
struct Group {
    count: u64,
    replayed: u64,
    /// The least and the greatest time. **Units**: microseconds since 1970.
    times: Option<(i64, i64)>,
    example: Option<(LetterId, String)>,
}

impl Listing {
    /// Adds a letter, unless another one is meant.
    pub fn add(&mut self, letter: &Letter, chosen: Chosen) {
        if chosen == Chosen::No {
            return;
        }
        let group = self.groups.entry((letter.code.clone(), letter.operator.clone())).or_default();
        group.count += 1;
        group.replayed += u64::from(chosen != Chosen::Yes);
        if let Some(at) = letter.failed_at_us {
            let (first, last) = group.times.unwrap_or((at, at));
            group.times = Some((first.min(at), last.max(at)));
        }
        // The example is one that is still to be looked at, if there is any.
        if group.example.is_none() || (chosen == Chosen::Yes && group.count == group.replayed + 1) {
            group.example = Some((letter.id(), shortened(letter.reason())));
        }
    }

    /// The table, with the largest groups first.
    pub fn text(&self) -> String {
        use Align::{Left, Right};
        if self.groups.is_empty() && self.unreadable == 0 {
            return "No dead letters.".to_owned();
        }
        let mut table = Table::new(&[
            ("Letters", Right),
            ("Replayed", Right),
            ("Code", Left),
            ("Operator", Left),
            ("First", Left),
            ("Last", Left),
            ("Example", Left),
            ("Message", Left),
        ]);
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.count));
        for ((code, operator), group) in groups {
            let time = |time: Option<i64>| time.map_or_else(|| "-".to_owned(), |us| wall_ms(us / 1000));
            let (id, message) = group.example.clone().unwrap_or((LetterId(0), String::new()));
            table.row(vec![
                number(group.count),
                number(group.replayed),
                code.clone(),
                operator.clone(),
                time(group.times.map(|times| times.0)),
                time(group.times.map(|times| times.1)),
                id.to_string(),
                message,
            ]);
        }
        let mut text = table.text();
        if self.unreadable > 0 {
            text += &format!("{} records are no dead letters.\n", number(self.unreadable));
        }
        text
    }
}

fn shortened(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default();
    match line.char_indices().nth(MESSAGE_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}

/// Everything about one letter but its original.
pub fn one(letter: &Letter) -> String {
    let time = |time: Option<i64>| time.map(|us| format!("{} UTC", wall_ms(us / 1000)));
    let place = match (&letter.source, letter.position) {
        (Some(source), Some(position)) => Some(format!("{source}, {position}")),
        (source, _) => source.clone(),
    };
    let lines = [
        ("Letter", Some(letter.id().to_string())),
        ("Job", letter.job.clone()),
        ("Operator", Some(letter.operator.clone())),
        ("Code", Some(format!("{}; what to do: weir explain {0}", letter.code))),
        ("Message", Some(letter.reason().to_owned())),
        ("Refused", letter.refused_row().map(str::to_owned)),
        ("Source", place),
        ("Event time", time(letter.event_time_us)),
        ("Failed", time(letter.failed_at_us)),
    ];
    let lines = lines.into_iter().filter_map(|(name, value)| Some(format!("{name:<10} {}\n", value?)));
    lines.collect::<String>() + "Original"
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn letter(code: &str, failed_at_us: i64) -> Letter {
        Letter {
            code: code.to_owned(),
            operator: "reports".to_owned(),
            message: "line 7: expected a number".to_owned(),
            source: Some("a.json".to_owned()),
            position: Some(7),
            original: Some("{\"n\":x}".to_owned()),
            failed_at_us: Some(failed_at_us),
            job: Some("trucks".to_owned()),
            ..Letter::default()
        }
    }

    #[test]
    fn letters_are_counted_by_code_and_operator() {
        let mut listing = Listing::default();
        assert_eq!(listing.text(), "No dead letters.");
        listing.add(&letter("bad-record-time", 9_000_000), Chosen::Yes);
        listing.add(&letter("bad-record-json", 2_000_000), Chosen::Replayed);
        listing.add(&letter("bad-record-json", 1_000_000), Chosen::Yes);
        listing.add(&letter("bad-record-json", 5_000_000), Chosen::No);
        expect![[r#"
            Letters  Replayed  Code             Operator  First                Last                 Example           Message
                  2         1  bad-record-json  reports   1970-01-01 00:00:01  1970-01-01 00:00:02  5e5efc036ed5806b  line 7: expected a number
                  1         0  bad-record-time  reports   1970-01-01 00:00:09  1970-01-01 00:00:09  32f4a71a50a28b87  line 7: expected a number
        "#]].assert_eq(&listing.text());
    }

    #[test]
    fn a_letter_is_shown_with_what_is_known() {
        expect![[r#"
            Letter     fae40cb1189f55bc
            Job        trucks
            Operator   reports
            Code       bad-record-json; what to do: weir explain bad-record-json
            Message    line 7: expected a number
            Source     a.json, 7
            Failed     1970-01-01 00:00:02 UTC
            Original"#]]
        .assert_eq(&one(&letter("bad-record-json", 2_000_000)));
    }
}
