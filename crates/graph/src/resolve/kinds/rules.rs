//! Types the initial rules of a rules operator. It reads all columns: a rule that comes later may need any.

use std::collections::BTreeSet;

use arrow_schema::{DataType, Field, Schema};
use weir_core::batch::event_time_index;

use super::{Context, TypedOperator};
use crate::resolve::no_column;
use crate::rules::{
    EventHistory, Mode, Rule, Rules, appended, decision_fields, shadow_fields, with_aggregates,
};

impl Context<'_> {
    pub(super) fn rules(&self, rules: &Rules) -> Option<TypedOperator> {
        let schema = self.schema();
        if rules.initial.is_empty() && self.inputs.len() == 1 {
            self.settings
                .problem("rules", "is empty, and there is no second input by which rules could come");
        }
        self.keys("partition", &rules.partition, 0);
        if let Some(history) = &rules.history {
            self.event_history(history, &rules.partition);
        }
        let type_of = |sql: &str, schema: &Schema| Ok(self.catalog.expression(sql, schema)?.data_type);
        for (index, rule) in rules.initial.iter().enumerate() {
            let place = format!("rules[{index}]");
            self.check(&place, rules.severity_of(rule, schema));
            // A `within` that is missing was a problem of the settings.
            if rule.mode != Mode::Off && rule.pattern.as_ref().is_some_and(|it| !it.within.is_empty()) {
                self.check(&place, rules.pattern_of(rule, schema, &type_of));
            }
            if rule.mode != Mode::Off {
                self.rule_condition(&place, rule, rules);
            }
        }
        let added = [decision_fields(), shadow_fields()].concat();
        let taken: BTreeSet<&String> =
            added.iter().map(Field::name).filter(|name| schema.index_of(name).is_ok()).collect();
        for name in &taken {
            let reason = format!("the input already has a column '{name}'; rename it before this operator");
            self.settings.problem("inputs", reason);
        }
        taken.is_empty().then(|| TypedOperator::new(appended(schema, decision_fields())))
    }

    fn event_history(&self, history: &EventHistory, partition: &[String]) {
        if partition.is_empty() {
            self.settings
                .problem("history", "needs a 'partition': the columns that every rule's key contains");
        }
        if event_time_index(self.schema()).is_none() {
            self.settings.problem("history", "needs event time: put a watermark operator before the rules");
        }
        for name in history.columns.iter().filter(|name| self.schema().index_of(name).is_err()) {
            let (reason, near) = no_column(self.schema(), name);
            self.settings.problem_near("history_columns", reason, near);
        }
    }

    /// Types the aggregates of a rule, and its `when`. What is missing was a problem of the settings.
    fn rule_condition(&self, place: &str, rule: &Rule, rules: &Rules) -> Option<()> {
        if rule.aggregates.iter().any(|aggregate| aggregate.call.is_empty() || aggregate.window.is_empty()) {
            return None;
        }
        let aggregate_of = |sql: &str, schema: &Schema| self.catalog.aggregate(sql, schema);
        let aggregates = self.check(place, rules.aggregates_of(rule, self.schema(), &aggregate_of))?;
        let place = format!("{place}.when");
        let sql = self.check(&place, rule.condition()).filter(|sql| !sql.is_empty())?;
        let columns = with_aggregates(self.schema(), &aggregates);
        let found = self.check(&place, self.catalog.expression(&sql, &columns))?.data_type;
        if found != DataType::Boolean {
            self.settings.problem(&place, format!("must be {}, but '{sql}' is {found}", DataType::Boolean));
        }
        Some(())
    }
}
