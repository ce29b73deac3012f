//! The versions of all rules that still count, and for which event times each does (pure).
//!
//! A book depends only on which versions were added, not on their order or on repetitions. So subtasks agree
//! whatever the order of files or partitions was, and the books of a checkpoint are simply put together.

use std::collections::BTreeMap;

use super::{Mode, Rule};

/// The most rules, also counting those that are off.
const RULES_MAX: usize = 1000;
/// The most versions of one rule that count for different event times. The oldest is dropped.
const VERSIONS_MAX: usize = 16;

/// The versions that count.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RuleBook {
    /// By id, from the smallest version to the greatest.
    rules: BTreeMap<String, Vec<Rule>>,
}

/// What became of a version that was added.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Addition {
    /// It counts from now on.
    New,
    /// The book had it.
    Known,
    /// A greater version has replaced it.
    Replaced,
}

/// A version that runs, and for which event times. **Units**: microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Span<'b> {
    /// The version.
    pub rule: &'b Rule,
    /// The first time.
    pub from: i64,
    /// The first time after those.
    pub until: i64,
}

impl RuleBook {
    /// Adds a version, and drops those that it replaces.
    ///
    /// **Errors**: the book has another rule with this id and version, or is full. It stays as it was.
    pub fn add(&mut self, rule: Rule) -> Result<Addition, String> {
        self.check_room(&rule)?;
        let (versions, version) = (self.rules.entry(rule.id.clone()).or_default(), rule.version);
        match versions.binary_search_by_key(&version, |known| known.version) {
            Ok(at) if versions[at] == rule => return Ok(Addition::Known),
            Ok(_) => return Err(format!("there is another {rule} already; give this one a greater version")),
            Err(at) => versions.insert(at, rule),
        }
        let newest = versions.last().map_or(version, |newest| newest.version);
        versions.retain(|known| known.mode != Mode::Shadow || known.version == newest);
        let is_for_all = |known: &Rule| known.mode != Mode::Shadow && known.valid_from_us.is_none();
        let oldest = versions.iter().rposition(is_for_all).unwrap_or(0);
        versions.drain(..oldest.max(versions.len().saturating_sub(VERSIONS_MAX)));
        let is_kept = versions.iter().any(|known| known.version == version);
        Ok(if is_kept { Addition::New } else { Addition::Replaced })
    }

    /// What [`RuleBook::add`] would answer.
    pub fn would_add(&self, rule: &Rule) -> Result<Addition, String> {
        self.check_room(rule)?;
        let own = self.rules.get(&rule.id).map(|versions| (rule.id.clone(), versions.clone()));
        RuleBook { rules: own.into_iter().collect() }.add(rule.clone())
    }

    fn check_room(&self, rule: &Rule) -> Result<(), String> {
        if self.rules.len() >= RULES_MAX && !self.rules.contains_key(&rule.id) {
            return Err(format!("there are {RULES_MAX} rules already; use the id of one that is off"));
        }
        Ok(())
    }

    /// Whether it has a rule with the id and version of this one.
    pub fn has_version_of(&self, rule: &Rule) -> bool {
        self.rules.get(&rule.id).into_iter().flatten().any(|known| known.version == rule.version)
    }

    /// All versions, by id and version.
    pub fn versions(&self) -> impl Iterator<Item = &Rule> {
        self.rules.values().flatten()
    }

    /// The versions that run, by id and version. At most one active version of a rule runs for each time.
    pub fn spans(&self) -> impl Iterator<Item = Span<'_>> {
        let from = |rule: &Rule| rule.valid_from_us.unwrap_or(i64::MIN);
        let spans = self.rules.values().flat_map(move |versions| {
            versions.iter().enumerate().map(move |(at, rule)| {
                let later = versions[at + 1..].iter().filter(|later| later.mode != Mode::Shadow);
                Span { rule, from: from(rule), until: later.map(from).min().unwrap_or(i64::MAX) }
            })
        });
        spans.filter(|span| span.rule.mode != Mode::Off && span.from < span.until)
    }

    /// The sum of the newest versions of all rules. It grows with every newer version.
    pub fn revision(&self) -> i64 {
        self.rules.values().filter_map(|versions| versions.last()).map(|newest| newest.version).sum()
    }
}
