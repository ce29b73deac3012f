//! Binds `WHERE` and subqueries, which all become joins. `IN` and `EXISTS` that a row must meet are semi and
//! anti joins. Elsewhere a left join gives each row what the subquery says about it, in at most one partner.

use sqlparser::ast::{Expr, Query, Spanned, UnaryOperator};

use super::group::{call, register};
use super::rows::{OUTER, Rows, bare, conjuncts, is_aggregate, is_subquery, outer, parts, reads_outer};
use super::{Binder, Relation, carried};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::{all_of, number, renamed};
use crate::query::parse::index_of;
use crate::query::plan::{Call, Condition, Items, Join, JoinKind, NodeId, Op, Test};
use crate::scalar::Scalar;

/// `IN` or `EXISTS`.
struct Question {
    relation: Relation,
    /// The value before `IN`, as the subquery sees it, and the subquery's.
    compared: Option<(Scalar, Scalar)>,
    /// The equalities of further values, if rows are compared.
    others: Vec<Condition>,
    is_negated: bool,
}

impl<'a> Binder<'a> {
    /// Keeps the rows that meet a condition. Returns the parts of it that read the outer query.
    pub(super) fn filter(&mut self, rows: &mut Rows<'a>, condition: Option<&Expr>) -> Result<Vec<Condition>> {
        let all = condition.map(conjuncts).unwrap_or_default();
        let (plain, nested): (Vec<_>, Vec<_>) =
            all.iter().partition(|part| parts([*part], is_subquery).is_empty());
        let plain = plain.into_iter().map(|part| rows.condition(part)).collect::<Result<Vec<_>>>()?;
        let (mut correlated, own): (Vec<_>, _) =
            plain.into_iter().partition(|condition| reads_outer(&condition.holds));
        rows.node = self.plan.filter(rows.node, own)?;
        for part in nested {
            let holds = match self.question(rows, part)? {
                Some(question) => {
                    self.at(part.span(), |binder| binder.demand(rows, question))?.map(Condition::plain)
                }
                None => {
                    self.subqueries(rows, &[part])?;
                    Some(rows.condition(part)?)
                }
            };
            match holds {
                Some(holds) if reads_outer(&holds.holds) => correlated.push(holds),
                holds => rows.node = self.plan.filter(rows.node, holds.into_iter().collect())?,
            }
        }
        Ok(correlated)
    }

    /// Gives the rows the values of the subqueries in these expressions, except of those within aggregates.
    pub(super) fn subqueries(&mut self, rows: &mut Rows<'a>, exprs: &[&Expr]) -> Result<()> {
        for expr in parts(exprs.iter().copied(), |expr| is_subquery(expr) || is_aggregate(expr)) {
            if is_aggregate(&expr) || rows.planned.iter().any(|(own, _)| *own == expr) {
                continue;
            }
            let value = self.at(expr.span(), |binder| match (binder.question(rows, &expr)?, &expr) {
                (Some(question), _) => binder.answer(rows, question),
                (None, Expr::Subquery(query)) => binder.single_value(rows, query),
                (None, _) => Err(binder.plan.problem("expected a subquery")),
            })?;
            rows.planned.push((expr, value));
        }
        Ok(())
    }

    fn subquery(&mut self, rows: &Rows<'a>, query: &Query, column_count: Option<usize>) -> Result<Relation> {
        let relation = self.query(index_of(query)?, &rows.as_outer())?;
        match column_count.filter(|count| *count != relation.columns.len()) {
            Some(count) => {
                let reason =
                    format!("this subquery must have {count} column(s), and has {}", relation.columns.len());
                Err(SqlProblem::new(query.span(), reason))
            }
            None => Ok(relation),
        }
    }

