//! What names and calls mean inside `MATCH_RECOGNIZE`: `A.x`, navigation, aggregates, and what is known of a
//! match. It answers `scalar::lower` with the calls that the pattern operator has. It must not know plans.

use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned,
    Value,
};
use weir_expr::Functions;
use weir_graph::pattern::navigation::OFFSET_MAX;

use crate::problem::{Result, SqlProblem};
use crate::query::formula::formula;
use crate::query::parse::pattern::FINAL;
use crate::scalar::{self, AggregatePart, Scalar, Scope, quoted};
use crate::sql_type::{Column, SqlType};
use crate::unknown_name;

/// The call that gives the event time of a match.
pub(super) const MATCH_TIME: &str = "match_rowtime()";

/// The rows of a match, as a condition or a measure sees them.
pub(super) struct MatchRows<'a> {
    pub(super) columns: &'a [Column],
    /// The names of all variables and subsets.
    pub(super) variables: &'a [String],
    /// The column by which rows are ordered, and whether it is the processing time.
    pub(super) time: (&'a Column, bool),
    pub(super) zone: &'a str,
    pub(super) functions: &'a Functions,
    pub(super) is_in_condition: bool,
    /// Inside an argument of navigation or of an aggregate: the variable that it has read so far.
    pub(super) argument: Option<Option<String>>,
}

/// A call, without what none of these functions takes.
struct Call<'e> {
    /// In capitals.
    name: String,
    /// `FINAL` with a blank, or nothing.
    prefix: &'static str,
    is_distinct: bool,
    arguments: Vec<&'e FunctionArgExpr>,
}

impl Scope for MatchRows<'_> {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        match expr {
            Expr::Identifier(name) => {
                self.column(name).or_else(|problem| scalar::named_constant(name).ok_or(problem)).map(Some)
            }
            Expr::CompoundIdentifier(path) => self.path(path).map(Some),
            Expr::Function(function) => {
                let called = Call::of(function, self.functions)?.map(|call| self.call(&call)).transpose();
                called.map_err(|problem| problem.or_at(function.name.span()))
            }
            _ => Ok(None),
        }
    }

    fn time_zone(&self) -> &str {
        self.zone
    }

    fn functions(&self) -> &Functions {
        self.functions
    }
}

impl<'e> Call<'e> {
    /// The call, if its function reads a match.
    fn of(function: &'e Function, functions: &Functions) -> Result<Option<Self>> {
        let spelled = function.name.to_string().to_uppercase();
        let (prefix, name) = spelled.strip_prefix(FINAL).map_or(("", spelled.as_str()), |name| (FINAL, name));
        let own = [
            "FIRST",
            "LAST",
            "PREV",
            "NEXT",
            "CLASSIFIER",
            "MATCH_NUMBER",
            "MATCH_ROWTIME",
            "MATCH_PROCTIME",
        ];
        if !own.contains(&name) && !scalar::is_aggregate_among(name, functions) {
            return Ok(None);
        }
        let refusal = || {
            let reason =
                format!("in a pattern {name} takes only arguments; use CASE instead of FILTER, and no OVER");
            SqlProblem::new(function.name.span(), reason)
        };
        let is_plain =
            function.filter.is_none() && function.over.is_none() && function.null_treatment.is_none();
        let list = match &function.args {
            FunctionArguments::List(list) if is_plain && list.clauses.is_empty() => list,
            _ => return Err(refusal()),
        };
        let arguments = list.args.iter().map(|argument| match argument {
            FunctionArg::Unnamed(argument) => Ok(argument),
            _ => Err(refusal()),
        });
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        Ok(Some(Call {
            name: name.to_owned(),
            prefix,
            is_distinct,
            arguments: arguments.collect::<Result<_>>()?,
        }))
    }
}

fn refuse<T>(reason: String) -> Result<T> {
    Err(SqlProblem::new(crate::Position::default(), reason))
}

