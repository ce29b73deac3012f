//! Checks and prepares a syntax tree before DataFusion plans it (*pure*). Called by `compile`. It resolves
//! the names of columns and functions, with a similar name for unknown ones, and refuses what an expression
//! over one row may not have. It also writes `MOD(a, b)` as `a % b` and `SUBSTRING` as a call, and balances
//! long chains of conditions.

use std::ops::ControlFlow;

use arrow_schema::Schema;
use datafusion_sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, DataType, ExactNumberInfo, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArgumentList, FunctionArguments, Ident, Query, Subscript, TypedString,
    Value, VisitMut, VisitorMut,
};
use weir_core::settings::nearest;

use crate::error::ExpressionError;
use crate::functions::SECOND_DIGITS;
use crate::registry::{Lookup, Registry};
use crate::{PADDING_MAX, names, number_text};

/// Checks the tree and rewrites it in place.
pub(crate) fn check(expr: &mut Expr, schema: &Schema, registry: &Registry) -> Result<(), ExpressionError> {
    match expr.visit(&mut Check { schema, registry }) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// The lower-case name of a function, if it is a single word.
pub(crate) fn function_name(function: &Function) -> Option<String> {
    match function.name.0.as_slice() {
        [part] => part.as_ident().map(|ident| ident.value.to_lowercase()),
        _ => None,
    }
}

struct Check<'a> {
    schema: &'a Schema,
    registry: &'a Registry,
}

impl VisitorMut for Check<'_> {
    type Break = ExpressionError;

    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<ExpressionError> {
        ControlFlow::Break(subquery())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<ExpressionError> {
        match self.expr(expr) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        }
    }
}

impl Check<'_> {
    fn expr(&self, expr: &mut Expr) -> Result<(), ExpressionError> {
        match expr {
            Expr::Identifier(name) => names::column(&name.value, self.schema).map(drop),
            Expr::CompoundIdentifier(parts) => names::path(parts, self.schema),
            Expr::CompoundFieldAccess { access_chain, .. } => {
                access_chain.iter_mut().for_each(field_by_text);
                Ok(())
            }
            Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. } => {
                balance(expr);
                Ok(())
            }
            Expr::Function(_) => {
                if let Expr::Function(function) = expr {
                    self.function(function)?;
                }
                modulo(expr);
                Ok(())
            }
            Expr::Value(value) => match &value.value {
                Value::Placeholder(mark) => Err(ExpressionError::not_allowed(
                    format!("the placeholder {mark}"),
                    "there is nobody to fill it; in a job file write ${name} and submit with -D name=value",
                )),
                Value::Number(number, _)
                    if number.contains(['e', 'E']) && number_text::exact(number).is_none() =>
                {
                    *expr = double(number.clone());
                    Ok(())
                }
                _ => Ok(()),
            },
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => Err(subquery()),
            Expr::SimilarTo { .. } => Err(ExpressionError::not_allowed(
                "SIMILAR TO",
                "DataFusion reads its pattern as a plain regular expression; write x ~ 'regex', or LIKE",
            )),
            Expr::IsJson { .. } => {
                Err(ExpressionError::not_allowed("IS JSON", "only SQL scripts have this test"))
            }
            Expr::Substring { .. } => {
                substring(expr);
                Ok(())
            }
            Expr::Cast { .. } | Expr::TypedString(_) => {
                second_digits(expr);
                Ok(())
            }
            Expr::Lambda(_) => Err(ExpressionError::not_allowed("a lambda", "use flat_map over the array")),
            Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => {
                Err(ExpressionError::not_allowed("*", "name the columns; * stands alone, or in count(*)"))
            }
            _ => Ok(()),
        }
    }

    fn function(&self, function: &Function) -> Result<(), ExpressionError> {
        let unknown = |nearest| ExpressionError::UnknownFunction { name: function.name.to_string(), nearest };
        let name = function_name(function).ok_or_else(|| unknown(None))?;
        if function.over.is_some() {
            return Err(ExpressionError::not_allowed(
                format!("the window function {name} OVER"),
                "an expression sees one row; use a window operator",
            ));
        }
        match self.registry.look_up(&name) {
            Lookup::Scalar => {}
            Lookup::NotRepeatable => return Err(ExpressionError::NotRepeatable { function: name }),
            Lookup::LeftOut(why) => {
                return Err(ExpressionError::not_allowed(format!("the function {name}"), why));
            }
            Lookup::Aggregate => {
                return Err(ExpressionError::not_allowed(
                    format!("the aggregate function {name}"),
                    "an expression sees one row; list it under 'aggregates' of a window operator",
                ));
            }
            Lookup::Unknown => return Err(unknown(nearest(&name, self.registry.names()))),
        }
        if function.filter.is_some() || !function.within_group.is_empty() {
            return Err(ExpressionError::not_allowed("FILTER", "only aggregate functions take it"));
        }
        if let FunctionArguments::List(list) = &function.args
            && list.clauses.iter().any(|clause| matches!(clause, FunctionArgumentClause::Where(_)))
        {
            return Err(ExpressionError::not_allowed("WHERE", "write CASE WHEN around the call"));
        }
        if name == "lpad" || name == "rpad" { padding(&name, &function.args) } else { Ok(()) }
    }
}

