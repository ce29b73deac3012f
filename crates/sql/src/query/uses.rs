//! Finds what queries do with columns, by their names alone. The session asks before it gives the columns of
//! a file their types. It knows only the order of a table's columns, so two columns of one name are one.

mod positions;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments,
    OrderByExpr, Value, WindowType, visit_expressions,
};
use sqlparser::tokenizer::{Token, TokenWithSpan};

pub use self::positions::ResultColumns;
use self::positions::{ColumnsOfPath, PathsByText};
use super::ast::{Body, Constraint, From, Item, Query, QueryIndex, Select, Source};
use super::{on_large_stack, parse};
use crate::syntax::Path;

/// The functions that take any type, and whose result shows how a value is written.
const TEXT_FUNCTIONS: &str = "CONCAT CONCAT_WS IS_ALPHA IS_DECIMAL IS_DIGIT PRINTF HASH_CODE JSON_ARRAY \
                              JSON_ARRAYAGG JSON_OBJECT JSON_OBJECTAGG JSON_STRING";
/// The functions whose result is one of their arguments, whatever the order of these is.
const PASSING_FUNCTIONS: &str = "COALESCE IFNULL NVL NULLIF FIRST_VALUE LAST_VALUE LAG LEAD SINGLE_VALUE";
/// The functions whose result depends on that order.
const ORDERING_FUNCTIONS: &str = "MIN MAX LEAST GREATEST";
/// The functions that read or clean a text.
const PARSING_FUNCTIONS: &str = "TO_DATE TO_TIMESTAMP REPLACE REGEXP_REPLACE NULLIF";
/// The usual functions whose result is a text.
const FUNCTIONS_GIVING_TEXT: &str = "BTRIM CONCAT CONCAT_WS DATE_FORMAT JSON_VALUE LEFT LOWER LPAD LTRIM \
                                     PRINTF REGEXP_EXTRACT REGEXP_REPLACE REPLACE RIGHT RPAD RTRIM \
                                     SPLIT_INDEX SUBSTR SUBSTRING TRIM UPPER";

/// Names of columns.
pub type Names = BTreeSet<String>;

/// What some queries do with columns. An operand counts if it is a column, or passes one on unchanged.
#[derive(Debug, Default)]
pub struct ColumnUses {
    /// All words of the queries.
    pub words: Names,
    /// Those that are read though no word may name them, as behind `*`.
    read_unnamed: Names,
    /// The tables and views of which `*` reads all columns.
    whole_tables: PathsByText,
    /// Those that are part of an expression, and not just selected or grouped by.
    pub examined: Names,
    /// The names that `AS` or a list of names gives to items.
    pub aliases: Names,
    /// Those that become text, whatever their type is.
    pub spelled: Names,
    /// The operands of `CAST` and `TRY_CAST`.
    pub cast: Names,
    /// The operands of `TRY_CAST`.
    pub tried: Names,
    /// Those that are tested for equality with a text in quotes.
    pub matched: Names,
    /// The operands of any cast, and of the functions that read or clean a text.
    pub parsed: Names,
    /// Those that are sorted, or whose order decides a result.
    ordered: Names,
    /// The aliases of casts and of parsed times.
    computed: Names,
    /// Columns that are compared with each other.
    pub compared: Vec<[String; 2]>,
    /// Columns and their aliases.
    renamed: Vec<[String; 2]>,
    /// The subqueries of the current query whose results are operands.
    operand_queries: Vec<QueryIndex>,
}

impl ColumnUses {
    /// Counts a query, and returns its columns. Nothing but its words counts if it cannot be read, which
    /// binding it reports.
    pub fn add(&mut self, tokens: &[TokenWithSpan], columns_of: ColumnsOfPath) -> ResultColumns {
        for TokenWithSpan { token, .. } in tokens {
            if let Token::Word(word) = token {
                self.words.insert(word.value.clone());
            }
        }
        let columns = on_large_stack(|| {
            let queries = parse::parse(tokens)?.all;
            for query in &queries {
                self.add_body(&query.body, &queries);
                self.add_order(&query.order_by, &queries);
                query.order_by.iter().for_each(|by| self.add_expression(&by.expr, &queries));
            }
            let mut results = positions::follow(self, &queries, columns_of);
            let operands = self.operand_queries.drain(..).filter_map(|index| results.get(index));
            self.examined.extend(operands.flat_map(ResultColumns::names));
            Ok(results.pop().unwrap_or_default())
        });
        columns.unwrap_or_default()
    }

