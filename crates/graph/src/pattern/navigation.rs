//! Takes conditions and measures apart: into what they read of a match, and a plain expression over that
//! (pure). The planner calls it for the types, the operator for what it has to keep and compute. It finds
//! calls by their words and parentheses; the grammar of expressions is not known here.
//!
//! ```text
//! condition of B   B.amount > 2 * sum(A.amount)
//! expression       amount > 2 * "sum(A.amount)"
//! readings         amount: that of the current row; "sum(A.amount)": a sum over the rows of A
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::batch::{change_field, event_time_type, with_event_time};
use weir_core::{AggregateFunction, Changes, Inserts, RowKeys};

use super::words::{self, Word, quoted};
use super::{IS_FINAL, IS_TIMEOUT, MATCH_ID, Pattern, RowsPerMatch, Variables};

/// Most rows that `FIRST`, `LAST`, `PREV` and `NEXT` count.
pub const OFFSET_MAX: u32 = 1_000;

/// The functions that read a match.
const FUNCTIONS: [&str; 13] = [
    "first",
    "last",
    "prev",
    "next",
    "count",
    "sum",
    "collect",
    "avg",
    "min",
    "max",
    "classifier",
    "match_number",
    "match_rowtime",
];

/// Gives the type of an expression over a schema, or a sentence.
pub type TypeOf<'a> = &'a dyn Fn(&str, &Schema) -> Result<DataType, String>;

/// The conditions and measures of a pattern over one input.
#[derive(Clone, Debug, Default)]
pub struct Formulas {
    /// What is kept of each row of a match. With all rows per match the columns of the input come first.
    pub values: Vec<RowValue>,
    /// The condition of each variable.
    pub conditions: Vec<Condition>,
    /// The measures with their names.
    pub measures: Vec<(String, Formula)>,
    /// The columns of the input that conditions and measures name.
    pub reads: BTreeSet<String>,
}

/// An expression over one row.
#[derive(Clone, Debug)]
pub struct RowValue {
    /// Its text. The columns that it reads are values too.
    pub sql: String,
    /// Its type.
    pub data_type: DataType,
    /// Its index in the input, if it is a column.
    pub column: Option<usize>,
}

/// When a row fits a variable.
#[derive(Clone, Debug)]
pub enum Condition {
    /// Always.
    Any,
    /// When this expression over the row is true.
    Row(String),
    /// When this is true. It reads the row and those before it, so it is the same for all matches.
    Neighbours(Formula),
    /// When this is true. It reads the match so far, or rows that have yet to come.
    Running(Formula),
}

/// A plain expression over what is read of a match.
#[derive(Clone, Debug)]
pub struct Formula {
    /// Its text.
    pub sql: String,
    /// The type of its result.
    pub data_type: DataType,
    /// A column for each reading.
    pub schema: SchemaRef,
    /// What it reads.
    pub readings: Vec<Reading>,
}

/// Something that is read of the rows of some variables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reading {
    /// What.
    pub kind: ReadingKind,
    /// Of whose rows.
    pub variables: Variables,
    /// Whether it sees the whole match, and not only the rows up to the current one.
    pub is_final: bool,
}

/// What is read. Values are given by their index in [`Formulas::values`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadingKind {
    /// A value of the row that is so many rows of the key after (before, if negative) the picked one.
    Value(usize, Pick, i32),
    /// The name of the variable of a row.
    Classifier(Pick),
    /// An aggregate of a value; of the rows themselves for `count(*)`.
    Aggregate(Aggregate, Option<usize>),
    /// The number of the match within its key, from 1.
    MatchNumber,
    /// The event time at which the match became certain.
    MatchTime,
}

/// One of the rows of some variables, counted from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pick {
    /// From the first.
    First(u32),
    /// From the last.
    Last(u32),
}

/// An aggregate over values that are not null.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aggregate {
    /// How many.
    Count,
    /// How many different ones.
    CountDistinct,
    /// Their sum.
    Sum,
    /// The sum of the different ones.
    SumDistinct,
    /// The least.
    Min,
    /// The greatest.
    Max,
    /// All of them, as an array.
    Collect,
}

