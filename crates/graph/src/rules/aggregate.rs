//! The aggregates that a rule brings, and the history of events from which they are computed (pure).

use std::sync::Arc;

use arrow_schema::{Field, Schema, SchemaRef};
use weir_core::batch::event_time_index;
use weir_core::key_hash::is_key_type;
use weir_core::{AggregateFunction, Settings, TypedAggregate, Value, data_type};

use super::{Rule, Rules, appended};
use crate::descriptor::columns;
use crate::join::is_hidden;
use crate::notation::duration;
use crate::over::DEFAULT_LEAD_MIN_US;

/// The most aggregates of one rule.
const AGGREGATES_MAX: usize = 16;

/// Types an aggregate call over some columns.
pub type AggregateOf<'a> = &'a dyn Fn(&str, &Schema) -> Result<TypedAggregate, String>;

/// What the operator keeps of events, for the aggregates of rules that may come.
#[derive(Clone, Debug, PartialEq)]
pub struct EventHistory {
    /// How long it keeps an event, in event time. **Units**: microseconds.
    pub length_us: i64,
    /// An event dates back those of its partition that are more than this ahead of it.
    /// **Units**: microseconds.
    pub date_back_after: i64,
    /// The columns that it keeps; all if there are none.
    pub columns: Vec<String>,
}

/// An aggregate as a rule has it.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleAggregate {
    /// The call with its name, in which `:name` stands for a parameter.
    pub call: String,
    /// The columns in which its events are equal; the operator's `partition` if there are none.
    pub key: Vec<String>,
    /// How far it reaches back: as it was written.
    pub window: String,
    /// The same. **Units**: microseconds.
    pub window_us: i64,
}

/// An aggregate for the columns of a job.
#[derive(Clone, Debug, PartialEq)]
pub struct BoundAggregate {
    /// The call over [`EventHistory::schema`], with constants in the place of parameters.
    pub call: String,
    /// The column that it gives the condition.
    pub result: Field,
    /// The columns of its key that the `partition` lacks, as positions in [`EventHistory::schema`].
    pub inner_key: Vec<usize>,
    /// As [`RuleAggregate::window_us`].
    pub window_us: i64,
}

impl EventHistory {
    /// Reads the settings, if the operator keeps events. Problems are recorded in `settings`.
    pub(super) fn read(settings: &Settings<'_>) -> Option<EventHistory> {
        let columns = columns(settings, "history_columns", false);
        let date_back_after = settings.duration("date_back_after").map(|lead| lead.as_micros() as i64);
        if settings.get("history").is_none() {
            if date_back_after.is_some() {
                settings.problem("date_back_after", "needs a 'history', like 7 d");
            }
            if !columns.is_empty() {
                settings.problem("history_columns", "needs a 'history', like 7 d");
            }
            return None;
        }
        let length_us = settings.required_duration("history").as_micros() as i64;
        // A smaller lead may be disorder. Dating it back would take events out of the windows of later ones.
        let date_back_after = date_back_after.unwrap_or(length_us.max(DEFAULT_LEAD_MIN_US));
        Some(EventHistory { length_us, date_back_after, columns })
    }

    /// The positions of its columns among those of the events.
    pub fn positions(&self, events: &Schema) -> Vec<usize> {
        let is_kept = |name: &String| match self.columns.is_empty() {
            true => !is_hidden(name),
            false => self.columns.contains(name),
        };
        (0..events.fields().len()).filter(|at| is_kept(events.field(*at).name())).collect()
    }

