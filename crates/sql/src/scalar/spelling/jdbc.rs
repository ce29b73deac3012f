//! JDBC's escape for functions, `{fn UCASE(name)}`, which becomes the call that it stands for.

use sqlparser::ast::{CastKind, DataType, Expr, Ident};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::{Parsed, enclosed, function};
use crate::syntax::script::is_word;

/// The functions that JDBC knows under another name.
const NAMES: [(&str, &str); 8] = [
    ("UCASE", "UPPER"),
    ("LCASE", "LOWER"),
    ("LENGTH", "CHAR_LENGTH"),
    ("CHAR", "CHR"),
    ("LOG", "LN"),
    ("CURDATE", "CURRENT_DATE"),
    ("CURTIME", "LOCALTIME"),
    ("DATABASE", "CURRENT_DATABASE"),
];

pub(super) fn is_next(parser: &Parser<'_>) -> bool {
    is_word(&parser.peek_nth_token_ref(1).token, "FN")
}

pub(super) fn parse(parser: &mut Parser<'_>) -> Parsed<Expr> {
    parser.advance_token();
    parser.advance_token();
    let first = parser.peek_token();
    let is_call = |name: &str| is_word(&first.token, name) && parser.peek_nth_token(1).token == Token::LParen;
    let call = if let Some((_, own)) = NAMES.iter().find(|(name, _)| is_call(name)) {
        let arguments =
            |parser: &mut Parser<'_>| parser.parse_comma_separated0(Parser::parse_expr, Token::RParen);
        enclosed(parser, Ident::with_span(first.span, *own), arguments, Token::RParen)?
    } else if is_call("INSERT") {
        insert(parser)?
    } else if is_call("CONVERT") {
        convert(parser)?
    } else {
        parser.parse_expr()?
    };
    parser.expect_token(&Token::RBrace)?;
    Ok(call)
}

/// `INSERT(text, start, length, new)` is `OVERLAY(text, new, start, length)`.
fn insert(parser: &mut Parser<'_>) -> Parsed<Expr> {
    let name = Ident::with_span(parser.next_token().span, "OVERLAY");
    parser.advance_token();
    let mut arguments = parser.parse_comma_separated(Parser::parse_expr)?;
    if arguments.len() != 4 {
        return parser.expected("a text, a start, a length and a new text", parser.peek_token());
    }
    parser.expect_token(&Token::RParen)?;
    arguments[1..].rotate_right(1);
    Ok(function(name, arguments))
}

/// `CONVERT(value, SQL_INTEGER)` is a cast.
fn convert(parser: &mut Parser<'_>) -> Parsed<Expr> {
    parser.advance_token();
    parser.advance_token();
    let expr = Box::new(parser.parse_expr()?);
    parser.expect_token(&Token::Comma)?;
    let name = parser.parse_identifier()?.value.to_uppercase();
    parser.expect_token(&Token::RParen)?;
    let data_type = DataType::Custom(Ident::new(name.trim_start_matches("SQL_")).into(), Vec::new());
    Ok(Expr::Cast { kind: CastKind::Cast, expr, data_type, format: None })
}
