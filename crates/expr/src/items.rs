//! Items of lists in a job: select items, aggregate calls, orderings. The planner and the operators use them.

use arrow_schema::{DataType, SchemaRef};
use datafusion_sql::sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, OrderBySort, SelectItem as SqlItem,
};
use weir_core::settings::nearest;
use weir_core::{AggregateFunction, OrderItem, TypedAggregate, TypedItem};

use crate::aggregate::{self, UserCall};
use crate::check::function_name;
use crate::error::ExpressionError;
use crate::expression::Expression;
use crate::predicate::Predicate;
use crate::registry::{Functions, Registry};
use crate::stack::with_room;
use crate::{names, parse};

/// A named expression.
#[derive(Clone, Debug)]
pub struct SelectItem {
    /// Name of the resulting column.
    pub name: String,
    /// The expression.
    pub expression: Expression,
}

impl SelectItem {
    /// The types, for the planner.
    pub fn typed(&self) -> TypedItem {
        TypedItem { name: self.name.clone(), expression: self.expression.typed().clone() }
    }
}

/// A named call of an aggregate function.
#[derive(Clone, Debug)]
pub struct AggregateCall {
    /// Name of the resulting column.
    pub name: String,
    /// The function.
    pub function: AggregateFunction,
    /// Its argument; `None` for `count(*)`.
    pub argument: Option<Expression>,
    /// A condition; only rows for which it is true count.
    pub filter: Option<Predicate>,
    /// Type of the result.
    pub data_type: DataType,
    /// Only if the function is a user's. `function` is `collect` then.
    pub user: Option<UserCall>,
}

impl AggregateCall {
    /// The same call with an argument that fails for no row that its filter leaves out.
    pub fn guarded(mut self) -> Result<Self, ExpressionError> {
        if let (Some(argument), Some(filter)) = (&mut self.argument, &self.filter) {
            *argument = argument.only_where(&[filter.expression()])?;
        }
        Ok(self)
    }

    /// The types, for the planner.
    pub fn typed(&self) -> TypedAggregate {
        TypedAggregate {
            name: self.name.clone(),
            function: self.function,
            argument: self.argument.as_ref().map(|argument| argument.typed().clone()),
            filter: self.filter.as_ref().map(|filter| filter.typed().clone()),
            data_type: self.data_type.clone(),
        }
    }
}

impl Functions {
    /// Compiles one item of a select list: `*` (all columns, hidden ones too), `column`, `struct.field`,
    /// `expression AS name`.
    pub fn select_item(&self, sql: &str, schema: &SchemaRef) -> Result<Vec<SelectItem>, ExpressionError> {
        with_room(sql, || compile_item(sql, schema, &self.0))
    }

    /// Compiles one aggregate call: `count(*) AS n`, `count(DISTINCT x) AS n`, `sum(x) FILTER (WHERE y > 0)
    /// AS total`.
    pub fn aggregate_call(&self, sql: &str, schema: &SchemaRef) -> Result<AggregateCall, ExpressionError> {
        with_room(sql, || compile_call(sql, schema, &self.0))
    }
}

/// [`Functions::select_item`] with the built-in functions.
pub fn select_item(sql: &str, schema: &SchemaRef) -> Result<Vec<SelectItem>, ExpressionError> {
    Functions::built_in().select_item(sql, schema)
}

fn compile_item(
    sql: &str,
    schema: &SchemaRef,
    registry: &Registry,
) -> Result<Vec<SelectItem>, ExpressionError> {
    let (tree, name) = match parse::select_item(sql, schema, registry)? {
        SqlItem::Wildcard(options) if options.to_string().is_empty() || options.to_string() == "*" => {
            return (0..schema.fields().len()).map(|index| column_item(index, schema)).collect();
        }
        SqlItem::Wildcard(_) | SqlItem::QualifiedWildcard(..) => {
            return Err(ExpressionError::not_allowed(
                "a * with additions",
                "use * alone, or name the columns",
            ));
        }
        SqlItem::ExprWithAliases { .. } => {
            return Err(ExpressionError::not_allowed("several names", "an expression has one result"));
        }
        SqlItem::ExprWithAlias { expr, alias } => (expr, alias.value),
        SqlItem::UnnamedExpr(expr) => {
            let name = match &expr {
                Expr::Identifier(name) => Some(name.value.clone()),
                Expr::CompoundIdentifier(path) => path.last().map(|name| name.value.clone()),
                _ => None,
            };
            let name = name.ok_or_else(|| ExpressionError::MissingName { text: sql.trim().to_owned() })?;
            (expr, name)
        }
    };
    if name.is_empty() {
        return Err(ExpressionError::MissingName { text: tree.to_string() });
    }
    let text = tree.to_string();
    Ok(vec![SelectItem { name, expression: Expression::from_tree(tree, &text, schema, registry)? }])
}

fn column_item(index: usize, schema: &SchemaRef) -> Result<SelectItem, ExpressionError> {
    Ok(SelectItem { name: schema.field(index).name().clone(), expression: Expression::pick(index, schema)? })
}

/// [`Functions::aggregate_call`] with the built-in functions.
pub fn aggregate_call(sql: &str, schema: &SchemaRef) -> Result<AggregateCall, ExpressionError> {
    Functions::built_in().aggregate_call(sql, schema)
}

