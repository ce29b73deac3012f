//! The expressions that Flink spells in a way of its own. The dialect asks this file before sqlparser reads
//! an operand. Calls with keywords between their arguments become plain calls, whose keywords are texts:
//! `FLOOR(t TO HOUR)` is `FLOOR(t, 'HOUR')`. It must not know types of values.

mod difference;
mod jdbc;
mod json;

use sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, Ident, Spanned, TypedString, Value,
    helpers::attached_token::AttachedToken,
};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

pub(crate) use self::difference::unit_as_alias;
use super::written_cast::{Length, lengths};
use crate::limits::too_large;
use crate::sql_type::SqlType;
use crate::syntax;

/// Most bytes of a `BETWEEN SYMMETRIC`. Each one within another doubles the tree while it is read.
const SYMMETRIC_BYTES_MAX: usize = 64 * 1024;

type Parsed<T> = Result<T, ParserError>;
/// Reads what stands between the parentheses of a call.
type Arguments = fn(&mut Parser<'_>) -> Parsed<Vec<Expr>>;

/// Reads an operand, if it is one of those that this file knows.
pub(crate) fn parse_special(parser: &mut Parser<'_>) -> Option<Parsed<Expr>> {
    let token = parser.peek_token_ref();
    let word = match &token.token {
        Token::Word(word) => word,
        Token::LParen if difference::is_next(parser) => return Some(difference::parse(parser)),
        Token::LBrace if jdbc::is_next(parser) => return Some(jdbc::parse(parser)),
        _ => return None,
    };
    let name = Ident::with_span(token.span, word.value.to_uppercase());
    word.quote_style.is_none().then_some(())?;
    let arguments: Arguments = match (name.value.as_str(), parser.peek_nth_token(1).token) {
        ("CASE", _) => return Some(case(parser)),
        ("CAST" | "TRY_CAST", Token::LParen) => return Some(cast(parser, &name)),
        ("INTERVAL", Token::SingleQuotedString(_) | Token::Number(..)) => {
            return misspelled_unit(parser).map(Err);
        }
        ("TIMESTAMP", Token::Word(_)) if take(parser, "TIMESTAMP WITH LOCAL TIME ZONE") => {
            return Some(instant(parser));
        }
        ("UNIX_TIMESTAMP", Token::LParen) if parser.peek_nth_token(2).token == Token::RParen => {
            let named = |text| Ident::with_span(name.span, text);
            let now = enclosed(parser, named("NOW"), |_| Ok(Vec::new()), Token::RParen);
            return Some(now.map(|now| function(named("EXTRACT"), vec![text("UTC EPOCH"), now])));
        }
        ("MAP", Token::LBracket) => {
            return Some(enclosed(parser, name, |parser| listed(parser, Vec::new()), Token::RBracket));
        }
        ("FLOOR" | "CEIL" | "CEILING", Token::LParen) => rounded,
        ("EXTRACT", Token::LParen) => |parser| {
            let unit = word_as_text(parser)?;
            parser.expect_keyword_is(Keyword::FROM)?;
            Ok(vec![unit, parser.parse_expr()?])
        },
        ("TIMESTAMPADD" | "TIMESTAMPDIFF", Token::LParen) => |parser| {
            let unit = word_as_text(parser)?;
            parser.expect_token(&Token::Comma)?;
            listed(parser, vec![unit])
        },
        ("SUBSTRING" | "SUBSTR" | "OVERLAY", Token::LParen) => |parser| {
            let first = parser.parse_expr()?;
            separated(parser, first)
        },
        ("POSITION", Token::LParen) => |parser| {
            // The precedence of `BETWEEN`, which stops before `IN`.
            let first = parser.parse_subexpr(20)?;
            separated(parser, first)
        },
        ("TRIM", Token::LParen) => trimmed,
        ("JSON_VALUE", Token::LParen) => json::value,
        ("JSON_QUERY", Token::LParen) => json::query,
        ("JSON_EXISTS", Token::LParen) => json::exists,
        ("JSON_OBJECT" | "JSON_OBJECTAGG", Token::LParen) => json::object,
        ("JSON_ARRAY" | "JSON_ARRAYAGG", Token::LParen) => json::array,
        _ => return None,
    };
    Some(enclosed(parser, name, arguments, Token::RParen))
}

/// What is wrong with the word after `INTERVAL '1'`, if it is nearly a unit.
fn misspelled_unit(parser: &Parser<'_>) -> Option<ParserError> {
    let token = parser.peek_nth_token_ref(2);
    let Token::Word(word) = &token.token else { return None };
    let problem = super::literal::unit(&word.value.to_uppercase()).err()?;
    problem.nearest.is_some().then(|| for_parser(problem.or_at(token.span)))
}

/// A problem as the parser carries one: with its place in its text.
fn for_parser(problem: crate::SqlProblem) -> ParserError {
    let (line, column) = (problem.position.line, problem.position.column);
    let reason = crate::SqlProblem { position: crate::Position::default(), ..problem };
    ParserError::ParserError(format!("{reason} at Line: {line}, Column: {column}"))
}

/// Reads a test of the operand before it, if it is one that sqlparser lacks or reads otherwise.
pub(crate) fn parse_test(parser: &mut Parser<'_>, operand: &Expr) -> Option<Parsed<Expr>> {
    let ranges =
        ["BETWEEN SYMMETRIC", "NOT BETWEEN SYMMETRIC", "BETWEEN ASYMMETRIC", "NOT BETWEEN ASYMMETRIC"];
    match take_any(parser, &ranges) {
        Some(words) => {
            Some(parser.parse_between(operand.clone(), words.starts_with("NOT")).and_then(|test| {
                if words.ends_with(" SYMMETRIC") { in_either_order(test) } else { Ok(test) }
            }))
        }
        None => json::is_json(parser, operand).map(Ok),
    }
}

fn in_either_order(between: Expr) -> Parsed<Expr> {
    if between.to_string().len() > SYMMETRIC_BYTES_MAX {
        let why =
            format!("BETWEEN SYMMETRIC repeats its operands, which have at most {SYMMETRIC_BYTES_MAX} bytes");
        return Err(for_parser(too_large(between.span(), format!("{why}; compute them in a subquery"))));
    }
    let Expr::Between { expr, negated, low, high } = between.clone() else { return Ok(between) };
    let swapped = Expr::Between { expr, negated, low: high, high: low };
    let op = if negated { BinaryOperator::And } else { BinaryOperator::Or };
    Ok(Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(between), op, right: Box::new(swapped) })))
}

