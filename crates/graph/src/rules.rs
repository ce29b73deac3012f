//! The settings of `rules`, and the schemas of its streams (pure). The planner, the operators and
//! `weir rules` read them with this file.
//!
//! ```text
//! events --+-------------------------------+
//!          +-> ~sample --> ~check -- all --+-> rules --> decisions
//! rules -------------------^                      +----> shadow
//! ```
//! The planner adds `~sample` and `~check` when rules come by a second input. `~check` has one subtask, so
//! there is one verdict on each rule.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef};
use weir_core::{OutputTag, Settings, Value, VertexId, metric};

use crate::geofence::{GEOFENCE, WAIT_FOR_FENCES};
use crate::plan::{JobPlan, PlannedOperator, PlannedRole};

mod aggregate;
mod book;
mod pattern;
pub(crate) mod rule;

pub use aggregate::{AggregateOf, BoundAggregate, EventHistory, RuleAggregate, with_aggregates};
pub use book::{Addition, Book, RuleBook, Span, Version};
pub use pattern::{BoundPattern, RulePattern};
pub use rule::{Mode, Rule};

/// The kind that users write.
pub const RULES: &str = "rules";
/// The kind that passes a few events on to the check; only the planner adds it to a job.
pub const RULES_SAMPLE: &str = "rules_sample";
/// The kind that accepts or refuses rules; only the planner adds it to a job.
pub const RULES_CHECK: &str = "rules_check";
/// The input of `rules` and of its check by which rules come, and that of `geofence` for fences.
pub const RULE_INPUT: usize = 1;

/// The code of a rule that was not accepted.
pub const REFUSED: &str = "bad-record-rule-refused";
/// The code of a rule that failed too often or was too slow.
pub const SWITCHED_OFF: &str = "bad-record-rule-switched-off";
/// The gauge that is 1 for a version that a subtask evaluates.
pub const IS_RUNNING: &str = metric::RULE_IS_RUNNING;
/// The gauge that is 1 for a version that counts, and that a subtask does not evaluate.
pub const IS_SWITCHED_OFF: &str = metric::RULE_IS_SWITCHED_OFF;

/// The values of `difference` on the shadow output: which versions of a rule fired for an event.
pub const DIFFERENCES: [&str; 3] = ["both", "shadow_only", "active_only"];

const ACTIONS_DEFAULT: [&str; 3] = ["allow", "review", "block"];
const FAILURE_RATE_DEFAULT: f64 = 0.01;
const TIME_PER_ROW_DEFAULT_US: i64 = 50;

/// Settings of `rules` and of its check.
#[derive(Clone, Debug, PartialEq)]
pub struct Rules {
    /// The rules that are there from the first event on.
    pub initial: Vec<Rule>,
    /// The key of patterns and of the history. Without columns there are neither.
    pub partition: Vec<String>,
    /// Without it no rule can have aggregates.
    pub history: Option<EventHistory>,
    /// What a decision may say, from the mildest to the most severe. Never empty.
    pub actions: Vec<String>,
    /// Whether new rules wait for the next barrier.
    pub switches_at_barrier: bool,
    /// The share of rows for which a rule may fail.
    pub failure_rate_max: f64,
    /// How long a rule may take per row. **Units**: microseconds.
    pub time_per_row_max_us: i64,
}

impl Rules {
    pub(crate) fn read(settings: &Settings<'_>) -> Rules {
        let actions = settings.texts("actions").filter(|actions| !actions.is_empty());
        let time_per_row = settings.duration("max_time_per_row").map(|time| time.as_micros() as i64);
        let mut rules = Rules {
            initial: Vec::new(),
            partition: crate::descriptor::columns(settings, "partition", false),
            history: EventHistory::read(settings),
            actions: actions.unwrap_or_else(|| ACTIONS_DEFAULT.map(str::to_owned).to_vec()),
            switches_at_barrier: switches_at_barrier(settings),
            failure_rate_max: settings.number("max_failure_rate", 0.0..=1.0).unwrap_or(FAILURE_RATE_DEFAULT),
            time_per_row_max_us: time_per_row.unwrap_or(TIME_PER_ROW_DEFAULT_US),
        };
        let mut book = RuleBook::default();
        for nested in settings.nested_list("rules") {
            let rule = Rule::read(&nested);
            if let Err(reason) = book.add(rule.clone()) {
                nested.problem("", reason);
            }
            rules.initial.push(rule);
            settings.absorb(nested.finish());
        }
        rules
    }

    /// The initial rules as a book.
    pub fn book(&self) -> RuleBook {
        Book::of(&self.initial)
    }

    /// The position of a rule's action in `actions`.
    ///
    /// **Errors**: the rule does not fit this operator, whatever its condition is.
    pub fn severity_of(&self, rule: &Rule, events: &Schema) -> Result<usize, String> {
        if rule.valid_from_us.is_some() && weir_core::batch::event_time_index(events).is_none() {
            return Err("'valid_from' needs event time: put a watermark operator before the rules".to_owned());
        }
        let Some(action) = &rule.action else { return Ok(0) };
        let unknown = || format!("the action '{action}' is not one of {}", self.actions.join(", "));
        self.actions.iter().position(|known| known == action).ok_or_else(unknown)
    }
}

