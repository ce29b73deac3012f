//! Which changes of a job the state of `group_aggregate`, `top_n`, `upsert_by_key` and `final_rows` allows
//! (pure): another `state_ttl` or `flush_interval`, and little else. What they have emitted follows from
//! their state, and is taken back by it: with other settings or columns they would take back rows that never
//! were.

use arrow_schema::Schema;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::data_type;

use super::{Changes, list, normalized};
use crate::catalog::Catalog;
use crate::time::ProcessingTime;
use crate::updating::{FinalRows, Folding, GroupAggregate, TopN, UpsertByKey};

impl Changes<'_> {
    pub(super) fn group_aggregate(
        &mut self,
        (was, is): (&GroupAggregate, &GroupAggregate),
        (old, new): (&Schema, &Schema),
        catalog: &dyn Catalog,
    ) {
        self.same_retractions((old, new));
        self.still_retracts(&was.folding, &is.folding);
        self.takes_no_later_rows(&was.folding, &is.folding);
        self.same("emit_empty", &was.emit_empty, &is.emit_empty, bool::to_string);
        let keys = |key: &[String], schema: &Schema| -> Vec<String> {
            key.iter().filter_map(|name| schema.field_with_name(name).ok()).map(spelled).collect()
        };
        self.same("key", &keys(&was.key, old), &keys(&is.key, new), |key| list(key));
        let calls = |calls: &[String], schema: &Schema, spell: fn(&str) -> String| -> Vec<String> {
            let call = |sql: &String| match catalog.aggregate(sql, schema).ok().and_then(|call| call.argument)
            {
                Some(argument) => format!("{} over {}", spell(sql), data_type::name(&argument.data_type)),
                None => spell(sql),
            };
            calls.iter().map(call).collect()
        };
        if calls(&was.aggregates, old, normalized) != calls(&is.aggregates, new, normalized) {
            let before = calls(&was.aggregates, old, str::to_owned);
            let now = calls(&is.aggregates, new, str::to_owned);
            self.differs("aggregates", &list(&before), &list(&now));
        }
    }

    pub(super) fn running_top_n(&mut self, (was, is): (&TopN, &TopN), schemas: (&Schema, &Schema)) {
        self.same("partition", &was.partition, &is.partition, |columns| list(columns));
        self.same_order((&was.order_by, &is.order_by));
        self.same("limit", &was.limit, &is.limit, i64::to_string);
        self.still_retracts(&was.folding, &is.folding);
        self.takes_no_later_rows(&was.folding, &is.folding);
        self.same("offset", &was.offset, &is.offset, i64::to_string);
        self.same("rank", &was.rank, &is.rank, |rank| rank.name().to_owned());
        let or_none = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
        self.same("rank_column", &was.rank_column, &is.rank_column, |name| or_none(name.clone()));
        self.same("ties", &was.ties, &is.ties, |ties| {
            or_none(ties.map(|ties| format!("{ties:?}").to_lowercase()))
        });
        self.same_retractions(schemas);
        self.same_columns(schemas);
    }

    pub(super) fn upsert_by_key(
        &mut self,
        (was, is): (&UpsertByKey, &UpsertByKey),
        schemas: (&Schema, &Schema),
    ) {
        self.still_retracts(&was.folding, &is.folding);
        self.same("key", &was.key, &is.key, |columns| list(columns));
        self.same("on_conflict", &was.on_conflict, &is.on_conflict, |rule| {
            format!("{rule:?}").to_lowercase()
        });
        self.same_retractions(schemas);
        self.same_columns(schemas);
    }

    pub(super) fn final_rows(&mut self, (was, is): (&FinalRows, &FinalRows), schemas: (&Schema, &Schema)) {
        self.same_order((&was.order_by, &is.order_by));
        self.same_columns(schemas);
    }

    /// Upserts leave nothing in its state.
    pub(super) fn change_time(
        &mut self,
        (was, is): (&ProcessingTime, &ProcessingTime),
        schemas: (&Schema, &Schema),
    ) {
        let [old, new] = [schemas.0, schemas.1].map(ProcessingTime::key_of_changes);
        self.same("inputs", &old, &new, |key| {
            key.as_ref().map_or("upserts".to_owned(), |key| format!("full changes by {}", list(key)))
        });
        if old.is_some() && old == new {
            self.same("column", &was.column, &is.column, String::clone);
            self.same_columns(schemas);
        }
    }

    fn same_order(&mut self, (was, is): (&[String], &[String])) {
        if was.iter().map(|item| normalized(item)).ne(is.iter().map(|item| normalized(item))) {
            self.differs("order_by", &list(was), &list(is));
        }
    }

    /// A `changelog` that took over would not know the rows that have left.
    fn still_retracts(&mut self, was: &Folding, is: &Folding) {
        let spell = |retracts: &bool| (if *retracts { "full changes" } else { "upserts" }).to_owned();
        self.same("changes", &was.retracts, &(was.retracts && is.retracts), spell);
    }

    /// A row that was late by the old setting could start a key again that has expired.
    fn takes_no_later_rows(&mut self, was: &Folding, is: &Folding) {
        if let (Some(before), Some(now)) = (was.late_after, is.late_after) {
            self.duration("late_after", before, before.max(now));
        }
    }

    /// Less is kept of an input that takes no rows back.
    fn same_retractions(&mut self, (old, new): (&Schema, &Schema)) {
        let spell =
            |updates: &bool| format!("an input that {}", if *updates { "updates rows" } else { "appends" });
        self.same("inputs", &is_changing(old), &is_changing(new), spell);
    }

    fn same_columns(&mut self, (old, new): (&Schema, &Schema)) {
        let [old, new] = [old, new].map(|schema| {
            let visible = schema.fields().iter().filter(|field| field.name() != CHANGE_COLUMN);
            visible.map(|field| spelled(field)).collect::<Vec<_>>()
        });
        self.same("inputs", &old, &new, |columns| format!("the columns {}", list(columns)));
    }
}

fn spelled(field: &arrow_schema::Field) -> String {
    format!("{} {}", field.name(), data_type::name(field.data_type()))
}