impl Formulas {
    /// Takes all conditions and measures apart.
    ///
    /// **Errors**: each setting that is wrong, with a sentence.
    pub fn new(
        pattern: &Pattern,
        input: &Schema,
        type_of: TypeOf<'_>,
    ) -> Result<Self, Vec<(String, String)>> {
        let formulas = Formulas::default();
        let mut binder = Binder { pattern, input, type_of, formulas, defined: None, columns: Vec::new() };
        if pattern.rows != RowsPerMatch::One {
            (0..input.fields().len()).for_each(|column| _ = binder.column_value(column));
        }
        let mut problems = Vec::new();
        for (index, (name, sql)) in pattern.variables.iter().zip(&pattern.conditions).enumerate() {
            match sql.as_ref().map_or(Ok(Condition::Any), |sql| binder.condition(index, sql)) {
                Ok(condition) => binder.formulas.conditions.push(condition),
                Err(reason) => problems.push((format!("define.{name}"), reason)),
            }
        }
        for sql in &pattern.measures {
            match binder.measure(sql) {
                Ok(measure) => binder.formulas.measures.push(measure),
                Err(reason) => problems.push(("measures".to_owned(), reason)),
            }
        }
        if problems.is_empty() { Ok(binder.formulas) } else { Err(problems) }
    }

    /// The schema of the operator's output: the key columns (with all rows per match: all columns), the
    /// measures, and what timeouts and provisional matches add.
    ///
    /// **Errors**: a sentence, if two columns have one name.
    pub fn output_schema(&self, pattern: &Pattern, input: &Schema) -> Result<SchemaRef, String> {
        let mut fields: Vec<Field> = match pattern.rows {
            RowsPerMatch::One => pattern
                .partition
                .iter()
                .filter_map(|name| input.field_with_name(name).ok().cloned())
                .collect(),
            _ => input.fields().iter().map(|field| field.as_ref().clone()).collect(),
        };
        let timed = self.measures.iter().find(|(_, formula)| formula.is_match_time() && !pattern.emits_early);
        let event_time = timed.map(|(name, _)| name.as_str());
        for (name, formula) in &self.measures {
            fields.push(Field::new(name, formula.data_type.clone(), event_time != Some(name.as_str())));
        }
        fields.extend(pattern.emits_timeouts.then(|| Field::new(IS_TIMEOUT, DataType::Boolean, false)));
        let mut changes = Changes::Append;
        if pattern.emits_early {
            fields.push(Field::new(MATCH_ID, DataType::Utf8, false));
            fields.extend([Field::new(IS_FINAL, DataType::Boolean, false), change_field()]);
            let with_partition = [pattern.partition.clone(), vec![MATCH_ID.to_owned()]].concat();
            let keys = RowKeys(vec![vec![MATCH_ID.to_owned()], with_partition]);
            changes = Changes::Upsert { keys, inserts: Inserts::New };
        }
        let mut names = BTreeSet::new();
        if let Some(twice) = fields.iter().find(|field| !names.insert(field.name())) {
            return Err(format!("two columns of the result are named '{}'", twice.name()));
        }
        Ok(changes.annotate(&with_event_time(&Schema::new(fields), event_time)))
    }
}

impl Formula {
    /// Whether it is `match_rowtime()` and nothing else.
    pub fn is_match_time(&self) -> bool {
        matches!(self.readings[..], [Reading { kind: ReadingKind::MatchTime, .. }])
            && self.sql == quoted(self.schema.field(0).name())
    }
}

struct Binder<'a> {
    pattern: &'a Pattern,
    input: &'a Schema,
    type_of: TypeOf<'a>,
    formulas: Formulas,
    /// The variable whose condition is being read; none in a measure.
    defined: Option<usize>,
    /// What the formula that is being read has read so far.
    columns: Vec<(Field, Reading)>,
}

/// A call of one of the [`FUNCTIONS`].
struct Call<'w, 't> {
    function: &'static str,
    arguments: Vec<&'w [Word<'t>]>,
    is_final: bool,
    /// All of its words.
    words: &'w [Word<'t>],
}

