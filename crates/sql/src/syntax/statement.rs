//! Reads one statement of Flink's SQL. The session calls it. Queries stay tokens, which the planner reads; it
//! must not know what a name means.

use sqlparser::ast::Expr;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::alter::{self, Alter, Change};
use super::container::{self, Action, Container};
use super::function::{self, FunctionDeclaration};
use super::model::{self, ModelStatement};
use super::reader::{Name, Path, Reader};
use super::script::{is_significant, is_word, spelled};
use super::table::{self, TableDeclaration};
use super::{client, tokenize};
use crate::problem::{Position, Result, SqlProblem};

/// The option of a table that `ON CONFLICT` stands for, and its value.
type ConflictOption = (Name, String);

/// The option of a table that `OVERWRITE` stands for.
const OVERWRITE: &str = "weir.sink.overwrite";

/// The words that statements begin with.
const FIRST_WORDS: [&str; 16] = [
    "SELECT", "WITH", "VALUES", "TABLE", "INSERT", "CREATE", "ALTER", "DROP", "USE", "EXECUTE", "BEGIN",
    "EXPLAIN", "DESCRIBE", "SHOW", "SET", "RESET",
];
/// What Flink's EXPLAIN can be asked for. Ours always shows all that it has.
const DETAILS: [&str; 4] = ["ESTIMATED_COST", "CHANGELOG_MODE", "JSON_EXECUTION_PLAN", "PLAN_ADVICE"];

/// A statement.
#[derive(Clone, Debug)]
pub enum Statement {
    /// `CREATE TABLE`.
    CreateTable(Creation, Box<TableDeclaration>),
    /// `CREATE VIEW`.
    CreateView(Creation, ViewDeclaration),
    /// `CREATE FUNCTION`.
    CreateFunction(FunctionDeclaration),
    /// `DROP FUNCTION`.
    DropFunction {
        /// Its name, without catalog and database.
        name: Name,
        /// `IF EXISTS`.
        may_be_missing: bool,
    },
    /// A statement about models.
    Model(ModelStatement),
    /// `ALTER TABLE` or `ALTER VIEW`.
    Alter(Alter),
    /// A statement about a catalog or a database.
    Container(Container, Action),
    /// A statement that is about what Weir has no need for, with a warning if that is worth one.
    Needless(Option<SqlProblem>),
    /// `DROP TABLE` or `DROP VIEW`.
    Drop(Removal),
    /// What becomes a job.
    Run(Work),
    /// `EXPLAIN`.
    Explain(Work),
    /// `DESCRIBE`.
    Describe(Path),
    /// `SHOW`, with the pattern that names must match.
    Show(Shown, Option<NamePattern>),
    /// `SET` with key and value; alone it shows the settings.
    Set(Option<(Name, String)>),
    /// `RESET` of one key, or of all.
    Reset(Option<Name>),
    /// `SHOW JOBS`.
    ShowJobs(Position),
    /// `STOP JOB`.
    StopJob {
        /// The id or the name of the job.
        job: Name,
        /// `WITH SAVEPOINT`.
        savepoint: bool,
        /// `WITH DRAIN`.
        drain: bool,
    },
}

impl Statement {
    /// The queries in it.
    pub fn queries(&self) -> Vec<&[TokenWithSpan]> {
        match self {
            Statement::Run(work) | Statement::Explain(work) => match work {
                Work::Query(query) => vec![query.as_slice()],
                Work::Inserts(inserts) => inserts.iter().map(|insert| insert.query.as_slice()).collect(),
            },
            Statement::CreateView(_, ViewDeclaration { query, .. })
            | Statement::Alter(Alter { change: Change::Query(query), .. }) => vec![query.as_slice()],
            Statement::CreateTable(_, table) => Vec::from_iter(table.query.as_deref()),
            _ => Vec::new(),
        }
    }
}

/// What `CREATE TABLE` and `CREATE VIEW` have in common.
#[derive(Clone, Debug)]
pub struct Creation {
    /// The name.
    pub path: Path,
    /// `TEMPORARY`.
    pub is_temporary: bool,
    /// `IF NOT EXISTS`.
    pub may_exist: bool,
}

