//! Finds a function by its name and checks its arguments. `construct` calls it. The functions stand in tables
//! by topic, with one row for each form; the first row that takes the arguments counts. Other names are
//! looked up in the [`Functions`] of the scope.

use sqlparser::ast::{Function, FunctionArg, FunctionArgExpr, FunctionArguments};
use weir_expr::{FunctionType, Functions, NullHandling};

use super::write::{self, refuse};
use super::{
    Scalar, Scope, aggregate, cast, collection, compare, construct, json, math, random, special, text, time,
};
use crate::problem::{Position, Result, SqlProblem};
use crate::sql_type::SqlType;
use crate::syntax;
use crate::unknown_name;

/// A form of a function: its names with blanks between them, its parameters, and what it becomes.
pub(super) struct Form(pub(super) &'static str, pub(super) &'static [Takes], pub(super) Becomes);

/// What an argument must be.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Takes {
    Text,
    /// A text in quotes.
    Literal,
    /// Any value that is no array, map or row, as text.
    AsText,
    /// An integer of any width.
    Integer,
    /// A number of any type.
    Number,
    /// A number, as `DOUBLE`.
    Double,
    Truth,
    Bytes,
    /// A date, a time of day or a timestamp.
    Temporal,
    Array,
    Map,
    Multiset,
    Bitmap,
    Any,
    /// Any number of further arguments like the one before.
    More,
}

