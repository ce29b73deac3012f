//! All versions of the rules of a job, and the new version that each command makes of them (pure).

use anyhow::{Context, anyhow, bail};
use weir_core::Value;
use weir_core::settings::nearest;
use weir_graph::rules::{Mode, Rule, RuleBook};

/// The versions that were written.
pub struct History {
    /// By id and version, each with whether the job has refused it.
    pub versions: Vec<(Rule, bool)>,
}

impl History {
    /// Of two rules with the same id and version the first counts, as in the job.
    pub fn new(mut versions: Vec<Rule>, is_refused: impl Fn(&Rule) -> bool) -> History {
        versions.sort_by(|a, b| (&a.id, a.version).cmp(&(&b.id, b.version)));
        versions.dedup_by(|a, b| (&a.id, a.version) == (&b.id, b.version));
        let with_verdict = |rule: Rule| {
            let is_refused = is_refused(&rule);
            (rule, is_refused)
        };
        History { versions: versions.into_iter().map(with_verdict).collect() }
    }

    fn accepted(&self) -> impl DoubleEndedIterator<Item = &Rule> {
        self.versions.iter().filter(|(_, is_refused)| !is_refused).map(|(rule, _)| rule)
    }

    /// The newest version of each rule, where that was refused.
    pub fn refused_newest(&self) -> impl Iterator<Item = &Rule> {
        let newest = self.versions.chunk_by(|a, b| a.0.id == b.0.id).filter_map(<[_]>::last);
        newest.filter(|(_, is_refused)| *is_refused).map(|(rule, _)| rule)
    }

    /// The versions that count.
    pub fn book(&self) -> RuleBook {
        let mut book = RuleBook::default();
        // What a full book refuses, the job has refused too.
        self.accepted().for_each(|rule| _ = book.add(rule.clone()));
        book
    }

    /// The version after the newest of a rule.
    pub fn next_version(&self, id: &str) -> i64 {
        self.versions.iter().rfind(|(rule, _)| rule.id == id).map_or(1, |(rule, _)| rule.version + 1)
    }

    fn newest(&self, id: &str) -> anyhow::Result<&Rule> {
        self.accepted().rfind(|rule| rule.id == id).with_context(|| {
            match nearest(id, self.accepted().map(|rule| rule.id.as_str())) {
                Some(near) => format!("there is no rule '{id}'; did you mean '{near}'?"),
                None => format!("there is no rule '{id}'; `weir rules list` shows them"),
            }
        })
    }

    /// A new version with the condition of an old one.
    fn again(&self, rule: &Rule, mode: Mode, note: String) -> Rule {
        Rule { version: self.next_version(&rule.id), mode, note: Some(note), ..rule.clone() }
    }

    /// The rules of a file as new versions, in this mode if one is given.
    ///
    /// **Errors**: one is no rule, comes twice, or names a version that is not new.
    pub fn put(&self, written: &[Value], mode: Option<Mode>) -> anyhow::Result<Vec<Rule>> {
        let mut rules: Vec<Rule> = Vec::new();
        for (number, fields) in (1..).zip(written) {
            let mut rule = Rule::from_value(fields).map_err(|reason| anyhow!("rule {number}: {reason}"))?;
            let next = self.next_version(&rule.id);
            if fields.as_map().is_none_or(|fields| !fields.contains_key("version")) {
                rule.version = next;
            } else if rule.version < next {
                bail!("{rule} is not new: the next is {next}; leave 'version' out to get it");
            }
            if rules.iter().any(|other| other.id == rule.id) {
                bail!("the rule '{}' is in the file twice", rule.id);
            }
            rules.push(Rule { mode: mode.unwrap_or(rule.mode), ..rule });
        }
        Ok(rules)
    }

    /// **Errors**: the rule has no shadow.
    pub fn promote(&self, id: &str) -> anyhow::Result<Vec<Rule>> {
        let shadow = self.newest(id)?;
        if shadow.mode != Mode::Shadow {
            bail!("the rule '{id}' has no shadow; `weir rules put --shadow` gives it one");
        }
        Ok(vec![self.again(shadow, Mode::Active, format!("promotes version {}", shadow.version))])
    }

    /// Goes back to a version, by default to the last one before the newest that was no shadow. Without such
    /// a one the rule is off. The new version counts for all event times.
    ///
    /// **Errors**: there is no such version.
    pub fn rollback(&self, id: &str, to: Option<i64>) -> anyhow::Result<Vec<Rule>> {
        let newest = self.newest(id)?;
        let is_wanted = |rule: &&Rule| match to {
            Some(version) => rule.version == version,
            None => rule.version < newest.version && rule.mode != Mode::Shadow,
        };
        match (self.accepted().filter(|rule| rule.id == id).rfind(is_wanted), to) {
            (Some(old), _) => {
                let again = self.again(old, old.mode, format!("goes back to version {}", old.version));
                Ok(vec![Rule { valid_from_us: None, ..again }])
            }
            (None, Some(version)) => bail!("the rule '{id}' has no version {version} that was accepted"),
            (None, None) => self.off(id),
        }
    }

    /// **Errors**: there is no such rule.
    pub fn off(&self, id: &str) -> anyhow::Result<Vec<Rule>> {
        let newest = self.newest(id)?;
        let off = self.again(newest, Mode::Off, format!("ends version {}", newest.version));
        // It must fit the job even if the rule no longer does.
        Ok(vec![Rule { valid_from_us: None, action: None, pattern: None, aggregates: Vec::new(), ..off }])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(versions: &[&str]) -> History {
        let rule = |(version, mode): (i64, &&str)| {
            Rule::parse(&format!("{{id: a, version: {version}, mode: {mode}, when: v > {version}}}"))
        };
        let versions = (1..).zip(versions).map(rule).collect::<Result<_, _>>().expect("they are rules");
        History::new(versions, |rule| rule.version == 4)
    }

    fn short(rules: anyhow::Result<Vec<Rule>>) -> String {
        match rules {
            Ok(rules) => format!("{} {} {}", rules[0].version, rules[0].mode.name(), rules[0].when),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn every_change_is_a_new_version_and_refused_ones_do_not_count() {
        let shadowed = history(&["active", "active", "shadow", "active"]);
        assert_eq!(short(shadowed.promote("a")), "5 active v > 3");
        assert_eq!(short(shadowed.rollback("a", None)), "5 active v > 2");
        assert_eq!(short(shadowed.rollback("a", Some(1))), "5 active v > 1");
        assert!(short(shadowed.rollback("a", Some(4))).contains("no version 4"));
        assert_eq!(shadowed.refused_newest().count(), 1);
        assert_eq!(history(&["active"; 5]).refused_newest().count(), 0);
        let promoted = history(&["active", "shadow", "active"]);
        assert_eq!(short(promoted.rollback("a", None)), "4 active v > 1");
        assert!(short(promoted.promote("a")).contains("has no shadow"));
        assert_eq!(short(history(&["active"]).rollback("a", None)), "2 off v > 1");
    }
}