/// `DROP TABLE` or `DROP VIEW`.
#[derive(Clone, Debug)]
pub struct Removal {
    /// `table` or `view`.
    pub what: &'static str,
    /// Its name.
    pub path: Path,
    /// `TEMPORARY`.
    pub is_temporary: bool,
    /// `IF EXISTS`.
    pub may_be_missing: bool,
}

/// What becomes a job.
#[derive(Clone, Debug)]
pub enum Work {
    /// A query whose result goes to the caller.
    Query(Vec<TokenWithSpan>),
    /// One `INSERT`, or those of a statement set.
    Inserts(Vec<Insert>),
}

/// `INSERT INTO` or `INSERT OVERWRITE`.
#[derive(Clone, Debug)]
pub struct Insert {
    /// The table, as it was written.
    pub path: Path,
    /// Its name. The session puts its key here.
    pub table: Name,
    /// The options of a hint after its name, and what `ON CONFLICT` and `OVERWRITE` say.
    pub options: Vec<(Name, String)>,
    /// The columns that get a fixed value by `PARTITION`.
    pub fixed: Vec<(Name, Expr)>,
    /// The columns that the query fills; all others when there are none.
    pub columns: Vec<Name>,
    /// The query.
    pub query: Vec<TokenWithSpan>,
}

impl Insert {
    /// Whether it is `INSERT OVERWRITE`.
    pub fn overwrites(&self) -> bool {
        self.options.iter().any(|(key, value)| key.text == OVERWRITE && value == "true")
    }
}

/// `CREATE VIEW`.
#[derive(Clone, Debug)]
pub struct ViewDeclaration {
    /// The names of its columns; those of the query when there are none.
    pub columns: Vec<Name>,
    /// Its query.
    pub query: Vec<TokenWithSpan>,
}

/// What `SHOW` shows.
#[derive(Clone, Debug)]
pub enum Shown {
    /// The tables and views of the database with these names, or of the one in use.
    Tables(Vec<Name>),
    /// The views of such a database.
    Views(Vec<Name>),
    /// The functions of such a database.
    Functions(Vec<Name>),
    /// The functions in Python, which every such database has.
    UserFunctions(Vec<Name>),
    /// The catalogs.
    Catalogs,
    /// The databases of this catalog, or of the one in use.
    Databases(Option<Name>),
    /// The catalog in use.
    CurrentCatalog,
    /// The database in use.
    CurrentDatabase,
    /// The columns of a table or a view.
    Columns(Path),
    /// The statement that creates a table or a view.
    Create(Path),
    /// These columns, with this row or none.
    Fixed(&'static [&'static str], Option<&'static [&'static str]>),
}

/// `[NOT] LIKE 'pattern'`, or `ILIKE`.
#[derive(Clone, Debug)]
pub struct NamePattern {
    /// The pattern, with `%` and `_`.
    pub pattern: String,
    /// `NOT`.
    pub is_negated: bool,
}

/// Reads a statement. Of a statement set it gives the problems of all its inserts.
pub fn parse(tokens: &[TokenWithSpan]) -> std::result::Result<Statement, Vec<SqlProblem>> {
    let mut reader = Reader::new(tokens);
    if let Some(statement) = client::parse(&mut reader).map_err(|problem| vec![problem])? {
        return Ok(statement);
    }
    if reader.eat("EXPLAIN") {
        if !reader.eat("PLAN FOR") {
            while DETAILS.iter().any(|detail| reader.eat(detail)) {
                _ = reader.parser.consume_token(&Token::Comma);
            }
        }
        return work(&mut reader).map(Statement::Explain);
    }
    if reader.sees_query() || ["INSERT", "EXECUTE", "BEGIN"].iter().any(|word| reader.sees(word)) {
        return work(&mut reader).map(Statement::Run);
    }
    let position = reader.position();
    other(&mut reader).map_err(|problem| vec![problem.or_at(position)])
}