/// Writes a cast to `TIMESTAMP(3)` as a cast to `TIMESTAMP`, with a result that is truncated to 3 digits.
fn second_digits(expr: &mut Expr) {
    let (Expr::Cast { data_type, .. } | Expr::TypedString(TypedString { data_type, .. })) = expr else {
        return;
    };
    let DataType::Timestamp(precision @ Some(0..=5), _) = data_type else { return };
    let digits = precision.take().unwrap_or_default();
    let digits = Expr::Value(Value::Number(digits.to_string(), false).into());
    *expr = call(SECOND_DIGITS, [take(expr), digits]);
}

/// Writes a number such as `1e300`, which no `DECIMAL` can hold, as a `DOUBLE`, which it is in SQL.
fn double(number: String) -> Expr {
    let text = Value::SingleQuotedString(number);
    Expr::TypedString(TypedString {
        data_type: DataType::Double(ExactNumberInfo::None),
        value: text.into(),
        uses_odbc_syntax: false,
    })
}

fn call(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let unnamed = |argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument));
    let list = FunctionArgumentList {
        duplicate_treatment: None,
        args: arguments.into_iter().map(unnamed).collect(),
        clauses: Vec::new(),
    };
    Expr::Function(Function {
        name: Ident::new(name).into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(list),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

fn subquery() -> ExpressionError {
    ExpressionError::not_allowed("a subquery", "an expression sees one row of one input; use a join")
}

/// Writes `a[1].name` as `a[1]['name']`, so that a field is not mistaken for a column.
fn field_by_text(access: &mut AccessExpr) {
    if let AccessExpr::Dot(Expr::Identifier(field)) = access {
        let name = Value::SingleQuotedString(field.value.clone());
        *access = AccessExpr::Subscript(Subscript::Index { index: Expr::Value(name.into()) });
    }
}

/// Writes `MOD(a, b)` as `(a) % (b)`.
fn modulo(expr: &mut Expr) {
    let Expr::Function(function) = expr else { return };
    if function_name(function).as_deref() != Some("mod") {
        return;
    }
    if let FunctionArguments::List(list) = &mut function.args
        && let [
            FunctionArg::Unnamed(FunctionArgExpr::Expr(dividend)),
            FunctionArg::Unnamed(FunctionArgExpr::Expr(divisor)),
        ] = list.args.as_mut_slice()
    {
        let nested = |expr: &mut Expr| Box::new(Expr::Nested(Box::new(take(expr))));
        let (left, right) = (nested(dividend), nested(divisor));
        *expr = Expr::BinaryOp { left, op: BinaryOperator::Modulo, right };
    }
}

/// Writes `SUBSTRING(x FROM a FOR b)` as an ordinary call. The parser also turns `substr(x, a, b)` into this
/// form.
fn substring(expr: &mut Expr) {
    let Expr::Substring { expr: text, substring_from, substring_for, .. } = expr else { return };
    let one = || Box::new(Expr::Value(Value::Number("1".to_owned(), false).into()));
    let from = substring_from.take().unwrap_or_else(one);
    let arguments = [Some(Box::new(take(text))), Some(from), substring_for.take()];
    *expr = call("substr", arguments.into_iter().flatten().map(|argument| *argument));
}

/// Padding allocates memory by a number. The number must be small and known.
fn padding(name: &str, arguments: &FunctionArguments) -> Result<(), ExpressionError> {
    let FunctionArguments::List(list) = arguments else { return Ok(()) };
    let Some(length) = list.args.get(1) else { return Ok(()) };
    if length.to_string().parse::<u64>().is_ok_and(|length| length <= PADDING_MAX) {
        return Ok(());
    }
    Err(ExpressionError::not_allowed(
        format!("{name} to a length of {length}"),
        format!("the length must be a number written out, at most {PADDING_MAX}"),
    ))
}

/// Turns `((a AND b) AND c) AND d` into `(a AND b) AND (c AND d)`. The order stays the same, and the depth is
/// log2(n) instead of n.
fn balance(expr: &mut Expr) {
    let Expr::BinaryOp { op, .. } = expr else { return };
    let chain_op = op.clone();
    let mut operands = Vec::new();
    let mut rest = take(expr);
    loop {
        match rest {
            Expr::BinaryOp { left, op, right } if op == chain_op => {
                operands.push(*right);
                rest = *left;
            }
            first => {
                operands.push(first);
                break;
            }
        }
    }
    operands.reverse();
    *expr = join(operands, &chain_op);
}

fn join(mut operands: Vec<Expr>, op: &BinaryOperator) -> Expr {
    if operands.len() <= 1 {
        return operands.pop().unwrap_or_else(nothing);
    }
    let right = operands.split_off(operands.len().div_ceil(2));
    Expr::BinaryOp { left: Box::new(join(operands, op)), op: op.clone(), right: Box::new(join(right, op)) }
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, nothing())
}

fn nothing() -> Expr {
    Expr::Value(Value::Null.into())
}
