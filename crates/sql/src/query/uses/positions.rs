//! Follows the columns of queries by their position, through `*`, `UNION` and `WITH t (a, b)`. A column that
//! gets another name in this way is counted like one that `AS` renames.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Ident, OrderByExpr, visit_expressions};
use sqlparser::tokenizer::Token;

use super::{ColumnUses, Names, columns_in, name_of};
use crate::query::ast::{Alias, Body, Constraint, Factor, From, Item, Query, QueryIndex, Select, Source};
use crate::syntax::Path;

/// The columns that a window function adds to its input.
const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// Gives the names of the columns of a table or view, in their order.
pub type ColumnsOfPath<'a> = &'a (dyn Fn(&Path) -> Vec<String> + Sync);

/// Paths by their parts, so that each occurs once however often it is read.
pub(super) type PathsByText = BTreeMap<Vec<String>, Path>;

/// The columns of a query or a relation.
#[derive(Clone, Debug, Default)]
pub struct ResultColumns {
    /// The names that each column stands for. A computed column without an alias has none.
    positions: Vec<Names>,
    /// Whether the order is not known, so that a position may hold any of the names.
    is_unordered: bool,
    /// The tables and views of which it has all columns, whichever those are, as behind `*`.
    pub(super) whole_tables: PathsByText,
}

impl ResultColumns {
    /// The columns with these names.
    pub fn named(names: impl IntoIterator<Item = String>) -> Self {
        let positions = names.into_iter().map(|name| Names::from([name])).collect();
        ResultColumns { positions, ..ResultColumns::default() }
    }

    /// The names of all columns.
    pub fn names(&self) -> Names {
        self.positions.iter().flatten().cloned().collect()
    }

    fn unordered(self) -> Self {
        ResultColumns { is_unordered: true, ..self }
    }

    fn append(&mut self, other: &ResultColumns) {
        self.positions.extend(other.positions.iter().cloned());
        self.is_unordered |= other.is_unordered;
        self.whole_tables.extend(other.whole_tables.clone());
    }

    /// The names that `ORDER BY number` may mean.
    fn names_at(&self, number: usize) -> Names {
        let position = number.checked_sub(1).and_then(|index| self.positions.get(index));
        position.filter(|_| !self.is_unordered).cloned().unwrap_or_else(|| self.names())
    }
}

impl ColumnUses {
    /// Counts the columns at each position as one, and returns them with the names of both sides.
    pub(super) fn match_by_position(&mut self, left: &ResultColumns, right: &ResultColumns) -> ResultColumns {
        let is_unordered =
            left.is_unordered || right.is_unordered || left.positions.len() != right.positions.len();
        let positions = if is_unordered {
            vec![&left.names() | &right.names()]
        } else {
            left.positions.iter().zip(&right.positions).map(|(left, right)| left | right).collect()
        };
        for names in &positions {
            let neighbours = names.iter().zip(names.iter().skip(1));
            self.renamed.extend(neighbours.map(|(name, next)| [name.clone(), next.clone()]));
        }
        let whole_tables = left.whole_tables.clone().into_iter().chain(right.whole_tables.clone()).collect();
        ResultColumns { positions, is_unordered, whole_tables }
    }
}

/// Returns the columns of each query.
pub(super) fn follow(
    uses: &mut ColumnUses,
    queries: &[Query],
    columns_of: ColumnsOfPath,
) -> Vec<ResultColumns> {
    let mut walk = PositionWalk { uses, queries, columns_of, results: Vec::new() };
    // Inner queries come first, so a query finds the results of all that it reads.
    for query in queries {
        for (alias, index) in &query.with {
            let defined = walk.results[*index].clone();
            walk.rename(defined, alias);
        }
        let columns = walk.body(&query.body);
        walk.add_ordinals(&query.order_by, &columns);
        walk.results.push(columns);
    }
    walk.results
}

