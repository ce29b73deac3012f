//! Decides for each statement which columns of its files are text. A column like `12.5`, `n/a` has a guessed
//! type, but a statement that parses the text itself must go on getting it.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::Value;
use weir_graph::SubmittedOperator;

use super::{Checked, FileTable, Preparation, Session, Step};
use crate::catalog::{SqlCatalog, View};
use crate::problem::SqlProblem;
use crate::query::{self, BoundViews, ColumnUses, Names, ResultColumns};
use crate::sql_type::SqlType;
use crate::syntax::Path;
use crate::syntax::statement::{Statement, Work, beginning};
use crate::syntax::table::Definition;

/// What a statement reads, also through views.
#[derive(Default)]
pub(super) struct Reading {
    /// The keys of its tables and views.
    keys: BTreeSet<String>,
    /// The files among them.
    files: Vec<(Path, FileTable)>,
    /// The files that go on beyond their sample, and of which `*` reads all columns.
    whole_files: Vec<FileTable>,
    pub(super) uses: ColumnUses,
    /// The columns that it may read.
    read: Names,
    /// The columns of its tables, and the aliases of its items.
    known_names: Names,
}

impl Reading {
    fn guessed(&self) -> Names {
        self.files.iter().flat_map(|(_, file)| file.guessed_types.keys().cloned()).collect()
    }

    /// The columns whose guessed type would leave a statement valid, but change its meaning or lose rows.
    fn wanted_as_text(&self) -> Names {
        let uses = &self.uses;
        let [spelled, cast, tried] = [&uses.spelled, &uses.cast, &uses.tried].map(|of| uses.with_aliases(of));
        if self.has_unknown(&spelled) {
            return self.guessed();
        }
        let matched = uses.with_aliases(&uses.matched);
        let mut texts = Names::new();
        for (_, file) in &self.files {
            let is_text = |name: &&String| {
                spelled.contains(*name)
                    || cast.contains(*name) && file.rounded.contains(*name)
                    // It also takes what the sample has not shown. But no cast reads 3/14/2026.
                    || tried.contains(*name) && !file.date_patterns.contains_key(*name)
                    // The same date may be spelled in several ways, and only a type finds them equal.
                    || matched.contains(*name) && file.guessed_types[*name].is_numeric()
            };
            texts.extend(file.guessed_types.keys().filter(is_text).cloned());
        }
        texts
    }

    /// Makes the source refuse a field or column beyond the sample if `*` asks it for all. A source with
    /// fewer columns would take the others for unknown.
    fn refuse_late_fields(&self, source: &mut SubmittedOperator) {
        let text = |name: &str| source.settings.get(name).and_then(Value::as_text);
        let Some(Value::List(schema)) = source.settings.get("schema") else { return };
        let has = |name: &str| {
            schema.iter().any(|column| column.as_map().and_then(|of| of.get("name")?.as_text()) == Some(name))
        };
        let is_read_whole = |file: &FileTable| {
            file.options.get("path").map(String::as_str) == text("path")
                && file.columns.iter().all(|of| has(&of.name) || file.partitioned_by.contains(&of.name))
        };
        if !self.whole_files.iter().any(is_read_whole) {
            return;
        }
        let (name, value) = match text("format") {
            Some("json") => ("unknown_fields", Value::from("refuse")),
            Some("csv") => ("refuses_other_columns", Value::Bool(true)),
            _ => return,
        };
        source.settings.insert(name.to_owned(), value);
    }

    /// Whether one of these names may stand for any column, as a measure of `MATCH_RECOGNIZE` does.
    fn has_unknown(&self, names: &Names) -> bool {
        names.iter().any(|name| !self.known_names.contains(name) && !name.starts_with("window_"))
    }

