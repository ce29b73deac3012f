//! The planner of queries: from their tokens to operators of a job. The session calls it. It must not know
//! statements, sinks, or the options of connectors.
//!
//! A query is read ([`parse`]), its names are resolved ([`bind`]) into a logical plan ([`plan`]), and the
//! plan is written as operators ([`emit`]). `docs/sql/queries.md` says which query becomes which operator.

mod ast;
mod bind;
mod emit;
mod files;
mod formula;
mod parse;
mod plan;
#[cfg(test)]
mod tests;
mod uses;

use sqlparser::tokenizer::TokenWithSpan;

pub(crate) use self::bind::{BoundViews, shifted};
pub(crate) use self::files::{files, paths};
pub(crate) use self::uses::{ColumnUses, Names, ResultColumns};
use crate::catalog::SqlCatalog;
use crate::job::JobBuilder;
use crate::problem::{Position, Result, SqlProblem};
use crate::settings::SessionSettings;
use crate::sql_type::Column;

/// The stack of the planner. The limits on nesting keep it far below this; pages that it does not touch cost
/// nothing.
const STACK_BYTES: usize = 256 << 20;

/// One query of a job.
#[derive(Clone, Debug)]
pub struct QueryInput {
    /// The name that the uids of its operators begin with.
    pub owner: String,
    /// The query.
    pub tokens: Vec<TokenWithSpan>,
    /// The names and types that its columns get, by position.
    pub target: Option<Vec<Column>>,
    /// Which version of each corrected result it gives, if not all of them as updates.
    pub version: Option<ResultVersion>,
    /// The columns by which its sink keeps the newest row; empty if it does not.
    pub replaced_by: Vec<String>,
}

/// One version of a result that late rows correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResultVersion {
    /// The one with which it appears.
    First,
    /// The one that it has when the allowed lateness has passed.
    Final,
}

impl ResultVersion {
    /// Its name in a script and in a job.
    pub fn name(self) -> &'static str {
        match self {
            ResultVersion::First => "first",
            ResultVersion::Final => "final",
        }
    }
}

/// What is known of rows that only late rows update.
#[derive(Clone, Debug)]
pub struct Corrections {
    /// The column with their event time, if they still have one.
    pub event_time: Option<String>,
    /// How long after that time a row is certain to stay as it is. **Units**: microseconds.
    pub lifetime_us: i64,
}

/// What the queries of a job have become.
#[derive(Clone, Debug)]
pub struct QueryPlan {
    /// One for each query.
    pub outputs: Vec<QueryOutput>,
    /// The logical plan, for `EXPLAIN`.
    pub logical: String,
    /// What runs, but may not be meant.
    pub warnings: Vec<SqlProblem>,
}

/// The result of one query.
#[derive(Clone, Debug)]
pub struct QueryOutput {
    /// The operator that gives it.
    pub uid: String,
    /// Its columns.
    pub columns: Vec<Column>,
    /// Whether rows may be updated or taken back.
    pub is_updating: bool,
    /// Present if only late rows do that.
    pub corrections: Option<Corrections>,
    /// Sets of columns that identify an updated row. The job graph knows them too, except behind a join.
    pub keys: Vec<Vec<String>>,
    /// Whether it ends.
    pub is_bounded: bool,
    /// After how many rows it is complete, whether or not its input has ended.
    pub rows_max: Option<u64>,
}

/// Checks a query and returns its columns. A second `x` is named `x0`, a column without a name `EXPR$n`.
pub fn describe(
    tokens: &[TokenWithSpan],
    catalog: &SqlCatalog,
    settings: &SessionSettings,
) -> Result<Vec<Column>> {
    describe_view(tokens, catalog, settings, &mut BoundViews::default())
}

/// As [`describe`], for one of several views that are declared in a row.
pub(crate) fn describe_view(
    tokens: &[TokenWithSpan],
    catalog: &SqlCatalog,
    settings: &SessionSettings,
    bound: &mut BoundViews,
) -> Result<Vec<Column>> {
    on_large_stack(|| bound.describe(tokens, catalog, settings))
}

/// All that can be found wrong with a query, beginning with what [`describe`] says. Some may come twice.
pub fn problems(
    tokens: &[TokenWithSpan],
    catalog: &SqlCatalog,
    settings: &SessionSettings,
) -> Vec<SqlProblem> {
    let found = on_large_stack(|| {
        let mut binder = bind::Binder::new(catalog, settings);
        let Err(first) = binder.tokens(tokens) else { return Ok(Vec::new()) };
        Ok([vec![first], binder.mistakes].concat())
    });
    found.unwrap_or_else(|problem| vec![problem])
}

/// Adds the operators of queries to a job. The queries share their sources and views.
pub fn plan(
    queries: &[QueryInput],
    catalog: &SqlCatalog,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<QueryPlan> {
    settings.check_emission()?;
    on_large_stack(|| {
        let mut binder = bind::Binder::new(catalog, settings);
        let roots = queries.iter().map(|query| binder.root(query)).collect::<Result<Vec<_>>>()?;
        let (plan, mut warnings) = binder.finish();
        let outputs = emit::emit(&plan, &roots, queries, settings, job, &mut warnings)?;
        Ok(QueryPlan { outputs, logical: plan.explain(&roots), warnings })
    })
}

/// Binding recurses as deeply as a query is nested, and the caller may be a server with a small stack.
pub(crate) fn on_large_stack<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let failed = |why: &str| SqlProblem::new(Position::default(), format!("the planner {why}"));
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("sql-planner".to_owned()).stack_size(STACK_BYTES);
        let running =
            thread.spawn_scoped(scope, work).map_err(|error| failed(&format!("cannot start: {error}")))?;
        running.join().map_err(|_| failed("has failed on this query; please report it"))?
    })
}
