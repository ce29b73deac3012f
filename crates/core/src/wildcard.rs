//! Matches names against patterns with wildcards (pure).
//!
//! Every other character stands for itself, also `[`, `{`, `\` and `/`. Libraries of globs give these a
//! meaning, with which the pattern of a token or of a secret would allow more than it says.

/// The characters that are wildcards in some kind of pattern.
#[derive(Clone, Copy, Debug)]
pub struct Wildcards {
    any_text: char,
    any_character: Option<char>,
}

/// `*` stands for any text.
pub const STAR: Wildcards = Wildcards { any_text: '*', any_character: None };
/// `*` stands for any text, and `?` for any one character.
pub const STAR_AND_QUESTION_MARK: Wildcards = Wildcards { any_text: '*', any_character: Some('?') };
/// `%` stands for any text, and `_` for any one character.
pub const SQL_LIKE: Wildcards = Wildcards { any_text: '%', any_character: Some('_') };

impl Wildcards {
    /// Whether a whole name matches a pattern.
    pub fn matches(self, pattern: &str, name: &str) -> bool {
        let mut parts = pattern.split(self.any_text);
        let Some(mut rest) = parts.next().and_then(|first| self.strip_part(first, name)) else {
            return false;
        };
        let Some(last) = parts.next_back() else { return rest.is_empty() };
        for part in parts {
            let Some(after) = suffixes(rest).find_map(|suffix| self.strip_part(part, suffix)) else {
                return false;
            };
            rest = after;
        }
        suffixes(rest).any(|suffix| self.strip_part(last, suffix) == Some(""))
    }

    /// Whether a path matches a pattern in which no wildcard stands for a `/`.
    pub fn matches_path(self, pattern: &str, path: &str) -> bool {
        let patterns = pattern.split('/');
        let names = path.split('/');
        patterns.clone().count() == names.clone().count()
            && patterns.zip(names).all(|(pattern, name)| self.matches(pattern, name))
    }

    /// The rest of a text that begins with a match of `part`, which has no wildcard for any text.
    fn strip_part<'t>(self, part: &str, text: &'t str) -> Option<&'t str> {
        let mut rest = text.chars();
        let is_next = |wanted: char| {
            rest.next().is_some_and(|found| wanted == found || Some(wanted) == self.any_character)
        };
        let is_match = part.chars().all(is_next);
        is_match.then_some(rest.as_str())
    }
}

/// From the whole text to the empty one.
fn suffixes(text: &str) -> impl Iterator<Item = &str> {
    text.char_indices().map(|(at, _)| &text[at..]).chain([""])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn star_stands_for_any_text() {
        for (pattern, name, is_match) in [
            ("trucks", "trucks", true),
            ("trucks", "trucks2", false),
            ("trucks", "Trucks", false),
            ("*", "", true),
            ("*", "a/b", true),
            ("*.json", "a.json", true),
            ("*.json", "a.jsonl", false),
            ("fraud-*", "fraud-eu", true),
            ("fraud-*", "fraud", false),
            ("fraud-*", "x-fraud-", false),
            ("*a", "aa", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("a*a", "a", false),
            ("a*b*b", "ab", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(STAR.matches(pattern, name), is_match, "{pattern} {name}");
        }
    }

    #[test]
    fn other_syntax_of_globs_stands_for_itself() {
        for (pattern, name) in
            [("a?", "ab"), ("[ab]", "a"), ("{a,b}", "a"), ("\\a", "a"), ("a%", "ab"), ("[", "")]
        {
            assert!(STAR.matches(pattern, pattern), "{pattern}");
            assert!(!STAR.matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn one_character_may_have_several_bytes() {
        assert!(STAR_AND_QUESTION_MARK.matches("k?ln*", "köln-1"));
        assert!(!STAR_AND_QUESTION_MARK.matches("k??ln", "köln"));
        assert!(SQL_LIKE.matches("k_ln%", "köln-1"));
        assert!(!SQL_LIKE.matches("k?ln*", "köln-1"));
    }

    #[test]
    fn star_in_a_path_stays_within_one_name() {
        assert!(STAR.matches_path("/etc/*/key*", "/etc/eu/key.pem"));
        for pattern in ["/etc/*", "/etc/**", "/etc/**/key", "/*/key", "*"] {
            assert!(!STAR.matches_path(pattern, "/etc/eu/west/key"), "{pattern}");
        }
    }

    /// Tries every length for each star.
    fn matches_by_definition(pattern: &[char], name: &[char]) -> bool {
        match (pattern, name) {
            ([], _) => name.is_empty(),
            (['*', rest @ ..], _) => {
                (0..=name.len()).any(|taken| matches_by_definition(rest, &name[taken..]))
            }
            ([wanted, rest @ ..], [found, after @ ..]) => {
                (*wanted == '?' || wanted == found) && matches_by_definition(rest, after)
            }
            (_, []) => false,
        }
    }

    proptest! {
        #[test]
        fn patterns_match_as_defined(pattern in "[aé*?]{0,6}", name in "[aé?]{0,6}") {
            let [wanted, found] = [&pattern, &name].map(|text| Vec::from_iter(text.chars()));
            let expected = matches_by_definition(&wanted, &found);
            prop_assert_eq!(STAR_AND_QUESTION_MARK.matches(&pattern, &name), expected);
        }
    }
}
