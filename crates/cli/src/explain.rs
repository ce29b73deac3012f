//! `weir explain`: prints the page of an error code. `build.rs` embeds the pages of `docs/errors` in this
//! crate, on which no other depends, so that editing a page rebuilds little.

use anyhow::bail;
use clap::{Arg, ArgMatches};
use weir_coordinator::CoordinatorError;
use weir_core::settings::nearest;
use weir_proto::tls::TlsError;

use crate::{exit, output};

pub(crate) const NAME: &str = "explain";
/// Each code with its page in Markdown, ordered by code.
pub(crate) const PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/error_pages.rs"));
const ABOUT_LINKS: &str = "See also; the web UI's address serves the paths:";

/// The command.
pub(crate) fn command() -> clap::Command {
    let code = Arg::new("code").value_name("CODE").help("The code, such as sink-io. Default: list all codes");
    clap::Command::new(NAME).about("Explain an error code: what has happened, and what to try").arg(code)
}

/// Runs the command, which needs no log, runtime or token.
pub(crate) fn main(own: &ArgMatches) -> ! {
    let text = match own.get_one::<String>("code") {
        Some(code) => explanation(code),
        None => Ok(Vec::from_iter(codes()).join("\n")),
    };
    match text {
        Ok(text) => {
            output::line(&text);
            exit::now(libc::EXIT_SUCCESS)
        }
        Err(error) => {
            output::warning(&output::error_text(&error));
            exit::now(libc::EXIT_FAILURE)
        }
    }
}

fn codes() -> impl Iterator<Item = &'static str> {
    PAGES.iter().map(|(code, _)| *code)
}

/// The page of a code, which may be written as messages have it: in brackets, or as the path of its page.
fn explanation(given: &str) -> anyhow::Result<String> {
    let code = given.trim_matches(['[', ']']).trim_start_matches("docs/errors/").trim_end_matches(".md");
    let Some((_, page)) = PAGES.iter().find(|(known, _)| known.eq_ignore_ascii_case(code)) else {
        let advice = match nearest(code, codes()) {
            Some(similar) => format!("did you mean '{similar}'?"),
            None => "`weir explain` lists the codes, and EXPLAIN in `weir sql` shows a plan".to_owned(),
        };
        bail!("there is no error code '{}'; {advice}", code.escape_debug());
    };
    Ok(with_footnotes(page))
}

/// A page for a terminal: each link becomes its text and a number, which a list at the end explains.
fn with_footnotes(page: &str) -> String {
    let mut text = String::new();
    let mut places: Vec<String> = Vec::new();
    let mut rest = page;
    while let Some((before, label, target, after)) = first_link(rest) {
        let place = place_of(target);
        let index = places.iter().position(|known| *known == place).unwrap_or(places.len());
        if index == places.len() {
            places.push(place);
        }
        text += &format!("{before}{label} [{}]", index + 1);
        rest = after;
    }
    text += rest;
    if !places.is_empty() {
        text += &format!("\n{ABOUT_LINKS}");
    }
    for (index, place) in places.iter().enumerate() {
        text += &format!("\n[{}] {place}", index + 1);
    }
    text
}

/// What is before the first link of Markdown, its label, its target, and what is after it.
fn first_link(text: &str) -> Option<(&str, &str, &str, &str)> {
    let (start, end) = text.split_once("](")?;
    let (before, label) = start.rsplit_once('[')?;
    let (target, after) = end.split_once(')')?;
    Some((before, label, target, after))
}

/// Where a user finds the target of a link: by this command, or in the manual's site.
fn place_of(target: &str) -> String {
    match target.strip_prefix("../") {
        Some(path) => {
            format!("/manual/docs/{}", path.replace("README.md", "index.md").replace(".md", ".html"))
        }
        None => format!("weir explain {}", target.split_once(".md").map_or(target, |(code, _)| code)),
    }
}

/// The text with which a command fails. If the error has a code, the text ends with the way to its page.
pub(crate) fn failure_text(error: &anyhow::Error) -> String {
    let text = output::error_text(error);
    let Some(code) = code_of(error, &text) else { return text };
    // An error of one line stays one, since a supervisor may show only the last line of a log.
    let separator = if text.contains('\n') { "\n" } else { "; " };
    format!("{text}{separator}what to do: weir explain {code}")
}

fn code_of(error: &anyhow::Error, text: &str) -> Option<&'static str> {
    // A coordinator calls all its errors without a page of their own `internal`.
    let of_coordinator = error.downcast_ref::<CoordinatorError>().map(CoordinatorError::code);
    of_coordinator
        .filter(|code| *code != "internal")
        .or_else(|| error.downcast_ref::<TlsError>().map(TlsError::code))
        .or_else(|| codes().find(|code| text.contains(&format!("[{code}]"))))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn code_is_explained_however_a_message_spells_it() {
        for given in ["sink-io", "SINK-IO", "[sink-io]", "docs/errors/sink-io.md"] {
            let page = explanation(given).expect("a page");
            assert!(
                page.starts_with("# sink-io\n") && page.contains("] /manual/docs/connectors/s3.html"),
                "{page}"
            );
        }
    }

    #[test]
    fn links_become_footnotes() {
        let page = "a[0]: see [the\nformats](../formats/README.md#dates), \
                    [sink-io](sink-io.md), [it](sink-io.md).\n";
        let expected = format!(
            "a[0]: see the\nformats [1], sink-io [2], it [2].\n\n{ABOUT_LINKS}\n\
             [1] /manual/docs/formats/index.html#dates\n[2] weir explain sink-io"
        );
        assert_eq!(with_footnotes(page), expected);
    }

    #[test]
    fn no_page_keeps_a_link_or_names_a_code_that_is_not_there() {
        for (code, page) in PAGES {
            let text = with_footnotes(page);
            assert!(!text.contains("]("), "{code}");
            for (_, other) in text.lines().filter_map(|line| line.split_once("] weir explain ")) {
                assert!(codes().any(|known| known == other), "{code}: {other}");
            }
        }
    }

    #[test]
    fn unknown_code_gets_the_nearest_or_the_list() {
        let refusal = |given: &str| explanation(given).expect_err("no page").to_string();
        assert_eq!(refusal("sink-oi"), "there is no error code 'sink-oi'; did you mean 'sink-io'?");
        assert!(refusal("README").contains("`weir explain` lists the codes"));
    }

    #[test]
    fn failure_with_a_code_points_to_its_page() {
        assert_eq!(
            failure_text(&anyhow!("no file [file-not-found]")),
            "weir: no file [file-not-found]; what to do: weir explain file-not-found"
        );
        assert_eq!(failure_text(&anyhow!("no column [price]")), "weir: no column [price]");
    }
}