/// The name that a statement wants to create, also if the rest of it cannot be read.
pub fn created_name(tokens: &[TokenWithSpan]) -> Option<String> {
    // A reader copies its tokens.
    tokens.iter().find(|token| is_significant(token)).filter(|first| is_word(&first.token, "CREATE"))?;
    let mut reader = Reader::new(tokens);
    if let Some(name) = container::created_name(&mut reader) {
        return Some(name);
    }
    if let Some(creation) = model::creation(&mut reader).ok()? {
        return Some(creation.path.name.text);
    }
    reader.one_of(&["CREATE OR REPLACE", "CREATE"]).ok()?;
    created(&mut reader).ok().map(|(_, creation)| creation.path.name.text)
}

/// Where a statement or a query begins.
pub fn beginning(tokens: &[TokenWithSpan]) -> Position {
    tokens.iter().find(|token| is_significant(token)).map(|token| token.span.into()).unwrap_or_default()
}

fn work(reader: &mut Reader<'_>) -> std::result::Result<Work, Vec<SqlProblem>> {
    let position = reader.position();
    reader.eat("EXECUTE");
    if reader.sees_query() {
        return reader.query().map(Work::Query).map_err(|problem| vec![problem]);
    }
    if reader.sees("INSERT") {
        return insert(reader.rest())
            .map(|insert| Work::Inserts(vec![insert]))
            .map_err(|problem| vec![problem]);
    }
    let openings = ["STATEMENT SET BEGIN", "BEGIN STATEMENT SET", "INSERT", "SELECT"];
    reader.one_of(&openings).map_err(|problem| vec![problem])?;
    let pieces = reader.rest().split(|token| token.token == Token::SemiColon);
    let mut pieces: Vec<_> = pieces.filter(|piece| piece.iter().any(is_significant)).collect();
    let is_ended = pieces.pop_if(|last| spelled(last).eq_ignore_ascii_case("END")).is_some();
    if !is_ended || pieces.is_empty() {
        let reason = "a statement set needs at least one INSERT with a ';' after it, and then END";
        return Err(vec![SqlProblem::new(position, reason)]);
    }
    let (mut inserts, mut problems) = (Vec::new(), Vec::new());
    for piece in pieces {
        match insert(piece) {
            Ok(insert) => inserts.push(insert),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() { Ok(Work::Inserts(inserts)) } else { Err(problems) }
}

fn insert(tokens: &[TokenWithSpan]) -> Result<Insert> {
    let (tokens, on_conflict) = without_on_conflict(tokens)?;
    let mut reader = Reader::new(tokens);
    reader.one_of(&["INSERT"])?;
    let overwrites = reader.one_of(&["INTO", "OVERWRITE"])? == "OVERWRITE";
    // Hive's spelling, which Flink takes too.
    _ = overwrites && reader.eat("TABLE");
    let path = reader.path()?;
    let table = path.name.clone();
    let mut options = Vec::from_iter(on_conflict);
    if let Some((hint, span)) = reader.hint() {
        let placed = |problem: SqlProblem| SqlProblem { position: span.into(), ..problem };
        let tokens = tokenize(hint).map_err(placed)?;
        let mut hint = Reader::new(&tokens);
        let given = hint.one_of(&["OPTIONS"]).and_then(|_| hint.options()).map_err(placed)?;
        hint.end().map_err(placed)?;
        options.extend(given.into_iter().map(|(key, value)| (Name { position: span.into(), ..key }, value)));
    }
    let overwrite = Name { text: OVERWRITE.to_owned(), position: table.position };
    options.extend(overwrites.then(|| (overwrite, true.to_string())));
    let fixed = if reader.eat("PARTITION") { reader.list(fixed_value)? } else { Vec::new() };
    let fixed = fixed.into_iter().flatten().collect();
    let has_columns = *reader.peek(0) == Token::LParen && !reader.sees_query();
    let columns = if has_columns { reader.column_names()? } else { Vec::new() };
    Ok(Insert { path, table, options, fixed, columns, query: reader.query()? })
}

/// `column = value`. A column without a value gets that of the query.
fn fixed_value(reader: &mut Reader<'_>) -> Result<Option<(Name, Expr)>> {
    let name = reader.name("the name of a column")?;
    let value = reader.parser.consume_token(&Token::Eq).then(|| table::expression(reader)).transpose()?;
    Ok(value.map(|value| (name, value)))
}

/// Cuts `ON CONFLICT DO ...` off the end of an insert, and gives it as an option of the table.
fn without_on_conflict(tokens: &[TokenWithSpan]) -> Result<(&[TokenWithSpan], Option<ConflictOption>)> {
    let mut backwards = tokens.iter().enumerate().rev().filter(|(_, token)| is_significant(token));
    let Some((at, _)) = backwards.nth(3).filter(|(_, token)| is_word(&token.token, "ON")) else {
        return Ok((tokens, None));
    };
    let mut reader = Reader::new(&tokens[at..]);
    let key = Name { text: "sink.on-conflict".to_owned(), position: reader.position() };
    if !reader.eat("ON CONFLICT DO") {
        return Ok((tokens, None));
    }
    let choice = match reader.one_of(&["ERROR", "NOTHING", "DEDUPLICATE"])? {
        "ERROR" => "error",
        "NOTHING" => "first",
        _ => "newest",
    };
    Ok((&tokens[..at], Some((key, choice.to_owned()))))
}

fn other(reader: &mut Reader<'_>) -> Result<Statement> {
    let position = reader.position();
    if let Some(statement) = function::parse(reader)? {
        return reader.end().map(|()| statement);
    }
    if let Some((container, action)) = container::parse(reader)? {
        return Ok(Statement::Container(container, action));
    }
    if let Some(statement) = model::parse(reader)? {
        return Ok(Statement::Model(statement));
    }
    if reader.eat("STOP") {
        return stop_job(reader);
    }
    let first = if reader.eat("DESC") { "DESCRIBE" } else { reader.one_of(&FIRST_WORDS)? };
    let statement = match first {
        "CREATE" => return create(reader),
        "ALTER" => return alter::parse(reader).map(Statement::Alter),
        "SET" if reader.is_at_end() => Statement::Set(None),
        "SET" => {
            let key = setting(reader, "a key")?;
            reader.mark(&Token::Eq)?;
            Statement::Set(Some((key, setting(reader, "a value")?.text)))
        }
        "RESET" if reader.is_at_end() => Statement::Reset(None),
        "RESET" => Statement::Reset(Some(setting(reader, "a key")?)),
        "DROP" => {
            let is_temporary = reader.eat("TEMPORARY");
            let what = if reader.one_of(&["TABLE", "VIEW"])? == "TABLE" { "table" } else { "view" };
            let may_be_missing = reader.eat("IF EXISTS");
            Statement::Drop(Removal { what, path: reader.path()?, is_temporary, may_be_missing })
        }
        "SHOW" if reader.eat("JOBS") => Statement::ShowJobs(position),
        "SHOW" => show(reader)?,
        _ => {
            // Alone, the word is the name of a table.
            _ = matches!(reader.peek(1), Token::Word(_) | Token::SingleQuotedString(_))
                && reader.eat("EXTENDED");
            Statement::Describe(reader.path_or_file()?)
        }
    };
    reader.end().map(|()| statement)
}

fn stop_job(reader: &mut Reader<'_>) -> Result<Statement> {
    reader.one_of(&["JOB"])?;
    let job = match reader.peek(0) {
        // Without quotes, an id or a name can be several tokens.
        Token::Word(_) | Token::Number(..) if !reader.sees("WITH") => {
            let (position, rest) = (reader.position(), reader.rest());
            let tokens = rest.split(|token| !is_significant(token)).find(|run| !run.is_empty());
            let tokens = tokens.unwrap_or_default();
            tokens.iter().for_each(|_| reader.parser.advance_token());
            Name { text: spelled(tokens), position }
        }
        _ => reader.text("the id or the name of a job")?,
    };
    let (savepoint, drain) = (reader.eat("WITH SAVEPOINT"), reader.eat("WITH DRAIN"));
    match reader.is_at_end() {
        true => Ok(Statement::StopJob { job, savepoint, drain }),
        false => Err(reader.expected("[WITH SAVEPOINT] [WITH DRAIN]")),
    }
}

/// A key or a value of `SET`. Older scripts have them without quotes.
fn setting(reader: &mut Reader<'_>, what: &str) -> Result<Name> {
    if matches!(reader.peek(0), Token::SingleQuotedString(_) | Token::EOF | Token::Eq) {
        return reader.text(what);
    }
    let (position, rest) = (reader.position(), reader.rest());
    let tokens = rest.split(|token| token.token == Token::Eq).next().unwrap_or(rest);
    tokens.iter().filter(|token| is_significant(token)).for_each(|_| reader.parser.advance_token());
    Ok(Name { text: spelled(tokens), position })
}

fn show(reader: &mut Reader<'_>) -> Result<Statement> {
    let of_catalog = ["CATALOGS", "DATABASES", "CURRENT CATALOG", "CURRENT DATABASE"];
    let words =
        [&["TABLES", "VIEWS", "FUNCTIONS", "USER FUNCTIONS", "COLUMNS", "CREATE"][..], &of_catalog].concat();
    let within = |reader: &mut Reader<'_>, count_max: usize| match reader.eat("FROM") || reader.eat("IN") {
        true => reader.names(count_max),
        false => Ok(Vec::new()),
    };
    let shown = match reader.one_of(&words)? {
        "CATALOGS" => Shown::Catalogs,
        "DATABASES" => Shown::Databases(within(reader, 1)?.pop()),
        "CURRENT CATALOG" => Shown::CurrentCatalog,
        "CURRENT DATABASE" => Shown::CurrentDatabase,
        "TABLES" => Shown::Tables(within(reader, 2)?),
        "VIEWS" => Shown::Views(within(reader, 2)?),
        "FUNCTIONS" => Shown::Functions(within(reader, 2)?),
        "USER FUNCTIONS" => Shown::UserFunctions(within(reader, 2)?),
        "COLUMNS" => Shown::Columns(reader.one_of(&["FROM", "IN"]).and_then(|_| reader.path_or_file())?),
        _ => {
            reader.one_of(&["TABLE", "VIEW"])?;
            return Ok(Statement::Show(Shown::Create(reader.path_or_file()?), None));
        }
    };
    Ok(Statement::Show(shown, name_pattern(reader)?))
}

/// What may end `SHOW`.
pub(super) fn name_pattern(reader: &mut Reader<'_>) -> Result<Option<NamePattern>> {
    let is_negated = reader.eat("NOT LIKE") || reader.eat("NOT ILIKE");
    let has_pattern = is_negated || reader.eat("LIKE") || reader.eat("ILIKE");
    let pattern = has_pattern.then(|| reader.text("a pattern")).transpose()?;
    Ok(pattern.map(|pattern| NamePattern { pattern: pattern.text, is_negated }))
}

/// What follows `CREATE`: `TABLE` or `VIEW`, and all up to its name.
fn created(reader: &mut Reader<'_>) -> Result<(&'static str, Creation)> {
    let is_temporary = reader.eat("TEMPORARY");
    let (what, may_exist) = (reader.one_of(&["TABLE", "VIEW"])?, reader.eat("IF NOT EXISTS"));
    Ok((what, Creation { path: reader.path()?, is_temporary, may_exist }))
}

fn create(reader: &mut Reader<'_>) -> Result<Statement> {
    if reader.sees("OR REPLACE") {
        let reason = "OR REPLACE is not supported: DROP the table or view IF EXISTS before";
        return Err(SqlProblem::new(reader.position(), reason));
    }
    let (what, creation) = created(reader)?;
    if what == "TABLE" {
        let declaration = table::parse(reader, creation.path.name.clone())?;
        return Ok(Statement::CreateTable(creation, Box::new(declaration)));
    }
    let columns = if *reader.peek(0) == Token::LParen { reader.column_names()? } else { Vec::new() };
    if reader.eat("COMMENT") {
        reader.text("a comment")?;
    }
    reader.one_of(&["AS"])?;
    Ok(Statement::CreateView(creation, ViewDeclaration { columns, query: reader.query()? }))
}
