//! Finds the columns of tables whose values meet in a plan: in an expression, a condition or a union. If one
//! of them is read in a special form, the others must be too, or equal values would differ.

use std::collections::{BTreeMap, BTreeSet};

use super::{Call, NodeId, Op, Plan};
use crate::catalog::Origin;
use crate::problem::Result;
use crate::query::Names;
use crate::scalar::Scalar;
use crate::sql_type::SqlType;
use crate::tables;

/// Names of columns, by the name of their table.
pub(in crate::query) type StoredColumns = BTreeMap<String, Names>;

/// Stands for some linked columns.
type Group = usize;

/// The group of each column of a node that is made of followed columns.
type Groups = BTreeMap<String, Group>;

struct Links {
    /// For each group the one that it was merged into, or itself.
    parents: Vec<Group>,
    /// By table and column.
    stored: BTreeMap<(String, String), Group>,
    /// The groups with the key of a lookup or of a table of changes.
    keys: Vec<Group>,
}

impl Plan<'_> {
    /// The timestamps that keep their microseconds. Cut, two rows of a table of changes could get the same
    /// key, and a lookup would miss its row. `needs` is what [`Plan::needs`] gives.
    pub(in crate::query) fn whole_times(&self, needs: &[Option<Names>]) -> Result<StoredColumns> {
        let links = Links::of(self, needs)?;
        Ok(links.columns_in(&links.keys))
    }
}

impl Links {
    fn of(plan: &Plan<'_>, needs: &[Option<Names>]) -> Result<Links> {
        let mut links = Links { parents: Vec::new(), stored: BTreeMap::new(), keys: Vec::new() };
        let mut results = BTreeMap::<NodeId, Groups>::new();
        for (id, node) in plan.nodes.iter().enumerate() {
            let Some(needed) = &needs[id] else { continue };
            // Only the inputs of a union have columns of the same name.
            let mut input = Groups::new();
            for (name, group) in node.inputs.iter().flat_map(|input| &results[input]) {
                let namesake = input.insert(name.clone(), *group);
                links.merge(namesake.into_iter().chain([*group]));
            }
            let mut groups =
                links.follow(plan, id, needed, input).map_err(|problem| problem.or_at(node.place.1))?;
            groups.retain(|name, _| needed.contains(name));
            results.insert(id, groups);
        }
        Ok(links)
    }

    /// Links what a node brings together, and returns the groups of its columns.
    fn follow(&mut self, plan: &Plan<'_>, id: NodeId, needed: &Names, mut input: Groups) -> Result<Groups> {
        let op = &plan.nodes[id].op;
        if let Op::Lookup(lookup) = op {
            for (name, column) in &lookup.columns {
                let Some(group) = self.stored_group(&lookup.table, name, &column.sql_type) else { continue };
                input.insert(column.name.clone(), group);
                if let Some((_, value)) = lookup.key.iter().find(|(key, _)| key == name) {
                    let sought = self.link(value, &input);
                    self.merge(sought.into_iter().chain([group]));
                    self.keys.push(group);
                }
            }
        }
        let (scalars, names) = op.operands(needed);
        let mut read = Vec::from_iter(scalars.into_iter().filter_map(|scalar| self.link(scalar, &input)));
        let named = self.merge(names.into_iter().filter_map(|name| input.get(name).copied()));
        read.extend(named);
        let mut groups = Groups::new();
        let computed: Vec<(&String, &Scalar)> = match op {
            Op::Scan { table, .. } | Op::Late { table } => return self.scan(plan, table),
            Op::Project(items) => items.iter().map(|(name, value)| (name, value)).collect(),
            Op::Aggregate(aggregate) => {
                let calls = aggregate.calls.iter().flat_map(arguments_by_result);
                aggregate.keys.iter().map(|(name, value)| (name, value)).chain(calls).collect()
            }
            _ => {
                // A new column may be made of all that the node reads.
                let is_new = |name: &&String| match op {
                    Op::Ready(_) => true,
                    Op::Lookup(_) => false,
                    _ => !plan.nodes[id].inputs.iter().any(|input| plan.facts(*input).has(name)),
                };
                for name in needed.iter().filter(is_new) {
                    let sources = read.iter().chain(input.get(name)).copied();
                    groups.extend(self.merge(sources).map(|group| (name.clone(), group)));
                }
                input.extend(groups);
                return Ok(input);
            }
        };
        for (name, value) in computed.into_iter().filter(|(name, _)| needed.contains(*name)) {
            let sources = self.link(value, &input).into_iter().chain(groups.get(name).copied());
            let merged = self.merge(sources);
            groups.extend(merged.map(|group| (name.clone(), group)));
        }
        Ok(groups)
    }

    fn scan(&mut self, plan: &Plan<'_>, name: &str) -> Result<Groups> {
        let table = plan.table(name, &BTreeMap::new())?;
        let mut groups = Groups::new();
        for declared in table.columns.iter().filter(|declared| matches!(declared.origin, Origin::Physical)) {
            let column = &declared.column;
            let group = self.stored_group(name, &column.name, &column.sql_type);
            groups.extend(group.map(|group| (column.name.clone(), group)));
        }
        if tables::source_changes(&table) {
            self.keys.extend(table.primary_key.iter().filter_map(|key| groups.get(key)));
        }
        for declared in &table.columns {
            if let Origin::Computed(value) = &declared.origin
                && let Some(group) = self.link(value, &groups)
            {
                groups.insert(declared.column.name.clone(), group);
            }
        }
        Ok(groups)
    }

    /// `None` if columns of this type are not followed.
    fn stored_group(&mut self, table: &str, column: &str, sql_type: &SqlType) -> Option<Group> {
        if !sql_type.is_timestamp() && !sql_type.is_nested() {
            return None;
        }
        let new = self.parents.len();
        let group = *self.stored.entry((table.to_owned(), column.to_owned())).or_insert(new);
        self.parents.extend((group == new).then_some(new));
        Some(group)
    }

    /// Links the columns of an expression, and returns their group.
    fn link(&mut self, value: &Scalar, groups: &Groups) -> Option<Group> {
        self.merge(value.columns().into_iter().filter_map(|name| groups.get(name).copied()))
    }

    fn merge(&mut self, groups: impl Iterator<Item = Group>) -> Option<Group> {
        let roots = BTreeSet::from_iter(groups.map(|group| self.root(group)));
        let first = *roots.first()?;
        for root in roots {
            self.parents[root] = first;
        }
        Some(first)
    }

    fn root(&self, mut group: Group) -> Group {
        while self.parents[group] != group {
            group = self.parents[group];
        }
        group
    }

    fn columns_in(&self, groups: &[Group]) -> StoredColumns {
        let roots = BTreeSet::from_iter(groups.iter().map(|group| self.root(*group)));
        let mut found = StoredColumns::new();
        for ((table, column), group) in &self.stored {
            if roots.contains(&self.root(*group)) {
                found.entry(table.clone()).or_default().insert(column.clone());
            }
        }
        found
    }
}

fn arguments_by_result(call: &Call) -> impl Iterator<Item = (&String, &Scalar)> {
    call.arguments.iter().map(|argument| (&call.result.name, argument))
}
