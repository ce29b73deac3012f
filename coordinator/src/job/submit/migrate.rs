//! What graphs of earlier releases have that today's lack, and the reverse (pure).

use prost::Message;
use weir_checkpoint::Manifest;
use weir_core::{Problem, Value, data_type};
use weir_graph::PlannedOperator;
use weir_graph::config::KEEP_STEPS;
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::Verdict;
use weir_proto::{convert, v1};
use weir_sql::job::PRECISION_SUFFIX;

use super::{PreparedJob, whole_job};

/// The setting in which SQL of 0.3 says how 0.2 planned the same script. Clients of 0.3 send it, and the
/// revisions that 0.3 stored have it.
const EARLIER_PLAN: &str = "earlier_plan";
/// The settings in which the sinks of 0.2 have their keys.
const KEYS_OF_SINKS: [&str; 4] = ["key", "table_key", "upsert_key", "primary_key"];

/// The graph in today's form.
pub(super) fn upgraded(mut graph: v1::JobGraph) -> v1::JobGraph {
    for settings in graph.operators.iter_mut().filter_map(|operator| operator.settings.as_mut()) {
        settings.fields.remove(EARLIER_PLAN);
    }
    graph
}

/// The graph with what [`upgraded`] takes from `stored`, since the digest of a stored revision covers that.
pub(crate) fn in_form_of(stored: &v1::JobGraph, mut graph: v1::JobGraph) -> v1::JobGraph {
    for operator in &mut graph.operators {
        let before = stored.operators.iter().find(|before| before.uid == operator.uid);
        if let Some(value) = before.and_then(|before| before.settings.as_ref()?.fields.get(EARLIER_PLAN)) {
            operator.settings.get_or_insert_default().fields.insert(EARLIER_PLAN.to_owned(), value.clone());
        }
    }
    graph
}

/// Whether `stored` has steps that SQL planned up to 0.2, and `graph` has their successors.
pub(crate) fn has_old_steps(stored: &v1::JobGraph, graph: &v1::JobGraph) -> bool {
    let has_rounded_sums = calls(stored, "_variance(") && !calls(stored, "sql_spread(");
    cuts_whole_times(stored, graph) || has_rounded_sums && calls(graph, "sql_spread(")
}

/// Whether `graph` cuts the times of a source or a lookup to their precision, while `stored` has them whole.
fn cuts_whole_times(stored: &v1::JobGraph, graph: &v1::JobGraph) -> bool {
    let has_lookup = stored.operators.iter().any(|step| step.kind == "lookup");
    if has_lookup && !calls(stored, "sql_cut") && calls(graph, "sql_cut") {
        return true;
    }
    let is_new = |step: &&v1::Operator| stored.operators.iter().all(|before| before.uid != step.uid);
    let has_same_columns = |source: &str| {
        setting(stored, source, "schema").is_some_and(|old| setting(graph, source, "schema") == Some(old))
    };
    let new_steps = graph.operators.iter().filter(is_new);
    new_steps.filter_map(|step| step.uid.strip_suffix(PRECISION_SUFFIX)).any(has_same_columns)
}

/// What old steps in the `manifest` add to the `verdicts` on a job: the sinks that would miss their rows,
/// and the remedy for a refusal.
pub(super) fn problems_of_old_steps(
    manifest: &Manifest,
    job: &PreparedJob,
    verdicts: &[Verdict],
) -> Vec<Problem> {
    let stored = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    if !has_old_steps(&stored, &job.graph) {
        return Vec::new();
    }
    let mut problems = Vec::new();
    if cuts_whole_times(&stored, &job.graph) {
        let sinks = job.plan.operators_in(PlannedRole::Sink);
        problems.extend(sinks.filter_map(|sink| time_in_key(&stored, sink)));
    }
    if !problems.is_empty() || verdicts.iter().any(|verdict| !verdict.problems.is_empty()) {
        let reason = format!(
            "the checkpoint has times with all their microseconds, or the rounded sums of a variance, as \
             Weir 0.2 planned them: rebuild the job or start it without state. To go on with this state and \
             the steps that wrote it, set '{KEEP_STEPS}' to 'true'"
        );
        problems.extend(whole_job("", reason));
    }
    problems
}

