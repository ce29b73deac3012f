//! Rules on the manual: links and anchors lead somewhere, an index leads to every page, prose keeps no
//! diary, and the pages that source files name exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use crate::markdown::{self, Line};

const MANUAL: &str = "docs/";
const INDEX: &str = "README.md";
/// The page and the section whose table may say which commit and day a release has.
const RELEASES: (&str, &str) = ("docs/operating/upgrade.md", "Released formats");

/// The text of every file by its path; empty for files that are not text.
type Files = BTreeMap<PathBuf, String>;
/// The lines of every Markdown file by its path.
type Pages<'a> = BTreeMap<&'a Path, Vec<Line<'a>>>;

/// Checks all pages, and what other files say of them.
pub fn check(root: &Path, paths: &[PathBuf]) -> Vec<String> {
    let read = |path: &PathBuf| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    check_files(&paths.iter().map(|path| (path.clone(), read(path))).collect())
}

fn check_files(files: &Files) -> Vec<String> {
    let (mut pages, mut findings) = (Pages::new(), Vec::new());
    for (path, text) in files {
        if path.extension().is_some_and(|extension| extension == "md") {
            pages.insert(path.as_path(), markdown::lines(text));
        } else if path != Path::new(file!()) {
            // The tests below name pages that do not exist.
            findings.extend(missing_pages(path, text, files));
        }
    }
    for (path, lines) in &pages {
        findings.extend(broken_links(path, lines, &pages, files));
        findings.extend(diary(path, lines));
    }
    findings.extend(unlisted(&pages));
    findings
}

/// Whether there is such a file, or a directory with a file.
fn exists(path: &Path, files: &Files) -> bool {
    files.keys().any(|file| file.starts_with(path))
}

/// The file or directory that a link on `page` leads to, and the anchor; `None` outside the repository.
fn resolve<'a>(page: &Path, link: &'a str) -> Option<(PathBuf, &'a str)> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    if file.is_empty() {
        return Some((page.to_owned(), anchor));
    }
    let mut target = page.parent()?.to_owned();
    for part in Path::new(file).components() {
        target = match part {
            Component::Normal(name) => target.join(name),
            Component::CurDir => target,
            Component::ParentDir => target.parent()?.to_owned(),
            Component::RootDir | Component::Prefix(_) => return None,
        };
    }
    Some((target, anchor))
}

