//! Reads what the rules of `pages.rs` need of a Markdown page: its prose, links and anchors. It knows fenced
//! code, code spans, `#` headings and inline links, and no more of Markdown.

use std::collections::BTreeSet;

/// A line outside of fenced code.
pub struct Line<'a> {
    /// From 1.
    pub number: usize,
    /// As it is written.
    pub text: &'a str,
    /// Without its code spans.
    pub prose: String,
}

impl<'a> Line<'a> {
    /// Its title, if it is a heading.
    pub fn heading(&self) -> Option<&'a str> {
        self.text.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ').map(str::trim)
    }

    /// The targets of its links that do not lead to other sites.
    pub fn relative_links(&self) -> impl Iterator<Item = &str> {
        let targets = self.prose.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
    }
}

/// The lines of a page that are not fenced code.
pub fn lines(page: &str) -> Vec<Line<'_>> {
    let mut found = Vec::new();
    // The number of backticks that opened the fence or the code span; 0 outside.
    let (mut fence, mut span) = (0, 0);
    for (index, text) in page.lines().enumerate() {
        let trimmed = text.trim();
        let ticks = backticks(trimmed);
        if fence > 0 {
            if ticks >= fence && ticks == trimmed.len() {
                fence = 0;
            }
        } else if ticks >= 3 && !trimmed[ticks..].contains('`') {
            (fence, span) = (ticks, 0);
        } else {
            // A code span may continue on the next line, but not in the next paragraph or row.
            if trimmed.is_empty() || trimmed.starts_with('|') {
                span = 0;
            }
            found.push(Line { number: index + 1, text, prose: without_code(text, &mut span) });
        }
    }
    found
}

fn backticks(text: &str) -> usize {
    text.bytes().take_while(|byte| *byte == b'`').count()
}

fn without_code(line: &str, span: &mut usize) -> String {
    let (mut prose, mut rest) = (String::new(), line);
    while !rest.is_empty() {
        let (before, after) = rest.split_at(rest.find('`').unwrap_or(rest.len()));
        let ticks = backticks(after);
        if *span == 0 {
            prose.push_str(before);
            *span = ticks;
        } else if *span == ticks {
            prose.push(' ');
            *span = 0;
        }
        rest = &after[ticks..];
    }
    prose
}

/// The anchors of the headings, as GitHub makes them: a repeated title gets a number.
pub fn anchors(lines: &[Line<'_>]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for title in lines.iter().filter_map(Line::heading) {
        let mut plain = title.to_lowercase().replace(' ', "-");
        plain.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !found.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_has_no_links() {
        let page = "[`a`](a.md) `x[1](b)` ``y`[2](c)`` `z\n[3](d)` [e](e.md 'E')\n\
                    ````\n```\n[f](f)\n````\n[g](#g)";
        let lines = lines(page);
        let links: Vec<&str> = lines.iter().flat_map(|line| line.relative_links()).collect();
        assert_eq!(links, ["a.md", "e.md", "#g"]);
    }

    #[test]
    fn anchors_are_those_of_github() {
        let page = "# Sink `redis_sink`\n## 1. Go, now\n```sh\n# comment\n```\n## State\n### State\n#none";
        let found = Vec::from_iter(anchors(&lines(page)));
        assert_eq!(found, ["1-go-now", "sink-redis_sink", "state", "state-1"]);
    }
}
