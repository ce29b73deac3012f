//! A session: the tables, views and settings that scripts have declared so far. The shell and the coordinator
//! give it scripts, and get the steps to take. It runs nothing itself, and must not know a cluster.

mod alter;
mod cluster;
mod constants;
mod containers;
mod declaration;
mod declare;
mod explain;
mod file_types;
mod files;
mod functions;
mod jobs;
mod journal;
mod lifetimes;
mod like;
mod models;
mod outside;
mod overwrite;
mod relations;
mod show;

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::tokenizer::{Token, TokenWithSpan};
use weir_graph::{Catalog, SubmittedJob};

pub use self::cluster::ClusterCatalog;
use self::declaration::Purpose;
pub use self::files::{FileTable, InferTable};
pub use self::journal::Journal;
pub use self::outside::{CatalogAnswer, CatalogRequest, IN_MEMORY, OutsideChange};
use self::relations::Relation;
use crate::catalog::SqlCatalog;
use crate::problem::{Position, SqlProblem};
use crate::query::BoundViews;
use crate::settings::{DEAD_LETTERS, RESTORE_PATH, SessionSettings};
use crate::sql_type::Column;
use crate::syntax::container::{Action, Container};
use crate::syntax::statement::{self, Statement};
use crate::syntax::table::TableDeclaration;
use crate::syntax::{Path, script, tokenize};
use crate::{limits, tables, unknown_name};

/// How often a statement is read again to find more of its wrong names.
const READINGS_MAX: usize = 10;

/// A result, or all problems that there are.
type Checked<T> = Result<T, Vec<SqlProblem>>;

/// What a statement asks of the caller.
#[derive(Clone, Debug)]
pub enum Step {
    /// Nothing: the text says what was done, and the problems are warnings.
    Done(String, Vec<SqlProblem>),
    /// To show a table.
    Rows {
        /// The names of its columns.
        columns: Vec<String>,
        /// Its rows.
        rows: Vec<Vec<String>>,
    },
    /// To show a text.
    Text(String),
    /// To run a job.
    Insert(PreparedJob),
    /// To attach a sink to the result of a job, and run it.
    Select(PreparedJob, ResultStream),
    /// To list or stop jobs, for the statement at this place.
    Command(JobCommand, Position),
}

impl Step {
    /// That of a statement which is carried out without a warning.
    fn done(text: String) -> Step {
        Step::Done(text, Vec::new())
    }

    /// What its user should know.
    pub fn warnings(&self) -> Vec<SqlProblem> {
        match self {
            Step::Insert(job) | Step::Select(job, _) => job.warnings.clone(),
            Step::Done(_, warnings) => warnings.clone(),
            _ => Vec::new(),
        }
    }
}

/// A statement about the jobs of a cluster.
#[derive(Clone, Debug)]
pub enum JobCommand {
    /// `SHOW JOBS`.
    Show,
    /// `STOP JOB`.
    Stop {
        /// Its id or its name.
        job: String,
        /// With `WITH SAVEPOINT`: the session's directory for savepoints, or an empty one for the job's.
        savepoint_directory: Option<String>,
        /// `WITH DRAIN`.
        drain: bool,
    },
}

/// A job that has been checked.
#[derive(Clone, Debug)]
pub struct PreparedJob {
    /// The job.
    pub job: SubmittedJob,
    /// What its user should know.
    pub warnings: Vec<SqlProblem>,
    /// The paths of its files whose types come from a sample that may not hold all rows.
    pub sampled_files: Vec<String>,
    /// Whether it ends by itself.
    pub is_bounded: bool,
    /// The settings of the session at its statement.
    pub settings: SessionSettings,
    /// Which place of the script each operator stands for, by uid.
    pub positions: BTreeMap<String, Position>,
    /// By the uid of a source or lookup, the declared table that it reads.
    pub read_tables: BTreeMap<String, crate::job::ReadTable>,
    /// What [`PreparedJob::script`] is made of.
    pub journal: Journal,
}

