//! Reads the clauses of a query from its tokens; sqlparser reads only the expressions in them. The binder
//! calls it. It must not know what a name means.
//!
//! Queries in parentheses are read first, from the inside out, and each leaves `(SELECT ?index)` in its
//! place. So a subquery in an expression is read by this parser too, nothing is read twice, and an error is
//! reported where it is.

mod from;
mod geofence;
pub(super) mod pattern;
mod predict;

use std::ops::ControlFlow;

use sqlparser::ast::{self as sql, Expr, Ident, OrderByExpr, Visit, Visitor};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Whitespace};

use super::ast::{Body, Hint, Item, Queries, Query, QueryIndex, Select, SetOperator, SetStep};
use crate::limits::{EXPRESSION_DEPTH_MAX, TOKENS_MAX, too_deep, too_large};
use crate::problem::{Position, Result, SqlProblem};
use crate::syntax;

const PARENTHESES_DEPTH_MAX: usize = 100;
/// Most sets of one `GROUP BY`: each is an operator.
pub(super) const GROUPING_SETS_MAX: usize = 64;

/// The table functions that are built in.
pub(super) const TABLE_FUNCTIONS: &str = "TUMBLE HOP CUMULATE SESSION UNNEST ML_PREDICT GEOFENCE";

/// Words that end an item or a relation, and so are no alias.
const RESERVED: &str = "CROSS EXCEPT FETCH FOR FROM FULL GROUP HAVING INNER INTERSECT JOIN LATERAL LEFT \
                        LIMIT MATCH_RECOGNIZE MINUS NATURAL OFFSET ON ORDER OUTER QUALIFY RIGHT SELECT \
                        TABLESAMPLE UNION USING WHERE WINDOW WITH";

/// Words that go on with a query, and have no `BY` after them.
const CLAUSES: &str = "FROM HAVING JOIN LIMIT QUALIFY UNION WHERE";

/// Reads a query.
pub(super) fn parse(tokens: &[TokenWithSpan]) -> Result<Queries> {
    if let Some(token) = tokens.get(TOKENS_MAX) {
        return Err(too_large(
            token.span,
            format!("a query has at most {TOKENS_MAX} words, signs and blanks"),
        ));
    }
    let mut all = Vec::new();
    let (mut rest, mut opened): (Vec<TokenWithSpan>, Vec<usize>) = (Vec::new(), Vec::new());
    // A hint before the query is that of the table of an INSERT.
    for token in tokens.iter().skip_while(|token| is_blank(token)) {
        match token.token {
            Token::LParen if opened.len() == PARENTHESES_DEPTH_MAX => {
                let why = format!("at most {PARENTHESES_DEPTH_MAX} parentheses may be open");
                return Err(too_large(token.span, format!("{why}; move a part into a view")));
            }
            Token::LParen => opened.push(rest.len() + 1),
            Token::RParen => {
                if let Some(start) = opened.pop().filter(|start| is_query(rest.split_at(*start))) {
                    let span = rest[start - 1].span;
                    let mut inner = rest.split_off(start);
                    inner.push(token.clone());
                    all.push(Reader::new(inner).whole(&Token::RParen)?);
                    let mark =
                        [Token::make_keyword("SELECT"), Token::Placeholder(format!("?{}", all.len() - 1))];
                    rest.extend(mark.map(|token| TokenWithSpan::new(token, span)));
                }
            }
            _ => {}
        }
        rest.push(token.clone());
    }
    if let Some(start) = opened.pop() {
        return Err(SqlProblem::new(rest[start - 1].span, "this parenthesis is never closed"));
    }
    let end = rest
        .iter()
        .rfind(|token| !is_blank(token))
        .map(|token| Position::from(token.span))
        .unwrap_or_default();
    all.push(Reader::new(rest).whole(&Token::EOF).map_err(|problem| problem.or_at(end))?);
    Ok(Queries { all })
}

