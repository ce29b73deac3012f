//! A section of a page in `docs/operating`, for tests that follow it. They can type only its commands, and
//! learn whether they have left one out, so page and test cannot drift apart.

use std::cell::RefCell;

use crate::root;

/// One section of a page.
pub struct RunBook {
    heading: String,
    /// What it has between backticks, and the lines of its code blocks without their comments.
    code: Vec<String>,
    typed: RefCell<Vec<String>>,
}

impl RunBook {
    /// Reads the section whose heading begins like this.
    pub fn read(page: &str, heading: &str) -> RunBook {
        let text = std::fs::read_to_string(root().join("docs/operating").join(page)).expect("the page");
        let section = text.split("\n## ").find(|section| section.starts_with(heading));
        let section = section.unwrap_or_else(|| panic!("{page} has no section '{heading}'"));
        let mut code: Vec<&str> = Vec::new();
        for (index, piece) in section.split("```").enumerate() {
            if index & 1 == 0 {
                code.extend(piece.split('`').skip(1).step_by(2));
            } else {
                code.extend(piece.lines().filter_map(|line| line.split(" #").next()));
            }
        }
        let code = code.iter().map(|text| text.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        RunBook { heading: heading.to_owned(), code, typed: RefCell::default() }
    }

    /// The arguments of a command of the section, with values for some of its words.
    ///
    /// **Panics**: when the section does not have this command.
    pub fn arguments<'a>(&self, line: &'a str, values: &[(&str, &'a str)]) -> Vec<&'a str> {
        let RunBook { heading, code, typed } = self;
        assert!(code.iter().any(|text| text == line), "`{line}` is not in '{heading}', which has {code:#?}");
        typed.borrow_mut().push(line.to_owned());
        let value = |word: &str| values.iter().find(|(name, _)| *name == word).map(|(_, value)| *value);
        line.split(' ').skip(1).map(|word| value(word).unwrap_or(word.trim_matches('\''))).collect()
    }

    /// Checks that each command of this program in the section was typed. The beginning of one that was typed
    /// only names it.
    pub fn assert_all_typed(&self, program: &str) {
        let (typed, beginning) = (self.typed.borrow(), format!("{program} "));
        for command in self.code.iter().filter(|text| text.starts_with(&beginning)) {
            let is_typed = typed.iter().any(|line| format!("{line} ").starts_with(&format!("{command} ")));
            assert!(is_typed, "`{command}` of '{}' is not tried", self.heading);
        }
    }
}
