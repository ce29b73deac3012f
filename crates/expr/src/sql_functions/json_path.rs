//! Finds values in a text of JSON by a path, without building a tree (*pure*). `json` calls it. A value stays
//! the text that it was written as, so numbers keep their digits.

/// Deepest nesting that counts as JSON.
const DEPTH_MAX: usize = 200;

/// A path such as `lax $.items[0].name`.
pub(super) struct Path {
    /// Whether what is not there is an error, and not only empty.
    pub(super) is_strict: bool,
    steps: Vec<Step>,
}

#[derive(PartialEq)]
enum Step {
    Member(String),
    /// Counts from 0, or from the end if it is negative.
    Item(i64),
    All,
}

impl Path {
    pub(super) fn parse(text: &str) -> Result<Path, String> {
        let (mode, rest) = text.trim().split_once('$').unwrap_or(("?", ""));
        let mode = mode.trim().to_lowercase();
        match steps(rest).filter(|_| matches!(mode.as_str(), "" | "strict" | "lax")) {
            Some(steps) => Ok(Path { is_strict: mode != "lax", steps }),
            None => Err(format!(
                "'{text}' is no JSON path that Weir knows; write one like $.a[0]['b c'] or $.a[*]"
            )),
        }
    }

    /// Whether it may find several values.
    pub(super) fn is_plural(&self) -> bool {
        self.steps.contains(&Step::All)
    }

    /// Appends what the path finds in a value that [`whole`] has checked.
    pub(super) fn find<'a>(&self, value: &'a str, found: &mut Vec<&'a str>) {
        find(&self.steps, value, found);
    }
}

fn steps(mut rest: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let step;
        (step, rest) = if let Some(inner) = rest.strip_prefix(".[").or(rest.strip_prefix('[')) {
            match inner.chars().next()? {
                quote @ ('\'' | '"') => {
                    let (name, after) = inner[1..].split_once(quote)?;
                    (Step::Member(name.to_owned()), after.strip_prefix(']')?)
                }
                '*' => (Step::All, inner.strip_prefix("*]")?),
                _ => {
                    let (index, after) = inner.split_once(']')?;
                    (Step::Item(index.trim().parse().ok()?), after)
                }
            }
        } else {
            let inner = rest.strip_prefix('.')?;
            match inner.split_at(inner.find(['.', '[']).unwrap_or(inner.len())) {
                ("*", after) => (Step::All, after),
                (name, _) if name.is_empty() || name.contains('(') => return None,
                (name, after) => (Step::Member(name.to_owned()), after),
            }
        };
        steps.push(step);
    }
    Some(steps)
}

fn find<'a>(steps: &[Step], value: &'a str, found: &mut Vec<&'a str>) {
    let Some((step, steps)) = steps.split_first() else { return found.push(value) };
    let wanted = match step {
        Step::Item(index @ ..0) => {
            let mut count = 0;
            parts(value, 0, &mut |_, _| count += 1);
            count + index
        }
        Step::Item(index) => *index,
        _ => -1,
    };
    let (mut index, mut chosen) = (0, None);
    parts(value, 0, &mut |key, part| {
        match (step, key) {
            (Step::All, _) => find(steps, part, found),
            (Step::Item(_), None) if index == wanted => chosen = Some(part),
            (Step::Member(name), Some(key)) if unquoted(key).as_deref() == Some(name) => chosen = Some(part),
            _ => {}
        }
        index += 1;
    });
    if let Some(part) = chosen {
        find(steps, part, found);
    }
}

/// The text of a string of JSON.
pub(super) fn unquoted(string: &str) -> Option<std::borrow::Cow<'_, str>> {
    let inner = string.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') {
        serde_json::from_str::<String>(string).ok().map(Into::into)
    } else {
        Some(inner.into())
    }
}

/// The text without the blanks around it, if it is one value of JSON.
pub(super) fn whole(text: &str) -> Option<&str> {
    let (value, rest) = first_value(text, 0)?;
    rest.trim_ascii().is_empty().then_some(value)
}

/// The first value of a text, and what follows it.
fn first_value(text: &str, depth: usize) -> Option<(&str, &str)> {
    let text = text.trim_ascii_start();
    let length = match text.bytes().next()? {
        b'{' | b'[' => text.len() - parts(text, depth + 1, &mut |_, _| {})?.len(),
        b'"' => string_length(text.as_bytes())?,
        _ => {
            let is_of_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
            let word = &text[..text.bytes().take_while(is_of_word).count()];
            let is_number = || word.trim_start_matches('-').starts_with(|c: char| c.is_ascii_digit());
            (matches!(word, "true" | "false" | "null") || (is_number() && word.parse::<f64>().is_ok()))
                .then_some(word.len())?
        }
    };
    Some(text.split_at(length))
}

fn string_length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Visits the members of the object or the items of the array that a text begins with. Gives what follows.
pub(super) fn parts<'a>(
    text: &'a str,
    depth: usize,
    visit: &mut dyn FnMut(Option<&'a str>, &'a str),
) -> Option<&'a str> {
    let close = if text.starts_with('{') { '}' } else { ']' };
    let mut rest = text.strip_prefix(['{', '[']).filter(|_| depth <= DEPTH_MAX)?;
    if let Some(after) = rest.trim_ascii_start().strip_prefix(close) {
        return Some(after);
    }
    loop {
        let mut key = None;
        if close == '}' {
            let (name, after) = first_value(rest, depth).filter(|(name, _)| name.starts_with('"'))?;
            (key, rest) = (Some(name), after.trim_ascii_start().strip_prefix(':')?);
        }
        let (value, after) = first_value(rest, depth)?;
        visit(key, value);
        match after.trim_ascii_start().strip_prefix(',') {
            Some(more) => rest = more,
            None => return after.trim_ascii_start().strip_prefix(close),
        }
    }
}
