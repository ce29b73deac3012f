//! Reads what stands between the parentheses of `MATCH_RECOGNIZE`. The binder calls it. It must not know
//! columns or types.
//!
//! The pattern itself is read by the parser of job graphs, from the text of its tokens: sqlparser takes `B*?`
//! for `(B*)?`.

use sqlparser::ast::{Expr, Ident, OrderByExpr};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use weir_graph::pattern::term::Term;

use super::{Reader, is_blank, is_one_of};
use crate::problem::{Position, Result, SqlProblem};

/// What the name of a function begins with when `FINAL` stood before it.
pub(in crate::query) const FINAL: &str = "FINAL ";

/// `MATCH_RECOGNIZE`, as it was written.
#[derive(Default)]
pub(in crate::query) struct Clause {
    pub(in crate::query) partition: Vec<Expr>,
    pub(in crate::query) order: Vec<OrderByExpr>,
    pub(in crate::query) measures: Vec<(Expr, Ident)>,
    /// As the setting `rows` of the operator has it.
    pub(in crate::query) rows: &'static str,
    /// The words of the setting `after_match_skip`, and the variable after them.
    pub(in crate::query) skip: Option<(&'static str, Option<Ident>)>,
    pub(in crate::query) pattern: String,
    pub(in crate::query) variables: Vec<String>,
    pub(in crate::query) excludes: bool,
    pub(in crate::query) within: Option<Expr>,
    pub(in crate::query) emits_timeouts: bool,
    pub(in crate::query) emits_early: bool,
    pub(in crate::query) subsets: Vec<(Ident, Vec<Ident>)>,
    pub(in crate::query) conditions: Vec<(Ident, Expr)>,
}

/// Reads the clause.
pub(in crate::query) fn clause(tokens: &[TokenWithSpan]) -> Result<Clause> {
    let mut reader = Reader::new(prepared(tokens));
    let mut clause = Clause::default();
    if reader.take("PARTITION BY") {
        clause.partition = reader.list(Reader::expression)?;
    }
    reader.expect("ORDER BY")?;
    clause.order = reader.list(Reader::ordering)?;
    if reader.take("MEASURES") {
        clause.measures = reader.list(|reader| {
            let value = reader.expression()?;
            reader.expect("AS")?;
            Ok((value, reader.name()?))
        })?;
    }
    clause.rows = reader.rows_per_match();
    reader.emissions(&mut clause);
    if reader.take("AFTER MATCH SKIP") {
        clause.skip = Some(reader.skip()?);
    }
    reader.expect("PATTERN")?;
    reader.pattern(&mut clause)?;
    clause.within = reader.after("WITHIN")?;
    reader.emissions(&mut clause);
    if reader.take("SUBSET") {
        clause.subsets = reader.list(|reader| {
            let name = reader.variable()?;
            reader.symbol(&Token::Eq)?;
            Ok((name, reader.enclosed(|reader| reader.list(Reader::variable))?))
        })?;
    }
    if reader.take("DEFINE") {
        clause.conditions = reader.list(|reader| {
            let name = reader.variable()?;
            reader.expect("AS")?;
            Ok((name, reader.expression()?))
        })?;
    }
    reader.emissions(&mut clause);
    match reader.peek(0) {
        Token::EOF => Ok(clause),
        _ if clause.conditions.is_empty() => {
            Err(reader.expected("WITHIN, EMIT TIMEOUT, EMIT EARLY, SUBSET or DEFINE"))
        }
        _ => Err(reader.expected("',' or the end of MATCH_RECOGNIZE")),
    }
}

/// The tokens as sqlparser can read them. `RUNNING` before a call goes, `FINAL` becomes a part of its name,
/// and a name before a dot gets quotes, so that a variable may be called `END`.
fn prepared(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let mut prepared: Vec<TokenWithSpan> = Vec::new();
    for token in tokens.iter().filter(|token| !is_blank(token)) {
        match (&token.token, prepared.as_mut_slice()) {
            (Token::Period, [.., before]) => {
                if let Token::Word(word) = &before.token {
                    before.token = Token::make_word(&word.value, Some('`'));
                }
            }
            (Token::LParen, [.., prefix, name]) if is_navigation(&name.token) => {
                if is_one_of(&prefix.token, "FINAL") {
                    name.token = Token::make_word(&format!("{FINAL}{}", name.token), None);
                }
                if is_one_of(&prefix.token, "FINAL RUNNING") {
                    prepared.remove(prepared.len() - 2);
                }
            }
            _ => {}
        }
        prepared.push(token.clone());
    }
    prepared
}

fn is_navigation(name: &Token) -> bool {
    is_one_of(name, "FIRST LAST PREV NEXT CLASSIFIER") || crate::scalar::is_aggregate(&name.to_string())
}

impl Reader {
    fn rows_per_match(&mut self) -> &'static str {
        let forms = [
            ("ALL ROWS PER MATCH SHOW EMPTY MATCHES", "all"),
            ("ALL ROWS PER MATCH OMIT EMPTY MATCHES", "all_omit_empty"),
            ("ALL ROWS PER MATCH WITH UNMATCHED ROWS", "all_with_unmatched"),
            ("ALL ROWS PER MATCH", "all"),
            ("ONE ROW PER MATCH", "one"),
        ];
        forms.into_iter().find(|(words, _)| self.take(words)).map_or("one", |(_, setting)| setting)
    }

    fn emissions(&mut self, clause: &mut Clause) {
        loop {
            if self.take("EMIT TIMEOUT") {
                clause.emits_timeouts = true;
            } else if self.take("EMIT EARLY") {
                clause.emits_early = true;
            } else {
                return;
            }
        }
    }

    fn skip(&mut self) -> Result<(&'static str, Option<Ident>)> {
        if let Some(words) = ["past last row", "to next row"].into_iter().find(|words| self.take(words)) {
            return Ok((words, None));
        }
        let words = ["to first", "to last", "to"].into_iter().find(|words| self.take(words));
        let words = words.ok_or_else(|| self.expected("PAST LAST ROW, TO NEXT ROW, TO FIRST or TO LAST"))?;
        Ok((words, Some(self.variable()?)))
    }

    /// Any word may name a variable.
    fn variable(&mut self) -> Result<Ident> {
        match self.peek(0) {
            Token::Word(_) => Ok(self.parser.parse_identifier()?),
            _ => Err(self.expected("the name of a variable")),
        }
    }

    fn pattern(&mut self, clause: &mut Clause) -> Result<()> {
        self.symbol(&Token::LParen)?;
        let (mut text, mut depth) = (String::new(), 0);
        // Where each token begins in the text, and in the script.
        let mut places: Vec<(usize, Position)> = Vec::new();
        let mut end = None;
        loop {
            let token = self.parser.next_token();
            let is_apart = end.replace(token.span.end).is_some_and(|end| end != token.span.start);
            places.push((text.len() + usize::from(is_apart), token.span.into()));
            match token.token {
                Token::RParen if depth == 0 => break,
                Token::RParen => depth -= 1,
                Token::LParen => depth += 1,
                Token::EOF => return Err(self.expected("')'")),
                _ => {}
            }
            text.push_str(&format!("{}{}", if is_apart { " " } else { "" }, token.token));
        }
        let (term, variables) = Term::parse(&text).map_err(|error| {
            let place = places.iter().rfind(|(offset, _)| *offset <= error.offset);
            SqlProblem::new(place.map_or(Position::default(), |(_, place)| *place), error.reason)
        })?;
        (clause.pattern, clause.variables, clause.excludes) = (text, variables, term.excludes());
        Ok(())
    }
}
