//! Reads what follows `FROM`: tables, joins, window functions and `UNNEST`. It must not know what a name
//! means.

use sqlparser::ast::{Expr, Ident, Value};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{Reader, TABLE_FUNCTIONS, is_one_of};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::{Alias, Constraint, Factor, From, Join, Source, TableCall, WindowCall};
use crate::query::plan::JoinKind;
use crate::syntax::{Name, Path};
use crate::unknown_name;

const WINDOW_FUNCTIONS: &str = "TUMBLE HOP CUMULATE SESSION";

impl Reader {
    pub(super) fn relations(&mut self) -> Result<From> {
        let mut from = From { first: self.factor()?, joins: Vec::new() };
        loop {
            let position = self.position();
            if self.parser.consume_token(&Token::Comma) || self.take("CROSS JOIN") {
                let (kind, constraint) = (JoinKind::Inner, Constraint::None);
                from.joins.push(Join { position, kind, right: self.factor()?, constraint });
                continue;
            }
            if let Some(join) = self.apply()? {
                from.joins.push(join);
                continue;
            }
            if !is_one_of(self.peek(0), "NATURAL JOIN INNER LEFT RIGHT FULL") {
                return Ok(from);
            }
            let is_natural = self.take("NATURAL");
            let outer = [("LEFT", JoinKind::Left), ("RIGHT", JoinKind::Right), ("FULL", JoinKind::Full)];
            let kind = outer.into_iter().find(|(word, _)| self.take(word)).map(|(_, kind)| kind);
            self.take(if kind.is_some() { "OUTER" } else { "INNER" });
            self.expect("JOIN")?;
            let right = self.factor()?;
            let constraint = if is_natural {
                Constraint::Natural
            } else if self.take("USING") {
                Constraint::Using(self.names()?)
            } else if self.take("ON") {
                Constraint::On(Box::new(self.expression()?))
            } else {
                return Err(self.expected("ON or USING"));
            };
            from.joins.push(Join { position, kind: kind.unwrap_or(JoinKind::Inner), right, constraint });
        }
    }

    /// `CROSS APPLY` is `CROSS JOIN LATERAL`, and `OUTER APPLY` is `LEFT JOIN LATERAL ... ON TRUE`.
    fn apply(&mut self) -> Result<Option<Join>> {
        let (position, span) = (self.position(), self.parser.peek_token_ref().span);
        let (kind, constraint) = if self.take("CROSS APPLY") {
            (JoinKind::Inner, Constraint::None)
        } else if self.take("OUTER APPLY") {
            (JoinKind::Left, Constraint::On(Box::new(Expr::Value(Value::Boolean(true).with_span(span)))))
        } else {
            return Ok(None);
        };
        let mut right = self.factor()?;
        if let Source::Query { is_lateral, .. } = &mut right.source {
            *is_lateral = true;
        }
        Ok(Some(Join { position, kind, right, constraint }))
    }

    fn factor(&mut self) -> Result<Factor> {
        let mut factor =
            Factor { position: self.position(), source: self.source()?, as_of: None, alias: None };
        factor.as_of = self.after("FOR SYSTEM_TIME AS OF")?.map(Box::new);
        factor.alias = self.alias()?;
        let position = self.position();
        if self.take("MATCH_RECOGNIZE") {
            let source = Source::Match { input: Box::new(factor), tokens: self.enclosed_tokens()? };
            factor = Factor { position, source, as_of: None, alias: self.alias()? };
        }
        Ok(factor)
    }

    fn alias(&mut self) -> Result<Option<Alias>> {
        self.optional_name()?.map(|name| self.with_columns(name)).transpose()
    }

    pub(super) fn with_columns(&mut self, name: Ident) -> Result<Alias> {
        Ok(Alias { name, columns: if *self.peek(0) == Token::LParen { self.names()? } else { Vec::new() } })
    }

    fn enclosed_tokens(&mut self) -> Result<Vec<TokenWithSpan>> {
        self.symbol(&Token::LParen)?;
        let (mut tokens, mut depth) = (Vec::new(), 0);
        while let Some(token) = self.parser.next_token_no_skip() {
            match token.token {
                Token::RParen if depth == 0 => return Ok(tokens),
                Token::RParen => depth -= 1,
                Token::LParen => depth += 1,
                _ => {}
            }
            tokens.push(token.clone());
        }
        Err(self.expected("')'"))
    }

    fn source(&mut self) -> Result<Source> {
        let is_lateral = self.take("LATERAL");
        if let Some(index) = self.inner_query() {
            Ok(Source::Query { index, is_lateral })
        } else if self.take("TABLE") {
            self.enclosed(Self::function)
        } else if *self.peek(0) == Token::LParen
            && is_one_of(self.peek(1), "TABLE")
            && *self.peek(2) != Token::LParen
        {
            Ok(self.enclosed(|reader| reader.expect("TABLE").and_then(|()| reader.table()))?.source)
        } else if *self.peek(0) == Token::LParen {
            let from = self.enclosed(Self::relations)?;
            let is_bare = from.joins.is_empty() && from.first.alias.is_none() && from.first.as_of.is_none();
            Ok(if is_bare { from.first.source } else { Source::Nested(Box::new(from)) })
        } else if *self.peek(1) == Token::LParen {
            self.function()
        } else {
            Ok(self.table()?.source)
        }
    }