/// The result of a query within its job.
#[derive(Clone, Debug)]
pub struct ResultStream {
    /// The operator that gives it.
    pub uid: String,
    /// Its columns.
    pub columns: Vec<Column>,
    /// Whether it takes rows back.
    pub is_updating: bool,
    /// After how many rows it is complete, whether or not its input has ended.
    pub rows_max: Option<u64>,
}

/// What has been declared and set.
#[derive(Clone, Debug, Default)]
pub struct Session {
    catalog: SqlCatalog,
    /// The tables as they were written, for `LIKE` and `SHOW CREATE TABLE`.
    declarations: BTreeMap<String, TableDeclaration>,
    /// The keys of the temporary tables and views, each with the permanent one that it hides.
    temporary: BTreeMap<String, Option<Relation>>,
    cluster: cluster::Mirror,
    outside: outside::Outside,
    infer_table: Option<InferTable>,
    /// What was found in the files that statements have named, by the keys of their tables.
    files: BTreeMap<String, (Path, FileTable)>,
    settings: SessionSettings,
    /// The time zone in which the computed columns of the tables were written.
    zone_of_tables: String,
    journal: Journal,
}

/// The work on one script. It changes a copy of the session.
struct Preparation<'a> {
    session: Session,
    connectors: &'a dyn Catalog,
    parameters: &'a BTreeMap<String, String>,
    /// Names whose declarations have failed. Statements that use them are passed over.
    failed: BTreeSet<String>,
    /// Whether a `USE` was passed over. Later names would be looked for in the wrong catalog or database.
    lacks_database: bool,
    bound_views: BoundViews,
    answers: outside::Answers,
    /// The settings with which the functions in Python were read for this script.
    loaded_with: Option<BTreeMap<String, weir_core::Value>>,
    steps: Vec<Step>,
    purpose: Purpose,
}

impl Session {
    /// A session without tables, with the default settings.
    pub fn new() -> Session {
        Session::default()
    }

    /// Sets the functions that scripts may call. The [`Catalog`] of [`Session::prepare`] needs the same.
    #[must_use]
    pub fn with_functions(mut self, functions: weir_expr::Functions) -> Session {
        self.catalog.functions = functions;
        self
    }

    /// Reads and checks a script, and plans its jobs. `parameters` fill `${name}`; those that are keys of
    /// `SET` win over it.
    ///
    /// **Errors**: the problems of all statements, in their order. The session is as it was then.
    pub fn prepare(
        &mut self,
        script: &str,
        parameters: &BTreeMap<String, String>,
        connectors: &dyn Catalog,
    ) -> Checked<Vec<Step>> {
        self.prepare_for(Purpose::Run, script, parameters, connectors)
    }

