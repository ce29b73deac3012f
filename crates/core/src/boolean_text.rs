//! The words that stand for a boolean, in `CAST` and in sources.

/// Reads such a word, in any case.
pub fn read_boolean(word: &str) -> Option<bool> {
    let is_among = |words: [&str; 5]| words.iter().any(|known| known.eq_ignore_ascii_case(word));
    let is_true = is_among(["t", "true", "y", "yes", "1"]);
    (is_true || is_among(["f", "false", "n", "no", "0"])).then_some(is_true)
}
