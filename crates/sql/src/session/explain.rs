//! `EXPLAIN`: the logical plan, the physical plan with the changes on each edge, and the state of each
//! operator with what bounds it (pure). The session calls it. It shows no settings of connectors, which may
//! hold secrets.

use arrow_schema::Schema;
use weir_core::{AggregateFunction, Changes, OutputTag, Value};
use weir_graph::call::kept::KeptResults;
use weir_graph::correction::{allowed_lateness, reruns_keys};
use weir_graph::descriptor::Feeder;
use weir_graph::join::JoinTiming;
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::{Growth, StateBounds, unbounded_state};
use weir_graph::time::ProcessingTime;
use weir_graph::{
    Catalog, JobPlan, OperatorKind as Kind, Partitioning, Phase, PlannedOperator, Route, Target, Vertex,
};

use super::jobs::{CALLER, PlannedJob};
use crate::tables::NEEDED_PARTITIONS;

const LOCAL_WINDOW: &str = "partial aggregates, which it passes on soon";
const BY_WINDOW: &str = "until the watermark closes the window";

pub(super) fn explain(job: &PlannedJob, catalog: &dyn Catalog) -> String {
    let plan = &job.physical;
    let mut lines = vec!["== Logical plan ==".to_owned(), job.logical.trim_end().to_owned()];
    lines.push("\n== Physical plan ==".to_owned());
    for vertex in &plan.vertices {
        lines.push(format!("vertex {}, parallelism {}", vertex.id.index(), vertex.parallelism));
        for operator in vertex.operators.iter().filter(|operator| operator.uid.as_str() != CALLER) {
            lines.push(format!("  {}: {}{}", name(operator), operator.kind, settings(operator)));
            lines.extend(operator.routes.iter().map(|route| format!("    {}", edge(plan, vertex, *route))));
        }
    }
    lines.push("\n== State ==".to_owned());
    // As a submission without state plans it.
    let mut submitted = plan.clone();
    submitted.count_running_time(&StateBounds::of(plan, catalog).timeless_steps());
    let plan = &submitted;
    let operators = || plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let unbounded = unbounded_state(plan, catalog);
    let line = |operator: &PlannedOperator| {
        let growth = unbounded.get(operator.uid.as_str()).copied().map(Growth::cause);
        let mark = growth.map(|cause| format!(" [UNBOUNDED: {cause}]")).unwrap_or_default();
        Some(format!("{}: {}{}{mark}", name(operator), state(operator, catalog)?, for_late_rows(operator)))
    };
    let states: Vec<String> = operators().filter_map(line).collect();
    let counts_event_time = |operator: &PlannedOperator| {
        !operator.counts_running_time() && operator.settings.keys().any(|name| name.ends_with("state_ttl"))
    };
    lines.push(if states.is_empty() { "none".to_owned() } else { states.join("\n") });
    if operators().any(counts_event_time) {
        lines.push(
            "A TTL counts event time, as watermarks tell it; Flink's counts the wall clock.".to_owned(),
        );
    }
    if !job.prepared.warnings.is_empty() {
        lines.push("\n== Warnings ==".to_owned());
        lines.extend(job.prepared.warnings.iter().map(ToString::to_string));
    }
    lines.join("\n") + "\n"
}

fn name(operator: &PlannedOperator) -> String {
    match operator.phase {
        _ if operator.uid.as_str() == CALLER => "the result".to_owned(),
        Phase::Whole => operator.uid.to_string(),
        Phase::Local => format!("{} (local)", operator.uid),
        Phase::Final => format!("{} (final)", operator.uid),
    }
}

/// A value without the quotes and escapes of JSON.
fn plain(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::List(items) => format!("[{}]", items.iter().map(plain).collect::<Vec<_>>().join(", ")),
        Value::Map(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name}: {}", plain(value))).collect();
            format!("{{{}}}", fields.join(", "))
        }
        other => other.to_string(),
    }
}

/// The conditions of [`NEEDED_PARTITIONS`], with a word between them.
fn conditions(all: &[Value], word: &str) -> String {
    let condition = |condition: &Value| {
        let Value::List(items) = condition else { return plain(condition) };
        match items.as_slice() {
            [Value::Text(word), parts @ ..] if word == "AND" || word == "OR" => {
                format!("({})", conditions(parts, word))
            }
            [sign, column] => format!("{} {}", plain(column), plain(sign)),
            [sign, column, value] => format!("{} {} {}", plain(column), plain(sign), plain(value)),
            [_, column, values @ ..] => {
                format!("{} IN {}", plain(column), plain(&Value::List(values.to_vec())))
            }
            _ => plain(condition),
        }
    };
    all.iter().map(condition).collect::<Vec<_>>().join(&format!(" {word} "))
}

