//! Plans the steps that emit or take [corrected streams](crate::correction) (pure).
//!
//! Such a step is typed as if its input only appended. [`complete`] then gives it its real input, its
//! lateness and the changes of its output.

use weir_core::batch::{CHANGE_COLUMN, EVENT_TIME_KEY, is_changing};
use weir_core::{Changes, OutputTag, Problem, RowKeys, Value};

use super::{ResolvedInput, ResolvedOperator};
use crate::changes::{of_window, passed_on};
use crate::correction::{
    ALLOWED_LATENESS, RERUNS_KEYS, Results, allowed_lateness, as_setting, with_changes, without_changes,
};
use crate::descriptor::OperatorKind;
use crate::geofence::WAIT_FOR_FENCES;
use crate::time::TimeOperator;
use crate::window::WindowSpec;
use crate::window_schema::WINDOW_START;

/// Daylight saving time moves a wall clock by this much, and with it a row against its watermark.
const ZONE_JUMP_US: i64 = 3_600_000_000;

/// What is known of a corrected stream.
#[derive(Clone)]
pub(super) struct CorrectedStream {
    /// No change is further behind the watermark.
    pub(super) lateness_us: i64,
    /// Whether one of its steps runs keys again. Otherwise it comes from windows over new rows.
    has_reruns: bool,
    /// What tells its results apart, or why that is not known.
    identity: Result<Identity, String>,
}

/// The columns that all versions of a result share.
#[derive(Clone, PartialEq)]
struct Identity {
    /// The key of the step that made the result.
    key: Vec<String>,
    /// They tell the results of one key and time apart. A projection may drop them.
    details: Vec<String>,
    /// The start of a session. It stands in for the event time, which moves whenever the session grows.
    start: Option<String>,
    /// Whether the event time is one of them.
    has_time: bool,
}

/// Whether the kind corrects its results if it is given a lateness. Otherwise the reason, if it has the
/// setting at all.
fn ability(kind: &OperatorKind) -> Result<(), Option<&'static str>> {
    match kind {
        OperatorKind::Over(over) if over.is_on_arrival || over.order_by.is_some() => {
            Err(Some("needs 'emit: final': otherwise no row is late"))
        }
        OperatorKind::FirstByKey(first) if first.processing_time => {
            Err(Some("cannot be given with 'processing_time', by which the first row to arrive counts"))
        }
        OperatorKind::Pattern(pattern) if pattern.emits_early => {
            Err(Some("cannot be given with 'emit_early'; leave one of them out"))
        }
        OperatorKind::Window(_)
        | OperatorKind::Over(_)
        | OperatorKind::FirstByKey(_)
        | OperatorKind::Pattern(_)
        | OperatorKind::Geofence(_) => Ok(()),
        _ => Err(None),
    }
}

fn moves_time(kind: &OperatorKind) -> bool {
    matches!(kind, OperatorKind::Time(TimeOperator::Shift(_) | TimeOperator::WindowAssign(_)))
}

/// Whether the kind takes a corrected stream, but no other stream that updates.
pub(super) fn takes_corrections(kind: &OperatorKind) -> bool {
    ability(kind).is_ok() || moves_time(kind) || matches!(kind, OperatorKind::AppendOnly(_))
}

/// The stream that comes by an input, if it is a corrected one.
pub(super) fn of_input(operators: &[ResolvedOperator], input: &ResolvedInput) -> Option<CorrectedStream> {
    if input.output != OutputTag::Main || !is_changing(&input.schema) {
        return None;
    }
    // One pass over all operators: a search along every path takes 2^n steps behind n unions.
    let mut streams: Vec<Option<CorrectedStream>> = Vec::new();
    for operator in &operators[..=input.from] {
        streams.push(of_output(operator, &streams));
    }
    streams.pop().flatten()
}

fn of_output(operator: &ResolvedOperator, streams: &[Option<CorrectedStream>]) -> Option<CorrectedStream> {
    if !is_changing(&operator.output) {
        return None;
    }
    if ability(&operator.kind).is_ok() {
        return Some(of_correcting_step(operator));
    }
    let updating = operator.inputs.iter().filter(|input| is_changing(&input.schema));
    let corrected =
        |input: &ResolvedInput| streams[input.from].clone().filter(|_| input.output == OutputTag::Main);
    let inputs: Vec<CorrectedStream> = updating.map(corrected).collect::<Option<_>>()?;
    let mut stream = inputs.into_iter().reduce(CorrectedStream::united)?;
    match &operator.kind {
        OperatorKind::Project(project) => {
            stream.identity = stream.identity.and_then(|identity| identity.projected(&project.columns));
        }
        OperatorKind::Time(TimeOperator::Shift(shift)) if shift.zone.is_some() => {
            stream.lateness_us = stream.lateness_us.saturating_add(ZONE_JUMP_US);
        }
        OperatorKind::Filter(_)
        | OperatorKind::FlatMap(_)
        | OperatorKind::Union
        | OperatorKind::KeyBy(_)
        | OperatorKind::Lookup(_)
        | OperatorKind::Call(_)
        | OperatorKind::Changelog(_) => {}
        kind if moves_time(kind) => {}
        _ => return None,
    }
    Some(stream)
}

