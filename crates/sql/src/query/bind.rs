//! Resolves the names of a query and builds its logical plan. This file has whole queries: `WITH`, set
//! operations, `VALUES`, `ORDER BY` and `LIMIT`. It must not know the settings of operators.

mod call;
mod clock;
mod conjuncts;
mod correlation;
mod from;
mod geofence;
mod group;
mod join;
mod join_order;
mod mistakes;
mod over;
mod pattern;
mod predict;
mod rows;
mod select;
mod sets;
mod subquery;
mod total;
mod window;

use std::collections::BTreeMap;
use std::rc::Rc;

use sqlparser::ast::{Expr, OrderByExpr, OrderBySort, Spanned, Value};
use sqlparser::tokenizer::TokenWithSpan;

use self::correlation::Outer;
use self::rows::Rows;
pub(crate) use self::rows::shifted;
use super::QueryInput;
use super::ast::{Body, Queries, Query, QueryIndex};
use super::formula::{column_of, detached, formula, free_name, named, number};
use super::parse::parse;
use super::plan::{Condition, Items, NodeId, Nodes, Op, Ordering, Plan, Rank};
use crate::catalog::{SqlCatalog, View};
use crate::limits::too_large;
use crate::problem::{Position, Result, SqlProblem};
use crate::scalar::{self, Scalar};
use crate::settings::SessionSettings;
use crate::sql_type::Column;
use crate::unknown_name;

/// Most queries within each other, those of views included.
const DEPTH_MAX: usize = 200;

pub(super) struct Binder<'a> {
    plan: Plan<'a>,
    settings: &'a SessionSettings,
    /// The text that is being bound: a query of the script, or a view.
    queries: Rc<Queries>,
    /// The queries of `WITH` that can be seen, the innermost last.
    named: Vec<(String, Relation)>,
    /// The view whose text that is.
    view: Option<&'a View>,
    /// Each view is bound once.
    views: BTreeMap<String, Relation>,
    depth: usize,
    /// Whether the queries become a job, and are not only described.
    is_job: bool,
    warnings: Vec<SqlProblem>,
    /// What else is wrong, once binding has failed.
    pub(super) mistakes: Vec<SqlProblem>,
}

/// The views that were bound for the statements before, while the catalog has only gained views. Without
/// them, a chain of views would cost the square of its length.
#[derive(Default)]
pub(crate) struct BoundViews {
    nodes: Nodes,
    views: BTreeMap<String, Relation>,
}

impl BoundViews {
    /// The columns of a query that may read these views. Keeps the views that it has read.
    pub(super) fn describe(
        &mut self,
        tokens: &[TokenWithSpan],
        catalog: &SqlCatalog,
        settings: &SessionSettings,
    ) -> Result<Vec<Column>> {
        loop {
            let (known, mut binder) = (std::mem::take(self), Binder::new(catalog, settings));
            // Only a fresh binder counts all levels of a chain that may be too long.
            let is_fresh = known.views.is_empty() || known.views.len() >= DEPTH_MAX;
            if !is_fresh {
                binder.plan.put_nodes(known.nodes);
                binder.views = known.views;
            }
            match binder.tokens(tokens) {
                Ok(relation) => {
                    *self = BoundViews { nodes: binder.plan.into_nodes(), views: binder.views };
                    return Ok(relation.columns);
                }
                Err(problem) if is_fresh => return Err(problem),
                // The nodes of other views count for the size of the plan.
                Err(_) => {}
            }
        }
    }
}

/// The result of a query.
#[derive(Clone)]
pub(super) struct Relation {
    /// It has the columns under their names, and those that `correlated` reads.
    node: NodeId,
    pub(super) columns: Vec<Column>,
    /// Conditions on columns of an outer query, which the join with it has to apply.
    correlated: Vec<Condition>,
    /// Whether it aggregates without `GROUP BY`, and so has a row even if its input has none.
    is_total: bool,
}

impl Relation {
    fn items(&self) -> Items {
        self.columns.iter().map(|column| (column.name.clone(), Scalar::column(column))).collect()
    }
}

impl<'a> Binder<'a> {
    pub(super) fn new(catalog: &'a SqlCatalog, settings: &'a SessionSettings) -> Self {
        Binder {
            plan: Plan::new(catalog, settings),
            settings,
            queries: Rc::new(Queries { all: Vec::new() }),
            named: Vec::new(),
            view: None,
            views: BTreeMap::new(),
            depth: 0,
            is_job: false,
            warnings: Vec::new(),
            mistakes: Vec::new(),
        }
    }

    pub(super) fn finish(self) -> (Plan<'a>, Vec<SqlProblem>) {
        (self.plan, self.warnings)
    }