/// The name of the setting that has a sink's key, and its text: a list of columns, or a template that names
/// them. Only a stored graph has the keys that a submission has found in the target.
fn stored_key(stored: &v1::JobGraph, sink: &str) -> Option<(&'static str, String)> {
    KEYS_OF_SINKS.into_iter().find_map(|name| Some((name, setting(stored, sink, name)?.to_string())))
}

fn time_in_key(stored: &v1::JobGraph, sink: &PlannedOperator) -> Option<Problem> {
    let (field, key) = stored_key(stored, &sink.uid.0)?;
    let mut columns = sink.inputs.first()?.fields().iter();
    let time = columns.find(|column| {
        data_type::name(column.data_type()).starts_with("TIMESTAMP") && key.contains(column.name())
    })?;
    let reason = format!(
        "its key has the time '{}', which would now be cut to its precision and miss the rows that it has \
         written [state-incompatible]",
        time.name()
    );
    Some(Problem { operator: sink.uid.0.clone(), field: field.to_owned(), reason, nearest: None })
}

fn setting(graph: &v1::JobGraph, uid: &str, name: &str) -> Option<Value> {
    let operator = graph.operators.iter().find(|operator| operator.uid == uid)?;
    convert::struct_to_map(operator.settings.clone()).ok()?.remove(name)
}

/// Whether a setting of any operator has this part of a call.
fn calls(graph: &v1::JobGraph, call: &str) -> bool {
    graph.operators.iter().any(|operator| {
        let settings = convert::struct_to_map(operator.settings.clone()).unwrap_or_default();
        settings.values().any(|value| value.to_string().contains(call))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators by uid, each with one setting.
    fn graph(operators: &[(&str, &str, &str)]) -> v1::JobGraph {
        let operator = |&(uid, name, value): &(&str, &str, &str)| {
            let settings = Some(convert::map_to_struct(&[(name.to_owned(), value.into())].into()));
            v1::Operator { uid: uid.to_owned(), settings, ..Default::default() }
        };
        v1::JobGraph { operators: operators.iter().map(operator).collect(), ..Default::default() }
    }

    #[test]
    fn stored_revision_is_recognised_without_its_earlier_plan() {
        let stored = graph(&[("in", "path", "a"), ("sums", EARLIER_PLAN, "differences")]);
        let present = upgraded(stored.clone());
        assert_eq!(setting(&present, "sums", EARLIER_PLAN), None);
        assert_eq!(in_form_of(&stored, present), stored);

        let edited = upgraded(graph(&[("in", "path", "b"), ("sums", EARLIER_PLAN, "differences")]));
        assert_ne!(in_form_of(&stored, edited), stored);
    }

    #[test]
    fn key_is_found_in_each_kind_of_sink() {
        let stored = graph(&[
            ("kafka", "key", "at"),
            ("dynamodb", "table_key", "at"),
            ("delta", "upsert_key", "at"),
            ("iceberg", "primary_key", "at"),
            ("files", "path", "at"),
        ]);
        let has_time = |sink| stored_key(&stored, sink).is_some_and(|(_, key)| key.contains("at"));
        let sinks = ["kafka", "dynamodb", "delta", "iceberg", "files", "added"];
        assert_eq!(sinks.map(has_time), [true, true, true, true, false, false]);
    }

    #[test]
    fn old_steps_are_told_from_edits() {
        let source = ("in", "schema", "ts");
        let cut = ("in-precision-project", "columns", "sql_cut(ts, 3)");
        let rounded = ("out", "columns", "sql_split_variance(a, b, c, d, n, 0)");
        let exact = ("out", "columns", "sql_variance(sql_spread(a, n), 0, n, 0)");
        for (stored, present, expected) in [
            (vec![source], vec![source, cut], true),
            (vec![source, cut], vec![source, cut], false),
            (vec![("in", "schema", "id")], vec![source, cut], false),
            (vec![rounded], vec![exact], true),
            (vec![exact], vec![exact], false),
        ] {
            assert_eq!(has_old_steps(&graph(&stored), &graph(&present)), expected, "{stored:?}");
        }
    }
}