fn settings(operator: &PlannedOperator) -> String {
    match operator.role {
        PlannedRole::Source => {
            let names = operator.output.fields().iter().map(|field| field.name().as_str());
            let names: Vec<&str> = names.filter(|name| *name != weir_core::batch::CHANGE_COLUMN).collect();
            let pruning = match operator.settings.get(NEEDED_PARTITIONS) {
                Some(Value::List(all)) => format!("; skips partitions without {}", conditions(all, "AND")),
                _ => String::new(),
            };
            format!(" of {}{pruning}", names.join(", "))
        }
        // The settings of a function hold its code.
        PlannedRole::Operator if operator.kind == weir_graph::call::CALL => {
            let (mut shown, call) = (operator.settings.clone(), weir_graph::call::Call::of(operator));
            shown.extend(call.map(|call| (weir_graph::call::FUNCTION.to_owned(), Value::Text(call.title()))));
            format!(" {}", plain(&Value::Map(shown)))
        }
        PlannedRole::Operator if !operator.settings.is_empty() && operator.kind != "lookup" => {
            let mut shown = operator.settings.clone();
            shown.remove(weir_graph::call::aggregate::FUNCTIONS);
            format!(" {}", plain(&Value::Map(shown)))
        }
        _ => String::new(),
    }
}

fn edge(plan: &JobPlan, vertex: &Vertex, route: Route) -> String {
    let (target, schema) = match route.target {
        Target::Operator { index, input } => {
            (name(&vertex.operators[index]), &vertex.operators[index].inputs[input])
        }
        Target::Edge(id) => {
            let edge = &plan.edges[id.index()];
            let how = match &edge.partitioning {
                Partitioning::Hash { columns } if columns.is_empty() => "all to one subtask".to_owned(),
                Partitioning::Hash { columns } => {
                    let names: Vec<&str> =
                        columns.iter().map(|at| edge.schema.field(*at).name().as_str()).collect();
                    format!("hash({})", names.join(", "))
                }
                other => format!("{other:?}").to_lowercase(),
            };
            let head = plan.vertices[edge.target.index()].operators.first().map(name).unwrap_or_default();
            (format!("{head} in vertex {}, {how}", edge.target.index()), &edge.schema)
        }
    };
    let output = match route.output {
        OutputTag::Main => String::new(),
        OutputTag::DeadLetter => "dead letters ".to_owned(),
        other => format!("{other:?} ").to_lowercase(),
    };
    format!("{output}-> {target}: {}", changes(schema))
}

fn changes(schema: &Schema) -> String {
    match Changes::of(schema) {
        Changes::Append => "append (+I)".to_owned(),
        Changes::Upsert { keys, .. } => {
            format!("upsert by ({}) (+I +U -D)", keys.first().unwrap_or_default().join(", "))
        }
        Changes::Full { .. } => "full changes (+I -U +U -D)".to_owned(),
    }
}

fn state_of_pattern(within: Option<String>, ttl: Option<String>) -> String {
    let how_long = match (within, ttl) {
        (Some(within), _) => format!("for {within} of event time (WITHIN)"),
        (None, Some(ttl)) => format!("until their key pauses for {ttl} of event time"),
        (None, None) => "for ever, unless 'table.exec.state.ttl' is set".to_owned(),
    };
    format!("rows until the watermark; partial matches {how_long}")
}

fn kind_of(operator: &PlannedOperator) -> Option<Kind> {
    match operator.role {
        PlannedRole::Source => Some(Kind::Source),
        PlannedRole::Sink => Some(Kind::Sink),
        PlannedRole::Operator => {
            Kind::read_planned(&operator.kind, operator.uid.as_str(), &operator.settings).ok()
        }
    }
}

/// Whether one of the aggregates of an operator keeps its distinct values.
fn keeps_values(aggregates: &[String], operator: &PlannedOperator, catalog: &dyn Catalog) -> bool {
    let input = &operator.inputs[0];
    aggregates.iter().flat_map(|sql| catalog.aggregate(sql, input)).any(|call| match call.function {
        AggregateFunction::Min | AggregateFunction::Max => Changes::of(input) != Changes::Append,
        other => matches!(other, AggregateFunction::CountDistinct | AggregateFunction::SumDistinct),
    })
}

/// What an operator keeps besides its usual state, so that late rows can correct its results.
fn for_late_rows(operator: &PlannedOperator) -> &'static str {
    if reruns_keys(operator) {
        "; the rows of the allowed lateness"
    } else if operator.kind == "window"
        && operator.phase != Phase::Local
        && allowed_lateness(&operator.settings) > 0
    {
        " and the allowed lateness has passed"
    } else {
        ""
    }
}

/// `said` gives a setting as text, and `ttl` says for how long the TTL of that name keeps a row.
fn state_of_join(timing: &JoinTiming, said: impl Fn(&str) -> String, ttl: impl Fn(&str) -> String) -> String {
    match timing {
        JoinTiming::Regular { .. } => {
            format!("each left row {}; each right row {}", ttl("left_state_ttl"), ttl("right_state_ttl"))
        }
        JoinTiming::Interval { .. } => {
            let [from, to] = ["lower", "upper"].map(said);
            format!("the rows of both sides, until the watermark has passed their interval ({from} to {to})")
        }
        JoinTiming::Temporal { history: 1.., .. } => {
            format!(
                "left rows until the watermark; the versions of each right key (history: {})",
                said("history")
            )
        }
        JoinTiming::Temporal { .. } => {
            "left rows until the watermark; the newest version of each right key for ever".to_owned()
        }
    }
}

