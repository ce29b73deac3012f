//! Binds `FROM`: tables, views, subqueries, `UNNEST`, and the joins between them.

use std::collections::BTreeMap;

use sqlparser::ast::{Expr, Ident, Spanned, Value};

use super::rows::{Field, OUTER, Rows, bare};
use super::select::Lifetimes;
use super::{Binder, Relation};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::{self, Alias, Constraint, Factor, From, Hint, Source};
use crate::query::formula::{free_name, renamed, sequence};
use crate::query::plan::{Condition, Items, Join, JoinKind, NodeId, Op, Test, Time};
use crate::scalar::{self, Scalar};
use crate::sql_type::{Column, SqlType};

/// What the name of a table ends with to mean its late rows.
const LATE: &str = "$late";

/// The new names of the columns of the right side of a join.
pub(super) struct Renaming(BTreeMap<String, String>);

impl Renaming {
    /// A value of the right side as a value of the join. Columns of the outer query are those of the left
    /// side.
    pub(super) fn apply(&self, value: &Scalar) -> Scalar {
        renamed(value, |name| {
            name.strip_prefix(OUTER).map(str::to_owned).or_else(|| self.0.get(name).cloned())
        })
    }
}

impl<'a> Binder<'a> {
    pub(super) fn relations(&mut self, from: &From, lifetimes: &Lifetimes) -> Result<Rows<'a>> {
        if let Some(time) = &from.first.as_of {
            return Err(SqlProblem::new(
                time.span(),
                "FOR SYSTEM_TIME AS OF belongs to the right side of a join",
            ));
        }
        let mut rows = self.factor(&from.first)?;
        for join in &from.joins {
            rows = self.at(join.position, |binder| binder.join(rows, join, lifetimes))?;
        }
        Ok(rows)
    }

    pub(super) fn rows_of(&self, relation: &Relation, qualifier: Option<&str>) -> Rows<'a> {
        let fields = relation.items().into_iter().map(|(name, value)| field(qualifier, name, value));
        Rows::new(relation.node, fields.collect(), self.plan.zone)
    }

    pub(super) fn factor(&mut self, factor: &Factor) -> Result<Rows<'a>> {
        self.at(factor.position, |binder| {
            let mut rows = match &factor.source {
                Source::Named { name, hints } => {
                    let relation = binder.named_relation(name, hints)?;
                    binder.rows_of(&relation, Some(&name.value))
                }
                Source::Query { index, .. } => {
                    let relation = binder.query(*index, &[])?;
                    binder.rows_of(&relation, None)
                }
                Source::Nested(from) => binder.relations(from, &Lifetimes::new())?,
                Source::Window(call) => binder.window_table(call)?,
                Source::Unnest { array, has_ordinality } => {
                    let mut rows =
                        Rows::new(binder.plan.add(Op::OneRow, Vec::new())?, Vec::new(), binder.plan.zone);
                    rows.fields = binder.unnest(&mut rows, array, JoinKind::Inner, *has_ordinality)?;
                    rows
                }
                Source::Match { input, tokens } => {
                    let rows = binder.factor(input)?;
                    binder.recognize(rows, tokens)?
                }
            };
            give_alias(&mut rows.fields, factor.alias.as_ref())?;
            Ok(rows)
        })
    }

    /// The relation under the names of its columns that an alias gives.
    pub(super) fn with_names(&mut self, relation: Relation, alias: &Alias) -> Result<Relation> {
        let mut fields = self.rows_of(&relation, None).fields;
        give_alias(&mut fields, Some(alias))?;
        self.relation(relation.node, fields.into_iter().map(|field| (field.name, field.value)).collect())
    }

    fn named_relation(&mut self, name: &Ident, hints: &[Hint]) -> Result<Relation> {
        let (catalog, mut options) = (self.plan.catalog, BTreeMap::new());
        let inner =
            self.named.iter().rfind(|(own, _)| *own == name.value).map(|(_, relation)| relation.clone());
        let is_table = inner.is_none() && catalog.tables.contains_key(&name.value);
        for hint in hints {
            if hint.name != "OPTIONS" || !is_table {
                let reason = "the only hint after a name is OPTIONS, and only after that of a table";
                return Err(SqlProblem::new(hint.position, reason));
            }
            options.extend(hint.options.iter().cloned());
        }
        if let Some(relation) = inner.or_else(|| self.views.get(&name.value).cloned()) {
            return Ok(relation);
        }
        let op = if is_table {
            Op::Scan { table: name.value.clone(), options }
        } else if let Some(view) = catalog.views.get(&name.value) {
            return self.view(view);
        } else if let Some(table) =
            name.value.strip_suffix(LATE).filter(|table| catalog.tables.contains_key(*table))
        {
            Op::Late { table: table.to_owned() }
        } else {
            let known = catalog
                .tables
                .keys()
                .chain(catalog.views.keys())
                .chain(self.named.iter().map(|(name, _)| name));
            let problem = SqlProblem::new(name.span, format!("there is no table or view '{}'", name.value));
            return Err(problem.near(&name.value, known.map(String::as_str)));
        };
        let owner = std::mem::replace(&mut self.plan.place.0, name.value.clone());
        let node = self.plan.add(op, Vec::new());
        self.plan.place.0 = owner;
        Ok(self.whole(node?))
    }

    fn view(&mut self, view: &crate::catalog::View) -> Result<Relation> {
        let owner = std::mem::replace(&mut self.plan.place.0, view.name.clone());
        let relation = self.tokens(&view.tokens).and_then(|relation| {
            if relation.columns.len() != view.columns.len() {
                let reason =
                    format!("what the view '{}' reads has changed its columns; create it again", view.name);
                return Err(self.plan.problem(reason));
            }
            let names = view.columns.iter().map(|column| column.name.clone());
            self.relation(relation.node, names.zip(relation.columns.iter().map(Scalar::column)).collect())
        });
        self.plan.place.0 = owner;
        let relation = relation?;
        self.plan.share(relation.node);
        self.views.insert(view.name.clone(), relation.clone());
        Ok(relation)
    }

    /// The right node with names that the left one does not have.
    pub(super) fn beside(&mut self, left: NodeId, right: NodeId) -> Result<(NodeId, Renaming)> {
        let (left, own) = (self.plan.facts(left), self.plan.facts(right));
        let (mut items, mut names) = (Items::new(), BTreeMap::new());
        for (old, value) in own.items() {
            let is_taken = |name: &str| {
                left.has(name) || (name != old && (own.has(name) || items.iter().any(|item| item.0 == name)))
            };
            let new = free_name(&old, is_taken);
            items.push((new.clone(), value));
            names.insert(old, new);
        }
        Ok((self.plan.project(right, items)?, Renaming(names)))
    }

    fn join(&mut self, mut left: Rows<'a>, join: &ast::Join, lifetimes: &Lifetimes) -> Result<Rows<'a>> {
        let is_dependent = matches!(join.kind, JoinKind::Inner | JoinKind::Left);
        let (mut right, correlated) = match &join.right.source {
            Source::Unnest { array, has_ordinality } if is_dependent && join.right.as_of.is_none() => {
                let mut fields = self.unnest(&mut left, array, join.kind, *has_ordinality)?;
                give_alias(&mut fields, join.right.alias.as_ref())?;
                return self.join_elements(left, fields, join);
            }
            Source::Query { index, is_lateral: true } if is_dependent => {
                let relation = self.query(*index, &left.as_outer())?;
                if relation.is_total && !relation.correlated.is_empty() {
                    return Err(self
                        .plan
                        .problem("write an aggregate over the rows that match as a subquery in SELECT"));
                }
                let mut rows = self.rows_of(&relation, None);
                give_alias(&mut rows.fields, join.right.alias.as_ref())?;
                (rows, relation.correlated)
            }
            _ => (self.factor(&join.right)?, Vec::new()),
        };
        let ttl_us = [self.lifetime(&left, lifetimes), self.lifetime(&right, lifetimes)];
        let (right_node, renaming) = self.beside(left.node, right.node)?;
        right.fields.iter_mut().for_each(|field| field.value = renaming.apply(&field.value));
        let mut conditions: Vec<Condition> =
            correlated.iter().map(|c| c.map(|value| renaming.apply(value))).collect();
        let shared = shared_columns(&left, &right, &join.constraint)?;
        for (own, other) in &shared {
            conditions.push(Condition::equal(
                &left.fields[*own].value,
                Test::Equal,
                &right.fields[*other].value,
                self.plan.zone,
            )?);
        }
        let (left_count, time) =
            (left.fields.len(), join.right.as_of.as_ref().map(|time| left.lower(time)).transpose()?);
        let mut rows = Rows::new(left.node, [left.fields, right.fields].concat(), self.plan.zone);
        if let Constraint::On(condition) = &join.constraint {
            conditions.extend(rows.conditions(condition)?);
        }
        let (inputs, planned) = ([left.node, right_node], Join::new(join.kind, conditions, ttl_us));
        rows.node = match time {
            Some(time) => self.join_as_of(inputs, &time, planned)?,
            None => self.plan.join(inputs, planned)?,
        };
        for (index, field) in rows.fields.iter_mut().enumerate() {
            field.value.is_nullable |= join.kind.may_lack(usize::from(index >= left_count));
        }
        // The columns of USING come once, and first.
        let mut merged = Vec::new();
        for (own, other) in shared.into_iter().map(|(own, other)| (own, left_count + other)) {
            let values = [&rows.fields[own].value, &rows.fields[other].value];
            let value = match join.kind {
                JoinKind::Full => self.formula("COALESCE(_0, _1)", &values)?,
                kind => values[usize::from(kind == JoinKind::Right)].clone(),
            };
            merged.push(field(None, rows.fields[own].name.clone(), value));
            (rows.fields[own].is_hidden, rows.fields[other].is_hidden) = (true, true);
        }
        rows.fields.splice(0..0, merged);
        Ok(rows)
    }

    fn join_as_of(&mut self, inputs: [NodeId; 2], time: &Scalar, join: Join) -> Result<NodeId> {
        if !matches!(join.kind, JoinKind::Inner | JoinKind::Left) {
            return Err(self.plan.problem("a join with FOR SYSTEM_TIME AS OF is an inner or a left join"));
        }
        let (value, time) = (time, self.time_attribute(inputs[0], time, "FOR SYSTEM_TIME AS OF")?);
        if self.plan.facts(inputs[0]).times.get(&time) == Some(&Time::Processing) {
            return self.plan.lookup(inputs, value, join);
        }
        self.plan.temporal_join(inputs, &time, join)
    }

    /// Gives the rows one for each element of an array or a map. Returns the new fields.
    fn unnest(
        &mut self,
        rows: &mut Rows<'a>,
        array: &Expr,
        kind: JoinKind,
        has_ordinality: bool,
    ) -> Result<Vec<Field>> {
        let (at, array) = (array.span(), rows.lower(array)?);
        let item_type = match &array.sql_type {
            SqlType::Array(item) => (**item).clone(),
            SqlType::Map(value) => SqlType::Row(vec![
                ("key".to_owned(), SqlType::String),
                ("value".to_owned(), (**value).clone()),
            ]),
            other => return Err(SqlProblem::new(at, format!("UNNEST takes an ARRAY or a MAP, not {other}"))),
        };
        let array = Scalar { sql_type: SqlType::Array(Box::new(item_type.clone())), ..array };
        let (items, sql_type) = match has_ordinality {
            true => (sequence(&self.formula("CAST(CARDINALITY(_0) AS BIGINT)", &[&array])?), SqlType::BigInt),
            false => (array.clone(), item_type),
        };
        let name = free_name("element", |name| self.plan.facts(rows.node).has(name));
        let element = Column { name, sql_type, is_nullable: true };
        let mut value = Scalar::column(&element);
        rows.node = self.plan.add(
            Op::Unnest { array: items, element, keeps_empty: kind == JoinKind::Left },
            vec![rows.node],
        )?;
        let ordinality = has_ordinality.then(|| self.formula("CAST(_0 AS INT)", &[&value])).transpose()?;
        if let Some(ordinality) = &ordinality {
            value = self.formula("_0[_1]", &[&array, ordinality])?;
        }
        let mut fields = Vec::new();
        match &value.sql_type {
            SqlType::Row(parts) => {
                for (name, _) in parts {
                    fields.push(field(None, name.clone(), scalar::field(value.clone(), &Ident::new(name))?));
                }
            }
            _ => fields.push(field(None, "EXPR$0".to_owned(), value.clone())),
        }
        fields.extend(ordinality.map(|value| field(None, "ORDINALITY".to_owned(), value)));
        Ok(fields)
    }

    fn join_elements(
        &mut self,
        mut rows: Rows<'a>,
        fields: Vec<Field>,
        join: &ast::Join,
    ) -> Result<Rows<'a>> {
        rows.fields.extend(fields);
        let is_true =
            |expr: &Expr| matches!(bare(expr), Expr::Value(value) if value.value == Value::Boolean(true));
        match &join.constraint {
            Constraint::None => {}
            Constraint::On(condition) if is_true(condition) => {}
            Constraint::On(condition) if join.kind == JoinKind::Inner => {
                let conditions = rows.conditions(condition)?;
                rows.node = self.plan.filter(rows.node, conditions)?;
            }
            _ => {
                return Err(self
                    .plan
                    .problem("write CROSS JOIN UNNEST(...), or LEFT JOIN UNNEST(...) ON TRUE"));
            }
        }
        Ok(rows)
    }
}

