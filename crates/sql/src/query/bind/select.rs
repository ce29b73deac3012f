//! Binds one `SELECT`, clause by clause in the order in which SQL applies them: `FROM`, `WHERE`, `GROUP BY`,
//! `HAVING`, window functions, `QUALIFY`, the items, `DISTINCT`.

use std::collections::BTreeMap;

use sqlparser::ast::{AccessExpr, Expr, Ident, OrderByExpr, Spanned};
use weir_graph::limits::COLUMNS_MAX;

use super::call;
use super::clock::is_random;
use super::correlation::Outer;
use super::join::UNCERTAIN;
use super::mistakes::mistakes;
use super::over::{ON_ARRIVAL, has_over, hinted_lead_us};
use super::rows::{Field, Rows, bare, first_parts, parts, reads_outer, ungrouped};
use super::{Binder, Relation, carried, orderings};
use crate::limits::{RELATION_COLUMNS_MAX, has_too_large, too_large, too_wide};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::ast::{Item, Select};
use crate::query::formula::{FreeNames, column_of};
use crate::query::plan::{Condition, Items, Op, Ordering};
use crate::scalar::{self, Scalar};
use crate::sql_type::SqlType;
use crate::unknown_name;

/// For how long the state that comes from each relation is kept, by its alias or name. **Units**:
/// microseconds.
pub(super) type Lifetimes = BTreeMap<String, Option<i64>>;

impl<'a> Binder<'a> {
    /// The node of the relation also has the columns that the orderings read.
    pub(super) fn select(
        &mut self,
        select: &Select,
        order_by: &[OrderByExpr],
        outer: Option<&Outer>,
    ) -> Result<(Relation, Vec<Ordering>)> {
        let lifetimes = self.lifetimes(select)?;
        let rows = self.input(select, &lifetimes, outer).map_err(|problem| {
            let from = select.from.as_ref().zip(outer);
            from.and_then(|(from, outer)| self.unnest_of_outer(from, outer, &problem)).unwrap_or(problem)
        })?;
        let (ttl_us, node, fields) = (self.lifetime(&rows, &lifetimes), rows.node, rows.fields.clone());
        self.clauses((rows, ttl_us), select, order_by, outer).inspect_err(|problem| {
            if has_too_large(std::slice::from_ref(problem)) {
                return;
            }
            let mut rows = Rows::new(node, fields, &self.plan);
            rows.outer.extend(outer.iter().flat_map(|outer| outer.fields.clone()));
            self.mistakes.extend(mistakes(select, rows));
        })
    }

