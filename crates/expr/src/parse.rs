//! Text to syntax tree: checks the limits, runs sqlparser, and refuses any text that is left over. Called by
//! `expression` and `items`. It must not know types or functions.

use arrow_schema::Schema;
use datafusion_sql::sqlparser::ast::{Expr, OrderByExpr, SelectItem, Visit, VisitMut};
use datafusion_sql::sqlparser::dialect::GenericDialect;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use crate::error::ExpressionError;
use crate::registry::{Lookup, Registry};
use crate::stack::part_count;
use crate::{DEPTH_MAX, TEXT_BYTES_MAX, depth, end_escapes};

static DIALECT: GenericDialect = GenericDialect {};

/// The parser counts up to three steps per level of `depth`. Its limit is only a second line of defence.
const PARSER_STEPS_MAX: usize = 4 * DEPTH_MAX;
/// Characters that an error shows of text that should not be there.
const REST_CHARS_MAX: usize = 40;

/// Parses one expression.
pub(crate) fn expression(sql: &str, schema: &Schema, registry: &Registry) -> Result<Expr, ExpressionError> {
    let mut parser = parser(tokens(sql, schema, registry)?);
    let mut expr = parser.parse_expr().map_err(syntax)?;
    finish(&parser, sql)?;
    regroup(&mut expr)?;
    Ok(expr)
}

/// Parses one item of a select list. An alias needs its `AS`: without it, a forgotten operator would count as
/// one.
pub(crate) fn select_item(
    sql: &str,
    schema: &Schema,
    registry: &Registry,
) -> Result<SelectItem, ExpressionError> {
    let tokens = tokens(sql, schema, registry)?;
    let before_last = tokens.iter().map(|t| &t.token).filter(|token| is_mark(token)).nth_back(1);
    let has_as = matches!(before_last, Some(Token::Word(word)) if word.value.eq_ignore_ascii_case("as"));
    let mut parser = parser(tokens);
    let mut item = parser.parse_select_item().map_err(syntax)?;
    finish(&parser, sql)?;
    regroup(&mut item)?;
    if let SelectItem::ExprWithAlias { alias, .. } = &item
        && !has_as
    {
        return Err(ExpressionError::Syntax {
            message: format!(
                "before '{alias}' an operator is missing, or AS if it is the name of the result"
            ),
        });
    }
    Ok(item)
}

/// Parses one ordering.
pub(crate) fn order_item(
    sql: &str,
    schema: &Schema,
    registry: &Registry,
) -> Result<OrderByExpr, ExpressionError> {
    let mut parser = parser(tokens(sql, schema, registry)?);
    let mut item = parser.parse_order_by_expr().map_err(syntax)?;
    finish(&parser, sql)?;
    regroup(&mut item)?;
    Ok(item)
}

/// Mends sqlparser's grouping, and refuses a tree that is too deep before or after that.
fn regroup(tree: &mut (impl Visit + VisitMut)) -> Result<(), ExpressionError> {
    depth::check_tree(&*tree)?;
    end_escapes(tree);
    depth::check_tree(&*tree)
}

fn tokens(sql: &str, schema: &Schema, registry: &Registry) -> Result<Vec<TokenWithSpan>, ExpressionError> {
    if sql.len() > TEXT_BYTES_MAX && part_count(sql) > TEXT_BYTES_MAX {
        return Err(ExpressionError::TooLong { bytes: sql.len() });
    }
    let tokens = Tokenizer::new(&DIALECT, sql)
        .tokenize_with_location()
        .map_err(|error| ExpressionError::Syntax { message: error.to_string() })?;
    if !tokens.iter().any(|token| is_mark(&token.token)) {
        return Err(ExpressionError::Empty);
    }
    depth::check(tokens.iter().map(|t| &t.token), &KnownNames(schema, registry))?;
    Ok(tokens)
}

struct KnownNames<'a>(&'a Schema, &'a Registry);

impl depth::Names for KnownNames<'_> {
    fn is_column(&self, name: &str) -> bool {
        self.0.index_of(name).is_ok()
    }

    fn is_function(&self, name: &str) -> bool {
        !matches!(self.1.look_up(&name.to_lowercase()), Lookup::Unknown)
    }
}

fn parser(tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    Parser::new(&DIALECT).with_recursion_limit(PARSER_STEPS_MAX).with_tokens_with_locations(tokens)
}

fn is_mark(token: &Token) -> bool {
    !matches!(token, Token::Whitespace(_) | Token::EOF)
}

fn syntax(error: ParserError) -> ExpressionError {
    match error {
        ParserError::RecursionLimitExceeded => ExpressionError::TooDeep,
        ParserError::TokenizerError(message) | ParserError::ParserError(message) => {
            ExpressionError::Syntax { message: message.replace("Expected: ", "expected ") }
        }
    }
}

fn finish(parser: &Parser<'_>, sql: &str) -> Result<(), ExpressionError> {
    let next = parser.peek_token();
    if next.token == Token::EOF {
        return Ok(());
    }
    let (line, column) = (next.span.start.line, next.span.start.column);
    // The tokenizer counts lines and columns from 1, columns in characters.
    let text = sql.split('\n').nth(line.saturating_sub(1) as usize).unwrap_or_default();
    let rest: String = text.chars().skip(column.saturating_sub(1) as usize).take(REST_CHARS_MAX).collect();
    Err(ExpressionError::Trailing { rest: rest.trim_end().to_owned(), line, column })
}
