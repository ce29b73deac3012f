//! Reads the files in which AWS's tools keep profiles. Errors name lines and never repeat them: they may hold
//! a secret.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use super::{CONFIG_FILE, CREDENTIALS_FILE, HOME};
use crate::S3Environment;

/// Settings by their names in lower case.
pub(super) type Section = BTreeMap<String, String>;

/// The profiles of both files, by name.
pub(super) struct ProfileFiles {
    pub(super) credentials: BTreeMap<String, Section>,
    pub(super) config: BTreeMap<String, Section>,
    /// Where they were looked for.
    pub(super) places: String,
}

impl ProfileFiles {
    /// A file that is absent has no profiles.
    pub(super) fn read(environment: &S3Environment) -> Result<ProfileFiles, String> {
        let credentials = environment.get(CREDENTIALS_FILE).unwrap_or("~/.aws/credentials");
        let config = environment.get(CONFIG_FILE).unwrap_or("~/.aws/config");
        let as_profile = |(header, section): (String, Section)| match &words(&header)?[..] {
            [name] if name == "default" => Some((header, section)),
            [kind, name] if kind == "profile" => Some((name.clone(), section)),
            _ => None,
        };
        Ok(ProfileFiles {
            credentials: read(credentials, environment)?.into_iter().collect(),
            config: read(config, environment)?.into_iter().filter_map(as_profile).collect(),
            places: format!("{credentials} or {config}"),
        })
    }

    /// The settings of a profile. Those in the file of credentials win.
    pub(super) fn profile(&self, name: &str) -> Option<Section> {
        let parts = [&self.config, &self.credentials].into_iter().filter_map(|file| file.get(name).cloned());
        parts.reduce(|first, second| first.into_iter().chain(second).collect())
    }
}

fn read(path: &str, environment: &S3Environment) -> Result<Vec<(String, Section)>, String> {
    let path = match (path.strip_prefix("~/"), environment.get(HOME)) {
        (None, _) => path.to_owned(),
        (Some(rest), Some(home)) => format!("{home}/{rest}"),
        (Some(_), None) => return Ok(Vec::new()),
    };
    match std::fs::read_to_string(&path) {
        Ok(text) => parse(&text).map_err(|reason| format!("'{path}', {reason}")),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        Err(error) => Err(format!("'{path}' cannot be read: {error}")),
    }
}

/// The sections in their order, by the rules of Python's `configparser`, which AWS's command line uses.
fn parse(text: &str) -> Result<Vec<(String, Section)>, String> {
    let mut sections: Vec<(String, Section)> = Vec::new();
    // The indentation of the last setting. Deeper lines belong to it, like those below `s3 =`.
    let mut setting_depth = None;
    // Editors on Windows begin with a byte order mark, and Python also ends a line at a carriage return.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    for (index, whole) in text.split(['\n', '\r']).enumerate() {
        let wrong = |reason: &str| format!("line {}: {reason}", index + 1);
        let line = whole.trim();
        let depth = whole.len() - whole.trim_start().len();
        if line.is_empty() || line.starts_with(['#', ';']) || setting_depth.is_some_and(|last| depth > last) {
            continue;
        }
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            if sections.iter().any(|(known, _)| known == header) {
                return Err(wrong("this section is there twice: join them"));
            }
            sections.push((header.to_owned(), Section::new()));
            setting_depth = None;
            continue;
        }
        let (name, value) = line.split_once(['=', ':']).ok_or_else(|| wrong("expected NAME = VALUE"))?;
        let (_, section) = sections.last_mut().ok_or_else(|| wrong("expected a section like [default]"))?;
        if section.insert(name.trim().to_lowercase(), value.trim().to_owned()).is_some() {
            return Err(wrong("this setting is there twice: remove one"));
        }
        setting_depth = Some(depth);
    }
    if let Some(index) = sections.iter().position(|(header, _)| header == "DEFAULT") {
        let (_, inherited) = sections.remove(index);
        for (_, section) in &mut sections {
            *section = inherited.clone().into_iter().chain(std::mem::take(section)).collect();
        }
    }
    Ok(sections)
}

/// Splits a text at spaces, with the quotes and backslashes of a shell. `None` if a quote stays open.
pub(super) fn words(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let is_special = matches!(letters.peek(), Some('"' | '\\'));
        match (quote, letter) {
            (None, ' ' | '\t') => words.extend(word.take()),
            (None, '"' | '\'') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == letter => quote = None,
            (None, '\\') => word.get_or_insert_default().push(letters.next()?),
            (Some('"'), '\\') if is_special => word.get_or_insert_default().push(letters.next()?),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}
