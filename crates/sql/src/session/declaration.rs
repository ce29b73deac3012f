//! A script that declares a named job: it has exactly one job, and no other effect. Revisions are compared by
//! their graphs, so comments and layout must not show in one.

use std::collections::BTreeMap;

use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan};
use weir_graph::Catalog;

use super::{Checked, Preparation, PreparedJob, Session, Step};
use crate::problem::{Position, SqlProblem};
use crate::scalar::is_random;
use crate::settings::{IGNORE_UNCLAIMED, JOB_NAME, RESTORE_PATH};
use crate::syntax::tokenize;

const NO_JOB: &str = "the script has no job: a named job is one INSERT or one STATEMENT SET";
const SECOND_JOB: &str = "this is a second job, and a named job is one: put the INSERTs between EXECUTE \
                          STATEMENT SET BEGIN and END, or into scripts of their own";
const QUERY: &str = "nobody would read this result: write it to a table with INSERT INTO";
const COMMAND: &str = "the script of a named job cannot list or stop jobs: applying it replaces the running \
                       revision";
const CATALOG: &str = "the script of a named job cannot change the cluster's catalog: write CREATE \
                       TEMPORARY, or run this statement with `weir sql` before";

/// Why a script is planned.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Its steps are carried out.
    Run,
    /// It is checked as a declaration.
    Declare,
    /// It is a valid declaration, whose graph must not depend on its layout.
    Normalize { random_count: u64 },
}

fn may_draw(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(word) if is_random(&word.value.to_uppercase()))
}

impl Purpose {
    /// Calls of `RAND` and `UUID` are salted with their places. This gives each its ordinal as its place.
    pub(super) fn renumbered(&mut self, mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
        let Purpose::Normalize { random_count } = self else { return tokens };
        for token in tokens.iter_mut().filter(|token| may_draw(token)) {
            *random_count += 1;
            let place = Location::new(1, *random_count);
            token.span = Span::new(place, place);
        }
        tokens
    }
}

impl Session {
    /// Plans the script of a named job, with the arguments of [`Session::prepare`]. The job has an empty name
    /// unless `pipeline.name` is set, and the warnings of all statements.
    ///
    /// **Errors**: those of `prepare`, and all that does more than declare one job.
    pub fn prepare_declaration(
        &mut self,
        script: &str,
        parameters: &BTreeMap<String, String>,
        connectors: &dyn Catalog,
    ) -> Checked<PreparedJob> {
        let mut next = self.clone();
        let mut prepared = only_job(next.prepare_for(Purpose::Declare, script, parameters, connectors)?)?;
        let mut texts = parameters.values().map(String::as_str).chain([script]);
        if texts.any(|text| tokenize(text).is_ok_and(|tokens| tokens.iter().any(may_draw))) {
            // The first pass has the true places, which problems and warnings need.
            let purpose = Purpose::Normalize { random_count: 0 };
            prepared.job = only_job(self.clone().prepare_for(purpose, script, parameters, connectors)?)?.job;
        }
        prepared.job.name = prepared.settings.get(JOB_NAME).unwrap_or_default().to_owned();
        *self = next;
        Ok(prepared)
    }
}

fn only_job(steps: Vec<Step>) -> Checked<PreparedJob> {
    let warnings = steps.iter().flat_map(Step::warnings).collect();
    let job = steps.into_iter().find_map(|step| if let Step::Insert(job) = step { Some(job) } else { None });
    let job = job.ok_or_else(|| vec![SqlProblem::new(Position::default(), NO_JOB)])?;
    Ok(PreparedJob { warnings, ..job })
}

impl Preparation<'_> {
    /// Checks the statement whose steps begin at `first`, if the script is a declaration.
    pub(super) fn check_purpose(&mut self, first: usize) -> Checked<()> {
        if !matches!(self.purpose, Purpose::Declare) {
            return Ok(());
        }
        let refused = |reason: &str| Err(vec![SqlProblem::new(Position::default(), reason)]);
        if self.session.has_changed_cluster() {
            return refused(CATALOG);
        }
        let (earlier, own) = self.steps.split_at(first);
        match own.last() {
            Some(Step::Select(..)) => refused(QUERY),
            Some(Step::Command(..)) => refused(COMMAND),
            Some(Step::Insert(_)) if earlier.iter().any(|step| matches!(step, Step::Insert(_))) => {
                refused(SECOND_JOB)
            }
            Some(Step::Insert(job)) => check_restore(job),
            _ => Ok(()),
        }
    }
}

/// A key in the script would hold for each later revision too.
fn check_restore(PreparedJob { settings, .. }: &PreparedJob) -> Checked<()> {
    let (key, cure) = match (settings.restore_path(), settings.ignores_unclaimed_state()) {
        (Some(_), _) => (RESTORE_PATH, "to start from a savepoint once, use `weir apply -s PATH`"),
        (None, true) => (IGNORE_UNCLAIMED, "to drop that of an operator, use `weir apply --discard UID`"),
        (None, false) => return Ok(()),
    };
    let reason = format!("'{key}': a named job keeps its state by itself; {cure}");
    Err(vec![SqlProblem::new(settings.position(key).unwrap_or_default(), reason)])
}