    /// Its columns. Each may be null, since events from before a change of the job may lack it.
    pub fn schema(&self, events: &Schema) -> SchemaRef {
        let fields = self.positions(events).into_iter().map(|at| events.field(at));
        let fields = fields.map(|field| Field::new(field.name(), field.data_type().clone(), true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }
}

impl RuleAggregate {
    /// Reads those of a rule. Problems are recorded in `settings`.
    pub(super) fn read_all(settings: &Settings<'_>) -> Vec<RuleAggregate> {
        let written = settings.nested_list("aggregates");
        if written.len() > AGGREGATES_MAX {
            settings.problem("aggregates", format!("has {} items; at most {AGGREGATES_MAX}", written.len()));
        }
        let read = |nested: Settings<'_>| {
            let aggregate = RuleAggregate {
                call: nested.required_text("call"),
                key: columns(&nested, "key", false),
                window_us: nested.required_duration("window").as_micros() as i64,
                window: nested.get("window").and_then(Value::as_text).unwrap_or_default().to_owned(),
            };
            settings.absorb(nested.finish());
            aggregate
        };
        written.into_iter().take(AGGREGATES_MAX).map(read).collect()
    }

    pub(super) fn to_value(&self) -> Value {
        let key = Value::List(self.key.iter().cloned().map(Value::Text).collect());
        let fields = [("call", self.call.as_str().into()), ("window", self.window.as_str().into())];
        let fields = fields.into_iter().chain((!self.key.is_empty()).then_some(("key", key)));
        Value::Map(fields.map(|(name, value)| (name.to_owned(), value)).collect())
    }
}

/// The columns that the `when` of a rule with these aggregates can read.
pub fn with_aggregates(events: &Schema, aggregates: &[BoundAggregate]) -> SchemaRef {
    appended(events, aggregates.iter().map(|aggregate| aggregate.result.clone()).collect())
}

impl Rules {
    /// The aggregates of a rule for these events.
    ///
    /// **Errors**: a sentence for the author of the rule.
    pub fn aggregates_of(
        &self,
        rule: &Rule,
        events: &Schema,
        aggregate_of: AggregateOf<'_>,
    ) -> Result<Vec<BoundAggregate>, String> {
        let mut bound: Vec<BoundAggregate> = Vec::new();
        for (index, written) in rule.aggregates.iter().enumerate() {
            let place = |field: &'static str| move |reason| format!("aggregates[{index}].{field}: {reason}");
            let history = self.history_for(written, events).map_err(place("window"))?;
            let kept = history.schema(events);
            let inner_key = self.inner_key(&written.key, events, &kept).map_err(place("key"))?;
            let call = rule.filled(&written.call).map_err(place("call"))?;
            let result = aggregate_of(&call, events).and_then(|typed| result_of(typed, events, &kept));
            let result = result.map_err(place("call"))?;
            if bound.iter().any(|other| other.result.name() == result.name()) {
                return Err(place("call")(format!("the rule has an aggregate '{}' already", result.name())));
            }
            bound.push(BoundAggregate { call, result, inner_key, window_us: written.window_us });
        }
        Ok(bound)
    }

    /// The history, if it reaches back as far as the aggregate does.
    fn history_for(&self, aggregate: &RuleAggregate, events: &Schema) -> Result<&EventHistory, String> {
        let window = duration(aggregate.window_us);
        match &self.history {
            None => Err(format!(
                "the rules operator keeps no events: give it a 'partition' and `history: {window}` or more, \
                 which changes the job"
            )),
            Some(_) if event_time_index(events).is_none() => {
                Err("a window needs event time: put a watermark operator before the rules".to_owned())
            }
            Some(history) if history.length_us < aggregate.window_us => Err(format!(
                "{window} is longer than the {} for which the rules operator keeps events: shorten the \
                 window, or change the job to `history: {window}`",
                duration(history.length_us)
            )),
            Some(history) => Ok(history),
        }
    }

    /// A subtask has all events of a key only if they are equal in the columns of the partition.
    fn inner_key(&self, key: &[String], events: &Schema, kept: &Schema) -> Result<Vec<usize>, String> {
        let mut inner = Vec::new();
        for name in key.iter().filter(|name| !self.partition.contains(name)) {
            let field = events.field_with_name(name).map_err(|_| format!("there is no column '{name}'"))?;
            if !is_key_type(field.data_type()) {
                return Err(format!(
                    "'{name}' is {} and cannot be a key",
                    data_type::name(field.data_type())
                ));
            }
            inner.push(kept.index_of(name).map_err(|_| not_kept(name))?);
        }
        if let Some(lacking) = self.partition.iter().find(|name| !key.is_empty() && !key.contains(name)) {
            let key = key.join(", ");
            return Err(format!(
                "it lacks '{lacking}', by which the rules operator keeps events: add that to the key, or \
                 compute the aggregate before the rules, in an `over` operator with `partition: [{key}]` and \
                 `emit: on_arrival`"
            ));
        }
        inner.sort_unstable();
        inner.dedup();
        Ok(inner)
    }
}

fn not_kept(column: &str) -> String {
    format!("the history has no column '{column}': add it to 'history_columns', which changes the job")
}

/// The column of a call that the history can serve.
fn result_of(call: TypedAggregate, events: &Schema, kept: &Schema) -> Result<Field, String> {
    use AggregateFunction::{Avg, Count, CountDistinct, Max, Min, Sum};
    if !matches!(call.function, Count | CountDistinct | Sum | Avg | Min | Max) {
        return Err("a rule has count, count(DISTINCT), sum, avg, min and max; compute other aggregates \
                    before the rules, in an `over` operator \
                    with `emit: on_arrival`"
            .to_owned());
    }
    let mut read = call.argument.iter().chain(&call.filter).flat_map(|part| &part.columns);
    if let Some(column) = read.find(|column| kept.index_of(column).is_err()) {
        return Err(not_kept(column));
    }
    if events.index_of(&call.name).is_ok() {
        return Err(format!("the events have a column '{}' already; choose another name", call.name));
    }
    Ok(Field::new(call.name, call.data_type, true))
}