fn of_correcting_step(operator: &ResolvedOperator) -> CorrectedStream {
    let kind = &operator.kind;
    // A row at the very end of a session joins it, and is a microsecond later than the result it changes.
    let is_session =
        matches!(kind, OperatorKind::Window(window) if matches!(window.window, WindowSpec::Session { .. }));
    let details = match kind {
        OperatorKind::Geofence(_) => vec!["fence".to_owned(), "event".to_owned()],
        _ => Vec::new(),
    };
    let key = kind.partition_key().unwrap_or_default();
    let has_time = !matches!(kind, OperatorKind::FirstByKey(_));
    CorrectedStream {
        lateness_us: allowed_lateness(&operator.settings).saturating_add(is_session.into()),
        has_reruns: operator.settings.contains_key(RERUNS_KEYS),
        identity: Ok(Identity { key, details, start: is_session.then(|| WINDOW_START.to_owned()), has_time }),
    }
}

impl CorrectedStream {
    fn united(self, other: CorrectedStream) -> CorrectedStream {
        let identity = match self.identity == other.identity {
            true => self.identity,
            false => Err("the inputs of a union before it have different keys".to_owned()),
        };
        CorrectedStream {
            lateness_us: self.lateness_us.max(other.lateness_us),
            has_reruns: self.has_reruns || other.has_reruns,
            identity,
        }
    }
}

impl Identity {
    fn projected(self, items: &[String]) -> Result<Identity, String> {
        let renamed = |column: &String| items.iter().find_map(|sql| passed_on(sql, column));
        let kept = |column: &String| {
            renamed(column)
                .ok_or_else(|| format!("a project before it has dropped the key column '{column}'"))
        };
        Ok(Identity {
            key: self.key.iter().map(kept).collect::<Result<_, _>>()?,
            details: self.details.iter().filter_map(renamed).collect(),
            start: self.start.as_ref().and_then(renamed),
            has_time: self.has_time,
        })
    }

    fn columns(self, event_time: &str) -> Vec<String> {
        let mut columns = [self.key, self.details].concat();
        let time = self.start.unwrap_or_else(|| event_time.to_owned());
        if columns.is_empty() || (self.has_time && !columns.contains(&time)) {
            columns.push(time);
        }
        columns
    }
}

/// Lets the `changelog` of a corrected stream forget the results that can no longer change. It dates them by
/// their event time: its own watermark is that of the slowest sender, and says nothing of their age.
pub(super) fn bound_changelog(changelog: &mut ResolvedOperator, stream: &CorrectedStream) {
    let has_time = changelog.output.metadata().contains_key(EVENT_TIME_KEY);
    if let (OperatorKind::Changelog(rows), true) = (&mut changelog.kind, has_time) {
        let ttl_us = stream.lateness_us.saturating_mul(2);
        rows.state_ttl = Some(ttl_us);
        changelog.settings.insert("state_ttl".to_owned(), as_setting(ttl_us));
    }
}

/// The input as a step that [takes corrections](takes_corrections) is typed with it.
pub(super) fn as_appending(input: &ResolvedInput) -> ResolvedInput {
    ResolvedInput { schema: without_changes(&input.schema), ..input.clone() }
}

/// Completes a resolved operator. `corrected` is its real first input, if that is a corrected stream that it
/// takes. `upstream` are the operators before it.
pub(super) fn complete(
    operator: &mut ResolvedOperator,
    corrected: Option<(ResolvedInput, CorrectedStream)>,
    upstream: &[ResolvedOperator],
) -> Result<(), Problem> {
    let stream = corrected.map(|(input, stream)| {
        operator.inputs[0] = input;
        operator.reads.iter_mut().for_each(|reads| _ = reads.insert(CHANGE_COLUMN.to_owned()));
        stream
    });
    match (ability(&operator.kind), &operator.kind) {
        (Ok(()), _) => return correct_results(operator, stream),
        (Err(Some(reason)), _) if allowed_lateness(&operator.settings) > 0 => {
            return Err(problem(operator, ALLOWED_LATENESS, reason));
        }
        (_, OperatorKind::AppendOnly(_)) => return complete_append_only(operator, stream),
        (_, OperatorKind::Join(join)) if join.is_timed() => return refuse_reruns(operator, upstream),
        (_, kind) if stream.is_some() => {
            let input = Changes::of(&operator.inputs[0].schema);
            let keeps_keys = matches!(kind, OperatorKind::Time(TimeOperator::Shift(_)))
                && operator.output.fields().len() == operator.inputs[0].schema.fields().len();
            let keys = input.keys().filter(|_| keeps_keys).cloned().unwrap_or_default();
            operator.output = with_changes(&operator.output, keys);
        }
        _ => {}
    }
    Ok(())
}