pub(super) fn field(qualifier: Option<&str>, name: String, value: Scalar) -> Field {
    Field { qualifier: qualifier.map(str::to_owned), name, value, is_hidden: false }
}

fn give_alias(fields: &mut Vec<Field>, alias: Option<&Alias>) -> Result<()> {
    let Some(Alias { name, columns }) = alias else { return Ok(()) };
    fields.retain(|field| !field.is_hidden);
    if !columns.is_empty() && columns.len() != fields.len() {
        let reason =
            format!("'{}' has {} columns, and {} names are given", name.value, fields.len(), columns.len());
        return Err(SqlProblem::new(name.span, reason));
    }
    if let Some((_, twice)) = columns.iter().enumerate().find(|(index, own)| columns[..*index].contains(own))
    {
        return Err(SqlProblem::new(twice.span, format!("'{}' is named twice", twice.value)));
    }
    // As in Flink, the one column of UNNEST(array) AS name goes by that name too.
    if let ([only], []) = (fields.as_slice(), columns.as_slice())
        && only.name == "EXPR$0"
        && only.value.as_column() != Some("EXPR$0")
    {
        fields[0].name.clone_from(&name.value);
    }
    fields.iter_mut().for_each(|field| field.qualifier = Some(name.value.clone()));
    fields.iter_mut().zip(columns).for_each(|(field, name)| field.name.clone_from(&name.value));
    Ok(())
}

/// The indexes of the fields of both sides that `USING` or `NATURAL` compares.
fn shared_columns(left: &Rows<'_>, right: &Rows<'_>, constraint: &Constraint) -> Result<Vec<(usize, usize)>> {
    let index = |rows: &Rows<'_>, name: &str| {
        rows.fields.iter().position(|field| !field.is_hidden && field.name == name)
    };
    let names = match constraint {
        Constraint::Using(names) => names.clone(),
        Constraint::Natural => {
            let visible = left.fields.iter().filter(|field| !field.is_hidden);
            visible
                .filter(|field| index(right, &field.name).is_some())
                .map(|field| Ident::new(&field.name))
                .collect()
        }
        Constraint::None | Constraint::On(_) => Vec::new(),
    };
    let mut pairs = Vec::new();
    for name in &names {
        // Each side must have it, and only once.
        left.column(std::slice::from_ref(name))?;
        right.column(std::slice::from_ref(name))?;
        pairs.extend(index(left, &name.value).zip(index(right, &name.value)));
    }
    Ok(pairs)
}
