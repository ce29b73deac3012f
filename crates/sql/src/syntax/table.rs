//! Reads what follows the name in `CREATE TABLE`. The parser of statements calls it. It must not know what a
//! name or an option means.

use std::fmt;
use std::ops::Deref;

use sqlparser::ast::Expr;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use weir_connector_spec::PartitionTransform;

use super::reader::{Name, Path, Reader};
use super::script::is_significant;
use crate::problem::{Result, SqlProblem};
use crate::scalar::Length;
use crate::sql_type::SqlType;

/// The parts of a table that `LIKE` can name.
const PARTS: [&str; 8] =
    ["ALL", "CONSTRAINTS", "DISTRIBUTION", "GENERATED", "METADATA", "OPTIONS", "PARTITIONS", "WATERMARKS"];

/// Most tokens of an expression in a declaration. Its tree can be half as deep, and is walked on the stack of
/// the caller, which may be a server.
const EXPRESSION_TOKENS_MAX: usize = 300;

/// `CREATE TABLE`, as it was written.
#[derive(Clone, Debug)]
pub struct TableDeclaration {
    /// Its name. The session puts its key here.
    pub name: Name,
    /// Its name within its database.
    pub own_name: String,
    /// Its columns.
    pub columns: Vec<ColumnDeclaration>,
    /// The columns of its primary key.
    pub primary_key: Vec<Name>,
    /// The name of that key, after `CONSTRAINT`.
    pub constraint: Option<String>,
    /// The column after `WATERMARK FOR`, and the expression after `AS`.
    pub watermark: Option<(Name, Expression)>,
    /// `COMMENT`.
    pub comment: Option<String>,
    /// `PARTITIONED BY`: each a column, or a [`PartitionTransform`] as text.
    pub partitioned_by: Vec<Name>,
    /// `WITH`.
    pub options: Vec<(Name, String)>,
    /// `LIKE`.
    pub like: Option<Like>,
    /// The query after `AS`.
    pub query: Option<Vec<TokenWithSpan>>,
}

impl TableDeclaration {
    /// What an item of `partitioned_by` is, if it is no column.
    pub fn transform<'a>(&self, item: &'a Name) -> Option<PartitionTransform<'a>> {
        PartitionTransform::parse(&item.text, |name| self.columns.iter().any(|of| of.name.text == name))
    }
}

/// A column, as it was written.
#[derive(Clone, Debug)]
pub struct ColumnDeclaration {
    /// Its name.
    pub name: Name,
    /// What it is.
    pub definition: Definition,
    /// `COMMENT`.
    pub comment: Option<String>,
}

/// What follows the name of a column.
#[derive(Clone, Debug)]
pub enum Definition {
    /// A type.
    Typed {
        /// The type.
        sql_type: SqlType,
        /// The length that the type declares.
        length: Length,
        /// False with `NOT NULL`.
        is_nullable: bool,
        /// With `METADATA`: its key, and whether it is `VIRTUAL`.
        metadata: Option<(String, bool)>,
    },
    /// `AS expression`.
    Computed(Box<Expression>),
}

/// An expression of a declaration. It is shown in the parser's spelling if that means the same, and else as
/// it was written: the parser turns many of Flink's forms into calls that no script can spell.
#[derive(Clone, Debug)]
pub struct Expression {
    /// What it means.
    pub expr: Expr,
    /// How it was written.
    pub tokens: Vec<TokenWithSpan>,
}

impl Deref for Expression {
    type Target = Expr;

    fn deref(&self) -> &Expr {
        &self.expr
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usual = self.expr.to_string();
        let read = super::tokenize(&usual).and_then(|tokens| expression(&mut Reader::new(&tokens)));
        match read.is_ok_and(|read| read == self.expr) {
            true => f.write_str(&usual),
            false => f.write_str(&super::stored::exactly(&self.tokens)),
        }
    }
}