/// What a call is written as.
pub(super) enum Becomes {
    /// A template in which `{0}` is the first argument and `{*}` are all. It is null only if an argument is.
    Strict(&'static str, SqlType),
    /// The same, but it may be null for other reasons too.
    Nullable(&'static str, SqlType),
    /// What a function makes of the call.
    Rule(fn(Call<'_>) -> Result<Scalar>),
}

/// A call whose arguments fit its form.
pub(super) struct Call<'a> {
    /// The name in capitals.
    pub(super) name: &'a str,
    pub(super) arguments: Vec<Scalar>,
    pub(super) zone: &'a str,
}

const CONDITIONAL: &[Form] = &[
    Form("COALESCE", &[Takes::Any, Takes::More], Becomes::Rule(coalesce)),
    Form("IFNULL NVL", &[Takes::Any, Takes::Any], Becomes::Rule(coalesce)),
    Form("NULLIF", &[Takes::Any, Takes::Any], Becomes::Rule(null_if)),
    Form(
        "IF",
        &[Takes::Truth, Takes::Any, Takes::Any],
        Becomes::Rule(|mut call| {
            let results = call.arguments.split_off(1);
            compare::case(None, call.arguments, results, call.zone)
        }),
    ),
    Form("GREATEST LEAST", &[Takes::Any, Takes::More], Becomes::Rule(extreme)),
    Form(
        "TYPEOF",
        &[Takes::Any],
        Becomes::Rule(|call| {
            let value = &call.arguments[0];
            Ok(write::string(&format!(
                "{}{}",
                value.sql_type,
                if value.is_nullable { "" } else { " NOT NULL" }
            )))
        }),
    ),
];

/// Functions that give another result each time, and what to use in their place.
const NOT_REPEATABLE: [(&str, &str); 2] = [
    (
        "NOW CURRENT_TIMESTAMP CURRENT_ROW_TIMESTAMP CURRENT_DATE CURRENT_TIME LOCALTIME LOCALTIMESTAMP \
         PROCTIME",
        "use the event time of the row or the timestamp of its record in Kafka, or compute it in the SELECT \
         of a subquery whose rows only append",
    ),
    (
        "RAND RAND_INTEGER UUID CURRENT_WATERMARK",
        "compute it in the SELECT of a subquery whose rows only append",
    ),
];

fn forms() -> impl Iterator<Item = &'static Form> {
    [CONDITIONAL, math::FORMS, text::FORMS, time::FORMS, collection::FORMS, json::FORMS, special::FORMS]
        .into_iter()
        .flatten()
}

/// The names of the built-in functions, aggregates among them, in capitals and sorted.
pub fn function_names() -> Vec<&'static str> {
    function_names_with(Functions::built_in())
}

/// As [`function_names`], with those that were added to `functions`.
pub fn function_names_with(functions: &Functions) -> Vec<&str> {
    // `IS_JSON` is only what `IS JSON` is parsed as.
    let scalars = forms().flat_map(|form| form.0.split(' ')).filter(|name| *name != "IS_JSON");
    let mut names: Vec<_> = scalars.chain(aggregate::NAMES.split(' ')).chain(random::NAMES).collect();
    names.extend(["CAST", "TRY_CAST", "CURRENT_WATERMARK"]);
    names.extend(functions.iter().map(weir_expr::Function::name));
    names.extend(functions.aggregates().keys().map(String::as_str));
    names.sort_unstable();
    names.dedup();
    names
}

/// Lowers a call that the scope has left to this module.
pub(super) fn lower(function: &Function, scope: &mut dyn Scope) -> Result<Scalar> {
    let name = function.name.to_string().replace('`', "").to_uppercase();
    if function.over.is_some() {
        return refuse(format!("{name} ... OVER cannot stand here; compute it in the SELECT of a subquery"));
    }
    if scope.functions().aggregates().contains_key(&name) {
        return refuse(format!("the aggregate {name} cannot stand here, only in SELECT and HAVING"));
    }
    if aggregate::is_aggregate_among(&name, scope.functions()) {
        return refuse(format!(
            "the aggregate {name} cannot stand here, only in SELECT and HAVING, and not in another"
        ));
    }
    let (arguments, is_plain) = match &function.args {
        FunctionArguments::None => (&[][..], true),
        FunctionArguments::List(list) => {
            (&list.args[..], list.duplicate_treatment.is_none() && list.clauses.is_empty())
        }
        FunctionArguments::Subquery(_) => return refuse("a subquery cannot stand here; write a join"),
    };
    let plain = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    let has_extras =
        function.filter.is_some() || function.null_treatment.is_some() || !function.within_group.is_empty();
    let Some(arguments) = plain.collect::<Option<Vec<_>>>().filter(|_| is_plain && !has_extras) else {
        return refuse(format!("{name} is no aggregate, and takes only values with commas between them"));
    };
    let functions = scope.functions();
    if !forms().any(|form| form.has_name(&name))
        && !random::is_random(&name)
        && functions.get(&name).is_none()
    {
        // It may be meant as an aggregate, and then its arguments have problems that are none.
        return Err(misfit(&name, &[], &[], functions));
    }
    let arguments = construct::lower_all(arguments, scope)?;
    if let Some(defined) = scope.functions().get(&name) {
        return apply_defined(defined, arguments, scope.time_zone());
    }
    let drawn =
        if random::is_random(&name) { random::draw(&name, function, &arguments, scope)? } else { None };
    drawn.map_or_else(|| apply(&name, arguments, scope.time_zone()), Ok)
}

/// Calls a function, by its name in capitals.
pub(super) fn apply(name: &str, arguments: Vec<Scalar>, zone: &str) -> Result<Scalar> {
    let named: Vec<&Form> = forms().filter(|form| form.has_name(name)).collect();
    let Some(Form(_, takes, becomes)) = named.iter().find(|form| fits(form.1, &arguments)) else {
        return Err(misfit(name, &named, &arguments, Functions::built_in()));
    };
    let converted =
        arguments.into_iter().enumerate().map(|(index, value)| parameter(takes, index).convert(value, zone));
    let arguments = converted.collect::<Result<Vec<_>>>()?;
    match becomes {
        Becomes::Strict(template, sql_type) => Ok(expand(template, &arguments, sql_type.clone())),
        Becomes::Nullable(template, sql_type) => Ok(expand(template, &arguments, sql_type.clone()).or_null()),
        Becomes::Rule(rule) => rule(Call { name, arguments, zone }),
    }
}

/// A type in the signature of a function of the registry.
pub(crate) fn declared(function: impl std::fmt::Display, of: &FunctionType) -> Result<SqlType> {
    let parsed = syntax::tokenize(&of.name).and_then(|tokens| SqlType::parse(&mut syntax::parser(tokens)));
    parsed.or_else(|problem| refuse(format!("{function}: {}", problem.reason)))
}

/// Its arguments, converted as the values of an `INSERT` are.
pub(crate) fn converted(
    function: &weir_expr::Function,
    arguments: Vec<Scalar>,
    zone: &str,
) -> Result<Vec<Scalar>> {
    let types = function.parameters().iter().map(|(_, of)| declared(function, of));
    let types = types.collect::<Result<Vec<_>>>()?;
    let fit = arguments.iter().zip(&types).all(|(value, to)| cast::is_implicit(&value.sql_type, to));
    if !fit || arguments.len() != types.len() {
        return refuse(function.mismatch(arguments.iter().map(|value| value.sql_type.to_string())));
    }
    arguments.into_iter().zip(&types).map(|(value, to)| cast::cast(value, to, zone)).collect()
}

/// Calls a function of the registry.
fn apply_defined(function: &weir_expr::Function, arguments: Vec<Scalar>, zone: &str) -> Result<Scalar> {
    let template = format!("{}({{*}})", function.name().to_lowercase());
    let call =
        expand(&template, &converted(function, arguments, zone)?, declared(function, function.result())?);
    Ok(if function.nulls() == NullHandling::Strict { call } else { call.or_null() })
}

fn misfit(name: &str, forms: &[&Form], arguments: &[Scalar], functions: &Functions) -> SqlProblem {
    let problem = |reason: String| SqlProblem::new(Position::default(), reason);
    let cure = NOT_REPEATABLE.iter().find(|(names, _)| names.split(' ').any(|other| other == name));
    if let Some((_, cure)) = cure.filter(|_| forms.is_empty() || arguments.is_empty()) {
        return problem(format!(
            "{name} gives another result each time, and after a recovery the same rows must give the \
             same results; {cure}"
        ));
    }
    if forms.is_empty() {
        return unknown_name::function(name).near(name, function_names_with(functions));
    }
    let usage = |form: &&Form| {
        format!("({})", form.1.iter().map(|takes| takes.name()).collect::<Vec<_>>().join(", "))
    };
    let found: Vec<_> = arguments.iter().map(|argument| argument.sql_type.to_string()).collect();
    let expected = forms.iter().map(usage).collect::<Vec<_>>().join(" or ");
    problem(format!("{name} takes {expected}, not ({})", found.join(", ")))
}

fn parameter(takes: &[Takes], index: usize) -> Takes {
    let fixed = takes.strip_suffix(&[Takes::More]).unwrap_or(takes);
    fixed[index.min(fixed.len() - 1)]
}

fn fits(takes: &[Takes], arguments: &[Scalar]) -> bool {
    let is_open = takes.last() == Some(&Takes::More);
    let count_fits =
        if is_open { arguments.len() + 1 >= takes.len() } else { arguments.len() == takes.len() };
    count_fits && arguments.iter().enumerate().all(|(index, value)| parameter(takes, index).admits(value))
}

impl Form {
    fn has_name(&self, name: &str) -> bool {
        self.0.split(' ').any(|own| own == name)
    }
}

impl Takes {
    fn admits(self, value: &Scalar) -> bool {
        let of = &value.sql_type;
        match self {
            Takes::Literal => value.as_string().is_some(),
            Takes::Array => matches!(of, SqlType::Array(_)),
            Takes::Map => matches!(of, SqlType::Map(..)),
            Takes::Multiset => matches!(of, SqlType::Multiset(_)),
            _ if *of == SqlType::Null => true,
            Takes::Text => *of == SqlType::String,
            Takes::AsText => !of.is_nested(),
            Takes::Integer => of.is_integer(),
            Takes::Number | Takes::Double => of.is_numeric(),
            Takes::Truth => *of == SqlType::Boolean,
            Takes::Bytes => *of == SqlType::Bytes,
            Takes::Bitmap => *of == SqlType::Bitmap,
            Takes::Temporal => of.is_temporal(),
            Takes::Any | Takes::More => true,
        }
    }

