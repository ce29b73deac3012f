//! Reads the small parts that statements are made of: words, names, texts and lists. The parsers of
//! statements use it. It must not know a statement.

use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Whitespace};
use weir_connector_spec::written_secret;

use super::script::{is_significant, is_word};
use crate::problem::{Position, Result, SqlProblem};

/// A name or a text of the script, with its place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Name {
    /// What it says, without quotes.
    pub text: String,
    /// Where it is.
    pub position: Position,
}

/// The name of a table or a view as it was written, or the path of files.
#[derive(Clone, Debug)]
pub struct Path {
    /// What is before the name: nothing, a database, or a catalog and a database.
    pub within: Vec<Name>,
    /// The name.
    pub name: Name,
    /// Whether the name is a path in single quotes.
    pub is_file: bool,
}

impl Path {
    /// A name in the database that is in use.
    pub fn bare(name: Name) -> Path {
        Path { within: Vec::new(), name, is_file: false }
    }
}

/// A place in the tokens of one statement.
pub(super) struct Reader<'a> {
    tokens: &'a [TokenWithSpan],
    pub(super) parser: Parser<'static>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(tokens: &'a [TokenWithSpan]) -> Self {
        // With a token for the end, a statement that ends too early has a place too.
        let end = tokens.iter().rfind(|token| is_significant(token)).map_or(Span::empty(), |last| last.span);
        let end = TokenWithSpan::new(Token::EOF, Span::new(end.end, end.end));
        Reader { tokens, parser: super::parser(tokens.iter().cloned().chain([end]).collect()) }
    }

    /// The next token, or one further on.
    pub(super) fn peek(&self, ahead: usize) -> &Token {
        &self.parser.peek_nth_token_ref(ahead).token
    }

    pub(super) fn position(&self) -> Position {
        self.parser.peek_token_ref().span.into()
    }

    /// Whether these words, separated by blanks, come next.
    pub(super) fn sees(&self, words: &str) -> bool {
        words.split(' ').enumerate().all(|(ahead, word)| is_word(self.peek(ahead), word))
    }

    /// Takes these words if they come next.
    pub(super) fn eat(&mut self, words: &str) -> bool {
        let is_there = self.sees(words);
        words.split(' ').filter(|_| is_there).for_each(|_| self.parser.advance_token());
        is_there
    }

    /// Takes the first of these phrases that comes next.
    pub(super) fn one_of(&mut self, phrases: &[&'static str]) -> Result<&'static str> {
        match phrases.iter().find(|phrase| self.eat(phrase)) {
            Some(phrase) => Ok(phrase),
            None => Err(self.expected_one_of(phrases)),
        }
    }

    pub(super) fn expected_one_of(&self, phrases: &[&str]) -> SqlProblem {
        let listed = match phrases.split_last() {
            Some((last, others @ [_, ..])) => format!("{} or {last}", others.join(", ")),
            _ => phrases.concat(),
        };
        let (found, problem) = (self.peek(0).to_string(), self.expected(&listed));
        let firsts = phrases.iter().filter_map(|phrase| phrase.split(' ').next());
        let others = firsts.filter(|first| !first.eq_ignore_ascii_case(&found));
        if matches!(self.peek(0), Token::Word(_)) { problem.near(&found, others) } else { problem }
    }

    pub(super) fn expected(&self, what: &str) -> SqlProblem {
        let found = match self.peek(0) {
            Token::EOF => "the end of the statement".to_owned(),
            // It may be a secret.
            Token::SingleQuotedString(_) => "a text".to_owned(),
            other => format!("'{other}'"),
        };
        SqlProblem::new(self.position(), format!("expected {what}, found {found}"))
    }

    pub(super) fn mark(&mut self, mark: &Token) -> Result<()> {
        if self.parser.consume_token(mark) { Ok(()) } else { Err(self.expected(&format!("'{mark}'"))) }
    }

    pub(super) fn is_at_end(&self) -> bool {
        *self.peek(0) == Token::EOF
    }

    pub(super) fn end(&self) -> Result<()> {
        if self.is_at_end() { Ok(()) } else { Err(self.expected("';'")) }
    }

    pub(super) fn name(&mut self, what: &str) -> Result<Name> {
        let Token::Word(word) = self.peek(0) else { return Err(self.expected(what)) };
        let name = Name { text: word.value.clone(), position: self.position() };
        self.parser.advance_token();
        Ok(name)
    }

    /// Names with periods between them.
    pub(super) fn names(&mut self, count_max: usize) -> Result<Vec<Name>> {
        let mut names = vec![self.name("a name")?];
        while names.len() < count_max && self.parser.consume_token(&Token::Period) {
            names.push(self.name("a name")?);
        }
        Ok(names)
    }

    /// The name of a table or a view.
    pub(super) fn path(&mut self) -> Result<Path> {
        let mut within = self.names(3)?;
        let name = within.pop().ok_or_else(|| self.expected("a name"))?;
        Ok(Path { within, name, is_file: false })
    }

    pub(super) fn path_or_file(&mut self) -> Result<Path> {
        match self.peek(0) {
            Token::SingleQuotedString(_) => Ok(Path { is_file: true, ..Path::bare(self.text("a path")?) }),
            _ => self.path(),
        }
    }

    pub(super) fn text(&mut self, what: &str) -> Result<Name> {
        let Token::SingleQuotedString(text) = self.peek(0) else {
            return Err(self.expected(&format!("{what} in single quotes")));
        };
        let text = Name { text: text.clone(), position: self.position() };
        self.parser.advance_token();
        Ok(text)
    }

    /// Items in parentheses, separated by commas.
    pub(super) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.mark(&Token::LParen)?;
        let mut items = vec![item(self)?];
        while !self.parser.consume_token(&Token::RParen) {
            if !self.parser.consume_token(&Token::Comma) {
                return Err(self.expected("',' or ')'"));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(super) fn column_names(&mut self) -> Result<Vec<Name>> {
        self.list(|reader| reader.name("the name of a column"))
    }

    /// `('key' = 'value', ...)`.
    pub(super) fn options(&mut self) -> Result<Vec<(Name, String)>> {
        if self.parser.consume_tokens(&[Token::LParen, Token::RParen]) {
            return Ok(Vec::new());
        }
        self.list(|reader| {
            let key = reader.text("the name of an option")?;
            let value = reader.value_of(&key.text)?;
            // A catalog may connect while the leader plans, before any graph is checked.
            if value.text.contains(written_secret::SEALED) {
                return Err(SqlProblem::new(value.position, written_secret::COPIED));
            }
            Ok((key, value.text))
        })
    }

    /// `= 'value'`. A problem quotes no part of a secret that is outside of its quotes.
    fn value_of(&mut self, key: &str) -> Result<Name> {
        let value = self.mark(&Token::Eq).and_then(|()| self.text("its value"));
        let has_ended =
            matches!(self.peek(0), Token::Comma | Token::RParen | Token::EOF | Token::SingleQuotedString(_));
        if has_ended || !crate::tables::is_secret_option(key, "any", false) {
            return value;
        }
        let what = match value {
            Ok(_) => "',' or ')'; a quote within a value is written twice",
            Err(_) => "'=' and its value in single quotes",
        };
        Err(SqlProblem::new(self.position(), format!("option '{key}': expected {what}")))
    }

    /// The text and place of a hint that comes before the next token.
    pub(super) fn hint(&self) -> Option<(&'a str, Span)> {
        self.rest().iter().take_while(|token| !is_significant(token)).find_map(|token| match &token.token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) => {
                Some((text.strip_prefix('+')?, token.span))
            }
            _ => None,
        })
    }

    /// The tokens that were not read.
    pub(super) fn rest(&self) -> &'a [TokenWithSpan] {
        self.tokens.get(self.parser.index()..).unwrap_or_default()
    }

    /// Whether a query begins at the next token.
    pub(super) fn sees_query(&self) -> bool {
        let first = (0..).map(|ahead| self.peek(ahead)).find(|token| **token != Token::LParen);
        first.is_some_and(|first| {
            ["SELECT", "WITH", "VALUES", "TABLE"].iter().any(|word| is_word(first, word))
        })
    }

    /// The rest of the statement, which is a query. The planner reads it.
    pub(super) fn query(&mut self) -> Result<Vec<TokenWithSpan>> {
        if !self.sees_query() {
            return Err(self.expected_one_of(&["SELECT", "WITH", "VALUES", "TABLE"]));
        }
        let span = self.parser.peek_token_ref().span;
        let star = [Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")];
        let is_table = self.eat("TABLE");
        let head = star.into_iter().filter(|_| is_table).map(|token| TokenWithSpan::new(token, span));
        Ok(head.chain(self.rest().iter().cloned()).collect())
    }
}
