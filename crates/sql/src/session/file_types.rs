//! Decides for each statement which columns of its files are text. A column like `12.5`, `n/a` has a guessed
//! type, but a statement that parses the text itself must go on getting it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checked, FileTable, Preparation, Session, Step};
use crate::problem::SqlProblem;
use crate::query::{self, BoundViews, ColumnUses, Names};
use crate::sql_type::SqlType;
use crate::syntax::Path;
use crate::syntax::statement::{Statement, beginning};

/// What a statement reads, also through views.
#[derive(Default)]
struct Reading {
    /// The keys of its tables and views.
    keys: BTreeSet<String>,
    /// The files among them.
    files: Vec<(Path, FileTable)>,
    uses: ColumnUses,
}

impl Reading {
    fn guessed(&self) -> Names {
        self.files.iter().flat_map(|(_, file)| file.guessed_types.keys().cloned()).collect()
    }

    /// The columns whose guessed type would leave a statement valid, but change its meaning or lose rows.
    fn wanted_as_text(&self) -> Names {
        let uses = &self.uses;
        let [spelled, cast, tried] = [&uses.spelled, &uses.cast, &uses.tried].map(|of| uses.with_aliases(of));
        let mut texts = Names::new();
        for (_, file) in &self.files {
            let is_text = |name: &&String| {
                spelled.contains(*name)
                    || cast.contains(*name) && file.rounded.contains(*name)
                    // It also takes what the sample has not shown. But no cast reads 3/14/2026.
                    || tried.contains(*name) && !file.date_patterns.contains_key(*name)
            };
            texts.extend(file.guessed_types.keys().filter(is_text).cloned());
        }
        texts
    }

    /// What the user should know of the columns that are text, by their names.
    fn notes(&self, texts: &Names) -> BTreeMap<&String, String> {
        let (ordered, parsed) = (self.uses.ordered(), self.uses.with_aliases(&self.uses.parsed));
        let mut notes = BTreeMap::new();
        for (path, file) in &self.files {
            for (name, doubt) in &file.doubts {
                if ordered.contains(name) || self.uses.reads(name) && !parsed.contains(name) {
                    notes.insert(name, doubt.clone());
                }
            }
            for (name, sql_type) in &file.guessed_types {
                if texts.contains(name) && ordered.contains(name) {
                    let note = format!(
                        "the column '{name}' of '{}' is sorted by its letters, because this statement \
                         also uses it as text: without that use it is a {sql_type}, and n/a is NULL",
                        path.name.text
                    );
                    notes.insert(name, note);
                }
            }
        }
        notes
    }
}

impl Session {
    fn reading(&self, statement: &Statement) -> Reading {
        let (namespace, mut reading) = (&self.catalog.namespace, Reading::default());
        let mut queries = Vec::from_iter(statement.queries().into_iter().map(|of| (of, &namespace.current)));
        while let Some((tokens, database)) = queries.pop() {
            reading.uses.add(tokens);
            for path in query::paths(tokens) {
                let Ok(key) = namespace.address(&path, database).map(|of| of.key()) else { continue };
                if reading.keys.insert(key.clone()) {
                    reading.files.extend(self.files.get(&key).cloned());
                    queries
                        .extend(self.catalog.views.get(&key).map(|of| (of.tokens.as_slice(), &of.database)));
                }
            }
        }
        reading
    }

    /// The compared columns that are text in any case. Beside a number or a date they would be cast.
    fn compared_texts(&self, reading: &Reading) -> Names {
        let tables = reading.keys.iter().filter_map(|key| self.catalog.tables.get(key));
        let columns = tables.flat_map(|table| &table.columns).map(|of| &of.column);
        let texts: Names =
            columns.filter(|of| of.sql_type == SqlType::String).map(|of| of.name.clone()).collect();
        let texts = reading.uses.with_aliases(&texts);
        reading.uses.compared.iter().flatten().filter(|name| texts.contains(*name)).cloned().collect()
    }
}

impl Preparation<'_> {
    /// Types the columns of a statement's files, carries it out, and tells of those that are text.
    pub(super) fn take_with_files(&mut self, statement: Statement, written: &str) -> Checked<()> {
        let has_findings = |file: &FileTable| !file.guessed_types.is_empty() || !file.doubts.is_empty();
        if !self.session.files.values().any(|(_, file)| has_findings(file)) {
            return self.take_noted(statement, written);
        }
        let reading = self.session.reading(&statement);
        let texts = self.choose_texts(&statement, &reading)?;
        let position = statement.queries().first().map(|query| beginning(query)).unwrap_or_default();
        let notes = reading.notes(&texts);
        let problem = |note: &String| SqlProblem::new(position, note.as_str());
        let first_step = self.steps.len();
        if let Err(mut problems) = self.take_noted(statement, written) {
            let named = notes.iter().filter(|(name, _)| reading.uses.words.contains(name.as_str()));
            problems.extend(named.map(|(_, note)| problem(note)));
            return Err(problems);
        }
        if let Some(Step::Insert(job) | Step::Select(job, _)) = self.steps[first_step..].last_mut() {
            job.warnings.extend(notes.values().map(problem));
        }
        Ok(())
    }

    /// Declares the files with as few columns of text as the statement allows, and returns those.
    fn choose_texts(&mut self, statement: &Statement, reading: &Reading) -> Checked<Names> {
        let guessed = reading.guessed();
        if guessed.is_empty() {
            return Ok(guessed);
        }
        self.declare_with_texts(reading, &Names::new())?;
        // A value beyond the sample must not cost a row if nothing reads it.
        let unread: Names = guessed.iter().filter(|name| !reading.uses.reads(name)).cloned().collect();
        let mut wanted = &unread | &reading.wanted_as_text();
        wanted.extend(self.session.compared_texts(reading));
        if self.is_valid_with(statement, reading, &wanted) {
            return self.declare_with_texts(reading, &wanted);
        }
        let named: Vec<&String> =
            guessed.difference(&wanted).filter(|name| reading.uses.words.contains(*name)).collect();
        let with_one_more = named.iter().map(|name| &wanted | &Names::from([(*name).clone()]));
        let mut choices = with_one_more.chain([&wanted | &guessed]);
        let Some(mut texts) = choices.find(|texts| self.is_valid_with(statement, reading, texts)) else {
            return self.declare_with_texts(reading, &unread);
        };
        for name in &named {
            if texts.remove(*name) && !self.is_valid_with(statement, reading, &texts) {
                texts.insert((*name).clone());
            }
        }
        self.declare_with_texts(reading, &texts)
    }

    fn is_valid_with(&mut self, statement: &Statement, reading: &Reading, texts: &Names) -> bool {
        if self.declare_with_texts(reading, texts).is_err() {
            return false;
        }
        if let Statement::Run(work) | Statement::Explain(work) = statement {
            let work = self.session.with_keys(work.clone());
            return self.plan(&work).is_ok();
        }
        let (catalog, settings) = (&self.session.catalog, &self.session.settings);
        statement.queries().into_iter().all(|tokens| query::describe(tokens, catalog, settings).is_ok())
    }

    /// Returns the columns that are text then: also those that are compared with one.
    fn declare_with_texts(&mut self, reading: &Reading, texts: &Names) -> Checked<Names> {
        let texts = reading.uses.with_compared(texts);
        self.bound_views = BoundViews::default();
        reading.files.iter().try_for_each(|(path, file)| self.session.declare_found(path, file, &texts))?;
        Ok(texts)
    }
}
