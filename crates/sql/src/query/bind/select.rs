//! Binds one `SELECT`, clause by clause in the order in which SQL applies them: `FROM`, `WHERE`, `GROUP BY`,
//! `HAVING`, window functions, `QUALIFY`, the items, `DISTINCT`.

use std::collections::BTreeMap;

use sqlparser::ast::{AccessExpr, Expr, FunctionArguments, Ident, OrderByExpr};

use super::rows::{Field, OUTER, Rows, bare, called, parts, reads_outer, ungrouped};
use super::{Binder, Relation, carried, orderings};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::ast::{Item, Select};
use crate::query::formula::{column_of, free_name};
use crate::query::plan::{Condition, Items, NodeId, Op, Ordering};
use crate::scalar::{self, Scalar};
use crate::sql_type::SqlType;

/// For how long the state that comes from each relation is kept, by its alias or name. **Units**:
/// microseconds.
pub(super) type Lifetimes = BTreeMap<String, Option<i64>>;

impl<'a> Binder<'a> {
    /// The node of the relation also has the columns that the orderings read.
    pub(super) fn select(
        &mut self,
        select: &Select,
        order_by: &[OrderByExpr],
        outer: &[Field],
    ) -> Result<(Relation, Vec<Ordering>)> {
        let lifetimes = self.lifetimes(select)?;
        let mut rows = self.input(select, &lifetimes)?;
        rows.outer = outer.to_vec();
        let shown = shown(select, order_by);
        let after_groups: Vec<&Expr> = shown.iter().copied().chain(&select.having).collect();
        let before_groups = select.filter.iter().chain(select.group_by.iter().flatten().flatten());
        self.processing_time(&mut rows, before_groups.chain(after_groups.iter().copied()))?;

        let mut correlated = self.filter(&mut rows, select.filter.as_ref())?;
        let ttl_us = self.lifetime(&rows, &lifetimes);
        self.group(&mut rows, select, &after_groups, &mut correlated, ttl_us)?;
        let is_total = rows.keys.is_some() && select.group_by.is_empty();
        if rows.keys.is_some() {
            self.processing_time(&mut rows, after_groups.iter().copied())?;
        }
        rows.outer.clear();
        self.filter(&mut rows, select.having.as_ref())?;
        self.subqueries(&mut rows, &shown)?;
        let before_windows = rows.node;
        self.window_functions(&mut rows, select, &shown)?;
        if rows.node != before_windows && !correlated.is_empty() {
            return Err(self
                .plan
                .problem("a subquery that reads columns of the outer query cannot have OVER"));
        }
        // So that an item that reads the outer query is refused as that, not as an unknown column.
        rows.outer = outer.to_vec();
        let mut items = items(select, &mut rows)?;
        rows.aliases = items.clone();
        rows.outer.clear();
        self.filter(&mut rows, select.qualify.as_ref())?;
        let columns: Vec<_> = items.iter().map(|(name, value)| column_of(name, value)).collect();
        let order = orderings(order_by, &mut rows, &mut items)?;
        if items.iter().any(|(_, value)| reads_outer(value)) {
            return Err(self
                .plan
                .problem("a subquery can read columns of the outer query only in its WHERE"));
        }
        if select.is_distinct && items.len() > columns.len() {
            return Err(self.plan.problem("with DISTINCT, ORDER BY can only have what is selected"));
        }
        let correlated = self.carry(rows.node, &correlated, &mut items);
        let node = match select.is_distinct && !is_total {
            true => self.distinct(rows.node, items, ttl_us)?,
            false => self.plan.project(rows.node, items)?,
        };
        Ok((Relation { node, columns, correlated, is_total }, order))
    }

    /// The rows of `FROM`; one without columns if there is none.
    fn input(&mut self, select: &Select, lifetimes: &Lifetimes) -> Result<Rows<'a>> {
        let rows = match &select.from {
            Some(from) => self.relations(from, lifetimes)?,
            None => Rows::new(self.plan.add(Op::OneRow, Vec::new())?, Vec::new(), self.plan.zone),
        };
        let qualifiers = || rows.fields.iter().filter_map(|field| field.qualifier.as_deref());
        if let Some(name) = lifetimes.keys().find(|name| !qualifiers().any(|own| own == *name)) {
            let problem = self.plan.problem(format!("STATE_TTL names '{name}', which is not in FROM"));
            return Err(problem.near(name, qualifiers()));
        }
        Ok(rows)
    }

    /// Adds the columns that conditions read to a projection, and returns the conditions as they are after
    /// it.
    pub(super) fn carry(&self, node: NodeId, conditions: &[Condition], items: &mut Items) -> Vec<Condition> {
        let read = conditions.iter().flat_map(|condition| condition.holds.columns());
        let inner = read.filter(|name| !name.starts_with(OUTER));
        let values = inner.filter_map(|name| Some((name, self.plan.facts(node).value(name)?)));
        let columns: BTreeMap<&str, Scalar> =
            values.map(|(name, value)| (name, carried(items, name, value))).collect();
        conditions
            .iter()
            .map(|condition| condition.map(|scalar| scalar.substitute(|name| columns.get(name).cloned())))
            .collect()
    }

    /// Gives the rows a column for the wall clock, if an expression asks for it.
    fn processing_time<'e>(
        &mut self,
        rows: &mut Rows<'a>,
        exprs: impl Iterator<Item = &'e Expr>,
    ) -> Result<()> {
        let calls = parts(exprs, |expr| clock(expr).is_some());
        if calls.is_empty() || self.plan.facts(rows.node).is_updating {
            return Ok(());
        }
        let name = free_name("proctime", |name| self.plan.facts(rows.node).has(name));
        rows.node = self.plan.add(Op::ProcessingTime(name.clone()), vec![rows.node])?;
        let value = self.plan.facts(rows.node).value(&name);
        for call in calls {
            if let Some((sql, now)) = clock(&call).zip(value.as_ref()) {
                rows.planned.push((call, self.formula(sql, &[now])?));
            }
        }
        Ok(())
    }

    fn lifetimes(&mut self, select: &Select) -> Result<Lifetimes> {
        let mut lifetimes = Lifetimes::new();
        for hint in &select.hints {
            if hint.name != "STATE_TTL" {
                self.warnings.push(SqlProblem::new(
                    hint.position,
                    format!("the hint {} has no effect here", hint.name),
                ));
                continue;
            }
            for (name, length) in &hint.options {
                let length = weir_core::settings::parse_duration(length)
                    .map_err(|why| SqlProblem::new(hint.position, why))?;
                lifetimes.insert(name.clone(), Some(length.as_micros() as i64).filter(|us| *us > 0));
            }
        }
        Ok(lifetimes)
    }

    /// For how long state of these rows is kept: as the hint says if they come from one relation, else as the
    /// session.
    pub(super) fn lifetime(&self, rows: &Rows<'_>, lifetimes: &Lifetimes) -> Option<i64> {
        let first = rows.fields.first().and_then(|field| field.qualifier.as_ref());
        let only = first.filter(|_| rows.fields.iter().all(|field| field.qualifier.as_ref() == first));
        only.and_then(|name| lifetimes.get(name).copied()).unwrap_or(self.settings.state_ttl_us())
    }
}

