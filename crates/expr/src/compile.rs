//! Turns a syntax tree and a schema into a program. Called by `expression`. DataFusion plans and types the
//! tree. Coercions and casts are done here where DataFusion's would change values. Constants are folded; the
//! rest is simplified and checked for overflow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_schema::{DataType, Schema, SchemaRef};
use datafusion_common::{DFSchema, Result};
use datafusion_expr::execution_props::ExecutionProps;
use datafusion_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion_optimizer::simplify_expressions::{ExprSimplifier, SimplifyContext};
use datafusion_physical_expr::expressions::{self, Column};
use datafusion_physical_expr::utils::collect_columns;
use datafusion_physical_expr::{PhysicalExpr, create_physical_expr};
use datafusion_sql::planner::{ParserOptions, PlannerContext, SqlToRel};
use datafusion_sql::sqlparser::ast::Expr as SqlExpr;
use weir_core::TypedExpression;

use crate::error::ExpressionError;
use crate::registry::Registry;
use crate::{cast, check, checked, coerce, fold, growth, guarded, nullability, result_type, simplify, zones};

/// How values are computed.
pub(crate) enum Program {
    /// A column, unchanged.
    Pick(usize),
    /// A computed value.
    Compute {
        /// The fast form.
        plain: Arc<dyn PhysicalExpr>,
        /// The form in which `AND` and `OR` evaluate their right side only where it matters. `None` without
        /// conditions.
        guarded: Option<Arc<dyn PhysicalExpr>>,
    },
}

/// A typed program.
pub(crate) struct Compiled {
    pub(crate) program: Program,
    pub(crate) typed: TypedExpression,
    /// The columns it reads, with the types it was compiled for.
    pub(crate) reads: Vec<(usize, DataType)>,
}

/// Compiles a syntax tree.
pub(crate) fn compile(
    mut tree: SqlExpr,
    schema: &SchemaRef,
    registry: &Registry,
) -> Result<Compiled, ExpressionError> {
    check::check(&mut tree, schema, registry)?;
    if let SqlExpr::Identifier(name) = &tree
        && let Ok(index) = schema.index_of(&name.value)
    {
        return column(index, schema);
    }
    let (expr, named) = plan(tree, schema, registry)?;
    let mut compiled = program(expr, schema)?;
    // Also those that were simplified away: callers keep only these columns, and compile the text again.
    let columns = schema.fields().iter().map(|field| field.name()).filter(|name| named.contains(*name));
    compiled.typed.columns = columns.cloned().collect();
    Ok(compiled)
}

/// Compiles a column by its index.
pub(crate) fn column(index: usize, schema: &SchemaRef) -> Result<Compiled, ExpressionError> {
    let name = schema.field(index).name();
    program(Arc::new(Column::new(name, index)), schema)
}

/// Also returns the columns that the tree names.
fn plan(
    tree: SqlExpr,
    schema: &SchemaRef,
    registry: &Registry,
) -> Result<(Arc<dyn PhysicalExpr>, BTreeSet<String>), ExpressionError> {
    let df_schema = Arc::new(DFSchema::try_from(schema.clone())?);
    let options = ParserOptions::default()
        .with_parse_float_as_decimal(true)
        .with_enable_ident_normalization(false)
        .with_map_string_types_to_utf8view(false);
    let planner = SqlToRel::new_with_options(registry, options);
    let expr = planner.sql_to_expr(tree, &df_schema, &mut PlannerContext::new())?;
    let named = expr.column_refs().into_iter().map(|column| column.name.clone()).collect();
    let expr = fold::plain_numbers(expr.unalias_nested().data)?;
    let context = SimplifyContext::builder()
        .with_schema(df_schema.clone())
        .with_config_options(registry.options().clone())
        .build();
    let simplifier = ExprSimplifier::new(context);
    let expr = simplifier.coerce(coerce::coerce(expr, &df_schema)?, &df_schema)?;
    let expr = zones::replace(cast::replace(expr, &df_schema)?, &df_schema)?;
    let expr = fold::fold(expr, &df_schema)?;
    growth::check(&expr, &df_schema)?;
    let expr = simplify::simplify(&simplifier, expr)?;
    fold::refuse_certain_failure(&expr)?;
    let mut properties = ExecutionProps::new();
    properties.config_options = Some(registry.options().clone());
    let expr = create_physical_expr(&expr, &df_schema, &properties, &PhysicalPlanningContext::default())?;
    Ok((checked::checked(expr, schema)?, named))
}

fn program(expr: Arc<dyn PhysicalExpr>, schema: &SchemaRef) -> Result<Compiled, ExpressionError> {
    let found = expr.data_type(schema)?;
    let data_type = result_type::of_result(&found)?;
    let expr = if data_type == found { expr } else { expressions::cast(expr, schema, data_type.clone())? };
    let nullable = nullability::is_nullable(&expr, schema)?;
    let reads: BTreeMap<usize, String> =
        collect_columns(&expr).into_iter().map(|column| (column.index(), column.name().to_owned())).collect();
    let program = match expr.downcast_ref::<Column>() {
        Some(column) => Program::Pick(column.index()),
        None => Program::Compute { guarded: guarded::guarded(&expr)?, plain: expr },
    };
    let types = types(&reads, schema);
    let typed = TypedExpression { data_type, nullable, columns: reads.into_values().collect() };
    Ok(Compiled { program, typed, reads: types })
}

fn types(reads: &BTreeMap<usize, String>, schema: &Schema) -> Vec<(usize, DataType)> {
    reads.keys().map(|index| (*index, schema.field(*index).data_type().clone())).collect()
}