/// Takes these words, if they come next.
fn take(parser: &mut Parser<'_>, words: &str) -> bool {
    let are_next = words.split(' ').enumerate().all(|(index, word)| {
        matches!(&parser.peek_nth_token_ref(index).token,
            Token::Word(found) if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word))
    });
    if are_next {
        words.split(' ').for_each(|_| parser.advance_token());
    }
    are_next
}

/// Takes the first of these phrases that comes next.
fn take_any(parser: &mut Parser<'_>, phrases: &[&'static str]) -> Option<&'static str> {
    phrases.iter().copied().find(|words| take(parser, words))
}

fn text(text: &str) -> Expr {
    Expr::Value(Value::SingleQuotedString(text.to_owned()).into())
}

fn function(name: Ident, arguments: Vec<Expr>) -> Expr {
    let args =
        arguments.into_iter().map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))).collect();
    Expr::Function(Function {
        name: name.into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// A name, an opening mark, the arguments and the closing mark.
fn enclosed(parser: &mut Parser<'_>, name: Ident, arguments: Arguments, close: Token) -> Parsed<Expr> {
    parser.advance_token();
    parser.advance_token();
    let arguments = arguments(parser)?;
    parser.expect_token(&close)?;
    Ok(function(name, arguments))
}

fn listed(parser: &mut Parser<'_>, mut before: Vec<Expr>) -> Parsed<Vec<Expr>> {
    before.extend(parser.parse_comma_separated(Parser::parse_expr)?);
    Ok(before)
}

fn separated(parser: &mut Parser<'_>, first: Expr) -> Parsed<Vec<Expr>> {
    let mut arguments = vec![first];
    while parser.consume_token(&Token::Comma) || take_any(parser, &["IN", "PLACING", "FROM", "FOR"]).is_some()
    {
        arguments.push(parser.parse_expr()?);
    }
    Ok(arguments)
}

fn word_as_text(parser: &mut Parser<'_>) -> Parsed<Expr> {
    let token = parser.next_token();
    match &token.token {
        // `SHOW CREATE TABLE` writes it as the text that it has become.
        Token::Word(sqlparser::tokenizer::Word { value, .. }) | Token::SingleQuotedString(value) => {
            Ok(Expr::Value(Value::SingleQuotedString(value.to_uppercase()).with_span(token.span)))
        }
        _ => parser.expected("a unit such as DAY or SECOND", token),
    }
}

fn rounded(parser: &mut Parser<'_>) -> Parsed<Vec<Expr>> {
    let mut arguments = vec![parser.parse_expr()?];
    if take(parser, "TO") {
        arguments.push(word_as_text(parser)?);
    }
    Ok(arguments)
}

/// The text, the characters, and the side.
fn trimmed(parser: &mut Parser<'_>) -> Parsed<Vec<Expr>> {
    let side = text(take_any(parser, &["BOTH", "LEADING", "TRAILING"]).unwrap_or("BOTH"));
    let first = if parser.peek_keyword(Keyword::FROM) { text(" ") } else { parser.parse_expr()? };
    Ok(if take(parser, "FROM") {
        vec![parser.parse_expr()?, first, side]
    } else {
        vec![first, text(" "), side]
    })
}

/// The literal after `TIMESTAMP WITH LOCAL TIME ZONE`.
fn instant(parser: &mut Parser<'_>) -> Parsed<Expr> {
    let data_type = DataType::Custom(Ident::new("TIMESTAMP WITH LOCAL TIME ZONE").into(), Vec::new());
    Ok(Expr::TypedString(TypedString { data_type, value: parser.parse_value()?, uses_odbc_syntax: false }))
}

/// Flink allows several values after `WHEN`. They become a row.
fn case(parser: &mut Parser<'_>) -> Parsed<Expr> {
    let case_token = AttachedToken(parser.next_token());
    let operand =
        if parser.peek_keyword(Keyword::WHEN) { None } else { Some(Box::new(parser.parse_expr()?)) };
    let mut conditions = Vec::new();
    while conditions.is_empty() || parser.peek_keyword(Keyword::WHEN) {
        parser.expect_keyword_is(Keyword::WHEN)?;
        let mut values = listed(parser, Vec::new())?;
        let condition = if values.len() == 1 { values.remove(0) } else { Expr::Tuple(values) };
        parser.expect_keyword_is(Keyword::THEN)?;
        conditions.push(CaseWhen { condition, result: parser.parse_expr()? });
    }
    let else_result = if take(parser, "ELSE") { Some(Box::new(parser.parse_expr()?)) } else { None };
    let end_token = AttachedToken(parser.expect_keyword(Keyword::END)?);
    Ok(Expr::Case { case_token, end_token, operand, conditions, else_result })
}

/// sqlparser has no place for Flink's types, so a cast keeps the text of its type.
fn cast(parser: &mut Parser<'_>, name: &Ident) -> Parsed<Expr> {
    parser.advance_token();
    parser.advance_token();
    let expr = Box::new(parser.parse_expr()?);
    parser.expect_keyword_is(Keyword::AS)?;
    let data_type = DataType::Custom(Ident::new(type_text(parser)?).into(), Vec::new());
    take(parser, "NOT NULL");
    parser.expect_token(&Token::RParen)?;
    let kind = if name.value == "CAST" { CastKind::Cast } else { CastKind::TryCast };
    Ok(Expr::Cast { kind, expr, data_type, format: None })
}

/// Reads a type, and gives a name of it that keeps its lengths and its units.
fn type_text(parser: &mut Parser<'_>) -> Parsed<String> {
    let start = parser.index();
    let sql_type = SqlType::parse(parser).map_err(for_parser)?;
    let tokens = Vec::from_iter((start..parser.index()).map(|index| parser.token_at(index).clone()));
    if !sql_type.is_interval() && lengths(&tokens).iter().all(|length| *length == Length::Any) {
        return Ok(sql_type.to_string());
    }
    let written = syntax::script::spelled(&tokens);
    Ok(if sql_type.is_nested() { written } else { written.to_uppercase() })
}

pub(super) fn named_type(name: &str) -> crate::Result<SqlType> {
    SqlType::parse(&mut syntax::parser(syntax::tokenize(name)?))
}