/// The expressions that are computed after `HAVING`.
fn shown<'a>(select: &'a Select, order_by: &'a [OrderByExpr]) -> Vec<&'a Expr> {
    let items = select.items.iter().filter_map(|item| match item {
        Item::One(expr, _) => Some(&**expr),
        Item::All(..) => None,
    });
    let windows = || select.windows.iter().map(|(_, spec)| spec);
    let orderings = windows().flat_map(|spec| &spec.order_by).chain(order_by).map(|by| &by.expr);
    items
        .chain(&select.qualify)
        .chain(windows().flat_map(|spec| &spec.partition_by))
        .chain(orderings)
        .collect()
}

/// What a function of the wall clock makes of its time, if the expression calls one.
fn clock(expr: &Expr) -> Option<&'static str> {
    let (name, call) = called(expr)?;
    if matches!(&call.args, FunctionArguments::List(list) if !list.args.is_empty()) {
        return None;
    }
    Some(match name.as_str() {
        "PROCTIME" => "_0",
        // They are plain values, no time attributes.
        "NOW" | "CURRENT_TIMESTAMP" | "CURRENT_ROW_TIMESTAMP" => "_0 + INTERVAL '0' SECOND",
        "LOCALTIMESTAMP" => "CAST(_0 + INTERVAL '0' SECOND AS TIMESTAMP(3))",
        "CURRENT_DATE" => "CAST(_0 AS DATE)",
        "CURRENT_TIME" | "LOCALTIME" => "CAST(_0 AS TIME)",
        _ => return None,
    })
}

/// The columns that `SELECT` gives, with names that differ.
fn items(select: &Select, rows: &mut Rows<'_>) -> Result<Items> {
    let mut items = Items::new();
    for item in &select.items {
        let new = match item {
            Item::All(position, qualifier) => all(rows, *position, qualifier.as_ref())?,
            Item::One(expr, alias) => {
                let name = alias.as_ref().or(own_name(expr)).map(|name| name.value.clone());
                vec![(name.unwrap_or_else(|| format!("EXPR${}", items.len())), rows.lower(expr)?)]
            }
        };
        for (name, value) in new {
            items.push((free_name(&name, |name| items.iter().any(|item| item.0 == name)), value));
        }
    }
    Ok(items)
}

fn own_name(expr: &Expr) -> Option<&Ident> {
    match bare(expr) {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(parts) => parts.last(),
        Expr::CompoundFieldAccess { access_chain, .. } => match access_chain.last()? {
            AccessExpr::Dot(field) => own_name(field),
            AccessExpr::Subscript(_) => None,
        },
        _ => None,
    }
}

/// What `*`, `table.*` or `row.*` stands for.
fn all(rows: &Rows<'_>, position: Position, qualifier: Option<&Ident>) -> Result<Items> {
    let is_meant = |field: &&Field| match qualifier {
        Some(qualifier) => field.qualifier.as_ref() == Some(&qualifier.value),
        None => !field.is_hidden,
    };
    let value =
        |field: &Field| rows.grouped(&field.value).ok_or_else(|| ungrouped(&field.name).or_at(position));
    let items: Items = rows
        .fields
        .iter()
        .filter(is_meant)
        .map(|field| Ok((field.name.clone(), value(field)?)))
        .collect::<Result<_>>()?;
    if !items.is_empty() {
        return Ok(items);
    }
    let qualifier = qualifier.ok_or_else(|| SqlProblem::new(position, "SELECT * needs FROM"))?;
    let row = rows.column(std::slice::from_ref(qualifier)).ok();
    let Some(row @ Scalar { sql_type: SqlType::Row(fields), .. }) = &row else {
        let problem = SqlProblem::new(position, format!("there is no table '{}' here", qualifier.value));
        return Err(
            problem.near(&qualifier.value, rows.fields.iter().filter_map(|field| field.qualifier.as_deref()))
        );
    };
    fields
        .iter()
        .map(|(name, _)| Ok((name.clone(), scalar::field(row.clone(), &Ident::new(name))?)))
        .collect()
}
