//! Names with `*` for any text and `?` for any one character (pure): of topics, and of subjects in a schema
//! registry.

use weir_core::wildcard::STAR_AND_QUESTION_MARK;

/// Whether other names than itself can fit it.
pub fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?'])
}

/// Whether a name fits a pattern.
pub fn matches(pattern: &str, name: &str) -> bool {
    STAR_AND_QUESTION_MARK.matches(pattern, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_match_any_text_and_question_marks_one_character() {
        for (pattern, name, fits) in [
            ("trucks", "trucks", true),
            ("trucks", "trucks2", false),
            ("trucks-*", "trucks-eu", true),
            ("trucks-*", "trucks", false),
            ("*-eu", "trucks-eu", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("ab*ba", "aba", false),
            ("*", "", true),
            ("a?b*", "a-b1", true),
            ("a?b*", "ab1", false),
            ("a?", "abc", false),
            ("*?b?", "a.b.b1", true),
        ] {
            assert_eq!(matches(pattern, name), fits, "{pattern} {name}");
        }
    }
}