    fn convert(self, value: Scalar, zone: &str) -> Result<Scalar> {
        let is_null = value.sql_type == SqlType::Null;
        let to = match self {
            Takes::Text | Takes::AsText => SqlType::String,
            Takes::Double => SqlType::Double,
            Takes::Truth => SqlType::Boolean,
            Takes::Bytes => SqlType::Bytes,
            Takes::Bitmap => SqlType::Bitmap,
            Takes::Integer | Takes::Number if is_null => SqlType::Int,
            Takes::Temporal if is_null => SqlType::Timestamp(3),
            Takes::Integer => return Ok(value.bare()),
            _ => return Ok(value),
        };
        cast::cast(value, &to, zone)
    }

    fn name(self) -> &'static str {
        match self {
            Takes::Text => "STRING",
            Takes::Literal => "a text in quotes",
            Takes::AsText => "a plain value",
            Takes::Integer => "an integer",
            Takes::Number | Takes::Double => "a number",
            Takes::Truth => "BOOLEAN",
            Takes::Bytes => "BYTES",
            Takes::Temporal => "a date or time",
            Takes::Array => "ARRAY",
            Takes::Map => "MAP",
            Takes::Multiset => "MULTISET",
            Takes::Bitmap => "BITMAP",
            Takes::Any => "a value",
            Takes::More => "...",
        }
    }
}