/// `LIKE table (EXCLUDING ... )`.
#[derive(Clone, Debug)]
pub struct Like {
    /// The other table.
    pub table: Path,
    /// `INCLUDING`, `EXCLUDING` or `OVERWRITING`, each with the part that it is said of.
    pub choices: Vec<(&'static str, &'static str)>,
}

impl Like {
    /// What is said of a part of the other table. What names the part wins over `ALL`.
    pub fn choice(&self, part: &str) -> &'static str {
        let said = |of: &str| self.choices.iter().rfind(|(_, part)| *part == of).map(|(choice, _)| *choice);
        said(part).or(said("ALL")).unwrap_or(if part == "OPTIONS" { "OVERWRITING" } else { "INCLUDING" })
    }
}

impl TableDeclaration {
    /// A declaration with nothing but a name.
    pub fn named(name: Name) -> TableDeclaration {
        TableDeclaration {
            own_name: name.text.clone(),
            name,
            columns: Vec::new(),
            primary_key: Vec::new(),
            constraint: None,
            watermark: None,
            comment: None,
            partitioned_by: Vec::new(),
            options: Vec::new(),
            like: None,
            query: None,
        }
    }
}

pub(super) fn parse(reader: &mut Reader<'_>, name: Name) -> Result<TableDeclaration> {
    let mut table = TableDeclaration::named(name);
    if *reader.peek(0) == Token::LParen {
        reader.list(|reader| element(reader, &mut table))?;
    }
    let mut clauses = vec!["COMMENT", "PARTITIONED BY", "WITH", "LIKE", "AS"];
    while !reader.is_at_end() && table.query.is_none() {
        let clause = reader.one_of(&clauses).map_err(|problem| SqlProblem {
            reason: problem.reason.replacen("expected ", "expected ';', ", 1),
            ..problem
        })?;
        clauses.retain(|other| *other != clause);
        match clause {
            "COMMENT" => table.comment = Some(reader.text("a comment")?.text),
            "PARTITIONED BY" => table.partitioned_by = reader.list(partition)?,
            "WITH" => table.options = reader.options()?,
            "LIKE" => table.like = Some(like(reader)?),
            _ => table.query = Some(reader.query()?),
        }
    }
    Ok(table)
}

/// A column, or a function of a column and perhaps a number, in either order.
fn partition(reader: &mut Reader<'_>) -> Result<Name> {
    let Name { text, position } = reader.name("the name of a column")?;
    if *reader.peek(0) != Token::LParen {
        return Ok(Name { text, position });
    }
    let (mut number, mut column) = (None, None);
    reader.list(|reader| {
        match reader.peek(0).clone() {
            Token::Number(digits, _) if number.is_none() => {
                number = Some(digits.parse::<u32>().map_err(|_| reader.expected("a whole number"))?);
                reader.parser.advance_token();
            }
            _ if column.is_none() => column = Some(reader.name("the name of a column")?.text),
            _ => return Err(reader.expected("at most a number and a column")),
        }
        Ok(())
    })?;
    let column = column.ok_or_else(|| SqlProblem::new(position, format!("'{text}' needs a column")))?;
    let transform = PartitionTransform { function: &text.to_lowercase(), number, column: &column };
    Ok(Name { text: transform.to_string(), position })
}

fn like(reader: &mut Reader<'_>) -> Result<Like> {
    let mut like = Like { table: reader.path()?, choices: Vec::new() };
    if reader.parser.consume_token(&Token::LParen) {
        while !reader.parser.consume_token(&Token::RParen) {
            like.choices
                .push((reader.one_of(&["INCLUDING", "EXCLUDING", "OVERWRITING"])?, reader.one_of(&PARTS)?));
            _ = reader.parser.consume_token(&Token::Comma);
        }
    }
    Ok(like)
}