    fn question(&mut self, rows: &mut Rows<'a>, expr: &Expr) -> Result<Option<Question>> {
        let (values, query, is_negated) = match bare(expr) {
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
                return Ok(self
                    .question(rows, expr)?
                    .map(|inner| Question { is_negated: !inner.is_negated, ..inner }));
            }
            Expr::Exists { subquery, negated } => (Vec::new(), subquery, *negated),
            Expr::InSubquery { expr, subquery, negated } => match &**expr {
                Expr::Tuple(values) => (values.iter().collect(), subquery, *negated),
                value => (vec![value], subquery, *negated),
            },
            _ => return Ok(None),
        };
        self.subqueries(rows, &values)?;
        let relation = self.subquery(rows, query, Some(values.len()).filter(|count| *count > 0))?;
        let (mut compared, mut others) = (None, Vec::new());
        for (expr, column) in values.into_iter().zip(&relation.columns) {
            let value = rows.lower(expr)?;
            if reads_outer(&value) {
                return Err(SqlProblem::new(expr.span(), "a subquery sees only the query right around it"));
            }
            if let Some((own, other)) = compared.replace((outer(&value), Scalar::column(column))) {
                others.push(Condition::equal(&own, Test::Equal, &other, self.plan.zone)?);
            }
        }
        Ok(Some(Question { relation, compared, others, is_negated }))
    }

    /// Joins a node of a subquery to the rows. Returns values of the node as values of the rows.
    fn attach(
        &mut self,
        rows: &mut Rows<'a>,
        (kind, node): (JoinKind, NodeId),
        on: &[Condition],
        values: &[Scalar],
    ) -> Result<Vec<Scalar>> {
        let (right, renaming) = self.beside(rows.node, node)?;
        let conditions = on.iter().map(|condition| condition.map(|value| renaming.apply(value))).collect();
        rows.node = self
            .plan
            .join([rows.node, right], Join::new(kind, conditions, [self.settings.state_ttl_us(); 2]))?;
        Ok(values.iter().map(|value| Scalar { is_nullable: true, ..renaming.apply(value) }).collect())
    }

    /// All conditions that a partner meets.
    fn matches(&self, question: &Question) -> Result<Vec<Condition>> {
        let equal = question
            .compared
            .as_ref()
            .map(|(own, other)| Condition::equal(own, Test::Equal, other, self.plan.zone));
        Ok([
            question.relation.correlated.clone(),
            question.others.clone(),
            equal.transpose()?.into_iter().collect(),
        ]
        .concat())
    }

    /// Keeps the rows for which the answer is yes. Returns a condition if that is still to be applied.
    fn demand(&mut self, rows: &mut Rows<'a>, question: Question) -> Result<Option<Scalar>> {
        if question.relation.is_total {
            return self.answer(rows, question).map(Some);
        }
        let Relation { node, correlated, .. } = &question.relation;
        let (kind, mut on) =
            (if question.is_negated { JoinKind::Anti } else { JoinKind::Semi }, self.matches(&question)?);
        let equalities = &mut on[correlated.len()..];
        let may_be_unknown =
            question.is_negated && equalities.iter().any(|equality| equality.holds.is_nullable);
        if may_be_unknown && equalities.len() > 1 {
            for equality in equalities.iter_mut().filter(|equality| equality.holds.is_nullable) {
                *equality = Condition::plain(self.formula("_0 IS NOT FALSE", &[&equality.holds])?);
            }
        }
        self.attach(rows, (kind, *node), &on, &[])?;
        let Some((own, other)) =
            question.compared.as_ref().filter(|_| may_be_unknown && question.others.is_empty())
        else {
            return Ok(None);
        };
        // NOT IN is not true either if a null is compared. That takes at most two rows of the subquery to
        // know.
        let mut items = Items::new();
        let is_null = carried(&mut items, "is_null", self.formula("_0 IS NULL", &[other])?);
        let mut on = self.carry(*node, correlated, &mut items);
        on.push(Condition::plain(self.formula("_0 OR _1 IS NULL", &[&is_null, own])?));
        let summary = self.distinct(*node, items, self.settings.state_ttl_us())?;
        self.attach(rows, (JoinKind::Anti, summary), &on, &[])?;
        Ok(None)
    }

    /// The answer as a value of the rows.
    fn answer(&mut self, rows: &mut Rows<'a>, question: Question) -> Result<Scalar> {
        let (relation, on) = (&question.relation, self.matches(&question)?);
        let equal = all_of(on[relation.correlated.len()..].iter().map(|equality| &equality.holds));
        let yes = if let Some(total) = self.total(rows, relation, (&equal, "FALSE"))? {
            total
        } else {
            let (node, marker) = (relation.node, [call("max", Some(&number(1)), None)]);
            let found = self.summary(rows, node, &on, &marker)?;
            match &question.compared {
                Some(_) if equal.is_nullable && !question.others.is_empty() => {
                    return Err(self
                        .plan
                        .problem("IN of several values that may be null can only be a condition of WHERE"));
                }
                Some((own, other)) if equal.is_nullable => {
                    let counts = [call("count", None, None), call("count", Some(other), None)];
                    let counts = self.summary(rows, node, &relation.correlated, &counts)?;
                    let own = renamed(own, |name| name.strip_prefix(OUTER).map(str::to_owned));
                    let sql = "CASE WHEN _0 IS NOT NULL THEN TRUE \
                               WHEN _1 > _2 OR _1 > 0 AND _3 IS NULL THEN NULL ELSE FALSE END";
                    self.formula(sql, &[&found[0], &counts[0], &counts[1], &own])?
                }
                _ => self.formula("_0 IS NOT NULL", &[&found[0]])?,
            }
        };
        if question.is_negated { self.formula("NOT _0", &[&yes]) } else { Ok(yes) }
    }

    /// Gives each row aggregates over its partners; they are null if it has none.
    fn summary(
        &mut self,
        rows: &mut Rows<'a>,
        node: NodeId,
        on: &[Condition],
        wanted: &[Call],
    ) -> Result<Vec<Scalar>> {
        let (mut keys, mut conditions, mut calls) = (Items::new(), Vec::new(), Vec::new());
        let is_inner = |name: &str| !name.starts_with(OUTER);
        for condition in on {
            conditions.push(match condition.between(is_inner) {
                Some((inner, test @ (Test::Equal | Test::Same), other)) => {
                    let key = carried(&mut keys, "key", inner.value.clone());
                    Condition::equal(&key, test, &other.value, self.plan.zone)?
                }
                _ if !condition.holds.columns().into_iter().any(is_inner) => condition.clone(),
                _ => {
                    let reason = "this subquery can compare its columns with the outer query's \
                                  only by '='; EXISTS and IN can do more as a whole condition of WHERE";
                    return Err(self.plan.problem(reason));
                }
            });
        }
        let is_taken = |name: &str| keys.iter().any(|key| key.0 == name);
        let values: Vec<Scalar> =
            wanted.iter().map(|call| register(&mut calls, call.clone(), is_taken)).collect();
        let groups = self.plan.aggregate(node, keys, calls, self.settings.state_ttl_us())?;
        self.attach(rows, (JoinKind::Left, groups), &conditions, &values)
    }

    /// A value of a subquery that aggregates without `GROUP BY`, or the other value where `HAVING` drops its
    /// row. Rows without a partner get what the aggregates give for no rows. `None` for other subqueries.
    fn total(
        &mut self,
        rows: &mut Rows<'a>,
        relation: &Relation,
        (value, otherwise): (&Scalar, &str),
    ) -> Result<Option<Scalar>> {
        let flat = self.plan.flatten(relation.node);
        let Op::Aggregate(aggregate) = self.plan.nodes[flat.base].op.clone() else { return Ok(None) };
        if !relation.is_total {
            return Ok(None);
        }
        let mut results = std::collections::BTreeMap::new();
        for call in &aggregate.calls {
            let result = Scalar { is_nullable: true, ..Scalar::column(&call.result) };
            let result =
                if call.function == "count" { self.formula("COALESCE(_0, 0)", &[&result])? } else { result };
            results.insert(call.result.name.as_str(), result);
        }
        let mut value = flat.lower(value);
        if !flat.conditions.is_empty() {
            let is_kept = all_of(flat.conditions.iter().map(|condition| &condition.holds));
            value =
                self.formula(&format!("CASE WHEN _0 THEN _1 ELSE {otherwise} END"), &[&is_kept, &value])?;
        }
        let value = value.substitute(|name| results.get(name).cloned());
        let on: Vec<Condition> =
            relation.correlated.iter().map(|c| c.map(|scalar| flat.lower(scalar))).collect();
        Ok(self.attach(rows, (JoinKind::Left, flat.base), &on, &[value])?.pop())
    }

    /// The value of a subquery that is used as one. A row for which it has several is a bad record.
    fn single_value(&mut self, rows: &mut Rows<'a>, query: &Query) -> Result<Scalar> {
        let relation = self.subquery(rows, query, Some(1))?;
        let value = Scalar::column(&relation.columns[0]);
        if let Some(total) = self.total(rows, &relation, (&value, "NULL"))? {
            return Ok(total);
        }
        let calls = [call("count", None, None), call("max", Some(&value), None)];
        let found = self.summary(rows, relation.node, &relation.correlated, &calls)?;
        let sql = "CASE WHEN CAST(CASE WHEN _0 > 1 THEN 'the subquery has more than one row' \
                   ELSE '1' END AS INT) = 1 THEN _1 END";
        self.formula(sql, &[&found[0], &found[1]])
    }
}
