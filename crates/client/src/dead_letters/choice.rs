//! Chooses letters: those that the user means, without those that were replayed before (pure).

use std::collections::BTreeMap;

use super::letter::{Letter, LetterId};
use super::marks::{Marks, REPLAYED};

/// Which dead letters are meant. An empty list means all.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Their codes.
    pub code: Vec<String>,
    /// The uids of their operators.
    pub operator: Vec<String>,
}

/// What a letter is to the command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Chosen {
    /// It is meant.
    Yes,
    /// It was replayed before.
    Replayed,
    /// A replay that was killed may have written it.
    InDoubt,
    /// Another one is meant, or it is no letter, or the same one again.
    No,
}

/// Chooses letters, one after another.
#[derive(Debug)]
pub struct Choice {
    filter: Filter,
    marks: Marks,
    /// How often each id was met.
    met: BTreeMap<LetterId, u32>,
}

impl Choice {
    /// Chooses by these options and marks.
    pub fn new(filter: &Filter, marks: Marks) -> Self {
        Choice { filter: filter.clone(), marks, met: BTreeMap::new() }
    }

    /// Judges the next letter. Rows without a place may be equal and yet be several: as many are left as have
    /// no mark.
    pub fn of(&mut self, letter: &Letter) -> Chosen {
        let is_in = |names: &[String], name: &String| names.is_empty() || names.contains(name);
        if letter.code == REPLAYED
            || !is_in(&self.filter.code, &letter.code)
            || !is_in(&self.filter.operator, &letter.operator)
        {
            return Chosen::No;
        }
        let id = letter.id();
        let met = self.met.entry(id).or_default();
        *met += 1;
        if letter.has_place() && *met > 1 {
            return Chosen::No;
        }
        let (id, older) = (letter.mark(), letter.older_id());
        if *met <= self.marks.replayed.get(&id).copied().unwrap_or(0)
            || older.is_some_and(|older| self.marks.replayed.contains_key(&older))
        {
            return Chosen::Replayed;
        }
        let is_in_doubt = [Some(id), older].iter().flatten().any(|id| self.marks.in_doubt.contains(id));
        if is_in_doubt { Chosen::InDoubt } else { Chosen::Yes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(position: Option<i64>, original: &str) -> Letter {
        Letter {
            code: "bad-record-json".to_owned(),
            operator: "in".to_owned(),
            source: position.map(|_| "trucks[0]".to_owned()),
            position,
            original: Some(original.to_owned()),
            failed_at_us: Some(5),
            ..Letter::default()
        }
    }

    #[test]
    fn letters_with_a_place_are_one_however_often_they_were_written() {
        let again = Letter { failed_at_us: Some(9), ..letter(Some(7), "x") };
        let mut choice = Choice::new(&Filter::default(), Marks::default());
        let chosen = [letter(Some(7), "x"), again, letter(Some(8), "x")].map(|letter| choice.of(&letter));
        assert_eq!(chosen, [Chosen::Yes, Chosen::No, Chosen::Yes]);
    }

    #[test]
    fn equal_items_of_one_array_are_several_letters() {
        for place in ["", "line 7: "] {
            let item = |number: u32| Letter {
                message: format!("{place}item {number}: byte 1: expected an object"),
                ..letter(Some(7), "x")
            };
            let mut choice = Choice::new(&Filter::default(), Marks::default());
            let chosen = [1, 2, 1].map(|number| choice.of(&item(number)));
            assert_eq!(chosen, [Chosen::Yes, Chosen::Yes, Chosen::No], "{place}");
        }
    }

    fn line(job_id: Option<&str>, failed_at_us: i64) -> Letter {
        let source = Some("/data/positions.json".to_owned());
        let (job_id, failed_at_us) = (job_id.map(str::to_owned), Some(failed_at_us));
        Letter { source, job_id, failed_at_us, ..letter(Some(7), "x") }
    }

    #[test]
    fn same_line_is_another_letter_if_another_job_has_read_it() {
        let marks = Marks { replayed: BTreeMap::from([(line(Some("a"), 5).id(), 1)]), ..Marks::default() };
        let mut choice = Choice::new(&Filter::default(), marks);
        let letters = [line(Some("a"), 5), line(Some("a"), 9), line(Some("b"), 5), line(Some("b"), 9)];
        let chosen = letters.map(|letter| choice.of(&letter));
        assert_eq!(
            chosen,
            [Chosen::Replayed, Chosen::No, Chosen::Yes, Chosen::No],
            "a job that was restarted writes some letters again"
        );
    }

    #[test]
    fn marks_of_an_older_version_count_for_its_letters() {
        // As it was computed then.
        let marked = line(None, 5).older_id().expect("an older letter");
        let marks = Marks { replayed: BTreeMap::from([(marked, 1)]), ..Marks::default() };
        let mut choice = Choice::new(&Filter::default(), marks);
        assert_eq!(
            [line(None, 5), line(Some("a"), 5)].map(|letter| choice.of(&letter)),
            [Chosen::Replayed, Chosen::Yes]
        );
        assert_eq!(Choice::new(&Filter::default(), Marks::default()).of(&line(None, 5)), Chosen::Yes);
    }

    #[test]
    fn of_equal_rows_as_many_are_left_as_have_no_mark() {
        let row = letter(None, "{}");
        let marks = Marks { replayed: BTreeMap::from([(row.id(), 1)]), ..Marks::default() };
        let mut choice = Choice::new(&Filter::default(), marks);
        assert_eq!([choice.of(&row), choice.of(&row)], [Chosen::Replayed, Chosen::Yes]);
        let refused_again = Letter { failed_at_us: Some(6), ..row };
        assert_eq!(choice.of(&refused_again), Chosen::Yes, "it was replayed in vain");
    }

    #[test]
    fn marks_and_other_codes_are_no_letters() {
        let filter = Filter { code: vec!["bad-record-json".to_owned()], ..Filter::default() };
        let mut choice = Choice::new(&filter, Marks::default());
        let other = |code: &str| Letter { code: code.to_owned(), ..letter(Some(1), "x") };
        let chosen = ["bad-record-time", REPLAYED, "bad-record-json"].map(|code| choice.of(&other(code)));
        assert_eq!(chosen, [Chosen::No, Chosen::No, Chosen::Yes]);
    }
}