/// Reads whether new versions wait for the next barrier.
pub(crate) fn switches_at_barrier(settings: &Settings<'_>) -> bool {
    settings.choice("switch", &["at_barrier", "on_arrival"]) != Some("on_arrival")
}

/// What the coordinator tells the subtasks in which a version still runs that another has switched off.
pub fn switch_off_notice(rule: &str, version: &str) -> String {
    format!("switch off {rule}@{version}")
}

/// What a decision says of each rule that fired.
pub fn fired_fields() -> Fields {
    let types = [
        ("rule", DataType::Utf8),
        ("version", DataType::Int64),
        ("action", DataType::Utf8),
        ("score", DataType::Float64),
        ("values", DataType::Utf8),
    ];
    types.into_iter().map(|(name, data_type)| Field::new(name, data_type, true)).collect()
}

/// The columns that a decision has after those of its event.
pub fn decision_fields() -> Vec<Field> {
    vec![
        Field::new("action", DataType::Utf8, true),
        Field::new("score", DataType::Float64, false),
        Field::new("rule", DataType::Utf8, true),
        Field::new("rule_version", DataType::Int64, true),
        Field::new("fired", DataType::new_list(DataType::Struct(fired_fields()), true), false),
        Field::new("skipped", DataType::Utf8, true),
        Field::new("revision", DataType::Int64, false),
    ]
}

/// The columns that a row of the shadow output has after those of its event.
pub fn shadow_fields() -> Vec<Field> {
    vec![
        Field::new("rule", DataType::Utf8, false),
        Field::new("rule_version", DataType::Int64, false),
        Field::new("active_version", DataType::Int64, true),
        Field::new("difference", DataType::Utf8, false),
        Field::new("action", DataType::Utf8, true),
        Field::new("shadow_action", DataType::Utf8, false),
        Field::new("shadow_values", DataType::Utf8, false),
    ]
}

/// The schema of the events with these columns added. The event time stays.
pub fn appended(events: &Schema, added: Vec<Field>) -> SchemaRef {
    let fields = events.fields().iter().cloned().chain(added.into_iter().map(Arc::new));
    Arc::new(Schema::new_with_metadata(fields.collect::<Fields>(), events.metadata().clone()))
}

/// The notice by which a source learns that its job has read what its broadcasts had at the start.
pub const RELEASE_NOTICE: &str = "broadcasts-are-read";

/// Schema of the verdicts of the check: a rule as JSON, and why it was refused if it was.
pub fn verdict_schema() -> SchemaRef {
    let fields = vec![Field::new("rule", DataType::Utf8, false), Field::new("refusal", DataType::Utf8, true)];
    Arc::new(Schema::new(fields))
}

/// The column of the second input that holds the rules: `rule`, or the only one.
///
/// **Errors**: a sentence that says what the input must look like.
pub fn rule_column(input: &Schema) -> Result<usize, String> {
    record_column::<Rule>(input)
}

/// As [`rule_column`], for any versions.
pub fn record_column<V: Version>(input: &Schema) -> Result<usize, String> {
    let found = input.index_of(V::NOUN).ok().or((input.fields().len() == 1).then_some(0));
    let is_text = |column: &usize| *input.field(*column).data_type() == DataType::Utf8;
    found.filter(is_text).filter(|_| !weir_core::batch::is_changing(input)).ok_or_else(|| {
        format!(
            "the second input must append rows with a {0} as JSON text each: give its source `format: raw` \
             and `schema: [{0} STRING]`",
            V::NOUN
        )
    })
}

/// The vertices that do nothing but read rules, or fences that no position waits for. A job does not wait for
/// their end.
pub fn rule_sources(plan: &JobPlan) -> Vec<VertexId> {
    let operators = |vertex: VertexId| &plan.vertices[vertex.index()].operators;
    let has_one_reader = |operator: &PlannedOperator| {
        operator.routes.iter().filter(|route| route.output == OutputTag::Main).count() <= 1
    };
    let waits = |reader: &PlannedOperator| reader.settings.get(WAIT_FOR_FENCES) == Some(&Value::Bool(true));
    let mut vertices = Vec::new();
    for edge in plan.edges.iter().filter(|edge| edge.input == RULE_INPUT) {
        let reader = &operators(edge.target)[0];
        if reader.kind == RULES_CHECK {
            vertices.push(edge.source);
        } else if reader.kind == GEOFENCE && !waits(reader) {
            // The check of fences has one input, so it may be chained to its source.
            let feeding = plan.inputs_of(edge.source).map(|feeding| feeding.source);
            vertices.extend(feeding.chain([edge.source]));
        }
    }
    vertices.retain(|vertex| operators(*vertex)[0].role == PlannedRole::Source);
    vertices.retain(|vertex| operators(*vertex).iter().all(has_one_reader));
    vertices
}
