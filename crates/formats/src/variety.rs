//! Picks the values of a column that can change its guessed type (pure). Types are guessed from those alone,
//! so a guess holds for a whole input, and needs little memory.

use weir_connector_spec::SqlType;
use weir_core::time_text::TimePattern;

use crate::infer::TypeEvidence;
use crate::notation::{is_open_date, is_usual_null};
use crate::text_columns::{MAJORITY_VALUES, patterns_like};

/// The kinds of values that a column has had so far.
#[derive(Debug, Default)]
pub(crate) struct Variety {
    /// How many of them were no words for null.
    count: usize,
    has_null_word: bool,
    evidence: TypeEvidence,
    /// A bit for each result of [`spelling`].
    spellings: u32,
    /// If the first value is a date like `3/4/2026`: the orders of its parts that all values fit.
    date_patterns: Vec<TimePattern>,
}

impl Variety {
    /// Counts a value. Returns whether it is among the first ones, or unlike all before it.
    pub(crate) fn add(&mut self, text: &str, fits: impl Fn(&SqlType) -> bool) -> bool {
        if !text.starts_with(|first: char| first.is_ascii_digit()) && is_usual_null(text.as_bytes()) {
            return !text.is_empty() && !std::mem::replace(&mut self.has_null_word, true);
        }
        if self.count == 0 && is_open_date(text) {
            let patterns = patterns_like(text).unwrap_or_default();
            self.date_patterns = patterns.iter().filter_map(|of| TimePattern::exact(of)).collect();
        }
        self.count += 1;
        let before = (self.evidence, self.spellings, self.date_patterns.len());
        self.evidence.add(text, fits);
        self.spellings |= 1 << spelling(text.as_bytes());
        self.date_patterns.retain(|pattern| pattern.read(text, None).is_some());
        self.count <= MAJORITY_VALUES || before != (self.evidence, self.spellings, self.date_patterns.len())
    }
}

/// What tells numbers of one type apart, as a number below 32: their marks, whether the last mark may
/// separate thousands, and whether a `DOUBLE` keeps their digits.
fn spelling(text: &[u8]) -> u32 {
    let last_digits = text.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let digits = text.iter().filter(|byte| byte.is_ascii_digit()).count();
    let has = |mark: u8| text.contains(&mark);
    let traits = [has(b','), has(b'.'), has(b'\''), last_digits == 3, digits > f64::DIGITS as usize];
    traits.into_iter().fold(0, |bits, is_set| 2 * bits + u32::from(is_set))
}
