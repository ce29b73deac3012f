//! The syntax of row patterns (pure). The settings of `pattern` and the SQL planner read patterns with it. It
//! does not know what variables mean.
//!
//! ```text
//! pattern     sequence { "|" sequence }
//! sequence    { primary [ quantifier [ "?" ] ] }
//! primary     VARIABLE | "(" pattern ")" | "{-" pattern "-}" | PERMUTE "(" pattern { "," pattern } ")"
//! quantifier  "*" | "+" | "?" | "{" n "}" | "{" [ n ] "," [ m ] "}"
//! ```
//! **Source**: ISO/IEC 19075-5.

use super::Variables;
use super::words::{self, Word};

/// Most variables of a pattern.
pub const VARIABLES_MAX: usize = Variables::BITS as usize;
/// Deepest nesting of groups.
const DEPTH_MAX: usize = 50;
/// Greatest bound of a quantifier.
const BOUND_MAX: u32 = 10_000;
/// Most parts of a `PERMUTE`: six have 720 orders.
const PERMUTED_MAX: usize = 6;

/// A pattern, or a part of one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Term {
    /// One row that meets the condition of the variable with this index.
    Variable(u8),
    /// These, one after the other.
    Sequence(Vec<Term>),
    /// One of these; the earlier is preferred.
    Alternatives(Vec<Term>),
    /// These in any order; orders are preferred as a dictionary sorts them.
    Permutation(Vec<Term>),
    /// Rows that are matched and not shown.
    Excluded(Box<Term>),
    /// The same again and again.
    Repeated(Box<Term>, Quantifier),
}

/// How often a part repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quantifier {
    /// At least.
    pub min: u32,
    /// At most; any number of times if absent.
    pub max: Option<u32>,
    /// Whether more is preferred to less.
    pub is_greedy: bool,
}

/// Why a text is no pattern.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TermError {
    /// **Units**: bytes from the beginning of the text.
    pub offset: usize,
    /// What was expected.
    pub reason: String,
}

impl Term {
    /// Reads a pattern. Returns it with the names of its variables, in the order in which they come first.
    pub fn parse(text: &str) -> Result<(Term, Vec<String>), TermError> {
        let mut parser = Parser { words: words::split(text), next: 0, len: text.len(), names: Vec::new() };
        let term = parser.alternatives(0)?;
        if parser.peek().is_some() || parser.names.is_empty() {
            return Err(parser.expected("a variable"));
        }
        Ok((term, parser.names))
    }

    /// Whether it has an exclusion.
    pub fn excludes(&self) -> bool {
        match self {
            Term::Variable(_) => false,
            Term::Excluded(_) => true,
            Term::Repeated(term, _) => term.excludes(),
            Term::Sequence(terms) | Term::Alternatives(terms) | Term::Permutation(terms) => {
                terms.iter().any(Term::excludes)
            }
        }
    }
}

struct Parser<'t> {
    words: Vec<Word<'t>>,
    next: usize,
    len: usize,
    names: Vec<String>,
}

