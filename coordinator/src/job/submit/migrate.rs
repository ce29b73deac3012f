//! What graphs of earlier releases have that today's lack, and the reverse (pure).

use prost::Message;
use weir_checkpoint::Manifest;
use weir_core::{Problem, Value, data_type};
use weir_graph::PlannedOperator;
use weir_graph::config::{DERIVED_TTL, DISABLED, ENABLED, KEEP_STEPS, RUNNING_TIME, inherits_derived_ttl};
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::Verdict;
use weir_proto::{convert, v1};
use weir_sql::job::PRECISION_SUFFIX;

use super::{PreparedJob, whole_job};

/// The setting in which SQL of 0.3 says how 0.2 planned the same script. Clients of 0.3 send it, and the
/// revisions that 0.3 stored have it.
const EARLIER_PLAN: &str = "earlier_plan";
/// The settings in which the sinks of 0.2 have their keys.
pub(super) const KEYS_OF_SINKS: [&str; 5] = ["key", "table_key", "upsert_key", "primary_key", "commands"];
/// Why today's plan of a script cannot take the state of old steps.
const OLD_STATE: &str = "the checkpoint has times with all their microseconds, or the rounded sums of a \
                         variance, as Weir 0.2 planned them";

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

/// Weir 0.2 derived TTLs by default, and only the checkpoints of its named jobs say so, not their revisions.
/// A `changelog` can neither drop its rows nor get them back, so a job that has not chosen goes on as it ran.
pub(super) fn keep_derived_ttl(graph: &mut v1::JobGraph, manifest: &Manifest) {
    let earlier = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    if inherits_derived_ttl(graph.config.get(DERIVED_TTL).map(String::as_str))
        && earlier.config.get(DERIVED_TTL).is_some_and(|value| value.eq_ignore_ascii_case(ENABLED))
    {
        graph.config.insert(DERIVED_TTL.to_owned(), ENABLED.to_owned());
    }
}

/// A stored graph as it can be planned without the checkpoint that excuses its old keys.
pub(crate) fn without_old_ttl_keys(mut graph: v1::JobGraph) -> v1::JobGraph {
    graph.config.retain(|key, _| ![DERIVED_TTL, RUNNING_TIME].contains(&key.as_str()));
    graph
}

/// Refuses the values of earlier keys that Weir does not follow. A job that has run with one still opens.
pub(super) fn refuse_old_ttl_values(
    graph: &v1::JobGraph,
    manifest: Option<&Manifest>,
) -> Result<(), Vec<Problem>> {
    const RETRACTS: &str = "an old result is always retracted: remove this key, and bound the planner's \
                            steps with 'table.exec.state.changelog-ttl' if you must";
    const RUNS: &str = "a TTL without a watermark always counts running time: remove this key, and remove \
                        the TTL to keep the rows";
    for (key, refused, reason) in [(DERIVED_TTL, ENABLED, RETRACTS), (RUNNING_TIME, DISABLED, RUNS)] {
        let has_it =
            |of: &v1::JobGraph| of.config.get(key).is_some_and(|value| value.eq_ignore_ascii_case(refused));
        let had_it =
            |of: &Manifest| v1::JobGraph::decode(of.graph.clone()).is_ok_and(|stored| has_it(&stored));
        if has_it(graph) && !manifest.is_some_and(had_it) {
            return Err(whole_job(key, reason.to_owned()));
        }
    }
    Ok(())
}

/// Weir 0.3 stored revisions with its own plan, and ran them with the steps of 0.2 that their state had.
/// Nobody has ordered a change of such a revision, so it goes on with those steps. Returns whether that
/// changes the graph.
pub(crate) fn keep_old_steps(graph: &mut v1::JobGraph, manifest: &Manifest) -> bool {
    let stored = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    has_old_steps(&stored, graph) && graph.config.insert(KEEP_STEPS.to_owned(), "true".to_owned()).is_none()
}