    fn prepare_for(
        &mut self,
        purpose: Purpose,
        script: &str,
        parameters: &BTreeMap<String, String>,
        connectors: &dyn Catalog,
    ) -> Checked<Vec<Step>> {
        let tokens = tokenize(script).map_err(|problem| vec![problem])?;
        let mut preparation = Preparation {
            session: self.clone(),
            connectors,
            parameters,
            failed: BTreeSet::new(),
            lacks_database: false,
            bound_views: BoundViews::default(),
            answers: outside::Answers::default(),
            loaded_with: None,
            steps: Vec::new(),
            purpose,
        };
        preparation.session.catalog.connectors = connectors.descriptions();
        let mut problems = preparation.set_parameters();
        problems.extend(preparation.session.follow_time_zone().err().into_iter().flatten());
        let mut cursor = journal::Cursor::new(script);
        for tokens in script::statements(&tokens) {
            preparation.session.follow_cluster();
            let first = preparation.steps.len();
            let taken = preparation
                .statement(tokens, cursor.text_of(tokens))
                .and_then(|()| preparation.check_purpose(first));
            for problem in taken.err().into_iter().flatten() {
                let mut problem = problem.or_at(statement::beginning(tokens));
                problem.reason = weir_connector_spec::written_secret::hidden(&problem.reason);
                // A problem of a table or a view is met by every statement that uses it.
                if !problems.contains(&problem) {
                    problems.push(problem);
                }
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        *self = preparation.session;
        self.note_cluster_change();
        Ok(preparation.steps)
    }

    /// The names of all tables, views and their columns, for completion.
    pub fn names(&self) -> Vec<String> {
        let of_tables = self.catalog.tables.values().flat_map(|table| &table.columns).map(|of| &of.column);
        let columns = of_tables.chain(self.catalog.views.values().flat_map(|view| &view.columns));
        let addresses = self.catalog.namespace.addresses.values().filter(|of| of.database.is_some());
        let names = addresses.map(|of| of.name.as_str()).chain(columns.map(|column| column.name.as_str()));
        let names = names.chain(self.cluster.names.iter().map(String::as_str));
        names.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// What `SET` has said.
    pub fn settings(&self) -> &SessionSettings {
        &self.settings
    }

    /// Gives keys the values that they had before a script ran with them as its parameters; `None` resets
    /// one.
    pub fn restore_settings(&mut self, before: &BTreeMap<String, Option<String>>) {
        for (key, value) in before {
            // The session has had these values, so they are right.
            let _ = match value {
                Some(value) => self.settings.set(key, value, Position::default()).map(drop),
                None => self.settings.reset(key, Position::default()),
            };
        }
    }
}

impl Preparation<'_> {
    /// Sets the parameters that are keys.
    fn set_parameters(&mut self) -> Vec<SqlProblem> {
        let keys = self.parameters.iter().filter(|(name, _)| SessionSettings::is_key(name));
        keys.filter_map(|(key, value)| self.session.settings.set(key, value, Position::default()).err())
            .collect()
    }

    fn statement(&mut self, tokens: &[TokenWithSpan], written: &str) -> Checked<()> {
        // Parameters can add tokens.
        let filled = limits::check(tokens).and_then(|()| script::fill(tokens, self.parameters));
        let filled = filled.and_then(|new| match new.len() == tokens.len() {
            true => Ok(new),
            false => limits::check(&new).map(|()| new),
        });
        let filled = filled.map(|tokens| self.purpose.renumbered(tokens));
        let tokens = filled.as_deref().unwrap_or(tokens);
        let done = match &filled {
            Err(problem) => Err(vec![problem.clone()]),
            Ok(_) => {
                statement::parse(tokens).and_then(|statement| match self.passes_over(&statement, tokens) {
                    true => Err(Vec::new()),
                    false => self.session.declare_files(&statement).and_then(|has_files| {
                        if has_files || !matches!(statement, Statement::CreateView(..)) {
                            self.bound_views = BoundViews::default();
                        }
                        self.reload_functions(&statement);
                        let unread = self.declare_outside(&statement).map_err(|problem| vec![problem])?;
                        self.take_with_files(statement, written).map_err(|found| match unread {
                            Some(problem) => vec![self.answers.failure.insert(problem).clone()],
                            None => self.with_further_problems(self.with_wrong_options(found), tokens),
                        })
                    }),
                })
            }
        };
        if done.is_err()
            && let Some(name) = statement::created_name(tokens)
            && !self.session.catalog.namespace.has(&name)
            && !self.session.catalog.models.0.keys().any(|model| model.name == name)
        {
            self.failed.insert(name);
        }
        done.map_err(|problems| self.session.with_misplaced_calls(problems))
    }

    /// Whether a statement depends on a declaration that has failed, so that its own problems would mislead.
    fn passes_over(&mut self, statement: &Statement, tokens: &[TokenWithSpan]) -> bool {
        let names_failed = names_any(tokens, &self.failed);
        match statement {
            Statement::Container(container, Action::Use) => {
                let is_relative = matches!(container, Container::Database(names) if names.len() == 1);
                self.lacks_database = names_failed || is_relative && self.lacks_database;
                self.lacks_database
            }
            Statement::Container(Container::Catalog(_), _) | Statement::Set(_) | Statement::Reset(_) => {
                names_failed
            }
            _ => names_failed || self.lacks_database,
        }
    }

    /// Who uses a table with wrong options meets the first of them. This adds the others.
    fn with_wrong_options(&self, mut problems: Vec<SqlProblem>) -> Vec<SqlProblem> {
        for table in self.session.catalog.tables.values() {
            // This only saves the check of the other tables.
            if problems.iter().any(|problem| problem.reason.contains(&table.name)) {
                let wrong = tables::check(table).0;
                if wrong.first().is_some_and(|first| problems.contains(first)) {
                    problems.extend(wrong.into_iter().skip(1));
                }
            }
        }
        problems
    }

    /// The planner stops at its first problem. This asks it for the others of a statement. Those that a wrong
    /// name hides are found by reading it again with the nearest right name in the place of each wrong one.
    fn with_further_problems(
        &self,
        mut problems: Vec<SqlProblem>,
        tokens: &[TokenWithSpan],
    ) -> Vec<SqlProblem> {
        if limits::has_too_large(&problems) {
            return problems;
        }
        let (mut tokens, mut mended, first_count) = (tokens.to_vec(), 0, problems.len());
        for reading in 0..=READINGS_MAX {
            for problem in self.problems_of_queries(&tokens) {
                let is_new = problems.iter().all(|known| known.position != problem.position);
                // What else is wrong may be so only with the name that was guessed.
                let is_sure = reading == 0 || unknown_name::is_cause_of(&problem);
                if is_new && is_sure && problem.position.line > 0 {
                    problems.push(problem);
                }
            }
            let mut has_changed = false;
            for SqlProblem { position, nearest, .. } in &problems[mended..] {
                let token = tokens.iter_mut().find(|token| Position::from(token.span) == *position);
                if let (Some(Token::Word(word)), Some(nearest)) = (token.map(|of| &mut of.token), nearest) {
                    word.value.clone_from(nearest);
                    has_changed = true;
                }
            }
            mended = problems.len();
            if !has_changed {
                break;
            }
        }
        if problems.len() > first_count {
            problems.sort_by_key(|problem| problem.position);
        }
        problems
    }

    fn problems_of_queries(&self, statement: &[TokenWithSpan]) -> Vec<SqlProblem> {
        // A failed ALTER may have dropped the view that its query reads.
        let statement = statement::parse(statement).ok().filter(|of| !matches!(of, Statement::Alter(_)));
        let Some(statement) = statement else { return Vec::new() };
        let (catalog, settings) = (&self.session.catalog, &self.session.settings);
        statement
            .queries()
            .into_iter()
            .flat_map(|tokens| crate::query::problems(tokens, catalog, settings))
            .collect()
    }

    fn take(&mut self, statement: Statement) -> Checked<()> {
        let letters = self.session.settings.get(DEAD_LETTERS).and_then(|name| name.rsplit('.').next());
        let lacks_letters = letters.is_some_and(|name| self.failed.contains(name));
        let one = |problem| vec![problem];
        let step = match statement {
            Statement::CreateTable(creation, declaration) => {
                let insert = self.create_table(&creation, *declaration)?;
                let Some(work) = insert.filter(|_| !lacks_letters) else { return Ok(()) };
                self.plan(&work)?.step()
            }
            Statement::CreateView(creation, view) => {
                self.session.create_view(&creation, view, &mut self.bound_views).map_err(one)?
            }
            Statement::CreateFunction(function) => self.create_function(function).map_err(one)?,
            Statement::DropFunction { name, may_be_missing } => {
                self.session.drop_function(&name, may_be_missing).map_err(one)?
            }
            Statement::Model(statement) => {
                self.session.act_on_model(statement, self.connectors).map_err(one)?
            }
            Statement::Alter(alter) => self.session.alter(alter)?,
            Statement::Container(container, action) => self.act_on(&container, action).map_err(one)?,
            Statement::Needless(warning) => done("there is nothing to do".to_owned(), warning),
            Statement::Drop(removal) => self.remove(&removal).map_err(one)?,
            Statement::Run(work) | Statement::Explain(work) if lacks_letters => return self.check(&work),
            Statement::Run(work) => self.plan(&self.session.with_keys(work))?.step(),
            Statement::Explain(work) => {
                Step::Text(explain::explain(&self.plan(&self.session.with_keys(work))?, self.connectors))
            }
            Statement::Describe(name) => self.session.describe(&name).map_err(one)?,
            Statement::Show(shown, pattern) => self.session.show(&shown, pattern.as_ref()).map_err(one)?,
            Statement::ShowJobs(position) => Step::Command(JobCommand::Show, position),
            Statement::StopJob { job, savepoint, drain } => {
                let directory = self.session.settings.get("execution.checkpointing.savepoint-dir");
                let savepoint_directory = savepoint.then(|| directory.unwrap_or_default().to_owned());
                Step::Command(JobCommand::Stop { job: job.text, savepoint_directory, drain }, job.position)
            }
            Statement::Set(None) => self.session.show_settings(),
            Statement::Set(Some((key, value))) => {
                let warning = self.session.settings.set(&key.text, &value, key.position).map_err(one)?;
                self.set_parameters();
                done(format!("'{}' is set", key.text), warning.map(|why| SqlProblem::new(key.position, why)))
            }
            Statement::Reset(key) => {
                match &key {
                    Some(key) => self.session.settings.reset(&key.text, key.position).map_err(one)?,
                    None => self.session.settings = SessionSettings::default(),
                }
                self.set_parameters();
                Step::done(
                    key.map_or("all keys are reset".to_owned(), |key| format!("'{}' is reset", key.text)),
                )
            }
        };
        self.check_files_are_kept(&step).and_then(|()| self.check_restored_once(&step)).map_err(one)?;
        self.steps.push(step);
        self.session.follow_time_zone()
    }

    /// Refuses a second job from one savepoint: it would take the first one's positions in their sources.
    fn check_restored_once(&self, step: &Step) -> crate::Result<()> {
        fn path(step: &Step) -> Option<&str> {
            if let Step::Insert(prepared) = step { prepared.settings.restore_path() } else { None }
        }
        if path(step).is_none() || self.steps.iter().all(|earlier| path(earlier) != path(step)) {
            return Ok(());
        }
        let reason = format!("an earlier INSERT starts from this savepoint: RESET '{RESTORE_PATH}' after it");
        Err(SqlProblem::new(Position::default(), reason))
    }

    /// Refuses a job that would replace the file that an earlier one of the script has written.
    fn check_files_are_kept(&self, step: &Step) -> crate::Result<()> {
        let connectors = &self.session.catalog.connectors;
        let files = |step: &Step| -> Vec<String> {
            let operators = if let Step::Insert(prepared) = step { &prepared.job.operators[..] } else { &[] };
            let sinks = operators.iter().filter(|operator| !operator.inputs.is_empty());
            let files = sinks.filter_map(|of| connectors.rules_of_kind(&of.kind).replaced_file(&of.settings));
            files.map(str::to_owned).collect()
        };
        let is_written = |path: &String| self.steps.iter().any(|earlier| files(earlier).contains(path));
        let is_kept = |path: &String| is_written(path) && !overwrite::is_asked_for(step, path);
        let Some(path) = files(step).into_iter().find(is_kept) else {
            return Ok(());
        };
        let reason = format!(
            "this would replace the file '{path}' of an earlier INSERT: put both into a STATEMENT SET, or \
             end the path with / for a directory"
        );
        Err(SqlProblem::new(Position::default(), reason))
    }
}

/// Whether a statement has one of these names in it, also as that of its late rows.
fn names_any(tokens: &[TokenWithSpan], names: &BTreeSet<String>) -> bool {
    let is_named = |word: &str| names.contains(word.strip_suffix("$late").unwrap_or(word));
    tokens.iter().any(|token| matches!(&token.token, Token::Word(word) if is_named(&word.value)))
}

fn done(text: String, warnings: impl IntoIterator<Item = SqlProblem>) -> Step {
    Step::Done(text, warnings.into_iter().collect())
}

#[cfg(test)]
mod function_tests;
#[cfg(test)]
pub(crate) mod tests;