    /// The name of a table or view, or the path of files, with its hints.
    pub(super) fn table(&mut self) -> Result<Factor> {
        let position = self.position();
        let named = |name: Ident| Name { text: name.value, position: name.span.into() };
        let mut path = if let Token::SingleQuotedString(text) = self.peek(0).clone() {
            self.parser.advance_token();
            Path { is_file: true, ..Path::bare(Name { text, position }) }
        } else {
            Path::bare(named(self.name()?))
        };
        while !path.is_file && path.within.len() < 2 && self.parser.consume_token(&Token::Period) {
            path.within.push(std::mem::replace(&mut path.name, named(self.name()?)));
        }
        Ok(Factor {
            position,
            source: Source::Named { path, hints: self.hints()? },
            as_of: None,
            alias: None,
        })
    }

    fn function(&mut self) -> Result<Source> {
        if self.take("UNNEST") {
            let array = Box::new(self.enclosed(Self::expression)?);
            return Ok(Source::Unnest { array, has_ordinality: self.take("WITH ORDINALITY") });
        }
        let mut name = self.name()?;
        while self.parser.consume_token(&Token::Period) {
            name = self.name()?;
        }
        let function = name.value.to_uppercase();
        if function == "ML_PREDICT" {
            return self.prediction(name.span.into());
        }
        if function == "GEOFENCE" && self.has_table_arguments() {
            return self.geofence(name.span.into());
        }
        if !WINDOW_FUNCTIONS.split(' ').any(|known| known == function) {
            return self.declared_function(name);
        }
        let (mut input, mut time, mut partition_by, mut lengths) = (None, None, Vec::new(), Vec::new());
        self.symbol(&Token::LParen)?;
        self.list(|reader| {
            let label =
                (*reader.peek(1) == Token::RArrow).then(|| reader.parser.parse_identifier()).transpose()?;
            let _ = reader.parser.consume_token(&Token::RArrow);
            if time.is_none() && reader.take("DESCRIPTOR") {
                time = Some(reader.enclosed(Self::name)?);
            } else if input.is_none()
                && let Some(table) = reader.table_argument()?
            {
                input = Some(table);
                partition_by = reader.partition_by()?;
            } else {
                lengths.push((label, reader.expression()?));
            }
            Ok(())
        })?;
        self.symbol(&Token::RParen)?;
        let (Some(input), Some(time)) = (input, time) else {
            let reason = format!("write {function}(TABLE name, DESCRIPTOR(time_column), INTERVAL ...)");
            return Err(SqlProblem::new(name.span, reason));
        };
        Ok(Source::Window(Box::new(WindowCall { function, input, partition_by, time, lengths })))
    }

    /// The arguments of a table function that is not built in. Only those take tables.
    fn declared_function(&mut self, name: Ident) -> Result<Source> {
        if is_one_of(self.peek(1), "TABLE") || *self.peek(2) == Token::RArrow {
            let problem = unknown_name::problem(name.span, format!("table function '{}'", name.value));
            return Err(problem.near(&name.value.to_uppercase(), TABLE_FUNCTIONS.split(' ')));
        }
        let arguments = self.enclosed(|reader| match reader.peek(0) {
            Token::RParen => Ok(Vec::new()),
            _ => reader.list(Self::expression),
        })?;
        Ok(Source::Function(TableCall { name, arguments }))
    }

    pub(super) fn table_argument(&mut self) -> Result<Option<Factor>> {
        let (has_word, position) = (self.take("TABLE"), self.position());
        match self.inner_query() {
            Some(index) => {
                let source = Source::Query { index, is_lateral: false };
                Ok(Some(Factor { position, source, as_of: None, alias: None }))
            }
            None if has_word && *self.peek(0) == Token::LParen => self.enclosed(Self::table).map(Some),
            None => has_word.then(|| self.table()).transpose(),
        }
    }

    pub(super) fn partition_by(&mut self) -> Result<Vec<Ident>> {
        if !self.take("PARTITION BY") {
            return Ok(Vec::new());
        }
        if *self.peek(0) == Token::LParen {
            return self.names();
        }
        let mut names = vec![self.name()?];
        // Commas also part the arguments: a name of the list is followed by another one.
        while (self.peek(0), self.peek(2)) == (&Token::Comma, &Token::Comma) {
            self.parser.advance_token();
            names.push(self.name()?);
        }
        Ok(names)
    }
}