    /// The columns that a statement only passes on, where a type could do harm: a value beyond the sample
    /// would cost its row, and later statements may parse the columns of a new table.
    fn passed_on_as_text(&self, statement: &Statement) -> Names {
        let mut examined = self.uses.examined.clone();
        let mut texts = Names::new();
        let is_query =
            matches!(statement, Statement::Run(Work::Query(_)) | Statement::Explain(Work::Query(_)));
        let mut has_new_table = false;
        if let Statement::CreateTable(_, table) = statement {
            has_new_table = true;
            for column in &table.columns {
                match column.definition {
                    Definition::Typed { sql_type: SqlType::String, .. } => {
                        texts.insert(column.name.text.clone())
                    }
                    _ => examined.insert(column.name.text.clone()),
                };
            }
        }
        let examined = self.uses.with_aliases(&examined);
        for (_, file) in self.files.iter().filter(|(_, file)| has_new_table || is_query && file.is_partial) {
            texts.extend(file.guessed_types.keys().filter(|name| !examined.contains(*name)).cloned());
        }
        texts
    }

    /// What the user should know of the columns that are text, by their names.
    fn notes(&self, texts: &Names, has_new_table: bool) -> BTreeMap<&String, String> {
        let (ordered, parsed) = (self.uses.ordered(), self.uses.with_aliases(&self.uses.parsed));
        let examined = self.uses.with_aliases(&self.uses.examined);
        let mut notes = BTreeMap::new();
        for (path, file) in &self.files {
            for (name, doubt) in &file.doubts {
                if ordered.contains(name) || self.read.contains(name) && !parsed.contains(name) {
                    notes.insert(name, doubt.clone());
                }
            }
            for (name, sql_type) in file.guessed_types.iter().filter(|(name, _)| texts.contains(*name)) {
                if ordered.contains(name) {
                    let note = format!(
                        "the column '{name}' of '{}' is text, because this statement also uses it as text: \
                         without that use it is a {sql_type}, and n/a is NULL",
                        path.name.text
                    );
                    notes.insert(name, note);
                } else if has_new_table && self.read.contains(name) && !examined.contains(name) {
                    let note = format!(
                        "the column '{name}' of '{}' is copied as text: if you declare it as {sql_type} in \
                         the new table, it has that type, and n/a is NULL",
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
    pub(super) fn reading(&self, statement: &Statement) -> Reading {
        let namespace = &self.catalog.namespace;
        let mut reading = Reading::default();
        let mut whole_keys = BTreeSet::<String>::new();
        // Each query, with its view if it has one.
        let mut queries =
            Vec::from_iter(statement.queries().into_iter().map(|tokens| (tokens, None::<&View>)));
        while let Some((tokens, view)) = queries.pop() {
            let database = view.map_or(&namespace.current, |view| &view.database);
            let key_of = |path: &Path| namespace.address(path, database).ok().map(|address| address.key());
            let catalog = &self.catalog;
            let columns_of =
                |path: &Path| key_of(path).map(|key| column_names(catalog, &key)).unwrap_or_default();
            let columns = reading.uses.add(tokens, &columns_of);
            match view {
                Some(view) => {
                    let names = ResultColumns::named(column_names(catalog, &view.name));
                    reading.uses.add_names(&columns, &names);
                    if whole_keys.contains(&view.name) {
                        reading.uses.add_read(&columns);
                    }
                }
                None => reading.uses.add_read(&columns),
            }
            whole_keys.extend(reading.uses.take_whole_tables().iter().filter_map(key_of));
            for key in query::paths(tokens).iter().filter_map(key_of) {
                if reading.keys.insert(key.clone()) {
                    reading.files.extend(self.files.get(&key).cloned());
                    queries.extend(catalog.views.get(&key).map(|view| (view.tokens.as_slice(), Some(view))));
                }
            }
        }
        let whole_files = whole_keys.iter().filter_map(|key| self.files.get(key)).map(|(_, file)| file);
        reading.whole_files = whole_files.filter(|file| file.is_partial).cloned().collect();
        reading.read = reading.uses.read();
        let tables = reading.keys.iter().filter_map(|key| self.catalog.tables.get(key));
        let columns = tables.flat_map(|table| &table.columns).map(|column| column.column.name.clone());
        reading.known_names = columns.chain(reading.uses.aliases.iter().cloned()).collect();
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

/// The names of the columns of a table or view.
fn column_names(catalog: &SqlCatalog, key: &str) -> Vec<String> {
    if let Some(view) = catalog.views.get(key) {
        return view.columns.iter().map(|column| column.name.clone()).collect();
    }
    let columns = catalog.tables.get(key).into_iter().flat_map(|table| &table.columns);
    columns.map(|column| column.column.name.clone()).collect()
}

impl Preparation<'_> {
    /// Types the columns of a statement's files, carries it out, and tells of those that are text. It refuses
    /// to order those, because `9` would come after `10`.
    pub(super) fn take_with_files(&mut self, statement: Statement, written: &str) -> Checked<()> {
        let has_findings =
            |file: &FileTable| file.is_partial || !file.guessed_types.is_empty() || !file.doubts.is_empty();
        if !self.session.files.values().any(|(_, file)| has_findings(file)) {
            return self.take_noted(statement, written);
        }
        let reading = self.session.reading(&statement);
        let texts = self.choose_texts(&statement, &reading)?;
        let position = statement.queries().first().map(|query| beginning(query)).unwrap_or_default();
        let notes = reading.notes(&texts, matches!(statement, Statement::CreateTable(..)));
        let problem = |note: &String| SqlProblem::new(position, note.as_str());
        let ordered = reading.uses.ordered();
        let unordered =
            notes.iter().filter(|(name, _)| ordered.contains(**name) && reading.read.contains(**name));
        let refusals = Vec::from_iter(unordered.map(|(name, note)| {
            problem(&format!("{note}. To order it by its letters, write CAST(`{name}` AS STRING)"))
        }));
        if !refusals.is_empty() {
            return Err(refusals);
        }
        let first_step = self.steps.len();
        if let Err(mut problems) = self.take_noted(statement, written) {
            let named = notes.iter().filter(|(name, _)| reading.uses.words.contains(name.as_str()));
            problems.extend(named.map(|(_, note)| problem(note)));
            return Err(problems);
        }
        if let Some(Step::Insert(job) | Step::Select(job, _)) = self.steps[first_step..].last_mut() {
            job.warnings.extend(notes.values().map(problem));
            job.job.operators.iter_mut().for_each(|operator| reading.refuse_late_fields(operator));
            let sampled = reading.files.iter().filter(|(_, file)| file.is_partial);
            job.sampled_files = sampled.map(|(path, _)| path.name.text.clone()).collect();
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
        let unread = &guessed - &reading.read;
        let mut wanted = &unread | &reading.wanted_as_text();
        wanted.extend(self.session.compared_texts(reading));
        wanted.extend(reading.passed_on_as_text(statement));
        if let Some(texts) = self.with_needed_texts(statement, reading, &wanted) {
            return self.declare_with_texts(reading, &texts);
        }
        // One of the wanted columns needs its type, as in `PRINTF('%.2f', amount)`.
        let Some(mut texts) = self.with_needed_texts(statement, reading, &unread) else {
            return self.declare_with_texts(reading, &unread);
        };
        for name in &wanted {
            if texts.insert(name.clone()) && !self.is_valid_with(statement, reading, &texts) {
                texts.remove(name);
            }
        }
        self.declare_with_texts(reading, &texts)
    }

    /// Adds to some columns of text those without which the statement is refused. `None` if that is no help.
    fn with_needed_texts(
        &mut self,
        statement: &Statement,
        reading: &Reading,
        given: &Names,
    ) -> Option<Names> {
        if self.is_valid_with(statement, reading, given) {
            return Some(given.clone());
        }
        let guessed = reading.guessed();
        let named: Vec<&String> =
            guessed.difference(given).filter(|name| reading.uses.words.contains(*name)).collect();
        let with_one_more = named.iter().map(|name| given | &Names::from([(*name).clone()]));
        let mut choices = with_one_more.chain([given | &guessed]);
        let mut texts = choices.find(|texts| self.is_valid_with(statement, reading, texts))?;
        for name in &named {
            if texts.remove(*name) && !self.is_valid_with(statement, reading, &texts) {
                texts.insert((*name).clone());
            }
        }
        Some(texts)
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
