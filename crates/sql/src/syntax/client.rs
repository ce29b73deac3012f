//! Reads the statements about parts of Flink that Weir does not have: jars, modules, statistics, compiled
//! plans. Each is passed over, or refused with its cure where that would change results.

use sqlparser::tokenizer::Token;

use super::reader::Reader;
use super::statement::{Shown, Statement, name_pattern};
use crate::problem::{Result, SqlProblem};

/// Statements by their first words, and what to do without them.
const ABSENT: [(&[&str], &str); 9] = [
    (&["REPLACE"], "DROP the table or view and CREATE it again"),
    (&["UPDATE", "DELETE", "TRUNCATE"], "tables are written by INSERT INTO only"),
    (&["CALL"], "there are no procedures; use a client of the table's own system"),
    (&["COMPILE", "EXECUTE PLAN"], "run the INSERT itself; `weir apply` upgrades a job with its state"),
    (&["CREATE MATERIALIZED", "ALTER MATERIALIZED", "DROP MATERIALIZED"], "write CREATE TABLE ... AS"),
    (&["SHOW PARTITIONS"], "SELECT DISTINCT the columns of PARTITIONED BY"),
    (&["ALTER FUNCTION", "ALTER TEMPORARY FUNCTION"], "DROP the function and CREATE it again"),
    (&["DESCRIBE JOB", "DESC JOB"], "use SHOW JOBS or `weir info`"),
    (&["DESCRIBE FUNCTION", "DESC FUNCTION"], "use SHOW FUNCTIONS, and see docs/sql/functions.md"),
];

/// Lists that never change.
const FIXED: [(&str, Shown); 5] = [
    ("SHOW JARS", Shown::Fixed(&["jars"], None)),
    ("SHOW MODULES", Shown::Fixed(&["module name"], Some(&["core"]))),
    ("SHOW FULL MODULES", Shown::Fixed(&["module name", "used"], Some(&["core", "true"]))),
    ("SHOW PROCEDURES", Shown::Fixed(&["procedure name"], None)),
    ("SHOW MATERIALIZED TABLES", Shown::Fixed(&["materialized table name"], None)),
];

/// Reads such a statement, if one comes next.
pub(super) fn parse(reader: &mut Reader<'_>) -> Result<Option<Statement>> {
    let position = reader.position();
    // With nothing after them, `job` and `modules` are names.
    let names_one = ["DESCRIBE", "DESC", "USE"].iter().any(|verb| reader.sees(verb));
    if names_one && matches!(reader.peek(2), Token::EOF | Token::Period) {
        return Ok(None);
    }
    for (phrases, cure) in ABSENT {
        if let Some(phrase) = phrases.iter().find(|phrase| reader.sees(phrase)) {
            return Err(SqlProblem::new(position, format!("{phrase} is not supported: {cure}")));
        }
    }
    let statement = if let Some((_, shown)) = FIXED.into_iter().find(|(phrase, _)| reader.eat(phrase)) {
        if reader.eat("FROM") || reader.eat("IN") {
            reader.names(2)?;
        }
        Statement::Show(shown, name_pattern(reader)?)
    } else if let Some(why) = without_effect(reader)? {
        Statement::Needless(Some(SqlProblem::new(position, why)))
    } else {
        return Ok(None);
    };
    reader.end().map(|()| Some(statement))
}

/// Takes a statement that has no effect, and says why it has none.
fn without_effect(reader: &mut Reader<'_>) -> Result<Option<&'static str>> {
    const MODULES: &str = "modules have no effect: only the built-in functions can be called";
    let module = |reader: &mut Reader<'_>| reader.name("the name of a module");
    Ok(Some(if reader.eat("ADD JAR") || reader.eat("REMOVE JAR") {
        reader.text("a path")?;
        "jars have no effect: connectors and functions are built in"
    } else if reader.eat("LOAD MODULE") {
        module(reader)?;
        if reader.eat("WITH") {
            reader.options()?;
        }
        MODULES
    } else if let Some(verb) = ["UNLOAD MODULE", "USE MODULES"].into_iter().find(|verb| reader.eat(verb)) {
        let first = module(reader)?;
        if (first.text == "core") != (verb == "USE MODULES") {
            let reason = "no module can replace the built-in functions: keep 'core' as the first one";
            return Err(SqlProblem::new(first.position, reason));
        }
        while reader.parser.consume_token(&Token::Comma) {
            module(reader)?;
        }
        MODULES
    } else if reader.eat("ANALYZE TABLE") {
        reader.path()?;
        if reader.eat("PARTITION") {
            reader.list(super::table::expression)?;
        }
        reader.one_of(&["COMPUTE STATISTICS"])?;
        _ = reader.eat("FOR ALL COLUMNS");
        while reader.eat("FOR COLUMNS") || reader.parser.consume_token(&Token::Comma) {
            reader.name("the name of a column")?;
        }
        "ANALYZE TABLE has no effect: plans do not depend on statistics"
    } else if reader.eat("HELP") || reader.eat("CLEAR") {
        "HELP and CLEAR have an effect only in the shell"
    } else {
        return Ok(None);
    }))
}