/// The argument of a call.
struct Argument {
    variables: Variables,
    /// `None` for `classifier()` and for `*`.
    value: Option<usize>,
}

impl Binder<'_> {
    fn condition(&mut self, variable: usize, sql: &str) -> Result<Condition, String> {
        self.defined = Some(variable);
        let (text, named) = self.rewrite(&words::split(sql))?;
        let all = self.pattern.all_variables();
        let is_neighbour = |(_, reading): &(Field, Reading)| {
            reading.variables == all && matches!(reading.kind, ReadingKind::Value(_, Pick::Last(0), ..=0))
        };
        let (data_type, condition) = if self.columns.is_empty() {
            ((self.type_of)(&text, self.input)?, Condition::Row(text))
        } else {
            let kind = if self.columns.iter().all(is_neighbour) {
                Condition::Neighbours
            } else {
                Condition::Running
            };
            let formula = self.formula(text, &named)?;
            (formula.data_type.clone(), kind(formula))
        };
        if data_type != DataType::Boolean {
            return Err(format!(
                "must be BOOLEAN, but '{sql}' is {}",
                weir_core::data_type::name(&data_type)
            ));
        }
        Ok(condition)
    }

    fn measure(&mut self, sql: &str) -> Result<(String, Formula), String> {
        self.defined = None;
        let words = words::split(sql);
        let (expression, name) = match words.as_slice() {
            [expression @ .., as_word, name] if as_word.is("as") => (expression, name.name()),
            [name] => (&words[..], name.name()),
            [_, dot, name] if dot.is(".") => (&words[..], name.name()),
            _ => (&words[..], None),
        };
        let name = name.ok_or_else(|| format!("'{sql}' needs a name: write AS and the name after it"))?;
        let (text, named) = self.rewrite(expression)?;
        Ok((name, self.formula(text, &named)?))
    }

    /// Makes a formula of a rewritten text. The columns that it still names are those of the current row.
    fn formula(&mut self, sql: String, named: &BTreeSet<usize>) -> Result<Formula, String> {
        for column in named {
            let kind = ReadingKind::Value(self.column_value(*column), Pick::Last(0), 0);
            let reading = Reading { kind, variables: self.pattern.all_variables(), is_final: false };
            self.columns.push((self.input.field(*column).clone().with_nullable(true), reading));
        }
        let (fields, readings): (Vec<Field>, _) = std::mem::take(&mut self.columns).into_iter().unzip();
        let schema = Arc::new(Schema::new(fields));
        match (self.type_of)(&sql, &schema) {
            Ok(data_type) => Ok(Formula { sql, data_type, schema, readings }),
            Err(reason) => {
                // With all columns in sight, the message has the nearest name.
                let unnamed =
                    self.input.fields().iter().filter(|field| schema.index_of(field.name()).is_err());
                let all: Vec<_> = unnamed.chain(schema.fields().iter()).cloned().collect();
                Err((self.type_of)(&sql, &Schema::new(all)).err().unwrap_or(reason))
            }
        }
    }

    /// Puts a column in the place of everything that reads the match. Returns the text, and the columns of
    /// the input that it names.
    fn rewrite(&mut self, words: &[Word<'_>]) -> Result<(String, BTreeSet<usize>), String> {
        self.columns.clear();
        let (mut text, mut named, mut at) = (String::new(), BTreeSet::new(), 0);
        while at < words.len() {
            text.push_str(gap(words, at));
            if let Some(call) = call_at(words, at)? {
                text.push_str(&self.call(&call)?);
                at += call.words.len();
                continue;
            }
            if let Some(variables) = self.qualifier_at(words, at) {
                if self.current_or(variables) != self.pattern.all_variables() {
                    let reference = &words[at..at + 3];
                    let call = Call {
                        function: "last",
                        arguments: vec![reference],
                        is_final: false,
                        words: reference,
                    };
                    text.push_str(&self.call(&call)?);
                    at += 3;
                    continue;
                }
                at += 2;
                named.insert(self.column_named(&words[at])?);
            } else {
                named.extend(self.column_at(words, at));
            }
            text.push_str(words[at].text);
            at += 1;
        }
        self.formulas.reads.extend(named.iter().map(|column| self.input.field(*column).name().clone()));
        Ok((text, named))
    }

    /// The last row of some variables is that of all variables, if the row that is tried is among theirs.
    fn current_or(&self, variables: Variables) -> Variables {
        let is_current = self.defined.is_some_and(|defined| (variables >> defined) & 1 == 1);
        if is_current { self.pattern.all_variables() } else { variables }
    }

    /// The variables in `A.x`.
    fn qualifier_at(&self, words: &[Word<'_>], at: usize) -> Option<Variables> {
        let is_qualifier = words.get(at + 1)?.is(".") && at + 2 < words.len() && !follows_dot(words, at);
        self.pattern.variables_of(&words[at].name().filter(|_| is_qualifier)?)
    }

    fn column_at(&self, words: &[Word<'_>], at: usize) -> Option<usize> {
        let is_call = words.get(at + 1).is_some_and(|next| next.is("("));
        self.input.index_of(&words[at].name().filter(|_| !is_call && !follows_dot(words, at))?).ok()
    }

    fn column_named(&self, word: &Word<'_>) -> Result<usize, String> {
        let name = word.name().unwrap_or_else(|| word.text.to_owned());
        self.input.index_of(&name).map_err(|_| {
            let known = (self.type_of)(&quoted(&name), self.input).err();
            known.unwrap_or_else(|| format!("there is no column '{name}'"))
        })
    }

    fn column_value(&mut self, column: usize) -> usize {
        let field = self.input.field(column);
        let (sql, data_type) = (quoted(field.name()), field.data_type().clone());
        self.value(RowValue { sql, data_type, column: Some(column) })
    }

    fn value(&mut self, value: RowValue) -> usize {
        let values = &mut self.formulas.values;
        values.iter().position(|known| known.sql == value.sql).unwrap_or_else(|| {
            values.push(value);
            values.len() - 1
        })
    }

    /// Reads an expression over the rows of one variable or subset.
    fn argument(&mut self, words: &[Word<'_>]) -> Result<Argument, String> {
        if let Some(call) = whole_call(words)?.filter(|call| call.function == "classifier") {
            return Ok(Argument { variables: self.classified(&call)?, value: None });
        }
        let (mut text, mut named, mut variables, mut at) = (String::new(), Vec::new(), None, 0);
        while at < words.len() {
            if let Some(call) = call_at(words, at)? {
                let inner = spelled(call.words);
                return Err(format!("'{inner}' cannot stand inside an aggregate or another navigation"));
            }
            text.push_str(gap(words, at));
            if let Some(qualifier) = self.qualifier_at(words, at) {
                if variables.replace(qualifier).is_some_and(|before| before != qualifier) {
                    return Err(format!("'{}' reads rows of several variables; use one", spelled(words)));
                }
                at += 2;
                if !(words.len() == 3 && words[at].is("*")) {
                    named.push(self.column_named(&words[at])?);
                }
            } else {
                named.extend(self.column_at(words, at));
            }
            text.push_str(words[at].text);
            at += 1;
        }
        self.formulas.reads.extend(named.iter().map(|column| self.input.field(*column).name().clone()));
        let columns: Vec<usize> = named.iter().map(|column| self.column_value(*column)).collect();
        let value = match columns[..] {
            _ if text == "*" => None,
            [column] if words::split(&text).len() == 1 => Some(column),
            _ => {
                let data_type = (self.type_of)(&text, self.input)?;
                Some(self.value(RowValue { sql: text, data_type, column: None }))
            }
        };
        Ok(Argument { variables: variables.unwrap_or(self.pattern.all_variables()), value })
    }

    fn classified(&self, call: &Call<'_, '_>) -> Result<Variables, String> {
        let variables = match call.arguments[..] {
            [] => Some(self.pattern.all_variables()),
            [[name]] => name.name().and_then(|name| self.pattern.variables_of(&name)),
            _ => None,
        };
        variables.ok_or_else(|| format!("'{}' takes nothing, or the name of a subset", spelled(call.words)))
    }

    /// Notes what a call reads. Returns the text that stands for it.
    fn call(&mut self, call: &Call<'_, '_>) -> Result<String, String> {
        let name = spelled(call.words);
        let (kind, variables) = match call.function {
            "classifier" => (ReadingKind::Classifier(Pick::Last(0)), self.classified(call)?),
            "match_number" => (ReadingKind::MatchNumber, 0),
            "match_rowtime" => (ReadingKind::MatchTime, 0),
            "first" | "last" | "prev" | "next" => return self.navigation(call),
            _ => return self.aggregate(call),
        };
        self.read(name, Reading { kind, variables, is_final: call.is_final })
    }

    fn navigation(&mut self, call: &Call<'_, '_>) -> Result<String, String> {
        let name = spelled(call.words);
        let is_physical = matches!(call.function, "prev" | "next");
        let (mut argument, offset) = with_offset(call, u32::from(is_physical))?;
        let pick_of =
            |function, offset| if function == "first" { Pick::First(offset) } else { Pick::Last(offset) };
        let (mut pick, shift) = match call.function {
            "prev" => (Pick::Last(0), -(offset as i32)),
            "next" => (Pick::Last(0), offset as i32),
            logical => (pick_of(logical, offset), 0),
        };
        let mut is_final = call.is_final;
        let is_logical = |inner: &Call<'_, '_>| is_physical && matches!(inner.function, "first" | "last");
        if let Some(inner) = whole_call(argument)?.filter(is_logical) {
            let (inner_argument, offset) = with_offset(&inner, 0)?;
            (argument, pick, is_final) = (inner_argument, pick_of(inner.function, offset), inner.is_final);
        }
        let Argument { mut variables, value } = self.argument(argument)?;
        let is_of_all = variables == self.pattern.all_variables();
        let kind = match value {
            Some(value) => ReadingKind::Value(value, pick, shift),
            None if whole_call(argument)?.is_none() => return Err(format!("'{name}' needs a value, not *")),
            None if shift == 0 => ReadingKind::Classifier(pick),
            None if shift < 0 && pick == Pick::Last(0) && is_of_all => {
                ReadingKind::Classifier(Pick::Last(offset))
            }
            None => return Err(format!("'{name}' is not supported; use FIRST or LAST with an offset")),
        };
        if pick == Pick::Last(0) {
            variables = self.current_or(variables);
        }
        self.read(name, Reading { kind, variables, is_final })
    }

    fn aggregate(&mut self, call: &Call<'_, '_>) -> Result<String, String> {
        let name = spelled(call.words);
        let (is_distinct, words) = match call.arguments[..] {
            [[first, rest @ ..]] if first.is("distinct") => (true, rest),
            [words] => (false, words),
            _ => return Err(format!("'{name}' takes one argument")),
        };
        let Argument { variables, value } = self.argument(words)?;
        let counts_rows = call.function == "count" && !is_distinct && whole_call(words)?.is_none();
        if value.is_none() && !counts_rows {
            return Err(format!("'{name}' needs a value of the rows as its argument"));
        }
        let (count, sum) = match is_distinct {
            true => (Aggregate::CountDistinct, Aggregate::SumDistinct),
            false => (Aggregate::Count, Aggregate::Sum),
        };
        let mut read = |name: String, aggregate: Aggregate| {
            let kind = ReadingKind::Aggregate(aggregate, value);
            self.read(name, Reading { kind, variables, is_final: call.is_final })
        };
        match call.function {
            "count" => read(name, count),
            "sum" => read(name, sum),
            "min" => read(name, Aggregate::Min),
            "max" => read(name, Aggregate::Max),
            "collect" if is_distinct => Err(format!("'{name}' takes no DISTINCT")),
            "collect" => read(name, Aggregate::Collect),
            _ => {
                let (sum, count) =
                    (read(format!("sum of {name}"), sum)?, read(format!("count of {name}"), count)?);
                Ok(format!("(CAST({sum} AS DOUBLE) / {count})"))
            }
        }
    }

    /// Gives a reading its column. Returns the text that names the column.
    fn read(&mut self, name: String, reading: Reading) -> Result<String, String> {
        use self::{Aggregate::*, ReadingKind::*};
        let needs_match = reading.is_final
            || matches!(
                reading.kind,
                MatchNumber | MatchTime | Aggregate(CountDistinct | SumDistinct | Collect, _)
            );
        if needs_match && self.defined.is_some() {
            return Err(format!("'{name}' is only known of a whole match: it may stand in a measure only"));
        }
        let type_of = |value: usize| &self.formulas.values[value].data_type;
        let data_type = match reading.kind {
            Value(value, ..) => type_of(value).clone(),
            Classifier(_) => DataType::Utf8,
            MatchNumber | Aggregate(Count | CountDistinct, _) => DataType::Int64,
            MatchTime => event_time_type(),
            Aggregate(Sum | SumDistinct, value) => AggregateFunction::Sum.output_type(value.map(type_of))?,
            Aggregate(Collect, value) => AggregateFunction::Collect.output_type(value.map(type_of))?,
            Aggregate(Min, value) => AggregateFunction::Min.output_type(value.map(type_of))?,
            Aggregate(Max, value) => AggregateFunction::Max.output_type(value.map(type_of))?,
        };
        if let Some((known, _)) = self.columns.iter().find(|(_, known)| *known == reading) {
            return Ok(quoted(known.name()));
        }
        if self.input.index_of(&name).is_ok() {
            return Err(format!("the input has a column with the name '{name}'; rename it before"));
        }
        let text = quoted(&name);
        self.columns.push((Field::new(name, data_type, true), reading));
        Ok(text)
    }
}

fn follows_dot(words: &[Word<'_>], at: usize) -> bool {
    at > 0 && words[at - 1].is(".")
}

/// A blank, if something lay between a word and the one before.
fn gap(words: &[Word<'_>], at: usize) -> &'static str {
    if at > 0 && words[at - 1].end() < words[at].offset { " " } else { "" }
}

fn spelled(words: &[Word<'_>]) -> String {
    words.iter().enumerate().flat_map(|(at, word)| [gap(words, at), word.text]).collect()
}

/// The call that begins at a word, with the `RUNNING` or `FINAL` before its name.
fn call_at<'w, 't>(words: &'w [Word<'t>], at: usize) -> Result<Option<Call<'w, 't>>, String> {
    let is_final = words[at].is("final");
    let name_at = at + usize::from(is_final || words[at].is("running"));
    let Some([name, open]) = words.get(name_at..name_at + 2) else { return Ok(None) };
    let function = FUNCTIONS.into_iter().find(|function| name.is(function) && open.is("("));
    let Some(function) = function else { return Ok(None) };
    let (mut depth, mut from, mut arguments) = (0usize, name_at + 2, Vec::new());
    for (index, word) in words.iter().enumerate().skip(name_at + 2) {
        match word.text {
            "(" | "[" => depth += 1,
            ")" | "]" if depth > 0 => depth -= 1,
            "," | ")" if depth == 0 => {
                if index > from || word.is(",") || !arguments.is_empty() {
                    arguments.push(&words[from..index]);
                }
                if word.is(")") {
                    return Ok(Some(Call { function, arguments, is_final, words: &words[at..=index] }));
                }
                from = index + 1;
            }
            _ => {}
        }
    }
    Err(format!("'{}' lacks its closing parenthesis", spelled(&words[at..])))
}

/// The call, if the words are one and nothing else.
fn whole_call<'w, 't>(words: &'w [Word<'t>]) -> Result<Option<Call<'w, 't>>, String> {
    if words.is_empty() {
        return Err("an argument is missing".to_owned());
    }
    Ok(call_at(words, 0)?.filter(|call| call.words.len() == words.len()))
}

/// The first argument of a call, and the number after it.
fn with_offset<'w, 't>(call: &Call<'w, 't>, default: u32) -> Result<(&'w [Word<'t>], u32), String> {
    let read = match call.arguments[..] {
        [argument] => Some((argument, default)),
        [argument, [number]] => number.text.parse().ok().map(|offset| (argument, offset)),
        _ => None,
    };
    read.filter(|(_, offset)| *offset <= OFFSET_MAX).ok_or_else(|| {
        format!("'{}' takes a value, and after it may have a number up to {OFFSET_MAX}", spelled(call.words))
    })
}