/// Which query stands where an expression has this subquery.
pub(super) fn index_of(subquery: &sql::Query) -> Result<QueryIndex> {
    let index = subquery.body.as_select().and_then(|select| match select.projection.as_slice() {
        [item] => item.to_string().strip_prefix('?')?.parse().ok(),
        _ => None,
    });
    index.ok_or_else(|| SqlProblem::new(sql::Spanned::span(subquery), "expected SELECT or VALUES here"))
}

fn is_blank(token: &TokenWithSpan) -> bool {
    matches!(token.token, Token::Whitespace(_))
}

fn hint_text(token: &Token) -> Option<&str> {
    let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token else { return None };
    comment.strip_prefix('+')
}

fn is_one_of(token: &Token, words: &str) -> bool {
    let Token::Word(word) = token else { return false };
    word.quote_style.is_none() && words.split(' ').any(|one| one.eq_ignore_ascii_case(&word.value))
}

/// Whether what stands between two parentheses is a query. `before` ends with the first of them.
fn is_query((before, tokens): (&[TokenWithSpan], &[TokenWithSpan])) -> bool {
    let first: Vec<&Token> = tokens.iter().filter(|t| !is_blank(t)).map(|t| &t.token).take(20).collect();
    match first.iter().position(|token| **token != Token::LParen) {
        None => false,
        Some(0) => is_one_of(first[0], "SELECT WITH VALUES"),
        Some(depth) => {
            let continues =
                |token: &&Token| is_one_of(token, "UNION INTERSECT EXCEPT MINUS ORDER LIMIT FETCH");
            // `IN ((SELECT ...))` is no list of one value, and `ABS((SELECT ...))` no query after a name.
            let word = before.iter().rev().skip(1).find(|token| !is_blank(token));
            let takes_query = word.is_some_and(|word| is_one_of(&word.token, "IN EXISTS ANY SOME ALL AS"));
            is_one_of(first[depth], "SELECT") && first.get(2 * depth + 2).map_or(takes_query, continues)
        }
    }
}

/// Reads one query whose inner queries were read before.
struct Reader {
    parser: Parser<'static>,
    /// Where the hints are that no clause has taken yet.
    hints_left: Vec<Span>,
    /// The last alias that had no `AS`, and the index of the parser behind it.
    bare_alias: Option<(Ident, usize)>,
}

impl Reader {
    fn new(tokens: Vec<TokenWithSpan>) -> Self {
        let hints_left = tokens.iter().filter(|token| hint_text(&token.token).is_some());
        let hints_left = hints_left.map(|token| token.span).collect();
        Reader { parser: syntax::parser(tokens), hints_left, bare_alias: None }
    }

    fn position(&self) -> Position {
        self.parser.peek_token_ref().span.into()
    }

    fn peek(&self, ahead: usize) -> &Token {
        &self.parser.peek_nth_token_ref(ahead).token
    }

    /// Takes these words if all of them come next.
    fn take(&mut self, words: &str) -> bool {
        let are_next = words.split(' ').enumerate().all(|(ahead, word)| is_one_of(self.peek(ahead), word));
        if are_next {
            words.split(' ').for_each(|_| self.parser.advance_token());
        }
        are_next
    }

    fn expected(&self, what: &str) -> SqlProblem {
        let found = match self.peek(0) {
            Token::EOF => "the end of the statement".to_owned(),
            other => other.to_string(),
        };
        SqlProblem::new(self.position(), format!("expected {what}, found {found}"))
    }

    fn expect(&mut self, words: &str) -> Result<()> {
        if self.take(words) { Ok(()) } else { Err(self.expected(words)) }
    }