    /// All that follows `FROM`, given its rows and for how long their groups are kept.
    fn clauses(
        &mut self,
        (mut rows, ttl_us): (Rows<'a>, Option<i64>),
        select: &Select,
        order_by: &[OrderByExpr],
        outer: Option<&Outer>,
    ) -> Result<(Relation, Vec<Ordering>)> {
        let (shown, around) = (shown(select, order_by), outer.map(|outer| outer.node));
        let mut correlated = self.up_to_having((&mut rows, ttl_us), select, &shown, outer)?;
        let is_total = rows.keys.is_some() && select.group_by.is_empty();
        self.calls_beside_subqueries(&mut rows, select)?;
        self.subqueries(&mut rows, &shown)?;
        if !parts(shown.iter().copied(), has_over).is_empty() {
            let keys = self.correlation_keys(&mut rows.node, around, &mut correlated)?;
            self.calls_of_windows(&mut rows, select, &shown)?;
            rows.aliases = new_names(select, &mut rows);
            self.window_functions(&mut rows, select, &shown, &keys)?;
            rows.aliases.clear();
        } else {
            self.warn_of_arrival_hint(select);
        }
        rows.outer.extend(outer.iter().flat_map(|outer| outer.fields.clone()));
        self.calls(&mut rows, call::items(select))?;
        let mut items = items(select, &mut rows).inspect_err(|_| {
            self.mistakes.extend(select.items.iter().filter_map(|item| match item {
                Item::One(expr, _) => rows.lower(expr).err(),
                Item::All(position, qualifier) => all(&rows, *position, qualifier).err(),
            }));
        })?;
        rows.aliases = items.clone();
        rows.outer.clear();
        correlated.extend(self.filter(&mut rows, select.qualify.as_ref())?);
        let columns: Vec<_> = items.iter().map(|(name, value)| column_of(name, value)).collect();
        self.calls(&mut rows, order_by.iter().map(|by| &by.expr))?;
        let order = orderings(order_by, &mut rows, &mut items)?;
        if let Some(around) = around.filter(|_| items.iter().any(|(_, value)| reads_outer(value))) {
            if is_total {
                let reason =
                    "a subquery with aggregates and no GROUP BY can read the outer query only in WHERE";
                return Err(self.plan.problem(reason));
            }
            self.join_outer_values(&mut rows.node, around, &mut correlated, &mut items)?;
        }
        if select.is_distinct && items.len() > columns.len() {
            return Err(self.plan.problem("with DISTINCT, ORDER BY can only have what is selected"));
        }
        let node = if select.is_distinct && !is_total {
            self.correlation_keys(&mut rows.node, around, &mut correlated)?;
            self.rekey(&mut correlated, |value| carried(&mut items, "key", value))?;
            self.distinct(rows.node, items, ttl_us)?
        } else {
            correlated = self.carry(rows.node, &correlated, &mut items);
            self.plan.project(rows.node, items)?
        };
        Ok((Relation { node, columns, correlated, is_total }, order))
    }

    /// Filters and groups the rows. Returns the conditions on the outer query.
    fn up_to_having(
        &mut self,
        (rows, ttl_us): (&mut Rows<'a>, Option<i64>),
        select: &Select,
        shown: &[&Expr],
        outer: Option<&Outer>,
    ) -> Result<Vec<Condition>> {
        let after: Vec<&Expr> = shown.iter().copied().chain(&select.having).collect();
        // Of a subquery or a view, only the aggregates that are read become part of the job.
        let most = if self.is_job && self.depth == 1 { COLUMNS_MAX } else { RELATION_COLUMNS_MAX };
        let aggregates = first_parts(after.iter().copied(), |expr| rows.is_aggregate(expr), most + 1);
        if let Some(extra) = aggregates.get(most) {
            return Err(too_large(extra.span(), format!("a query has at most {most} aggregates")));
        }
        let is_grouped = !aggregates.is_empty() || !select.group_by.is_empty() || select.having.is_some();
        let before =
            select.filter.iter().chain(select.group_by.iter().flatten().flatten()).chain(&aggregates);
        let ungrouped = || after.iter().copied().filter(|_| !is_grouped);
        self.outside_values(rows, before.clone().chain(ungrouped()))?;
        self.random_of_updates(rows, before.clone())?;
        self.clock_of_updates(rows, before)?;
        rows.outer.extend(outer.iter().flat_map(|outer| outer.fields.clone()));
        let mut correlated = std::mem::take(&mut rows.correlated);
        correlated.extend(self.filter(rows, select.filter.as_ref())?);
        // Only now is it known which rows a rank keeps.
        self.random_of_updates(rows, ungrouped())?;
        self.clock_of_updates(rows, ungrouped())?;
        let outer_fields = std::mem::take(&mut rows.outer);
        if is_grouped {
            self.correlation_keys(&mut rows.node, outer.map(|outer| outer.node), &mut correlated)?;
            self.calls(rows, select.group_by.iter().flatten().flatten())?;
            self.calls_within(rows, &aggregates)?;
            let keys = self.keys_with_clock(rows, select.group_by.iter().flatten().flatten());
            self.group(rows, select, &after, &mut correlated, ttl_us)?;
            rows.calls.group();
            self.outside_values(rows, after.iter().copied())?;
            // A call that repeats a key would not give its value, and a total without partners has no bytes.
            let has_random_key = !parts(select.group_by.iter().flatten().flatten(), is_random).is_empty();
            let may_lack_partners = select.group_by.is_empty() && outer.is_some();
            if !has_random_key && !may_lack_partners {
                self.random_of_updates(rows, after.iter().copied())?;
            }
            self.clock_of_groups(rows, &keys, &after)?;
            // The row of a total is there also without partners, so a join cannot apply its HAVING.
            rows.outer = if select.group_by.is_empty() { Vec::new() } else { outer_fields };
            correlated.extend(self.filter(rows, select.having.as_ref())?);
            rows.outer.clear();
        }
        Ok(correlated)
    }

    /// The rows of `FROM`; one without columns if there is none.
    fn input(&mut self, select: &Select, lifetimes: &Lifetimes, outer: Option<&Outer>) -> Result<Rows<'a>> {
        let elements = match (&select.from, outer) {
            (Some(from), Some(outer)) if from.joins.is_empty() => self.unnest_outer(outer, &from.first)?,
            _ => None,
        };
        let rows = match (elements, &select.from) {
            (Some((mut rows, correlated)), _) => {
                rows.correlated = correlated;
                rows
            }
            (None, Some(from)) => self.relations(from, lifetimes, select.filter.as_ref(), outer)?,
            (None, None) => Rows::new(self.plan.add(Op::OneRow, Vec::new())?, Vec::new(), &self.plan),
        };
        let qualifiers = || rows.fields.iter().filter_map(|field| field.qualifier.as_deref());
        if let Some(name) = lifetimes.keys().find(|name| !qualifiers().any(|own| own == *name)) {
            let problem = self.plan.problem(format!("STATE_TTL names '{name}', which is not in FROM"));
            return Err(problem.near(name, qualifiers()));
        }
        Ok(rows)
    }

    fn lifetimes(&mut self, select: &Select) -> Result<Lifetimes> {
        let mut lifetimes = Lifetimes::new();
        for hint in &select.hints {
            if hint.name == ON_ARRIVAL {
                hinted_lead_us(select)?;
                continue;
            }
            if hint.name == "LOOKUP" && hint.options.iter().any(|(name, _)| name == "retry-predicate") {
                let reason = "a lookup does not retry a key that it misses: to wait for a partner, read \
                              its table as a stream, as by CDC, in a regular or an interval join; to \
                              accept misses, leave the hint out";
                return Err(SqlProblem::new(hint.position, reason));
            }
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
        hinted_lifetime(rows, lifetimes).unwrap_or(self.settings.state_ttl_us())
    }
}

/// What a hint says of these rows, if they come from one relation and it names that.
pub(super) fn hinted_lifetime(rows: &Rows<'_>, lifetimes: &Lifetimes) -> Option<Option<i64>> {
    let first = rows.fields.first().and_then(|field| field.qualifier.as_ref());
    let only = first.filter(|_| rows.fields.iter().all(|field| field.qualifier.as_ref() == first));
    lifetimes.get(only?).copied()
}

/// The expressions that are computed after `HAVING`.
fn shown<'a>(select: &'a Select, order_by: &'a [OrderByExpr]) -> Vec<&'a Expr> {
    let windows = || select.windows.iter().map(|(_, spec)| spec);
    let orderings = windows().flat_map(|spec| &spec.order_by).chain(order_by).map(|by| &by.expr);
    call::items(select)
        .chain(&select.qualify)
        .chain(windows().flat_map(|spec| &spec.partition_by))
        .chain(orderings)
        .collect()
}

/// The items whose names mean nothing else. The window of a function in `QUALIFY` may use them.
fn new_names(select: &Select, rows: &mut Rows<'_>) -> Items {
    let new = |item: &Item| match item {
        Item::One(expr, Some(name)) if rows.column(std::slice::from_ref(name)).is_err() => {
            Some((name.value.clone(), rows.lower(expr).ok()?))
        }
        _ => None,
    };
    select.items.iter().filter_map(new).collect()
}

/// The columns that `SELECT` gives, with names that differ.
fn items(select: &Select, rows: &mut Rows<'_>) -> Result<Items> {
    let (mut items, mut names) = (Items::new(), FreeNames::default());
    for item in &select.items {
        let new = match item {
            Item::All(position, qualifier) => all(rows, *position, qualifier)?,
            Item::One(expr, alias) => {
                let name = alias.as_ref().or(own_name(expr)).map(|name| name.value.clone());
                vec![(name.unwrap_or_else(|| format!("EXPR${}", items.len())), rows.lower(expr)?)]
            }
        };
        items.extend(new.into_iter().map(|(name, value)| (names.take(&name), value)));
        if items.len() > RELATION_COLUMNS_MAX {
            return Err(too_wide(select.position));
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

/// What `*`, `table.*`, `row.*` or `table.row.*` stands for.
fn all(rows: &Rows<'_>, position: Position, path: &[Ident]) -> Result<Items> {
    let is_meant = |field: &&Field| match path {
        [] => !field.is_hidden,
        _ if field.is_hidden && field.name == UNCERTAIN => false,
        _ => field.is_of(path),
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
    let qualifier = path.last().ok_or_else(|| SqlProblem::new(position, "SELECT * needs FROM"))?;
    let row = rows.column(path).ok();
    let Some(row @ Scalar { sql_type: SqlType::Row(fields) | SqlType::Structured(_, fields), .. }) = &row
    else {
        let problem = unknown_name::problem(position, format!("table '{}' here", qualifier.value));
        return Err(
            problem.near(&qualifier.value, rows.fields.iter().filter_map(|field| field.qualifier.as_deref()))
        );
    };
    fields
        .iter()
        .map(|(name, _)| Ok((name.clone(), scalar::field(row.clone(), &Ident::new(name))?)))
        .collect()
}