/// Whether `stored` has steps that SQL planned up to 0.2, and `graph` has their successors.
fn has_old_steps(stored: &v1::JobGraph, graph: &v1::JobGraph) -> bool {
    let has_rounded_sums = calls(stored, "_variance(") && !calls(stored, "sql_spread(");
    cuts_whole_times(stored, graph) || has_rounded_sums && calls(graph, "sql_spread(")
}

/// Whether `graph` cuts the times of a source or a lookup to their precision, while `stored` has them whole.
fn cuts_whole_times(stored: &v1::JobGraph, graph: &v1::JobGraph) -> bool {
    let is_new = |step: &&v1::Operator| stored.operators.iter().all(|before| before.uid != step.uid);
    let has_same_columns = |source: &str| {
        setting(stored, source, "schema").is_some_and(|old| setting(graph, source, "schema") == Some(old))
    };
    let new_steps = graph.operators.iter().filter(is_new);
    new_steps.filter_map(|step| step.uid.strip_suffix(PRECISION_SUFFIX)).any(has_same_columns)
        || looked_up_columns(stored).iter().any(|column| cuts(graph, column) && !cuts(stored, column))
}

/// The names under which lookups add their columns, each of which is given as `"stored" AS "name"`.
fn looked_up_columns(graph: &v1::JobGraph) -> Vec<String> {
    let lookups = graph.operators.iter().filter(|step| step.kind == "lookup");
    let columns = lookups.filter_map(|lookup| setting(graph, &lookup.uid, "columns")).flat_map(texts);
    columns.filter_map(|column| Some(column.rsplit_once(" AS ")?.1.trim_matches('"').to_owned())).collect()
}

fn cuts(graph: &v1::JobGraph, column: &str) -> bool {
    let cuts_parts = |text: &str, name: &str| {
        let steps = text.split(&format!("sql_parts({name},")).skip(1).collect::<Vec<_>>();
        steps.iter().any(|steps| steps.split(')').next().is_some_and(|steps| steps.contains("sql_cut|")))
    };
    [column.to_owned(), format!("\"{column}\"")].iter().any(|name| {
        all_texts(graph).any(|text| text.contains(&format!("sql_cut({name},")) || cuts_parts(&text, name))
    })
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
            "{OLD_STATE}: rebuild the job or start it without state. To go on with this state and the steps \
             that wrote it, set '{KEEP_STEPS}' to 'true'"
        );
        problems.extend(whole_job(KEEP_STEPS, reason));
    }
    problems
}

/// Gives the refusal of [`problems_of_old_steps`] remedies for a rollback, which can set no key. To keep the
/// steps unasked would be wrong: they are those of the revision that the user wants to leave.
pub(crate) fn advise_rollback(problem: &mut Problem) {
    if problem.field == KEEP_STEPS {
        problem.field.clear();
        problem.reason = format!(
            "{OLD_STATE}: roll back with --rebuild, or apply the script of that revision with --fresh. To \
             take back only its options, and keep the present queries and state, apply that script with \
             '{KEEP_STEPS}' set to 'true'"
        );
    }
}

/// The setting by which a sink has this column in its key. Only a stored graph has the keys that a
/// submission has found in the target.
fn key_with(stored: &v1::JobGraph, sink: &str, column: &str) -> Option<&'static str> {
    let placeholders = [format!("{{{column}}}"), format!("{{{column}:")];
    let has_column = |template: &str| placeholders.iter().any(|placeholder| template.contains(placeholder));
    KEYS_OF_SINKS.into_iter().find(|&name| {
        setting(stored, sink, name).into_iter().flat_map(texts).any(|text| match name {
            "commands" => names_of_entry(&text).into_iter().any(has_column),
            _ => text == column || has_column(&text),
        })
    })
}

