//! Writes JUnit XML (pure), for `weir chaos` and `weir test`.

/// What became of a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// It holds.
    Passed,
    /// It does not hold.
    Failed,
    /// It could not be decided.
    Error,
    /// It did not run.
    Skipped,
}

impl Ending {
    fn element(self) -> &'static str {
        match self {
            Ending::Passed => "system-out",
            Ending::Failed => "failure",
            Ending::Error => "error",
            Ending::Skipped => "skipped",
        }
    }
}

/// One `testcase`.
#[derive(Clone, Debug)]
pub struct Case {
    /// Its name.
    pub name: String,
    /// How long it took.
    pub time_ms: u64,
    /// What became of it.
    pub ending: Ending,
    /// The details. Unless it has passed, the first line is its message.
    pub text: String,
}

/// One `testsuite`.
#[derive(Clone, Debug)]
pub struct Suite {
    /// Its name, and the class of its cases.
    pub name: String,
    /// How long it took.
    pub time_ms: u64,
    /// Names and values.
    pub properties: Vec<(&'static str, String)>,
    /// Its cases.
    pub cases: Vec<Case>,
}

/// Text without the characters that a terminal would obey, or that XML forbids.
pub fn printable(text: &str) -> String {
    let is_odd = |letter: char| letter.is_control() || matches!(letter, '\u{fffe}' | '\u{ffff}');
    text.replace(|letter| is_odd(letter) && !matches!(letter, '\n' | '\t'), "\u{fffd}")
}

/// Text as HTML or XML.
pub fn escape(text: &str) -> String {
    printable(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// The whole document.
pub fn page(suites: &[Suite]) -> String {
    let suites: String = suites.iter().map(Suite::xml).collect();
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n{suites}</testsuites>\n")
}

impl Suite {
    /// How many of its cases ended so.
    pub fn count(&self, ending: Ending) -> usize {
        self.cases.iter().filter(|case| case.ending == ending).count()
    }

    fn xml(&self) -> String {
        let name = escape(&self.name);
        let [failures, errors, skipped] =
            [Ending::Failed, Ending::Error, Ending::Skipped].map(|ending| self.count(ending));
        let mut xml = format!(
            "<testsuite name=\"{name}\" tests=\"{}\" failures=\"{failures}\" errors=\"{errors}\" \
             skipped=\"{skipped}\" time=\"{:.3}\">\n",
            self.cases.len(),
            self.time_ms as f64 / 1000.0,
        );
        if !self.properties.is_empty() {
            xml += "<properties>";
            for (property, value) in &self.properties {
                xml += &format!("<property name=\"{property}\" value=\"{}\"/>", escape(value));
            }
            xml += "</properties>\n";
        }
        for case in &self.cases {
            let element = case.ending.element();
            let text = escape(&case.text);
            let first = text.lines().next().filter(|_| case.ending != Ending::Passed);
            let message = first.map(|line| format!(" message=\"{line}\"")).unwrap_or_default();
            xml += &format!(
                "<testcase classname=\"{name}\" name=\"{}\" time=\"{:.3}\">\
                 <{element}{message}>{text}</{element}></testcase>\n",
                escape(&case.name),
                case.time_ms as f64 / 1000.0
            );
        }
        xml + "</testsuite>\n"
    }
}