    fn symbol(&mut self, token: &Token) -> Result<()> {
        if self.parser.consume_token(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.parser.consume_token(&Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn enclosed<T>(&mut self, inner: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.symbol(&Token::LParen)?;
        let inner = inner(self)?;
        self.symbol(&Token::RParen)?;
        Ok(inner)
    }

    fn name(&mut self) -> Result<Ident> {
        if !matches!(self.peek(0), Token::Word(_)) || is_one_of(self.peek(0), RESERVED) {
            return Err(self.expected("a name"));
        }
        Ok(self.parser.parse_identifier()?)
    }

    fn names(&mut self) -> Result<Vec<Ident>> {
        self.enclosed(|reader| reader.list(Self::name))
    }

    fn optional_name(&mut self) -> Result<Option<Ident>> {
        let is_name = matches!(self.peek(0), Token::Word(_)) && !is_one_of(self.peek(0), RESERVED);
        if self.take("AS") {
            return self.name().map(Some);
        }
        let name = is_name.then(|| self.name()).transpose()?;
        self.bare_alias = name.clone().map(|name| (name, self.parser.index()));
        Ok(name)
    }

    /// Reads what sqlparser can read, and refuses it if it is too deep to be walked.
    fn bounded<T: Visit + sql::VisitMut>(
        &mut self,
        read: impl FnOnce(&mut Parser<'static>) -> std::result::Result<T, sqlparser::parser::ParserError>,
    ) -> Result<T> {
        let position = self.position();
        let check_depth = |tree: &T| match Visit::visit(tree, &mut Depth(0)) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(too_deep(position)),
        };
        let mut tree = read(&mut self.parser).map_err(|error| syntax::problem(error).or_at(position))?;
        check_depth(&tree)?;
        weir_expr::end_escapes(&mut tree);
        check_depth(&tree)?;
        Ok(tree)
    }

    fn expression(&mut self) -> Result<Expr> {
        // LEFT and RIGHT are functions too.
        if is_one_of(self.peek(0), RESERVED) && !is_one_of(self.peek(0), "LEFT RIGHT") {
            return Err(self.expected("an expression"));
        }
        self.bounded(Parser::parse_expr)
    }

    fn after(&mut self, words: &str) -> Result<Option<Expr>> {
        self.take(words).then(|| self.expression()).transpose()
    }

    fn count(&mut self) -> Result<i64> {
        let Token::Number(digits, _) = self.peek(0) else { return Err(self.expected("a number of rows")) };
        let count: u32 = digits.parse().map_err(|_| self.expected("a number of rows"))?;
        self.parser.advance_token();
        Ok(count.into())
    }

    /// Takes the mark of an inner query, if one comes next.
    fn inner_query(&mut self) -> Option<QueryIndex> {
        let (Token::LParen, Token::Placeholder(mark)) = (self.peek(0), self.peek(2)) else { return None };
        let index = mark.strip_prefix('?')?.parse().ok().filter(|_| is_one_of(self.peek(1), "SELECT"))?;
        (0..4).for_each(|_| self.parser.advance_token());
        Some(index)
    }

    /// The hints in the comments that come next.
    fn hints(&mut self) -> Result<Vec<Hint>> {
        let mut hints = Vec::new();
        for ahead in 0.. {
            let TokenWithSpan { token: blank @ Token::Whitespace(_), span } =
                self.parser.peek_nth_token_no_skip(ahead)
            else {
                break;
            };
            if let Some(text) = hint_text(&blank) {
                self.hints_left.retain(|left| *left != span);
                let read =
                    syntax::tokenize(text).and_then(|tokens| Reader::new(tokens).hint_list(span.into()));
                hints.extend(
                    read.map_err(|wrong| SqlProblem::new(span, format!("in this hint: {}", wrong.reason)))?,
                );
            }
        }
        Ok(hints)
    }

    fn hint_list(&mut self, position: Position) -> Result<Vec<Hint>> {
        let option = |reader: &mut Self| -> Result<(String, String)> {
            let key = reader.parser.parse_identifier()?.value;
            let has_value = reader.parser.consume_token(&Token::Eq);
            Ok((key, if has_value { reader.parser.parse_literal_string()? } else { String::new() }))
        };
        let hints = self.list(|reader| {
            let name = reader.name()?.value.to_uppercase();
            let has_options = *reader.peek(0) == Token::LParen;
            let options =
                if has_options { reader.enclosed(|reader| reader.list(option))? } else { Vec::new() };
            Ok(Hint { position, name, options })
        })?;
        if *self.peek(0) == Token::EOF { Ok(hints) } else { Err(self.expected("its end")) }
    }

    fn whole(mut self, end: &Token) -> Result<Query> {
        let query = self.query()?;
        if *end == Token::EOF {
            let _ = self.parser.consume_token(&Token::SemiColon);
        }
        if let Some(hint) = self.hints_left.first().filter(|_| self.peek(0) == end) {
            return Err(SqlProblem::new(
                *hint,
                "a hint stands right after SELECT, or after the name of a table",
            ));
        }
        if self.peek(0) == end { Ok(query) } else { Err(self.unexpected_rest()) }
    }

    /// The problem of a query that goes on. A misspelled keyword may have been taken for an alias.
    fn unexpected_rest(&self) -> SqlProblem {
        let misspelled = |word: &str, at: Position, next: &Token| {
            let keywords = if is_one_of(next, "BY") { "GROUP ORDER" } else { CLAUSES };
            let problem = SqlProblem::new(at, format!("expected the end of the query, found {word}"));
            Some(problem.near(word, keywords.split(' '))).filter(|problem| problem.nearest.is_some())
        };
        let alias = self.bare_alias.as_ref().filter(|(_, index)| *index == self.parser.index());
        let of_alias =
            alias.and_then(|(name, _)| misspelled(&name.to_string(), name.span.into(), self.peek(0)));
        let of_next = || match self.peek(0) {
            next @ Token::Word(_) if !is_one_of(next, RESERVED) => {
                misspelled(&next.to_string(), self.position(), self.peek(1))
            }
            _ => None,
        };
        of_alias.or_else(of_next).unwrap_or_else(|| self.expected("the end of the query"))
    }

    fn query(&mut self) -> Result<Query> {
        let position = self.position();
        let mut with = Vec::new();
        if self.take("WITH") {
            if self.take("RECURSIVE") {
                return Err(SqlProblem::new(position, "WITH RECURSIVE is not supported"));
            }
            with = self.list(|reader| {
                let name = reader.name()?;
                let alias = reader.with_columns(name)?;
                reader.expect("AS")?;
                Ok((alias, reader.inner_query().ok_or_else(|| reader.expected("a query in parentheses"))?))
            })?;
        }
        let body = self.set_operations(false)?;
        let order_by = if self.take("ORDER BY") { self.list(Self::ordering)? } else { Vec::new() };
        let mut limit = self.take("LIMIT").then(|| self.count()).transpose()?;
        let offset = self.take("OFFSET").then(|| self.count()).transpose()?;
        let _ = offset.is_some() && (self.take("ROWS") || self.take("ROW"));
        if limit.is_none() && (self.take("FETCH FIRST") || self.take("FETCH NEXT")) {
            limit = Some(if matches!(self.peek(0), Token::Number(..)) { self.count()? } else { 1 });
            if !self.take("ROW ONLY") {
                self.expect("ROWS ONLY")?;
            }
        }
        Ok(Query { position, with, body, order_by, limit, offset: offset.unwrap_or(0) })
    }

    fn ordering(&mut self) -> Result<OrderByExpr> {
        self.bounded(Parser::parse_order_by_expr)
    }

    /// `INTERSECT` binds more tightly than `UNION` and `EXCEPT`.
    fn set_operations(&mut self, is_tight: bool) -> Result<Body> {
        let operand =
            |reader: &mut Self| if is_tight { reader.primary() } else { reader.set_operations(true) };
        let (first, mut steps) = (operand(self)?, Vec::new());
        loop {
            let position = self.position();
            let operator = match is_tight {
                true if self.take("INTERSECT") => SetOperator::Intersect,
                false if self.take("UNION") => SetOperator::Union,
                false if self.take("EXCEPT") || self.take("MINUS") => SetOperator::Except,
                _ => return Ok(if steps.is_empty() { first } else { Body::Set(Box::new(first), steps) }),
            };
            let is_all = !self.take("DISTINCT") && self.take("ALL");
            steps.push(SetStep { position, operator, is_all, right: operand(self)? });
        }
    }

    fn primary(&mut self) -> Result<Body> {
        let position = self.position();
        if let Some(index) = self.inner_query() {
            Ok(Body::Nested(index))
        } else if *self.peek(0) == Token::LParen {
            self.enclosed(Self::primary)
        } else if self.take("SELECT") {
            Ok(Body::Select(Box::new(self.select(position)?)))
        } else if self.take("VALUES") {
            Ok(Body::Values(self.list(Self::row)?))
        } else if self.take("TABLE") {
            Ok(Body::Table(self.table()?))
        } else {
            Err(self.expected("SELECT, VALUES or a query in parentheses"))
        }
    }

    fn row(&mut self) -> Result<Vec<Expr>> {
        if self.take("ROW") {
            return self.enclosed(|reader| reader.list(Self::expression));
        }
        Ok(match self.expression()? {
            Expr::Tuple(values) => values,
            value => vec![value],
        })
    }

    fn select(&mut self, position: Position) -> Result<Select> {
        let mut select = Select { position, hints: self.hints()?, ..Select::default() };
        select.is_distinct = !self.take("ALL") && self.take("DISTINCT");
        select.items = self.list(Self::item)?;
        select.from = self.take("FROM").then(|| self.relations()).transpose()?;
        select.filter = self.after("WHERE")?;
        if self.take("GROUP BY") {
            select.group_by = self.list(Self::grouping)?;
        }
        select.having = self.after("HAVING")?;
        if self.take("WINDOW") {
            select.windows = self.list(|reader| {
                let name = reader.name()?;
                reader.expect("AS")?;
                reader.symbol(&Token::LParen)?;
                Ok((name, reader.bounded(Parser::parse_window_spec)?))
            })?;
        }
        select.qualify = self.after("QUALIFY")?;
        Ok(select)
    }

    fn item(&mut self) -> Result<Item> {
        let position = self.position();
        let length = (0..).take_while(|name| *self.peek(2 * name + 1) == Token::Period).count();
        if *self.peek(2 * length) == Token::Mul {
            let mut qualifier = Vec::new();
            for _ in 0..length {
                qualifier.push(self.name()?);
                self.symbol(&Token::Period)?;
            }
            self.symbol(&Token::Mul)?;
            return Ok(Item::All(position, qualifier));
        }
        let mut value = self.expression()?;
        let name = self.optional_name()?.or_else(|| crate::scalar::unit_as_alias(&self.parser, &mut value));
        Ok(Item::One(Box::new(value), name))
    }

    /// The sets of expressions that one item of `GROUP BY` stands for.
    fn grouping(&mut self) -> Result<Vec<Vec<Expr>>> {
        let position = self.position();
        if self.take("GROUPING SETS") {
            self.symbol(&Token::LParen)?;
            let sets = self.list(Self::grouping)?;
            self.symbol(&Token::RParen)?;
            return Ok(sets.concat());
        }
        let Some(word) = self.parser.parse_one_of_keywords(&[Keyword::ROLLUP, Keyword::CUBE]) else {
            return Ok(vec![self.grouping_set()?]);
        };
        let parts = self.enclosed(|reader| reader.list(Self::grouping_set))?;
        if word == Keyword::ROLLUP && parts.len() < GROUPING_SETS_MAX {
            return Ok((0..=parts.len()).rev().map(|length| parts[..length].concat()).collect());
        }
        if parts.len() > GROUPING_SETS_MAX.ilog2() as usize {
            return Err(SqlProblem::new(
                position,
                format!("these are more than {GROUPING_SETS_MAX} grouping sets"),
            ));
        }
        let subset = |mask: usize| {
            let chosen = parts.iter().enumerate().filter(|(index, _)| mask >> index & 1 == 1);
            chosen.flat_map(|(_, part)| part.clone()).collect()
        };
        Ok((0..1 << parts.len()).rev().map(subset).collect())
    }

    fn grouping_set(&mut self) -> Result<Vec<Expr>> {
        if self.parser.consume_tokens(&[Token::LParen, Token::RParen]) { Ok(Vec::new()) } else { self.row() }
    }
}

/// Stops at an expression that is too deep.
struct Depth(usize);

impl Visitor for Depth {
    type Break = ();

    fn pre_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.0 += 1;
        if self.0 > EXPRESSION_DEPTH_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.0 -= 1;
        ControlFlow::Continue(())
    }
}