/// Fills a template in which `{0}` is the first argument and `{*}` are all.
pub(super) fn expand(template: &str, arguments: &[Scalar], sql_type: SqlType) -> Scalar {
    let all = write::list(["", ", ", ""], &arguments.iter().collect::<Vec<_>>(), SqlType::Null);
    let (mut plain, mut operands, mut rest) = (String::new(), Vec::new(), template);
    while let Some((before, after)) = rest.split_once('{') {
        let (index, after) = after.split_once('}').unwrap_or((after, ""));
        operands.push(index.parse().ok().and_then(|index: usize| arguments.get(index)).unwrap_or(&all));
        plain = plain + before + "{}";
        rest = after;
    }
    write::fill(&(plain + rest), &operands, sql_type)
}

fn coalesce(call: Call<'_>) -> Result<Scalar> {
    let (values, sql_type) =
        cast::unite(call.arguments, &format!("the arguments of {}", call.name), call.zone)?;
    if sql_type == SqlType::Null {
        return Ok(cast::null(&sql_type));
    }
    let is_nullable = values.iter().all(|value| value.is_nullable);
    Ok(Scalar { is_nullable, ..expand("coalesce({*})", &values, sql_type) })
}

fn null_if(call: Call<'_>) -> Result<Scalar> {
    let (value, other) = (call.arguments[0].clone(), call.arguments[1].clone());
    let sides = compare::alike(call.arguments, call.zone)?;
    if sides[0] == value && !value.sql_type.is_nested() {
        return Ok(expand("nullif({*})", &sides, value.sql_type).or_null());
    }
    let are_equal = compare::comparison(value.clone(), "=", other, call.zone)?;
    compare::case(None, vec![are_equal], vec![cast::null(&SqlType::Null), value], call.zone)
}

/// As in Flink, it is null if any argument is.
fn extreme(call: Call<'_>) -> Result<Scalar> {
    let (values, sql_type) =
        cast::unite(call.arguments, &format!("the arguments of {}", call.name), call.zone)?;
    if sql_type == SqlType::Null {
        return Ok(cast::null(&sql_type));
    }
    Ok(expand(&format!("sql_{}({{*}})", call.name.to_lowercase()), &values, sql_type))
}