    /// Counts columns as read, such as those of the statement's result.
    pub fn add_read(&mut self, columns: &ResultColumns) {
        self.read_unnamed.extend(columns.names());
        self.whole_tables.extend(columns.whole_tables.clone());
    }

    /// The tables and views of which `*` reads all columns, in the queries since the last call.
    pub fn take_whole_tables(&mut self) -> Vec<Path> {
        std::mem::take(&mut self.whole_tables).into_values().collect()
    }

    /// Counts the names that a list gives to the columns of a query, as in `CREATE VIEW v (a, b)`.
    pub fn add_names(&mut self, columns: &ResultColumns, names: &ResultColumns) {
        self.match_by_position(columns, names);
        self.aliases.extend(names.names());
    }

    /// The columns that may be read, under all their names.
    pub fn read(&self) -> Names {
        let named = &self.words | &self.examined;
        self.with_aliases(&(&named | &self.read_unnamed))
    }

    /// The columns whose order matters, under all their names.
    pub fn ordered(&self) -> Names {
        self.with_aliases(&self.ordered.difference(&self.computed).cloned().collect())
    }

    /// These columns under all their names.
    pub fn with_aliases(&self, names: &Names) -> Names {
        spread(names, &Vec::from_iter(&self.renamed))
    }

    /// The same with the columns that they are compared with.
    pub fn with_compared(&self, names: &Names) -> Names {
        spread(names, &Vec::from_iter(self.renamed.iter().chain(&self.compared)))
    }

    fn add_body(&mut self, body: &Body, queries: &[Query]) {
        match body {
            Body::Select(select) => self.add_select(select, queries),
            Body::Set(first, steps) => {
                self.add_body(first, queries);
                steps.iter().for_each(|step| self.add_body(&step.right, queries));
            }
            Body::Table(_) | Body::Values(_) | Body::Nested(_) => {}
        }
    }

    fn add_select(&mut self, select: &Select, queries: &[Query]) {
        for item in &select.items {
            let Item::One(expr, alias) = item else { continue };
            if name_of(expr).is_none() {
                self.add_expression(expr, queries);
            }
            let Some(alias) = alias else { continue };
            self.aliases.insert(alias.value.clone());
            let names = columns_in(expr, queries);
            self.renamed.extend(names.into_iter().map(|name| [name, alias.value.clone()]));
            if is_conversion(expr) {
                self.computed.insert(alias.value.clone());
            }
        }
        select.from.iter().for_each(|from| self.add_from(from, queries));
        for (_, window) in &select.windows {
            self.add_order(&window.order_by, queries);
        }
        let conditions = select.filter.iter().chain(&select.having).chain(&select.qualify);
        let keys = select.group_by.iter().flatten().flatten().filter(|key| name_of(key).is_none());
        conditions.chain(keys).for_each(|expr| self.add_expression(expr, queries));
    }

    fn add_order(&mut self, order_by: &[OrderByExpr], queries: &[Query]) {
        for by in order_by {
            self.examined.extend(columns_in(&by.expr, queries));
            self.ordered.extend(columns_in(&by.expr, queries));
        }
    }

    fn add_from(&mut self, from: &From, queries: &[Query]) {
        for factor in std::iter::once(&from.first).chain(from.joins.iter().map(|join| &join.right)) {
            if let Source::Nested(inner) = &factor.source {
                self.add_from(inner, queries);
            }
        }
        for join in &from.joins {
            match &join.constraint {
                Constraint::On(condition) => self.add_expression(condition, queries),
                Constraint::Using(names) => {
                    self.add_join_columns(names.iter().map(|name| name.value.clone()))
                }
                Constraint::None | Constraint::Natural => {}
            }
        }
    }