fn problem(operator: &ResolvedOperator, field: &str, reason: &str) -> Problem {
    Problem {
        operator: operator.uid.clone(),
        field: field.to_owned(),
        reason: reason.to_owned(),
        nearest: None,
    }
}

/// A temporal join takes changes, but would find corrections late.
fn refuse_reruns(join: &ResolvedOperator, upstream: &[ResolvedOperator]) -> Result<(), Problem> {
    let has_reruns =
        |input: &&ResolvedInput| of_input(upstream, input).is_some_and(|stream| stream.has_reruns);
    let Some(input) = join.inputs.iter().find(has_reruns) else { return Ok(()) };
    let reason = format!(
        "late rows correct the results of '{}', and a {} cannot correct its own: put an append_only with \
         'results: final' between them",
        upstream[input.from].uid, join.kind_name
    );
    Err(problem(join, "inputs", &reason))
}

fn set_lateness(operator: &mut ResolvedOperator, lateness_us: i64) {
    operator.settings.insert(ALLOWED_LATENESS.to_owned(), as_setting(lateness_us));
}

fn correct_results(operator: &mut ResolvedOperator, input: Option<CorrectedStream>) -> Result<(), Problem> {
    let own_us = allowed_lateness(&operator.settings);
    if input.is_none() && (own_us == 0 || matches!(operator.kind, OperatorKind::Window(_))) {
        return Ok(());
    }
    // With less lateness than its input has, it would miss retractions.
    let lateness_us = input.map_or(own_us, |input| input.lateness_us.max(own_us));
    set_lateness(operator, lateness_us);
    operator.settings.insert(RERUNS_KEYS.to_owned(), Value::Bool(true));
    let keys = match &mut operator.kind {
        OperatorKind::Window(window) => {
            window.allowed_lateness = lateness_us;
            window.two_phase = false;
            of_window(window).keys().cloned().unwrap_or_default()
        }
        OperatorKind::FirstByKey(first) if first.state_ttl.is_none() => RowKeys::one(&first.key),
        _ => RowKeys::default(),
    };
    operator.output = with_changes(&operator.output, keys);
    let waits = operator.settings.get(WAIT_FOR_FENCES) == Some(&Value::Bool(true));
    if operator.inputs.len() > 1 && !waits {
        let reason = "cannot correct events while fences change, because past positions would be judged by \
                      today's fences: list the fences in 'fences', or read them from a source that ends";
        return Err(problem(operator, ALLOWED_LATENESS, reason));
    }
    Ok(())
}

fn complete_append_only(
    operator: &mut ResolvedOperator,
    input: Option<CorrectedStream>,
) -> Result<(), Problem> {
    let OperatorKind::AppendOnly(settings) = &operator.kind else { return Ok(()) };
    let mut settings = settings.clone();
    let schema = &operator.inputs[0].schema;
    match (input, schema.metadata().get(EVENT_TIME_KEY)) {
        (None, _) => settings.key.clear(),
        (Some(_), None) => {
            let reason = "needs the event time of the results: keep that column in every project before it; \
                          a pattern has one if a measure is match_rowtime()";
            return Err(problem(operator, "inputs", reason));
        }
        (Some(input), Some(event_time)) => {
            settings.allowed_lateness = settings.allowed_lateness.max(input.lateness_us);
            match input.identity {
                _ if !settings.key.is_empty() => {}
                Ok(identity) => settings.key = identity.columns(event_time),
                // A retraction equals its row, so any column brings the two together.
                Err(_) if settings.results == Results::Final => settings.key = vec![event_time.clone()],
                Err(why) => {
                    let reason = format!(
                        "cannot tell the results apart, because {why}: keep the key columns, or name in \
                         'key' the columns that all versions of a result share"
                    );
                    return Err(problem(operator, "inputs", &reason));
                }
            }
        }
    }
    let key = settings.key.iter().cloned().map(Value::Text).collect();
    operator.settings.insert("key".to_owned(), Value::List(key));
    set_lateness(operator, settings.allowed_lateness);
    operator.kind = OperatorKind::AppendOnly(settings);
    Ok(())
}