fn broken_links(path: &Path, lines: &[Line<'_>], pages: &Pages<'_>, files: &Files) -> Vec<String> {
    let lacks = |target: &Path, anchor: &str| {
        !anchor.is_empty() && pages.get(target).is_some_and(|page| !markdown::anchors(page).contains(anchor))
    };
    let mut findings = Vec::new();
    for line in lines {
        for link in line.relative_links() {
            let reason = match resolve(path, link).filter(|(target, _)| exists(target, files)) {
                None => "which does not exist",
                Some((target, anchor)) if lacks(&target, anchor) => "but the page has no such heading",
                Some(_) => continue,
            };
            findings.push(format!("{}:{}: link to '{link}', {reason}", path.display(), line.number));
        }
    }
    findings
}

/// Pages of the manual that cannot be reached from the first README by way of other READMEs alone.
fn unlisted(pages: &Pages<'_>) -> Vec<String> {
    let mut listed = BTreeSet::from([PathBuf::from(INDEX)]);
    let mut indexes = vec![PathBuf::from(INDEX)];
    while let Some(index) = indexes.pop() {
        let links = pages.get(index.as_path()).into_iter().flatten().flat_map(|line| line.relative_links());
        for (target, _) in links.filter_map(|link| resolve(&index, link)) {
            // A link to a directory shows its README.
            let page = if pages.contains_key(target.as_path()) { target } else { target.join(INDEX) };
            if listed.insert(page.clone()) && page.ends_with(INDEX) {
                indexes.push(page);
            }
        }
    }
    let lost = pages.keys().copied().filter(|page| page.starts_with(MANUAL) && !listed.contains(*page));
    lost.map(|page| format!("{}: no index leads to it; link it from a {INDEX}", page.display())).collect()
}

/// Commit hashes and dates. A date that is an example belongs in a code span; a hash counts there too.
fn diary(path: &Path, lines: &[Line<'_>]) -> Vec<String> {
    let (mut findings, mut section) = (Vec::new(), "");
    for line in lines {
        section = line.heading().unwrap_or(section);
        let in_table = path == Path::new(RELEASES.0) && section == RELEASES.1 && line.text.starts_with('|');
        let names_release = in_table || (path == Path::new("CHANGELOG.md") && line.heading().is_some());
        if names_release {
            continue;
        }
        let place = format!("{}:{}", path.display(), line.number);
        for hash in words(line.text).filter(|word| is_commit(word)) {
            findings.push(format!("{place}: '{hash}' looks like a commit; pages state the present"));
        }
        for date in words(&line.prose).filter(|word| is_date(word)) {
            findings.push(format!("{place}: '{date}': pages date no runs; write an example date as code"));
        }
    }
    findings
}

/// Names like `worker-3b1c65f0` and paths are one word.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_' | '/'))
}

/// Of the lengths in which git prints hashes: checksums and ids have 16, 32 or 64 digits.
fn is_commit(word: &str) -> bool {
    matches!(word.len(), 7..=12 | 40)
        && word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && word.bytes().any(|byte| byte.is_ascii_digit())
        && word.bytes().any(|byte| byte.is_ascii_lowercase())
}

fn is_date(word: &str) -> bool {
    word.starts_with("20")
        && word.split('-').map(str::len).eq([4, 2, 2])
        && word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
}

/// Paths into the manual that a file names and that do not exist. Of a path with a placeholder, the
/// directory must exist.
fn missing_pages(path: &Path, text: &str, files: &Files) -> Vec<String> {
    let is_path = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/');
    let mut findings = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for (start, _) in line.match_indices(MANUAL) {
            let (before, rest) = line.split_at(start);
            let lead = &before[before.trim_end_matches(is_path).len()..];
            let (named, after) = rest.split_at(rest.find(|c| !is_path(c)).unwrap_or(rest.len()));
            let named = match named.rsplit_once('/') {
                Some((directory, _)) if after.starts_with(['{', '$', '*', '<']) => directory,
                _ => named.trim_end_matches('.'),
            };
            // Anything else before it makes it a part of a URL or of another tree.
            let is_ours = lead.trim_start_matches(['.', '/']).is_empty();
            if is_ours && !exists(Path::new(named), files) {
                findings.push(format!("{}:{}: '{named}' does not exist", path.display(), index + 1));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        check_files(&files.iter().map(|(path, text)| (PathBuf::from(*path), (*text).to_owned())).collect())
    }

    #[test]
    fn links_must_lead_to_a_file_or_directory() {
        let page = "[a](../b/there.md) [b](../b) [c](https://example.org)\n[d](gone.md#x) [e](../../b)";
        assert_eq!(
            findings(&[("a/x.md", page), ("b/there.md", "")]),
            [
                "a/x.md:2: link to 'gone.md#x', which does not exist",
                "a/x.md:2: link to '../../b', which does not exist",
            ]
        );
    }

    #[test]
    fn anchors_must_be_headings() {
        let page = "# Here\n[a](#here) [b](y.md#far-away) [c](z.rs#L1)\n[d](#far-away) [e](y.md#here)";
        assert_eq!(
            findings(&[("x.md", page), ("y.md", "## Far away"), ("z.rs", "")]),
            [
                "x.md:3: link to '#far-away', but the page has no such heading",
                "x.md:3: link to 'y.md#here', but the page has no such heading",
            ]
        );
    }

    #[test]
    fn an_index_must_lead_to_every_page() {
        let files = [
            ("README.md", "[manual](docs/README.md)"),
            ("docs/README.md", "[back](../README.md) [folder](a/)"),
            ("docs/a/README.md", "[listed](listed.md)"),
            ("docs/a/listed.md", "[only from a page](aside.md)"),
            ("docs/a/aside.md", ""),
            ("docs/b/README.md", "[itself](README.md)"),
            ("testdata/README.md", ""),
        ];
        assert_eq!(
            findings(&files),
            [
                "docs/a/aside.md: no index leads to it; link it from a README.md",
                "docs/b/README.md: no index leads to it; link it from a README.md",
            ]
        );
    }

    #[test]
    fn commits_and_dates_of_runs_are_refused() {
        let count = |path: &str, text: &str| diary(Path::new(path), &markdown::lines(text)).len();
        assert_eq!(count("x.md", "On 2026-12-27, at commit `76be667`, and at 77abafd5."), 3);
        assert_eq!(count("x.md", "`2025-03-30`, 2024-01-01T00:00:00Z, 1970-01-01, 1048576, defaced"), 0);
        assert_eq!(count("x.md", "worker-3b1c65f0, 3b1c65f0a4d17e92\n```\n76be667 2026-12-27\n```"), 0);
        assert_eq!(count("CHANGELOG.md", "## 0.1.0 (2026-12-27)\nRun on 2026-12-27."), 1);
        let row = "| 0.1.0 | 2026-12-27 |";
        let page = format!("## Released formats\n{row}\n\nRun on 2026-12-27.\n## Other\n{row}");
        assert_eq!((count(RELEASES.0, &page), count("x.md", &page)), (2, 3));
    }

    #[test]
    fn pages_that_sources_name_must_exist() {
        let source = "See docs/a/x.md. In `docs/a`, \"../../docs/a/x.md\", docs/a/{code}.md\n\
                      https://example.org/docs/1.0 rustdocs/x\n\
                      (docs/x.md) \"../docs/a/y.md\" docs/b/{code}.md";
        let files = Files::from([(PathBuf::from("docs/a/x.md"), String::new())]);
        assert_eq!(
            missing_pages(Path::new("s.rs"), source, &files),
            [
                "s.rs:3: 'docs/x.md' does not exist",
                "s.rs:3: 'docs/a/y.md' does not exist",
                "s.rs:3: 'docs/b' does not exist",
            ]
        );
    }
}