    /// The node of a query of the job, with the columns of its target.
    pub(super) fn root(&mut self, query: &QueryInput) -> Result<NodeId> {
        self.is_job = true;
        self.plan.place =
            (query.owner.clone(), query.tokens.first().map(|t| t.span.into()).unwrap_or_default());
        let relation = self.tokens(&query.tokens)?;
        let Some(target) = &query.target else { return Ok(relation.node) };
        if target.len() != relation.columns.len() {
            let names: Vec<&str> = target.iter().map(|column| column.name.as_str()).collect();
            let (own, wanted) = (relation.columns.len(), names.len());
            return Err(self.plan.problem(format!(
                "the query has {own} columns, and the table takes {wanted}: {}",
                names.join(", ")
            )));
        }
        let mut items = Items::new();
        for (own, wanted) in relation.columns.iter().zip(target) {
            let value = scalar::assign(Scalar::column(own), &wanted.sql_type, self.plan.zone);
            let value = value
                .map_err(|wrong| self.plan.problem(format!("column '{}': {}", wanted.name, wrong.reason)))?;
            items.push((wanted.name.clone(), value));
        }
        let rows = match query.version {
            Some(version) => self.plan.append_only(relation.node, version)?,
            None => relation.node,
        };
        self.plan.project(rows, items)
    }

    /// Binds a text of its own, which sees no `WITH` of others.
    pub(super) fn tokens(&mut self, tokens: &[TokenWithSpan]) -> Result<Relation> {
        let queries = std::mem::replace(&mut self.queries, Rc::new(parse(tokens)?));
        let named = std::mem::take(&mut self.named);
        let relation = self.query(self.queries.all.len() - 1, None);
        (self.queries, self.named) = (queries, named);
        relation
    }

    /// Does something at a place of the script: its nodes get the place, and its problems if they have none.
    fn at<T>(&mut self, at: impl Into<Position>, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let (before, at) = (self.plan.place.1, at.into());
        self.plan.place.1 = if at.line == 0 { before } else { at };
        let result = work(self).map_err(|problem| problem.or_at(self.plan.place.1));
        self.plan.place.1 = before;
        result
    }

    fn formula(&self, sql: &str, operands: &[&Scalar]) -> Result<Scalar> {
        formula(sql, operands, self.plan.zone)
    }

    fn query(&mut self, index: QueryIndex, outer: Option<&Outer>) -> Result<Relation> {
        let queries = Rc::clone(&self.queries);
        let query = &queries.all[index];
        if self.depth == DEPTH_MAX {
            let why =
                format!("queries and views are nested deeper than {DEPTH_MAX} levels, or read themselves");
            return Err(too_large(query.position, why));
        }
        let visible = self.named.len();
        self.depth += 1;
        let relation = self.at(query.position, |binder| {
            for (alias, index) in &query.with {
                let relation = binder.query(*index, None)?;
                let relation = binder.with_names(relation, alias)?;
                binder.plan.share(relation.node);
                binder.named.push((alias.name.value.clone(), relation));
            }
            binder.ordered(query, outer)
        });
        self.depth -= 1;
        self.named.truncate(visible);
        relation
    }

    fn ordered(&mut self, query: &Query, outer: Option<&Outer>) -> Result<Relation> {
        // As in Flink, the order of an inner query means nothing without a limit.
        let is_cut = query.limit.is_some() || query.offset > 0;
        let (mut relation, order) = match &query.body {
            Body::Select(select) => {
                self.at(select.position, |binder| binder.select(select, &query.order_by, outer))?
            }
            Body::Nested(index) if query.order_by.is_empty() => (self.query(*index, outer)?, Vec::new()),
            body => {
                let mut relation = self.body(body, outer.filter(|_| matches!(body, Body::Set(..))))?;
                let (mut rows, mut items) = (self.rows_of(&relation, None), relation.items());
                let order = orderings(&query.order_by, &mut rows, &mut items)?;
                relation.node = self.plan.project(relation.node, items)?;
                (relation, order)
            }
        };
        // A total has at most one row.
        if is_cut && !(relation.is_total && query.offset == 0 && query.limit != Some(0)) {
            let (node, conditions) = (&mut relation.node, &mut relation.correlated);
            let partition = self.correlation_keys(node, outer.map(|outer| outer.node), conditions)?;
            relation.node = self.cut(relation.node, query, partition, &order)?;
            relation.is_total = false;
        }
        if self.depth == 1 && !order.is_empty() && (!is_cut || self.plan.facts(relation.node).is_bounded) {
            if let Some(time) = order[0].value.as_column() {
                relation.node = self.plan.timed_by(relation.node, time)?;
            }
            relation.node = self.plan.add(Op::Sort(order), vec![relation.node])?;
        }
        let mut items = relation.items();
        relation.correlated = self.carry(relation.node, &relation.correlated, &mut items);
        relation.node = self.plan.project(relation.node, items)?;
        Ok(relation)
    }

