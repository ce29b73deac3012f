//! Subqueries that read the query around them. Their conditions on it wait for the join with it. What looks
//! at several rows together (groups, `DISTINCT`, `OVER`, `LIMIT`) must do so for each outer row apart, and
//! so takes the inner side of these conditions as further keys.
//!
//! **Source**: Neumann and Kemper, Unnesting Arbitrary Queries, 2015.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::{Field, OUTER, outer};
use super::{Binder, carried};
use crate::problem::Result;
use crate::query::formula::{free_name, named};
use crate::query::plan::{Condition, Items, Join, JoinKind, NodeId, Renewal, Test};
use crate::scalar::Scalar;
use crate::sql_type::SqlType;

/// The query around a subquery.
pub(super) struct Outer {
    pub(super) node: NodeId,
    /// Their values read the columns of the node under names that begin with [`OUTER`].
    pub(super) fields: Vec<Field>,
}

/// The distinct values of some columns of the outer query, as rows of the subquery.
pub(super) struct OuterValues {
    pub(super) node: NodeId,
    /// The columns of the node, by the names that they have as outer ones.
    columns: BTreeMap<String, Scalar>,
    /// When a row of the node belongs to an outer one.
    pub(super) same: Vec<Condition>,
}

impl OuterValues {
    /// The value over the columns of the node instead of the outer ones.
    pub(super) fn inner(&self, value: &Scalar) -> Scalar {
        value.substitute(|name| self.columns.get(name).cloned())
    }
}

fn is_inner(name: &str) -> bool {
    !name.starts_with(OUTER)
}

fn reads_inner(condition: &Condition) -> bool {
    condition.holds.columns().into_iter().any(is_inner)
}

/// The inner value, the test and the outer value, if the condition is an equality of the two.
fn as_key(condition: &Condition) -> Option<(&Scalar, Test, &Scalar)> {
    let (inner, test, other) = condition.between(is_inner)?;
    matches!(test, Test::Equal | Test::Same).then_some((&inner.value, test, &other.value))
}

impl Binder<'_> {
    /// Makes all conditions that read the subquery equalities, and returns their inner values. If some are
    /// none, the rows are joined with the distinct outer values that the conditions read, and these are
    /// compared instead.
    pub(super) fn correlation_keys(
        &mut self,
        node: &mut NodeId,
        around: Option<NodeId>,
        conditions: &mut Vec<Condition>,
    ) -> Result<Vec<Scalar>> {
        let are_keys = conditions.iter().all(|one| !reads_inner(one) || as_key(one).is_some());
        if let Some(around) = around.filter(|_| !are_keys) {
            self.join_outer_values(node, around, conditions, &mut Items::new())?;
        }
        Ok(conditions.iter().filter_map(as_key).map(|(inner, ..)| inner.clone()).collect())
    }

    /// Joins the rows with the outer values that the conditions and the items read, and lets the items read
    /// those instead. The conditions then say which outer row a joined row belongs to.
    pub(super) fn join_outer_values(
        &mut self,
        node: &mut NodeId,
        around: NodeId,
        conditions: &mut Vec<Condition>,
        items: &mut Items,
    ) -> Result<()> {
        let (on, others): (Vec<_>, _) = std::mem::take(conditions).into_iter().partition(reads_inner);
        let read = on.iter().map(|condition| &condition.holds).chain(items.iter().map(|item| &item.1));
        let values = self.outer_values(around, &read.collect::<Vec<_>>(), Some(*node))?;
        items.iter_mut().for_each(|(_, value)| *value = values.inner(value));
        let on = on.iter().map(|one| one.map(|value| values.inner(value))).collect();
        let join = Join::new(JoinKind::Inner, on, [self.settings.state_ttl_us(); 2]);
        *node = self.plan.join([*node, values.node], join)?;
        *conditions = [others, values.same].concat();
        Ok(())
    }

    /// The outer values that expressions read, under names that the node `beside` does not have.
    pub(super) fn outer_values(
        &mut self,
        around: NodeId,
        read: &[&Scalar],
        beside: Option<NodeId>,
    ) -> Result<OuterValues> {
        let read = read.iter().flat_map(|value| value.columns());
        let read: BTreeSet<&str> = read.filter_map(|name| name.strip_prefix(OUTER)).collect();
        let (mut items, mut columns, mut same) = (Items::new(), BTreeMap::new(), Vec::new());
        for (name, value) in self.plan.facts(around).items() {
            if !read.contains(name.as_str()) {
                continue;
            }
            let is_taken = |name: &str| {
                beside.is_some_and(|node| self.plan.facts(node).has(name))
                    || items.iter().any(|item| item.0 == name)
            };
            let own = free_name(&format!("outer_{name}"), is_taken);
            let column = named(&own, &value);
            let (inner, other) = (self.as_join_key(&column)?, self.as_join_key(&outer(&value))?);
            let test = if inner.is_nullable { Test::Same } else { Test::Equal };
            same.push(Condition::equal(&inner, test, &other, self.plan.zone)?);
            columns.insert(format!("{OUTER}{name}"), column);
            items.push((own, value));
        }
        let node = self.distinct(around, items, self.settings.state_ttl_us())?;
        // Also for a ranking in the subquery, which would not ask for that.
        let node = self.plan.renewed(node, Renewal::Update)?;
        Ok(OuterValues { node, columns, same })
    }

    /// An array, a map or a row is no key of a join. Its bytes are.
    fn as_join_key(&self, value: &Scalar) -> Result<Scalar> {
        if !value.sql_type.is_nested() {
            return Ok(value.clone());
        }
        Ok(Scalar::template("sql_row_key({})", &[&self.formula("ROW(_0)", &[value])?], SqlType::Bytes, false))
    }

    /// Gives the equalities of [`Self::correlation_keys`] other inner values: those after an operator.
    pub(super) fn rekey(
        &self,
        conditions: &mut [Condition],
        mut new_value: impl FnMut(Scalar) -> Scalar,
    ) -> Result<()> {
        for condition in conditions {
            if let Some((inner, test, other)) = as_key(condition) {
                *condition = Condition::equal(&new_value(inner.clone()), test, other, self.plan.zone)?;
            }
        }
        Ok(())
    }

    /// Adds the columns that conditions read to a projection, and returns the conditions as they are after
    /// it.
    pub(super) fn carry(&self, node: NodeId, conditions: &[Condition], items: &mut Items) -> Vec<Condition> {
        let read = conditions.iter().flat_map(|condition| condition.holds.columns());
        let inner = read.filter(|name| is_inner(name));
        let values = inner.filter_map(|name| Some((name, self.plan.facts(node).value(name)?)));
        let columns: BTreeMap<&str, Scalar> =
            values.map(|(name, value)| (name, carried(items, name, value))).collect();
        conditions
            .iter()
            .map(|condition| condition.map(|scalar| scalar.substitute(|name| columns.get(name).cloned())))
            .collect()
    }
}