    /// Counts the columns of `USING` or `NATURAL JOIN`, which both sides have.
    fn add_join_columns(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            self.examined.insert(name.clone());
            self.compared.push([name.clone(), name]);
        }
    }

    fn add_expression(&mut self, whole: &Expr, queries: &[Query]) {
        let _: ControlFlow<()> = visit_expressions(whole, |expr| {
            self.add_part(expr, queries);
            ControlFlow::Continue(())
        });
    }

    /// Counts what an expression does with its own operands.
    fn add_part(&mut self, expr: &Expr, queries: &[Query]) {
        self.examined.extend(columns_in(expr, queries));
        if let Expr::Subquery(subquery) | Expr::InSubquery { subquery, .. } = expr {
            self.operand_queries.extend(parse::index_of(subquery).ok());
        }
        match expr {
            Expr::Cast { kind, expr: operand, data_type, .. } => {
                let names = columns_in(operand, queries);
                if is_text_type(data_type) {
                    self.spelled.extend(names.iter().cloned());
                }
                if *kind == CastKind::TryCast {
                    self.tried.extend(names.iter().cloned());
                }
                self.cast.extend(names.iter().cloned());
                self.parsed.extend(names);
            }
            Expr::BinaryOp { left, op, right }
            | Expr::AnyOp { left, compare_op: op, right, .. }
            | Expr::AllOp { left, compare_op: op, right } => self.add_operation(left, op, right, queries),
            Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
                self.add_operation(left, &BinaryOperator::Eq, right, queries);
            }
            Expr::InList { expr: operand, list, .. } => {
                list.iter().for_each(|item| self.add_operation(operand, &BinaryOperator::Eq, item, queries));
            }
            Expr::InSubquery { expr: operand, subquery, .. } => {
                for item in items_of(subquery, queries) {
                    self.add_operation(operand, &BinaryOperator::Eq, item, queries);
                }
            }
            Expr::Case { operand: Some(operand), conditions, .. } => {
                for when in conditions {
                    self.add_operation(operand, &BinaryOperator::Eq, &when.condition, queries);
                }
            }
            Expr::Between { expr: operand, low, high, .. } => {
                self.add_operation(operand, &BinaryOperator::GtEq, low, queries);
                self.add_operation(operand, &BinaryOperator::LtEq, high, queries);
            }
            Expr::Function(call) => self.add_call(call, queries),
            _ => {}
        }
    }

    fn add_operation(&mut self, left: &Expr, operator: &BinaryOperator, right: &Expr, queries: &[Query]) {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq, StringConcat};
        if !matches!(operator, StringConcat | Eq | NotEq | Lt | LtEq | Gt | GtEq) {
            return;
        }
        for (side, other_side) in [(left, right), (right, left)] {
            let names = columns_in(side, queries);
            let others = values_of(other_side, queries);
            self.examined.extend(names.iter().cloned());
            if *operator == StringConcat {
                self.spelled.extend(names);
                continue;
            }
            for other in others.iter().copied().filter_map(name_of) {
                self.compared.extend(names.iter().map(|name| [name.clone(), other.clone()]));
            }
            if !matches!(operator, Eq | NotEq) {
                // Beside a number or a date, a text is converted, and its letters do not count.
                let may_be_text =
                    |of: &Expr| is_quoted_text(of) || is_computed_text(of) || name_of(of).is_some();
                self.ordered.extend(names.into_iter().filter(|_| others.iter().copied().any(may_be_text)));
            } else if others.iter().copied().any(is_computed_text) {
                self.spelled.extend(names);
            } else if others.iter().copied().any(is_quoted_text) {
                self.matched.extend(names);
            }
        }
    }

    fn add_call(&mut self, call: &Function, queries: &[Query]) {
        if let Some(WindowType::WindowSpec(window)) = &call.over {
            self.add_order(&window.order_by, queries);
        }
        let names = arguments(call).into_iter().flat_map(|argument| columns_in(argument, queries));
        if is_call_of(call, ORDERING_FUNCTIONS) {
            self.ordered.extend(names);
        } else if is_call_of(call, PARSING_FUNCTIONS) {
            self.parsed.extend(names);
        } else if is_call_of(call, TEXT_FUNCTIONS) {
            self.spelled.extend(names);
        }
    }
}