/// What an operator keeps and what bounds it; `None` if it keeps nothing.
fn state(operator: &PlannedOperator, catalog: &dyn Catalog) -> Option<String> {
    let get = |name: &str| operator.settings.get(name).map(plain);
    let said = |name: &str| get(name).unwrap_or_else(|| "[]".to_owned());
    let clock = if operator.counts_running_time() { "running" } else { "event" };
    let ttl = |name: &str| match get(name) {
        Some(ttl) => format!("until {ttl} of {clock} time after its last change (TTL)"),
        None => "for ever, unless 'table.exec.state.ttl' is set".to_owned(),
    };
    let is_input_updating = operator.inputs.iter().any(|input| Changes::of(input) != Changes::Append);
    let of_keys = |what: &str| format!("{what} of each key {}, {}", said("key"), ttl("state_ttl"));
    Some(match kind_of(operator)? {
        Kind::Source => "a position for each split".to_owned(),
        Kind::Sink => catalog.descriptions().of_kind(&operator.kind)?.1.state?.to_owned(),
        Kind::Call(_) | Kind::Lookup(_) if is_input_updating && said("keep_results") != "false" => {
            "the results of each row, until it is taken back or has expired".to_owned()
        }
        ref kind @ Kind::Time(_) if KeptResults::of(kind, &operator.inputs[0]).is_some() => {
            "the results of each row, until it is taken back or has expired".to_owned()
        }
        Kind::Filter(_) | Kind::Project(_) | Kind::FlatMap(_) | Kind::Call(_) => return None,
        Kind::Union | Kind::KeyBy(_) | Kind::Time(_) | Kind::PythonProcess(_) => return None,
        Kind::ChangeTime(_) if ProcessingTime::key_of_changes(&operator.inputs[0]).is_none() => return None,
        Kind::ChangeTime(time) if time.state_ttl.is_some() => format!("each row, {}", ttl("state_ttl")),
        Kind::ChangeTime(_) => "each row with its time, until it is taken back".to_owned(),
        Kind::Watermark(_) => "a watermark for each split".to_owned(),
        Kind::Window(_) if operator.phase == Phase::Local => LOCAL_WINDOW.to_owned(),
        Kind::Window(_) => format!("the aggregates of each key {} and window, {BY_WINDOW}", said("key")),
        Kind::WindowJoin(_) => format!("the rows of both sides, {BY_WINDOW}"),
        Kind::WindowTopN(_) => {
            format!("the best rows of each partition {} and window, {BY_WINDOW}", said("partition"))
        }
        Kind::GroupAggregate(group) if keeps_values(&group.aggregates, operator, catalog) => {
            of_keys("the aggregates and distinct values")
        }
        Kind::GroupAggregate(_) => of_keys("the aggregates"),
        Kind::TopN(_) => {
            let rows = if is_input_updating { "all rows" } else { "the best rows" };
            format!("{rows} of each partition {}, {}", said("partition"), ttl("state_ttl"))
        }
        Kind::LastByKey(_) => of_keys("the newest row"),
        Kind::FirstByKey(_) => {
            format!("each key {}, {}; rows until the watermark", said("key"), ttl("state_ttl"))
        }
        Kind::Join(join) => state_of_join(&join.timing, said, ttl),
        Kind::Lookup(_) => "nothing in checkpoints; its cache is in memory".to_owned(),
        Kind::Over(over) if over.order_by.is_some() => "all rows, until the input ends".to_owned(),
        Kind::Over(over) => {
            let waiting = if over.is_on_arrival { "" } else { "rows until the watermark; " };
            format!("{waiting}the frames of each partition {}, {}", said("partition"), ttl("state_ttl"))
        }
        Kind::Pattern(_) => state_of_pattern(get("within"), get("state_ttl")),
        Kind::Geofence(_) => format!("positions until the watermark; the stays of each key {}", said("key")),
        Kind::AppendOnly(_) => "each result, until the allowed lateness has passed".to_owned(),
        Kind::KeptIds(_) => "each pushed id, until its 'id-ttl' has passed".to_owned(),
        Kind::FencesCheck(_) => "all fences".to_owned(),
        Kind::FinalRows(_) | Kind::LastRows(_) => "all rows of the result, until the input ends".to_owned(),
        Kind::Changelog(rows) if rows.feeder == Some(Feeder::Retracts) => return None,
        Kind::NewestRows(_) | Kind::Changelog(_) if get("state_ttl").is_some() => of_keys("the newest row"),
        Kind::UpsertByKey(_) if get("state_ttl").is_some() => of_keys("the rows"),
        Kind::Changelog(_) | Kind::NewestRows(_) | Kind::UpsertByKey(_) => {
            format!("the rows of each key {}, until they are taken back", said("key"))
        }
        // Scripts plan none of these.
        Kind::Absence(_) | Kind::Quality(_) | Kind::QualityResults(_) | Kind::Process(_) => return None,
        Kind::Rules(_) | Kind::RulesSample | Kind::RulesCheck(_) | Kind::Reconcile(_) => return None,
    })
}