fn compile_call(
    sql: &str,
    schema: &SchemaRef,
    registry: &Registry,
) -> Result<AggregateCall, ExpressionError> {
    let missing_name = || ExpressionError::MissingName { text: sql.trim().to_owned() };
    let (tree, name) = match parse::select_item(sql, schema, registry)? {
        SqlItem::ExprWithAlias { expr, alias } if !alias.value.is_empty() => (expr, alias.value),
        SqlItem::UnnamedExpr(Expr::Function(_)) => return Err(missing_name()),
        _ => return Err(not_a_call(sql)),
    };
    let Expr::Function(call) = tree else { return Err(not_a_call(sql)) };
    let (user, rows) = aggregate::compile(&call, schema, registry)?.unzip();
    let (function, argument) = if user.is_some() {
        (AggregateFunction::Collect, rows)
    } else {
        let function = aggregate_function(&call, registry)?;
        argument(function, arguments(&call, &function.to_string())?, schema, registry)?
    };
    let filter = match call.filter {
        Some(filter) => {
            let text = filter.to_string();
            Some(Predicate::from_tree(*filter, &text, schema, registry)?)
        }
        None => None,
    };
    let data_type = function.output_type(argument.as_ref().map(Expression::data_type));
    let data_type = data_type.map_err(ExpressionError::typing)?;
    let data_type = user.as_ref().map_or(data_type, |user| user.result.clone());
    Ok(AggregateCall { name, function, argument, filter, data_type, user })
}

fn not_a_call(sql: &str) -> ExpressionError {
    ExpressionError::typing(format!(
        "'{}' is not one call of an aggregate function with a name, such as sum(x) AS total; compute on its \
         result in a project after the window",
        sql.trim()
    ))
}

fn aggregate_function(call: &Function, registry: &Registry) -> Result<AggregateFunction, ExpressionError> {
    let name = function_name(call).unwrap_or_else(|| call.name.to_string());
    let added = Vec::from_iter(registry.aggregates.keys().map(|name| name.to_lowercase()));
    let names = || AggregateFunction::NAMES.iter().map(|of| of.0).chain(added.iter().map(String::as_str));
    match AggregateFunction::NAMES.iter().find(|(known, _)| *known == name) {
        Some((_, function)) => Ok(*function),
        None => Err(ExpressionError::UnknownAggregate {
            nearest: nearest(&name, names()),
            known: names().collect::<Vec<_>>().join(", "),
            name,
        }),
    }
}

pub(crate) fn arguments<'c>(
    call: &'c Function,
    function: &str,
) -> Result<&'c FunctionArgumentList, ExpressionError> {
    let refuse =
        |what: &str, why: &str| Err(ExpressionError::not_allowed(format!("{what} in {function}"), why));
    if call.over.is_some() {
        return refuse("OVER", "the window operator says over which rows");
    }
    if !call.within_group.is_empty() {
        return refuse("WITHIN GROUP", "these functions have no order; first and last go by event time");
    }
    match &call.args {
        FunctionArguments::List(list) if !list.clauses.is_empty() || call.null_treatment.is_some() => {
            refuse("a clause after the argument", "use FILTER (WHERE ...) to leave rows out")
        }
        FunctionArguments::List(list) => Ok(list),
        _ => refuse("a missing argument list", "write for example count(*)"),
    }
}

fn argument(
    function: AggregateFunction,
    list: &FunctionArgumentList,
    schema: &SchemaRef,
    registry: &Registry,
) -> Result<(AggregateFunction, Option<Expression>), ExpressionError> {
    use AggregateFunction::{Count, CountDistinct, Sum, SumDistinct};
    let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
    let tree = match list.args.as_slice() {
        [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] if function == Count && !is_distinct => {
            return Ok((Count, None));
        }
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(tree))] => tree.clone(),
        _ if function == Count => {
            return Err(ExpressionError::typing(
                "count takes one argument: count(*), count(x) or count(DISTINCT x)",
            ));
        }
        _ => {
            return Err(ExpressionError::typing(format!(
                "{function} takes one argument, a column or an expression"
            )));
        }
    };
    let text = tree.to_string();
    let argument = Some(Expression::from_tree(tree, &text, schema, registry)?);
    match (is_distinct, function) {
        (false, function) => Ok((function, argument)),
        (true, Count) => match argument.as_ref().map(Expression::data_type) {
            Some(nested) if nested.is_nested() => Err(ExpressionError::typing(format!(
                "count(DISTINCT {text}) would compare values of type {}; count a field of it, or CAST it to \
                 STRING",
                weir_core::data_type::name(nested)
            ))),
            _ => Ok((CountDistinct, argument)),
        },
        (true, Sum) => Ok((SumDistinct, argument)),
        (true, function) => Err(ExpressionError::not_allowed(
            format!("DISTINCT in {function}"),
            "only count and sum know it; for min and max it changes nothing",
        )),
    }
}

/// Compiles one ordering: `column`, `column ASC`, `column DESC`, also with `NULLS FIRST` or `NULLS LAST`.
pub fn order_item(sql: &str, schema: &SchemaRef) -> Result<OrderItem, ExpressionError> {
    with_room(sql, || compile_order(sql, schema))
}

fn compile_order(sql: &str, schema: &SchemaRef) -> Result<OrderItem, ExpressionError> {
    let item = parse::order_item(sql, schema, &Functions::built_in().0)?;
    let Expr::Identifier(column) = item.expr else {
        return Err(ExpressionError::not_allowed(
            format!("an order by '{}'", item.expr),
            "it takes a column; compute the value in a project before",
        ));
    };
    names::column(&column.value, schema)?;
    if item.with_fill.is_some() {
        return Err(ExpressionError::not_allowed("WITH FILL", "rows are ordered, not made"));
    }
    let is_descending = match item.options.sort {
        None | Some(OrderBySort::Asc) => false,
        Some(OrderBySort::Desc) => true,
        Some(OrderBySort::Using(_)) => {
            return Err(ExpressionError::not_allowed("USING", "write ASC or DESC"));
        }
    };
    Ok(OrderItem { column: column.value, is_descending, nulls_first: item.options.nulls_first })
}