/// The words of a command of Redis that say which entry it writes: its key, and its fields or members.
fn names_of_entry(command: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (at, piece) in command.split('"').enumerate() {
        let is_quoted = at % 2 == 1;
        if is_quoted {
            words.push(piece);
        } else {
            words.extend(piece.split_whitespace());
        }
    }
    let [verb, key, rest @ ..] = words.as_slice() else { return Vec::new() };
    let mut names = vec![*key];
    match verb.to_uppercase().as_str() {
        "HSET" | "HINCRBY" | "HINCRBYFLOAT" => names.extend(rest.iter().step_by(2)),
        "ZADD" | "ZINCRBY" | "GEOADD" => names.extend(rest.last()),
        "HDEL" | "ZREM" => names.extend(rest),
        _ => {}
    }
    names
}

fn time_in_key(stored: &v1::JobGraph, sink: &PlannedOperator) -> Option<Problem> {
    let columns = sink.inputs.first()?.fields().iter();
    let mut times = columns.filter(|column| data_type::name(column.data_type()).starts_with("TIMESTAMP"));
    let (time, field) = times.find_map(|time| Some((time, key_with(stored, &sink.uid.0, time.name())?)))?;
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
    all_texts(graph).any(|text| text.contains(call))
}

/// The texts in the settings of all operators.
fn all_texts(graph: &v1::JobGraph) -> impl Iterator<Item = String> {
    graph.operators.iter().flat_map(|operator| {
        convert::struct_to_map(operator.settings.clone()).unwrap_or_default().into_values().flat_map(texts)
    })
}

/// All texts in a value.
fn texts(value: Value) -> Vec<String> {
    match value {
        Value::Text(text) => vec![text],
        Value::List(items) => items.into_iter().flat_map(texts).collect(),
        Value::Map(fields) => fields.into_values().flat_map(texts).collect(),
        _ => Vec::new(),
    }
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
    fn new_job_cannot_choose_the_ttls_of_earlier_releases() {
        for (key, value, is_refused) in [
            (DERIVED_TTL, ENABLED, true),
            (DERIVED_TTL, DISABLED, false),
            (RUNNING_TIME, DISABLED, true),
            (RUNNING_TIME, ENABLED, false),
        ] {
            let mut job = v1::JobGraph::default();
            job.config.insert(key.to_owned(), value.to_owned());
            assert_eq!(refuse_old_ttl_values(&job, None).is_err(), is_refused, "{key}: {value}");
            assert!(refuse_old_ttl_values(&without_old_ttl_keys(job), None).is_ok(), "{key}: {value}");
        }
    }

    #[test]
    fn key_is_found_in_each_kind_of_sink() {
        for (name, value, has_time) in [
            ("key", "at", true),
            ("key", "truck:{at}", true),
            ("key", "category", false),
            ("table_key", "at", true),
            ("upsert_key", "at", true),
            ("primary_key", "at", true),
            ("commands", "HSET \"trips:{id}:{at}\" km {km}", true),
            ("commands", "HSET \"trips:{id}\" at {at}", false),
            ("commands", "SET \"all trips:{at:ms}\" {*}", true),
            ("commands", "ZADD trips {km} {at}", true),
            ("commands", "ZADD seen {at:ms} {id}", false),
            ("commands", "HSET \"trips:{id}\" {at} {km}", true),
            ("commands", "SET last:{id} {at}", false),
            ("path", "at", false),
        ] {
            let found = key_with(&graph(&[("out", name, value)]), "out", "at");
            assert_eq!(found, has_time.then_some(name), "{name}: {value}");
        }
    }

    #[test]
    fn only_a_cut_of_a_looked_up_column_tells_of_an_old_lookup() {
        let with_step = |columns| {
            let mut job = graph(&[("rates", "columns", "\"ts\" AS \"since\""), ("out", "columns", columns)]);
            job.operators[0].kind = "lookup".to_owned();
            job
        };
        let stored = with_step("since, sql_cut(other, 0)");
        assert!(has_old_steps(&stored, &with_step("sql_cut(since, 3), sql_cut(other, 0)")));
        assert!(has_old_steps(&stored, &with_step("sql_parts(since, '', 'sql_cut|3')")));
        assert!(!has_old_steps(&stored, &with_step("sql_parts(since, 'a'), sql_parts(b, 'sql_cut|3')")));
        assert!(!has_old_steps(&with_step("since"), &stored));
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