/// A column, a primary key or a watermark.
pub(super) fn element(reader: &mut Reader<'_>, table: &mut TableDeclaration) -> Result<()> {
    let position = reader.position();
    if reader.eat("WATERMARK FOR") {
        let column = reader.name("the column of the event time")?;
        reader.one_of(&["AS"])?;
        return match table.watermark.replace((column, written(reader)?)) {
            Some(_) => Err(SqlProblem::new(position, "a table has one WATERMARK at most")),
            None => Ok(()),
        };
    }
    if reader.sees("CONSTRAINT") || reader.sees("PRIMARY KEY") {
        return primary_key(reader, table, None);
    }
    let name = reader.name("a column, PRIMARY KEY or WATERMARK FOR")?;
    let definition = match reader.eat("AS") {
        true => Definition::Computed(Box::new(written(reader)?)),
        false => typed(reader, &name)?,
    };
    if reader.sees("CONSTRAINT") || reader.sees("PRIMARY KEY") {
        primary_key(reader, table, Some(&name))?;
    }
    let comment = if reader.eat("COMMENT") { Some(reader.text("a comment")?.text) } else { None };
    table.columns.push(ColumnDeclaration { name, definition, comment });
    Ok(())
}

fn written(reader: &mut Reader<'_>) -> Result<Expression> {
    let before = reader.rest();
    let expr = expression(reader)?;
    Ok(Expression { expr, tokens: before[..before.len() - reader.rest().len()].to_vec() })
}

pub(super) fn expression(reader: &mut Reader<'_>) -> Result<Expr> {
    let mut depth = 0;
    let is_within = |token: &&TokenWithSpan| {
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            _ => {}
        }
        depth > 0 || depth == 0 && token.token != Token::Comma
    };
    let tokens = reader.rest().iter().filter(|token| is_significant(token)).take_while(is_within);
    if tokens.count() > EXPRESSION_TOKENS_MAX {
        let reason =
            format!("this has more than {EXPRESSION_TOKENS_MAX} words and signs: compute it in a view");
        return Err(SqlProblem::new(reader.position(), reason));
    }
    let mut expr = reader.parser.parse_expr()?;
    weir_expr::end_escapes(&mut expr);
    Ok(expr)
}

fn typed(reader: &mut Reader<'_>, name: &Name) -> Result<Definition> {
    let position = reader.position();
    let start = reader.parser.index();
    let sql_type = SqlType::parse(&mut reader.parser).map_err(|problem| problem.or_at(position))?;
    let tokens = (start..reader.parser.index()).map(|index| reader.parser.token_at(index).clone());
    let length = Length::declared(&sql_type, &Vec::from_iter(tokens));
    let is_nullable = reader.eat("NULL") || !reader.eat("NOT NULL");
    let mut metadata = None;
    if reader.eat("METADATA") {
        let key = if reader.eat("FROM") { reader.text("a key")?.text } else { name.text.clone() };
        metadata = Some((key, reader.eat("VIRTUAL")));
    }
    Ok(Definition::Typed { sql_type, length, is_nullable, metadata })
}

/// A primary key: that of the column before it, or one with a list of columns.
fn primary_key(reader: &mut Reader<'_>, table: &mut TableDeclaration, column: Option<&Name>) -> Result<()> {
    let position = reader.position();
    if reader.eat("CONSTRAINT") {
        table.constraint = Some(reader.name("the name of the constraint")?.text);
    }
    reader.one_of(&["PRIMARY KEY"])?;
    let columns = match column {
        Some(column) => vec![column.clone()],
        None => reader.column_names()?,
    };
    if !reader.eat("NOT ENFORCED") {
        return Err(reader.expected("NOT ENFORCED (nobody checks a key, and the declaration has to say so)"));
    }
    if !table.primary_key.is_empty() {
        let reason = "a table has one PRIMARY KEY at most; for several columns write PRIMARY KEY (a, b)";
        return Err(SqlProblem::new(position, reason));
    }
    table.primary_key = columns;
    Ok(())
}