impl<'t> Parser<'t> {
    fn peek(&self) -> Option<Word<'t>> {
        self.words.get(self.next).copied()
    }

    fn sees(&self, marks: &[&str]) -> bool {
        (self.next..).zip(marks).all(|(at, mark)| self.words.get(at).is_some_and(|word| word.is(mark)))
    }

    fn takes(&mut self, marks: &[&str]) -> bool {
        let is_there = self.sees(marks);
        self.next += if is_there { marks.len() } else { 0 };
        is_there
    }

    fn demand(&mut self, marks: &[&str]) -> Result<(), TermError> {
        if self.takes(marks) { Ok(()) } else { Err(self.expected(&format!("'{}'", marks.concat()))) }
    }

    fn error(&self, reason: String) -> TermError {
        TermError { offset: self.peek().map_or(self.len, |word| word.offset), reason }
    }

    fn expected(&self, what: &str) -> TermError {
        let found =
            self.peek().map_or("the end of the pattern".to_owned(), |word| format!("'{}'", word.text));
        self.error(format!("expected {what}, found {found}"))
    }

    fn alternatives(&mut self, depth: usize) -> Result<Term, TermError> {
        if depth > DEPTH_MAX {
            return Err(self.error(format!("groups are nested more than {DEPTH_MAX} deep")));
        }
        let mut terms = vec![self.sequence(depth)?];
        while self.takes(&["|"]) {
            terms.push(self.sequence(depth)?);
        }
        Ok(if terms.len() == 1 { terms.remove(0) } else { Term::Alternatives(terms) })
    }

    fn sequence(&mut self, depth: usize) -> Result<Term, TermError> {
        let mut terms = Vec::new();
        while let Some(term) = self.primary(depth + 1)? {
            terms.push(match self.bounds()? {
                Some((min, max)) => {
                    Term::Repeated(Box::new(term), Quantifier { min, max, is_greedy: !self.takes(&["?"]) })
                }
                None => term,
            });
        }
        Ok(if terms.len() == 1 { terms.remove(0) } else { Term::Sequence(terms) })
    }

    fn primary(&mut self, depth: usize) -> Result<Option<Term>, TermError> {
        if self.sees(&["^"]) || self.sees(&["$"]) {
            let cure = "say in a condition that PREV(x) or NEXT(x) IS NULL";
            return Err(self.error(format!("a stream has no anchors; {cure}")));
        }
        let (term, end): (Term, &[&str]) = if self.takes(&["("]) {
            (self.alternatives(depth)?, &[")"])
        } else if self.takes(&["{", "-"]) {
            (Term::Excluded(Box::new(self.alternatives(depth)?)), &["-", "}"])
        } else if self.takes(&["permute", "("]) {
            let mut terms = vec![self.alternatives(depth)?];
            while self.takes(&[","]) {
                if terms.len() == PERMUTED_MAX {
                    return Err(self.error(format!("PERMUTE takes at most {PERMUTED_MAX} parts")));
                }
                terms.push(self.alternatives(depth)?);
            }
            (Term::Permutation(terms), &[")"])
        } else {
            return self.peek().and_then(|word| word.name()).map(|name| self.variable(name)).transpose();
        };
        self.demand(end)?;
        Ok(Some(term))
    }

    fn variable(&mut self, name: String) -> Result<Term, TermError> {
        let index = self.names.iter().position(|known| *known == name).unwrap_or(self.names.len());
        if index == VARIABLES_MAX {
            return Err(self.error(format!("a pattern has at most {VARIABLES_MAX} variables")));
        }
        if index == self.names.len() {
            self.names.push(name);
        }
        self.next += 1;
        Ok(Term::Variable(index as u8))
    }

    fn bounds(&mut self) -> Result<Option<(u32, Option<u32>)>, TermError> {
        for (mark, bounds) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.takes(&[mark]) {
                return Ok(Some(bounds));
            }
        }
        if self.sees(&["{", "-"]) || !self.takes(&["{"]) {
            return Ok(None);
        }
        let min = self.bound()?;
        let max =
            if self.takes(&[","]) { self.bound()? } else { Some(min.ok_or(self.expected("a number"))?) };
        let min = min.unwrap_or(0);
        if let Some(max) = max.filter(|max| *max < min) {
            return Err(self.error(format!("at least {min} and at most {max} times is never")));
        }
        self.demand(&["}"])?;
        Ok(Some((min, max)))
    }

    fn bound(&mut self) -> Result<Option<u32>, TermError> {
        let is_number = |word: &Word<'_>| word.text.bytes().all(|byte| byte.is_ascii_digit());
        let Some(word) = self.peek().filter(is_number) else { return Ok(None) };
        let Some(bound) = word.text.parse().ok().filter(|bound| *bound <= BOUND_MAX) else {
            return Err(
                self.error(format!("a quantifier counts up to {BOUND_MAX}; use count() in a condition"))
            );
        };
        self.next += 1;
        Ok(Some(bound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_mark_after_a_quantifier_makes_it_reluctant() {
        let repeated = |index, min, max, is_greedy| {
            Term::Repeated(Box::new(Term::Variable(index)), Quantifier { min, max, is_greedy })
        };
        let excluded = Term::Excluded(Box::new(repeated(0, 0, Some(3), true)));
        let expected = Term::Sequence(vec![repeated(0, 0, None, false), Term::Variable(1), excluded]);
        let names = vec!["A".to_owned(), "b c".to_owned()];
        assert_eq!(Term::parse("A*? `b c` {- A{,3} -}"), Ok((expected, names)));
    }

    #[test]
    fn mistakes_are_told_with_their_place() {
        let texts = ["", "A (B", "A**", "A{3,2}", "A{}", "^A", "A{99999}", "PERMUTE(A,B,C,D,E,F,G)"];
        let error = |text: &str| Term::parse(text).expect_err("it is no pattern");
        let lines = texts.map(error).map(|error| format!("{}: {}\n", error.offset, error.reason));
        expect_test::expect![[r#"
            0: expected a variable, found the end of the pattern
            4: expected ')', found the end of the pattern
            2: expected a variable, found '*'
            5: at least 3 and at most 2 times is never
            2: expected a number, found '}'
            0: a stream has no anchors; say in a condition that PREV(x) or NEXT(x) IS NULL
            2: a quantifier counts up to 10000; use count() in a condition
            20: PERMUTE takes at most 6 parts
        "#]]
        .assert_eq(&lines.concat());
    }
}