impl MatchRows<'_> {
    /// A column of the current row. An empty match has none, so it may be null.
    fn column(&self, name: &Ident) -> Result<Scalar> {
        match self.columns.iter().find(|column| column.name == name.value) {
            Some(column) => Ok(Scalar { is_nullable: true, ..Scalar::column(column) }),
            None => Err(unknown_name::problem(name.span, format!("column '{}'", name.value))
                .near(&name.value, self.columns.iter().map(|column| column.name.as_str()))),
        }
    }

    /// `A.column.field` or `column.field`.
    fn path(&mut self, path: &[Ident]) -> Result<Scalar> {
        let (value, fields) = match path {
            [first, fields @ ..] if !self.variables.contains(&first.value) && self.column(first).is_ok() => {
                (self.column(first)?, fields)
            }
            [variable, column, fields @ ..] => {
                let (qualifier, column) = (self.variable(variable)?, self.column(column)?);
                let qualifier = Scalar::template(&qualifier, &[], SqlType::Null, true);
                (Scalar::template("{}.{}", &[&qualifier, &column], column.sql_type.clone(), true), fields)
            }
            _ => return refuse("expected a variable and a column".to_owned()),
        };
        fields.iter().try_fold(value, scalar::field)
    }

    /// The name of a variable or subset that is read, in quotes.
    fn variable(&mut self, name: &Ident) -> Result<String> {
        if !self.variables.contains(&name.value) {
            return Err(super::no_variable(name, self.variables));
        }
        if let Some(before) = self.argument.as_mut().and_then(|read| read.replace(name.value.clone()))
            && before != name.value
        {
            let reason =
                format!("one argument reads the rows of one variable, and this one reads those of {before}");
            return Err(SqlProblem::new(name.span, reason));
        }
        Ok(quoted(&name.value))
    }

    fn call(&mut self, call: &Call<'_>) -> Result<Scalar> {
        let name = call.name.as_str();
        if self.argument.is_some() {
            return refuse(format!("{name} cannot stand inside an aggregate or another navigation"));
        }
        if self.is_in_condition && (call.is_distinct || !call.prefix.is_empty() || name.starts_with("MATCH_"))
        {
            let what = if call.is_distinct { "DISTINCT" } else { &format!("{}{name}", call.prefix) };
            return refuse(format!("{what} needs the whole match; it may stand in MEASURES, not in DEFINE"));
        }
        let (time, is_by_clock) = self.time;
        let is_time = |argument: &FunctionArgExpr| match argument {
            FunctionArgExpr::Expr(Expr::Identifier(name)) => name.value == time.name,
            _ => false,
        };
        let constant = |text: &str, of: SqlType| Ok(Scalar::template(text, &[], of, text != MATCH_TIME));
        match (name, call.arguments.as_slice()) {
            ("FIRST" | "LAST" | "PREV" | "NEXT", _) => self.navigation(call),
            ("CLASSIFIER", []) => constant(&format!("{}classifier()", call.prefix), SqlType::String),
            ("CLASSIFIER", [FunctionArgExpr::Expr(Expr::Identifier(subset))]) => {
                constant(&format!("{}classifier({})", call.prefix, self.variable(subset)?), SqlType::String)
            }
            ("CLASSIFIER", _) => refuse("CLASSIFIER takes nothing, or the name of a subset".to_owned()),
            ("MATCH_NUMBER", []) => constant("match_number()", SqlType::BigInt),
            ("MATCH_ROWTIME", []) => constant(MATCH_TIME, SqlType::Timestamp(3)),
            ("MATCH_ROWTIME", [column]) if is_time(column) => constant(MATCH_TIME, time.sql_type.clone()),
            ("MATCH_ROWTIME", _) => {
                refuse(format!("MATCH_ROWTIME takes nothing, or the column {}", time.name))
            }
            ("MATCH_PROCTIME", []) if is_by_clock => constant(MATCH_TIME, SqlType::TimestampLtz(3)),
            ("MATCH_PROCTIME", []) => refuse(
                "MATCH_PROCTIME needs ORDER BY processing time; select PROCTIME() of the result instead"
                    .to_owned(),
            ),
            ("MATCH_NUMBER" | "MATCH_PROCTIME", _) => refuse(format!("{name} takes no argument")),
            ("FIRST_VALUE" | "LAST_VALUE", _) if self.is_in_condition => {
                refuse(format!("{name} may stand in MEASURES, not in DEFINE; use FIRST or LAST"))
            }
            // Unlike `FIRST` and `LAST` they skip nulls, as the collected values do.
            ("FIRST_VALUE", _) => formula("_0[1]", &[&self.aggregate(call)?], self.zone),
            ("LAST_VALUE", _) => formula("_0[CARDINALITY(_0)]", &[&self.aggregate(call)?], self.zone),
            ("LISTAGG" | "ARRAY_AGG" | "COLLECT" | "PERCENTILE" | "JSON_ARRAYAGG" | "JSON_OBJECTAGG", _)
                if self.is_in_condition =>
            {
                refuse(format!("{name} may stand in MEASURES, not in DEFINE"))
            }
            _ => self.aggregate(call),
        }
    }

    /// Lowers expressions that are computed for each row of one variable.
    fn arguments(&mut self, exprs: &[&Expr]) -> Result<Vec<Scalar>> {
        self.argument = Some(None);
        let values = exprs.iter().map(|expr| scalar::lower(expr, self)).collect();
        self.argument = None;
        values
    }

    fn navigation(&mut self, call: &Call<'_>) -> Result<Scalar> {
        let name = call.name.as_str();
        let number = |expr: &Expr| match expr {
            Expr::Value(value) => match &value.value {
                Value::Number(digits, _) => digits.parse::<u32>().ok().filter(|offset| *offset <= OFFSET_MAX),
                _ => None,
            },
            _ => None,
        };
        let read = match call.arguments.as_slice() {
            [FunctionArgExpr::Expr(value)] => Some((value, String::new())),
            [FunctionArgExpr::Expr(value), FunctionArgExpr::Expr(offset)] => {
                number(offset).map(|offset| (value, format!(", {offset}")))
            }
            _ => None,
        };
        let Some((value, offset)) = read.filter(|_| !call.is_distinct) else {
            return refuse(format!(
                "{name} takes a value, and after it may have a number up to {OFFSET_MAX}"
            ));
        };
        let inner =
            if let Expr::Function(function) = value { Call::of(function, self.functions)? } else { None };
        let may_nest = |inner: &Call<'_>| match inner.name.as_str() {
            "FIRST" | "LAST" => matches!(name, "PREV" | "NEXT"),
            inner => inner == "CLASSIFIER" && name != "NEXT",
        };
        let value = match inner.filter(may_nest) {
            Some(inner) => self.call(&inner)?,
            None => self.arguments(&[value])?.remove(0),
        };
        let template = format!("{}{}({{}}{offset})", call.prefix, name.to_lowercase());
        Ok(Scalar::template(&template, &[&value], value.sql_type.clone(), true))
    }

    fn aggregate(&mut self, call: &Call<'_>) -> Result<Scalar> {
        let (mut exprs, mut rows) = (Vec::new(), "*".to_owned());
        for argument in &call.arguments {
            match argument {
                FunctionArgExpr::Expr(expr) => exprs.push(expr),
                FunctionArgExpr::Wildcard if call.arguments.len() == 1 => {}
                FunctionArgExpr::QualifiedWildcard(name)
                    if call.arguments.len() == 1 && name.0.len() == 1 =>
                {
                    let variable =
                        name.0[0].as_ident().map(|variable| self.variable(variable)).transpose()?;
                    rows = format!("{}.*", variable.unwrap_or_default());
                }
                _ => return refuse(format!("{} takes a value; COUNT also takes * or A.*", call.name)),
            }
        }
        let rows = Scalar::template(&rows, &[], SqlType::Null, false);
        let mut part = |mut part: AggregatePart| {
            if matches!(part.function, "first" | "last") {
                (part.function, part.sql_type) = ("collect", SqlType::Array(Box::new(part.sql_type)));
            }
            let distinct = if part.is_distinct { "DISTINCT " } else { "" };
            let template = format!("{}{}({distinct}{{}})", call.prefix, part.function);
            Scalar::template(
                &template,
                &[part.argument.as_ref().unwrap_or(&rows)],
                part.sql_type,
                part.is_nullable,
            )
        };
        let values = self.arguments(&exprs)?;
        scalar::running_aggregate(&call.name, call.is_distinct, values, &mut part)
    }
}