/// The column that an expression is, without its table.
fn name_of(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => name_of(inner),
        Expr::Identifier(name) => Some(name.value.clone()),
        Expr::CompoundIdentifier(parts) => parts.last().map(|name| name.value.clone()),
        _ => None,
    }
}

/// The columns that an expression is, or passes on unchanged.
fn columns_in(expr: &Expr, queries: &[Query]) -> Vec<String> {
    values_of(expr, queries).into_iter().filter_map(name_of).collect()
}

/// The expressions among which this one chooses its value, as `CASE` does; or else itself.
fn values_of<'a>(expr: &'a Expr, queries: &'a [Query]) -> Vec<&'a Expr> {
    let choices: Vec<&Expr> = match expr {
        Expr::Nested(inner) => vec![&**inner],
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect()
        }
        Expr::Function(call) if is_call_of(call, "IF") => arguments(call).into_iter().skip(1).collect(),
        Expr::Function(call) if is_call_of(call, PASSING_FUNCTIONS) => arguments(call),
        Expr::Subquery(subquery) => items_of(subquery, queries),
        _ => return vec![expr],
    };
    choices.into_iter().flat_map(|choice| values_of(choice, queries)).collect()
}

/// What a subquery selects, if it is a plain `SELECT`.
fn items_of<'a>(subquery: &sqlparser::ast::Query, queries: &'a [Query]) -> Vec<&'a Expr> {
    let query = parse::index_of(subquery).ok().and_then(|index| queries.get(index));
    let Some(Query { body: Body::Select(select), .. }) = query else { return Vec::new() };
    let items = select.items.iter().filter_map(|item| match item {
        Item::One(expr, _) => Some(&**expr),
        Item::All(..) => None,
    });
    items.collect()
}

fn arguments(call: &Function) -> Vec<&Expr> {
    let FunctionArguments::List(list) = &call.args else { return Vec::new() };
    let unnamed = list.args.iter().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    unnamed.collect()
}

fn is_call_of(call: &Function, functions: &str) -> bool {
    let name = call.name.to_string();
    functions.split(' ').any(|function| function.eq_ignore_ascii_case(&name))
}

fn is_text_type(data_type: &DataType) -> bool {
    let name = data_type.to_string().to_uppercase();
    ["STRING", "VARCHAR", "CHAR"].iter().any(|text| name.starts_with(text))
}

/// Whether an expression is one of the usual ways to compute a text.
fn is_computed_text(expr: &Expr) -> bool {
    match expr {
        Expr::Trim { .. } | Expr::Substring { .. } | Expr::Overlay { .. } => true,
        Expr::BinaryOp { op, .. } => *op == BinaryOperator::StringConcat,
        Expr::Cast { data_type, .. } => is_text_type(data_type),
        Expr::Function(call) => is_call_of(call, FUNCTIONS_GIVING_TEXT),
        _ => false,
    }
}

fn is_quoted_text(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(literal) if matches!(literal.value, Value::SingleQuotedString(_)))
}

fn is_conversion(expr: &Expr) -> bool {
    match expr {
        Expr::Function(call) => call.name.to_string().to_uppercase().starts_with("TO_"),
        _ => matches!(expr, Expr::Cast { .. }),
    }
}

/// The names, and all that a chain of pairs leads to.
fn spread(names: &Names, pairs: &[&[String; 2]]) -> Names {
    let mut found = names.clone();
    while let Some(pair) = pairs.iter().find(|pair| found.contains(&pair[0]) != found.contains(&pair[1])) {
        found.extend(pair.iter().cloned());
    }
    found
}