    /// The rows of each partition that `LIMIT` and `OFFSET` leave.
    fn cut(
        &mut self,
        mut node: NodeId,
        query: &Query,
        partition: Vec<Scalar>,
        order: &[Ordering],
    ) -> Result<NodeId> {
        let limit = query.limit.ok_or_else(|| self.plan.problem("OFFSET needs a LIMIT"))?;
        let (facts, offset) = (self.plan.facts(node), query.offset);
        // Times are values like any other here: no row is late, and there are no windows.
        let plain = |value: &Scalar| match value.as_column() {
            Some(name) if facts.times.contains_key(name) => detached(value),
            _ => value.clone(),
        };
        let mut rank = Rank {
            function: "row_number",
            partition: partition.iter().map(plain).collect(),
            order: order.iter().map(|by| Ordering { value: plain(&by.value), ..*by }).collect(),
            column: free_name("rank", |name| facts.has(name)),
            offset,
            last: Some(offset + limit.max(1)),
        };
        let mut test = (limit == 0).then(|| "FALSE".to_owned());
        // The rows that come first stay the first, so the result only appends.
        let takes_first = order.is_empty() && !facts.is_updating;
        if takes_first {
            let value = self.wall_clock(&mut node)?;
            rank.order.push(Ordering { value, is_descending: false, has_nulls_first: true });
            (rank.offset, rank.last) = (0, None);
            test = Some(format!("_0 > {offset} AND _0 <= {}", offset + limit));
        }
        let test = test.map(|sql| self.formula(&sql, &[&named(&rank.column, &number(0))])).transpose()?;
        let ranked = self.plan.add(Op::Rank(rank), vec![node])?;
        let cut = self.plan.filter(ranked, test.into_iter().map(Condition::plain).collect())?;
        if limit == 0 || (takes_first && partition.is_empty()) {
            // Tools put a limit of their own around a query.
            let left =
                self.plan.rows_max(node).map_or(u64::MAX, |rows| rows.saturating_sub(offset.unsigned_abs()));
            self.plan.limits.insert(cut, left.min(limit.unsigned_abs()));
        }
        Ok(cut)
    }

    fn body(&mut self, body: &Body, outer: Option<&Outer>) -> Result<Relation> {
        match body {
            Body::Select(select) => {
                Ok(self.at(select.position, |binder| binder.select(select, &[], outer))?.0)
            }
            Body::Values(rows) => self.values(rows),
            Body::Nested(index) => self.query(*index, outer),
            Body::Set(first, steps) => self.set_operations(first, steps, outer),
            Body::Table(table) => {
                let rows = self.factor(table)?;
                self.relation(
                    rows.node,
                    rows.fields.into_iter().map(|field| (field.name, field.value)).collect(),
                )
            }
        }
    }

    /// The relation with these columns.
    fn relation(&mut self, input: NodeId, items: Items) -> Result<Relation> {
        let node = self.plan.project(input, items)?;
        Ok(self.whole(node))
    }

    /// The relation with all columns of a node.
    fn whole(&self, node: NodeId) -> Relation {
        Relation {
            node,
            columns: self.plan.facts(node).columns.clone(),
            correlated: Vec::new(),
            is_total: false,
        }
    }
}

/// Resolves `ORDER BY` to columns of a projection. What the projection lacks is added to it.
fn orderings(order_by: &[OrderByExpr], rows: &mut Rows<'_>, items: &mut Items) -> Result<Vec<Ordering>> {
    rows.aliases = items.clone();
    let (visible, mut order) = (items.len(), Vec::new());
    for by in order_by {
        let value = match &by.expr {
            Expr::Value(value) if matches!(value.value, Value::Number(..)) => {
                let index =
                    value.to_string().parse::<usize>().ok().filter(|index| (1..=visible).contains(index));
                let what = || format!("column {value}: the query has {visible}");
                items[index.ok_or_else(|| unknown_name::problem(value.span, what()))? - 1].1.clone()
            }
            expr => rows.lower(expr)?,
        };
        order.push(ordering(by, carried(items, "order", value))?);
    }
    Ok(order)
}

/// Null is the smallest value unless the query says otherwise.
fn ordering(by: &OrderByExpr, value: Scalar) -> Result<Ordering> {
    if by.with_fill.is_some() {
        return Err(SqlProblem::new(by.expr.span(), "WITH FILL is not supported"));
    }
    let is_descending = match by.options.sort {
        None | Some(OrderBySort::Asc) => false,
        Some(OrderBySort::Desc) => true,
        Some(OrderBySort::Using(_)) => {
            return Err(SqlProblem::new(by.expr.span(), "USING is not supported; write ASC or DESC"));
        }
    };
    Ok(Ordering { value, is_descending, has_nulls_first: by.options.nulls_first.unwrap_or(!is_descending) })
}

/// The column of a projection that has this value; it is added if there is none.
fn carried(items: &mut Items, name: &str, value: Scalar) -> Scalar {
    if let Some((name, own)) = items.iter().find(|(_, own)| own.pieces == value.pieces) {
        return named(name, own);
    }
    let name = free_name(value.as_column().unwrap_or(name), |name| items.iter().any(|item| item.0 == name));
    let column = column_of(name.clone(), &value);
    items.push((name, value));
    Scalar::column(&column)
}
