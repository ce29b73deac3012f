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
use crate::query::plan::{Condition, Items, Join, JoinKind, NodeId, Test};
use crate::scalar::Scalar;

/// The query around a subquery.
pub(super) struct Outer {
    pub(super) node: NodeId,
    /// Their values read the columns of the node under names that begin with [`OUTER`].
    pub(super) fields: Vec<Field>,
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
            let (on, others): (Vec<_>, _) = std::mem::take(conditions).into_iter().partition(reads_inner);
            *conditions = [others, self.join_outer_values(node, around, &on)?].concat();
        }
        Ok(conditions.iter().filter_map(as_key).map(|(inner, ..)| inner.clone()).collect())
    }

    /// Returns the conditions under which a joined row belongs to an outer one.
    fn join_outer_values(
        &mut self,
        node: &mut NodeId,
        around: NodeId,
        on: &[Condition],
    ) -> Result<Vec<Condition>> {
        let read = on.iter().flat_map(|condition| condition.holds.columns());
        let read: BTreeSet<&str> = read.filter_map(|name| name.strip_prefix(OUTER)).collect();
        let (mut items, mut columns, mut same) = (Items::new(), BTreeMap::new(), Vec::new());
        for (name, value) in self.plan.facts(around).items() {
            if !read.contains(name.as_str()) {
                continue;
            }
            let is_taken =
                |name: &str| self.plan.facts(*node).has(name) || items.iter().any(|item| item.0 == name);
            let own = free_name(&format!("outer_{name}"), is_taken);
            let (column, test) =
                (named(&own, &value), if value.is_nullable { Test::Same } else { Test::Equal });
            same.push(Condition::equal(&column, test, &outer(&value), self.plan.zone)?);
            columns.insert(format!("{OUTER}{name}"), column);
            items.push((own, value));
        }
        let ttl_us = self.settings.state_ttl_us();
        let values = self.distinct(around, items, ttl_us)?;
        let on = on.iter().map(|one| one.map(|value| value.substitute(|name| columns.get(name).cloned())));
        *node = self.plan.join([*node, values], Join::new(JoinKind::Inner, on.collect(), [ttl_us; 2]))?;
        Ok(same)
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