struct PositionWalk<'a> {
    uses: &'a mut ColumnUses,
    queries: &'a [Query],
    columns_of: ColumnsOfPath<'a>,
    /// The columns of the queries before the current one.
    results: Vec<ResultColumns>,
}

/// The relations of a `FROM`, each with the name by which `name.*` means it.
type Relations = Vec<(Option<String>, ResultColumns)>;

impl PositionWalk<'_> {
    fn body(&mut self, body: &Body) -> ResultColumns {
        match body {
            Body::Select(select) => self.select(select),
            Body::Values(rows) => {
                let width = rows.first().map_or(0, Vec::len);
                ResultColumns { positions: vec![Names::new(); width], ..ResultColumns::default() }
            }
            Body::Table(factor) => self.factor(factor),
            Body::Nested(index) => self.results[*index].clone(),
            Body::Set(first, steps) => {
                let mut columns = self.body(first);
                for step in steps {
                    let right = self.body(&step.right);
                    columns = self.uses.match_by_position(&columns, &right);
                }
                // The types of the branches must agree, also in columns that nothing else reads.
                self.uses.add_read(&columns);
                columns
            }
        }
    }

    fn select(&mut self, select: &Select) -> ResultColumns {
        let relations = select.from.as_ref().map(|from| self.relations(from)).unwrap_or_default();
        let mut columns = ResultColumns::default();
        for item in &select.items {
            match item {
                Item::One(_, Some(alias)) => columns.positions.push(Names::from([alias.value.clone()])),
                Item::One(expr, None) => {
                    columns.positions.push(Names::from_iter(columns_in(expr, self.queries)))
                }
                Item::All(_, qualifiers) => columns.append(&star(&relations, qualifiers.last())),
            }
        }
        if select.is_distinct {
            self.uses.add_read(&columns);
        }
        self.number_repeated_names(&columns);
        columns
    }

    /// The binder calls a second `x` of a result `x0`, and a third `x1`.
    fn number_repeated_names(&mut self, columns: &ResultColumns) {
        let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
        for name in columns.positions.iter().flatten() {
            let count = counts.entry(name).or_default();
            if let Some(number) = count.checked_sub(1) {
                self.uses.renamed.push([name.clone(), format!("{name}{number}")]);
            }
            *count += 1;
        }
    }

    fn add_ordinals(&mut self, order_by: &[OrderByExpr], columns: &ResultColumns) {
        for by in order_by {
            let Expr::Value(literal) = &by.expr else { continue };
            let Ok(number) = literal.value.to_string().parse() else { continue };
            let names = columns.names_at(number);
            self.uses.examined.extend(names.iter().cloned());
            self.uses.ordered.extend(names);
        }
    }

    fn relations(&mut self, from: &From) -> Relations {
        let mut relations = self.relations_of(&from.first);
        for join in &from.joins {
            let right = self.relations_of(&join.right);
            if matches!(join.constraint, Constraint::Natural) {
                let common = &star(&relations, None).names() & &star(&right, None).names();
                self.uses.add_join_columns(common);
            }
            if matches!(join.constraint, Constraint::Natural | Constraint::Using(_)) {
                // These joins move their common columns to the front of `*`.
                relations.push((None, ResultColumns::default().unordered()));
            }
            relations.extend(right);
        }
        relations
    }

    fn relations_of(&mut self, factor: &Factor) -> Relations {
        let name = match (&factor.alias, &factor.source) {
            (Some(alias), _) => Some(alias.name.value.clone()),
            (None, Source::Nested(from)) => return self.relations(from),
            (None, Source::Named { path, .. }) => Some(path.name.text.clone()),
            (None, _) => None,
        };
        vec![(name, self.factor(factor))]
    }

    fn factor(&mut self, factor: &Factor) -> ResultColumns {
        let columns = self.source(&factor.source);
        match &factor.alias {
            Some(alias) => self.rename(columns, alias),
            None => columns,
        }
    }

    fn source(&mut self, source: &Source) -> ResultColumns {
        match source {
            Source::Named { path, .. } => self.named(path),
            Source::Query { index, .. } => self.results[*index].clone(),
            Source::Nested(from) => star(&self.relations(from), None),
            Source::Window(call) => {
                self.examine(call.partition_by.iter().chain([&call.time]));
                let mut columns = self.factor(&call.input);
                columns.append(&ResultColumns::named(WINDOW_COLUMNS.map(str::to_owned)));
                columns
            }
            Source::Prediction(call) => {
                self.examine(&call.columns);
                self.factor(&call.input).unordered()
            }
            Source::Geofence(call) => {
                self.examine(call.partition_by.iter().chain([&call.time]).chain(&call.coordinates));
                let fences = self.factor(&call.fences);
                self.uses.examined.extend(fences.names());
                self.factor(&call.input).unordered()
            }
            Source::Match { input, tokens } => {
                let words = tokens.iter().filter_map(|token| match &token.token {
                    Token::Word(word) => Some(word.value.clone()),
                    _ => None,
                });
                self.uses.examined.extend(words);
                self.factor(input).unordered()
            }
            Source::Function(call) => self.computed_from(&call.arguments),
            Source::Unnest { array, .. } => self.computed_from(std::slice::from_ref(&**array)),
        }
    }

    /// The columns of a query of `WITH`, or else of a table or view.
    fn named(&self, path: &Path) -> ResultColumns {
        let Some((alias, index)) = self.visible_definition(path) else {
            let columns = ResultColumns::named((self.columns_of)(path));
            let parts: Vec<String> =
                path.within.iter().chain([&path.name]).map(|part| part.text.clone()).collect();
            return ResultColumns { whole_tables: PathsByText::from([(parts, path.clone())]), ..columns };
        };
        if alias.columns.is_empty() { self.results[*index].clone() } else { columns_of_alias(alias) }
    }

    /// The innermost definition of a name that comes before the current query, in a query around it.
    fn visible_definition(&self, path: &Path) -> Option<&(Alias, QueryIndex)> {
        if path.is_file || !path.within.is_empty() {
            return None;
        }
        let current = self.results.len();
        let definitions = self.queries[current..].iter().flat_map(|query| &query.with);
        definitions
            .filter(|(alias, index)| *index < current && alias.name.value == path.name.text)
            .max_by_key(|(_, index)| *index)
    }

    fn rename(&mut self, columns: ResultColumns, alias: &Alias) -> ResultColumns {
        if alias.columns.is_empty() {
            return columns;
        }
        let renamed = columns_of_alias(alias);
        self.uses.add_names(&columns, &renamed);
        renamed
    }

    /// The result of a table function, which may hand on any column of its arguments.
    fn computed_from(&mut self, arguments: &[Expr]) -> ResultColumns {
        let mut names = Names::new();
        for argument in arguments {
            let _: ControlFlow<()> = visit_expressions(argument, |expr| {
                names.extend(name_of(expr));
                ControlFlow::Continue(())
            });
        }
        self.uses.examined.extend(names.iter().cloned());
        ResultColumns::named(names).unordered()
    }

    fn examine<'a>(&mut self, columns: impl IntoIterator<Item = &'a Ident>) {
        self.uses.examined.extend(columns.into_iter().map(|column| column.value.clone()));
    }
}

fn columns_of_alias(alias: &Alias) -> ResultColumns {
    ResultColumns::named(alias.columns.iter().map(|column| column.value.clone()))
}

/// What `*` or `qualifier.*` stands for.
fn star(relations: &Relations, qualifier: Option<&Ident>) -> ResultColumns {
    let mut all = ResultColumns::default();
    relations.iter().for_each(|(_, columns)| all.append(columns));
    let Some(qualifier) = qualifier else { return all };
    match relations.iter().find(|(name, _)| name.as_ref() == Some(&qualifier.value)) {
        Some((_, columns)) => columns.clone(),
        None => all.unordered(),
    }
}
