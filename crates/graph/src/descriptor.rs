//! Operator descriptors: the settings of each built-in kind of operator. The planner reads them to check and
//! type a job, workers read them again to build the operator; both use this one definition.

use std::collections::BTreeMap;

use weir_core::{Settings, Value};

use crate::call::aggregate::FUNCTIONS;
use crate::call::kept::Keeping;
use crate::call::{CALL, Call};
use crate::correction::{APPEND_ONLY, AppendOnly, RERUNS_KEYS, check_lateness};
use crate::geofence::{FENCES_CHECK, GEOFENCE, Geofence};
use crate::join::{Join, read_key};
use crate::limits::{COLUMNS_MAX, STREAM_COLUMNS_MAX};
use crate::lookup::Lookup;
use crate::over::Over;
use crate::pattern::Pattern;
use crate::process::{PROCESS, Process, SECOND_INPUT};
use crate::push::{KEPT_REPLIES, KeptIds, PUSHED_IDS};
use crate::python_process::{BROADCAST_INPUT, PYTHON_PROCESS, PythonProcess};
use crate::quality::Quality;
use crate::rebuild::{Ceiling, DISCARD, RECONCILE, RESTATES};
use crate::reconcile::Reconcile;
use crate::rules::{RULE_INPUT, RULES, RULES_CHECK, RULES_SAMPLE, Rules};
use crate::time::{ProcessingTime, ShiftTime, SignedRows, TimeOperator, UnsignedRows};
use crate::updating::{EVERY_CHANGE, FinalRows, GroupAggregate, MERGING_KINDS, Rank, TopN, UpsertByKey};
use crate::window::WindowSpec;
use crate::window_schema::{WINDOW_END, WINDOW_START};

/// What an operator does, with its settings. **Units**: times and durations in microseconds.
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorKind {
    /// A connector that produces rows; its settings belong to the connector.
    Source,
    /// A connector that takes rows; its settings belong to the connector.
    Sink,
    /// Keeps the rows for which the predicate is true.
    Filter(Filter),
    /// Computes new columns.
    Project(Project),
    /// Emits one row per element of an array.
    FlatMap(FlatMap),
    /// Merges all inputs into one stream.
    Union,
    /// Sends rows of equal keys to the same subtask.
    KeyBy(KeyBy),
    /// Names the event-time column and generates watermarks.
    Watermark(WatermarkStrategy),
    /// Adds columns of time: windows, a shifted event time, or the wall clock.
    Time(TimeOperator),
    /// Adds the wall clock to rows that update.
    ChangeTime(ProcessingTime),
    /// Aggregates per key and window.
    Window(WindowAggregate),
    /// Joins two inputs within windows.
    WindowJoin(WindowJoin),
    /// Joins two inputs without windows: `join`, `interval_join`, `temporal_join`.
    Join(Join),
    /// Adds to each row the rows of its key in a table outside of the job.
    Lookup(Lookup),
    /// Adds to each row the results of a function in Python, or of a model.
    Call(Call),
    /// Emits the first rows of each window by an ordering.
    WindowTopN(WindowTopN),
    /// Emits the newest row of each key, as upserts.
    LastByKey(LastByKey),
    /// Aggregates per key over all rows so far.
    GroupAggregate(GroupAggregate),
    /// Keeps the first rows of each partition by an ordering up to date.
    TopN(TopN),
    /// Turns any changes into upserts by a key.
    UpsertByKey(UpsertByKey),
    /// Emits the rows that are left at the end of the input.
    FinalRows(FinalRows),
    /// Turns results that late rows correct into new rows.
    AppendOnly(AppendOnly),
    /// Emits the first row of each key by event time, once.
    FirstByKey(FirstByKey),
    /// Reports keys that have had no rows for a while.
    Absence(Absence),
    /// Decides on each event by rules that change while the job runs.
    Rules(Rules),
    /// Passes a few events on to the check of rules. Only the planner adds it to a job.
    RulesSample,
    /// Accepts or refuses the rules of a rules operator. Only the planner adds it to a job.
    RulesCheck(Rules),
    /// Reports when keys enter, dwell in and leave polygons that change while the job runs.
    Geofence(Geofence),
    /// Accepts or refuses the fences of a geofence operator. Only the planner adds it to a job.
    FencesCheck(Geofence),
    /// Adds to each row aggregates over earlier rows of its key.
    Over(Over),
    /// Finds sequences of rows.
    Pattern(Pattern),
    /// Calls a user's function in Rust, with state and timers per key.
    Process(Process),
    /// Runs a stage of a PyFlink program, with state and timers per key.
    PythonProcess(PythonProcess),
    /// Checks rows against rules.
    Quality(Quality),
    /// Adds up how many rows have broken the rules of a quality operator. Only the planner adds it to a job.
    QualityResults(Quality),
    /// Turns upserts into full changes: adds a retraction of the row that is replaced. Only the planner adds
    /// it to a job.
    Changelog(Changelog),
    /// Emits the last row of each key at the end of the input. Only the planner adds it to a job.
    LastRows(RowsByKey),
    /// Passes rows on and keeps the newest of each key, for a sink whose system may lose them. Only the
    /// planner adds it to a job.
    NewestRows(NewestRows),
    /// Keeps the rows that a keyed sink ought to have, and corrects its target. Only rebuilds have it.
    Reconcile(Reconcile),
    /// Keeps the ids of pushed rows, or the replies to them. Only the planner adds it to a job.
    KeptIds(KeptIds),
}

/// Settings of `filter`.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter {
    /// SQL condition; null counts as false.
    pub predicate: String,
}

/// Settings of `project`.
#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    /// Select items: `column`, `expression AS name`, `*`.
    pub columns: Vec<String>,
}

/// Settings of `flat_map`.
#[derive(Clone, Debug, PartialEq)]
pub struct FlatMap {
    /// The array column.
    pub array: String,
    /// Name of the element column that replaces it.
    pub name: String,
    /// Whether a row with a null or empty array is kept, with a null element.
    pub keep_empty: bool,
}

/// Settings of `key_by`.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyBy {
    /// Key columns.
    pub key: Vec<String>,
}

/// The `max_out_of_orderness` with which no row is late: the only watermark is that at the end of the input.
pub const DISORDER_UNBOUNDED: i64 = i64::MAX;

/// The setting of `watermark` by which it follows the wall clock while its source has no rows.
pub const ADVANCE_WHEN_IDLE: &str = "advance_when_idle";

/// The setting by which a worker tells a watermark its [`WatermarkStrategy::sender_key`]. No job has it.
pub(crate) const SENDER_KEY: &str = "sender_key";

/// Settings of `watermark`.
#[derive(Clone, Debug, PartialEq)]
pub struct WatermarkStrategy {
    /// Name of the event-time column, existing or (with `time`) new.
    pub column: String,
    /// SQL expression for the event time; the column itself when absent.
    pub time: Option<String>,
    /// SQL expression over the output: how far event time has come with a row; its event time when absent.
    pub progress: Option<String>,
    /// How much older than the newest row of its split a row may be without being late.
    pub max_out_of_orderness: i64,
    /// After this long without rows a split no longer holds the watermark back; never when absent.
    pub idle_timeout: Option<i64>,
    /// As `idle_timeout`, but not for the split that is furthest ahead, so that its subtask stays active.
    pub straggler_timeout: Option<i64>,
    /// After this long without rows in any split, the watermark follows the wall clock; never when absent.
    pub advance_when_idle: Option<i64>,
    /// The column with the time at which a row arrived; what the source has noted when absent.
    pub arrival_time: Option<String>,
    /// How far ahead of its arrival a row may be and still move the watermark; no limit when absent.
    pub max_clock_lead: Option<i64>,
    /// How far ahead of the wall clock, or of `arrival_time`, a row may be before it is a bad record; no
    /// limit when absent.
    pub max_future_skew: Option<i64>,
    /// How far a split may be ahead of the others of its group before it waits for them; no limit when
    /// absent.
    pub max_drift: Option<i64>,
    /// Names the sources that wait for each other; each source alone when absent.
    pub alignment_group: Option<String>,
    /// Whether rows are late as if a watermark followed every row, and not every batch.
    pub per_row: bool,
    /// The columns that tell senders apart; none if they are unknown. A worker derives them from the plan.
    pub sender_key: Vec<String>,
    /// Only in a round of a rebuild.
    pub ceiling: Option<Ceiling>,
}

/// Settings of `window`.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowAggregate {
    /// Key columns; none for one result per window.
    pub key: Vec<String>,
    /// Kind of window.
    pub window: WindowSpec,
    /// Aggregate calls with names; none for the distinct keys of each window.
    pub aggregates: Vec<String>,
    /// How long after its end a window still accepts rows and updates its result.
    pub allowed_lateness: i64,
    /// Whether rows may be aggregated before the exchange.
    pub two_phase: bool,
}

/// Which rows a join keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinType {
    /// Pairs only.
    Inner,
    /// Pairs, and left rows without a partner.
    Left,
    /// Pairs, and right rows without a partner.
    Right,
    /// Pairs, and rows of both sides without a partner.
    Full,
    /// Left rows with a partner, each once.
    Semi,
    /// Left rows without a partner.
    Anti,
}

/// Settings of `window_join`.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowJoin {
    /// Key columns of the first input.
    pub left_key: Vec<String>,
    /// Key columns of the second input, in the same order.
    pub right_key: Vec<String>,
    /// Kind of window; `same` joins results of windows on their bounds.
    pub window: WindowSpec,
    /// Which rows are kept.
    pub join_type: JoinType,
    /// SQL condition over the columns of both sides; null counts as false.
    pub condition: Option<String>,
}

/// Settings of `window_top_n`.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowTopN {
    /// Columns besides the window within which rows are ranked; none for one ranking per window.
    pub partition: Vec<String>,
    /// Orderings: `column`, `column DESC`.
    pub order_by: Vec<String>,
    /// How many rows are kept.
    pub limit: i64,
    /// How rows are numbered.
    pub rank: Rank,
    /// Name of a column with the rank from 1; none when absent.
    pub rank_column: Option<String>,
}

/// Settings of `last_by_key`.
#[derive(Clone, Debug, PartialEq)]
pub struct LastByKey {
    /// Key columns.
    pub key: Vec<String>,
    /// Columns that say which row is newer; event time when empty. On a tie the row that came later wins.
    pub order_by: Vec<String>,
    /// How long after its last row the state of a key is kept, in event time; for ever when absent.
    pub state_ttl: Option<i64>,
}

/// Settings of `first_by_key`.
#[derive(Clone, Debug, PartialEq)]
pub struct FirstByKey {
    /// Key columns.
    pub key: Vec<String>,
    /// How long after its last row the state of a key is kept, in event time; for ever when absent.
    pub state_ttl: Option<i64>,
    /// Whether the row that arrives first is the first one, and not the one with the earliest event time.
    pub processing_time: bool,
    /// Whether of rows with the same time the one that came first counts, and not the smallest one.
    pub ties_by_arrival: bool,
}

/// Settings of `absence`.
#[derive(Clone, Debug, PartialEq)]
pub struct Absence {
    /// Key columns.
    pub key: Vec<String>,
    /// How long a key must have no rows.
    pub timeout: i64,
    /// Whether the wall clock measures the silence, and not event time.
    pub processing_time: bool,
}

/// The setting of [`Changelog::feeder`].
pub(crate) const FEEDER: &str = "feeder";
/// The hidden column that takes the event time through projections, for [`Feeder::Dates`].
pub const TIME_COLUMN: &str = "__weir_time";

/// How an operator with a TTL bounds the `changelog` that it feeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feeder {
    /// It takes its rows back itself, so the changelog keeps none.
    Retracts,
    /// Each row has the event time by which its key expires.
    Dates,
}

impl Feeder {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Feeder::Retracts => "retracts",
            Feeder::Dates => "dates",
        }
    }

    fn read(settings: &Settings<'_>) -> Option<Self> {
        let word = settings.choice(FEEDER, &["retracts", "dates"])?;
        [Feeder::Retracts, Feeder::Dates].into_iter().find(|feeder| feeder.name() == word)
    }
}

/// Settings of `changelog`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changelog {
    /// The columns by which rows are kept.
    pub key: Vec<String>,
    /// How long a row is kept after the next watermark; for ever if absent. **Units**: microseconds.
    pub state_ttl: Option<i64>,
    /// What its input does to bound it, if anything.
    pub feeder: Option<Feeder>,
}

/// Settings of `newest_rows`.
#[derive(Clone, Debug, PartialEq)]
pub struct NewestRows {
    /// The columns by which rows are kept.
    pub key: Vec<String>,
    /// How long a row is kept after its event time; for ever if absent. **Units**: microseconds.
    pub state_ttl: Option<i64>,
}

/// Settings of `last_rows`.
#[derive(Clone, Debug, PartialEq)]
pub struct RowsByKey {
    /// The columns by which rows are kept.
    pub key: Vec<String>,
}

/// The kind that turns upserts into full changes; only the planner adds it to a job.
pub const CHANGELOG: &str = "changelog";
/// The kind that keeps the last rows for a sink; only the planner adds it to a job.
pub const LAST_ROWS: &str = "last_rows";
/// The kind that keeps the newest rows for a sink whose system may lose them; only the planner adds it.
pub const NEWEST_ROWS: &str = "newest_rows";
/// The kind that adds up the counts of `quality`; only the planner adds it to a job.
pub const QUALITY_RESULTS: &str = "quality_results";

/// Reads the settings of one kind.
type Reader = fn(&Settings<'_>) -> OperatorKind;

/// The built-in kinds that a job may have.
const OF_JOBS: &[(&str, Reader)] = &[
    ("filter", |of| OperatorKind::Filter(Filter { predicate: of.required_text("predicate") })),
    ("project", |of| OperatorKind::Project(Project { columns: columns(of, "columns", true) })),
    ("flat_map", |of| {
        let array = of.required_text("array");
        let name = of.text("as").unwrap_or_else(|| array.clone());
        OperatorKind::FlatMap(FlatMap { array, name, keep_empty: of.boolean("keep_empty").unwrap_or(false) })
    }),
    ("union", |_| OperatorKind::Union),
    ("key_by", |of| OperatorKind::KeyBy(KeyBy { key: columns(of, "key", true) })),
    ("watermark", |of| OperatorKind::Watermark(watermark(of))),
    ("shift_time", |of| OperatorKind::Time(TimeOperator::Shift(ShiftTime::read(of)))),
    ("processing_time", |of| OperatorKind::Time(TimeOperator::Processing(ProcessingTime::read(of)))),
    ("change_time", |of| {
        OperatorKind::ChangeTime(ProcessingTime { state_ttl: state_ttl(of), ..ProcessingTime::read(of) })
    }),
    ("current_watermark", |of| OperatorKind::Time(TimeOperator::Watermark(of.required_text("column")))),
    ("random", |of| OperatorKind::Time(TimeOperator::Random(of.required_text("column"), Keeping::read(of)))),
    ("row_counter", |of| OperatorKind::Time(TimeOperator::Counter(of.required_text("column")))),
    ("signed_rows", |of| {
        let (column, event_time) = (of.required_text("column"), of.required_text("event_time"));
        OperatorKind::Time(TimeOperator::Signed(SignedRows { column, event_time }))
    }),
    ("unsigned_rows", |of| {
        OperatorKind::Time(TimeOperator::Unsigned(UnsignedRows {
            column: of.required_text("column"),
            kept: columns(of, "kept", false),
            state_ttl: state_ttl(of),
        }))
    }),
    ("window_assign", |of| {
        OperatorKind::Time(TimeOperator::WindowAssign(WindowSpec::read(of, &["tumble", "hop", "cumulate"])))
    }),
    ("window", |of| {
        of.allow(FUNCTIONS);
        OperatorKind::Window(WindowAggregate {
            key: columns(of, "key", false),
            window: WindowSpec::read(of, WINDOWS),
            aggregates: columns(of, "aggregates", false),
            allowed_lateness: of.duration("allowed_lateness").map_or(0, |time| time.as_micros() as i64),
            two_phase: of.boolean("two_phase").unwrap_or(true),
        })
    }),
    ("window_join", |of| {
        OperatorKind::WindowJoin(WindowJoin {
            left_key: read_key(of, "left_key"),
            right_key: read_key(of, "right_key"),
            window: WindowSpec::read(of, JOIN_WINDOWS),
            join_type: JoinType::read(of),
            condition: of.text("condition"),
        })
    }),
    ("join", |of| OperatorKind::Join(Join::read("join", of))),
    ("interval_join", |of| OperatorKind::Join(Join::read("interval_join", of))),
    ("temporal_join", |of| OperatorKind::Join(Join::read("temporal_join", of))),
    ("lookup", |of| OperatorKind::Lookup(Lookup::read(of))),
    (CALL, |of| OperatorKind::Call(Call::read(of))),
    ("window_top_n", |of| OperatorKind::WindowTopN(window_top_n(of))),
    ("last_by_key", |of| {
        let (key, order_by) = (columns(of, "key", false), columns(of, "order_by", false));
        OperatorKind::LastByKey(LastByKey { key, order_by, state_ttl: state_ttl(of) })
    }),
    ("group_aggregate", |of| OperatorKind::GroupAggregate(GroupAggregate::read(of))),
    ("top_n", |of| OperatorKind::TopN(TopN::read(of))),
    ("upsert_by_key", |of| OperatorKind::UpsertByKey(UpsertByKey::read(of))),
    ("final_rows", |of| OperatorKind::FinalRows(FinalRows::read(of))),
    (APPEND_ONLY, |settings| OperatorKind::AppendOnly(AppendOnly::read(settings))),
    ("first_by_key", |of| {
        OperatorKind::FirstByKey(FirstByKey {
            key: columns(of, "key", false),
            state_ttl: state_ttl(of),
            processing_time: of.boolean("processing_time").unwrap_or(false),
            ties_by_arrival: of.choice("ties", &["smallest", "first"]) == Some("first"),
        })
    }),
    ("over", |of| OperatorKind::Over(Over::read(of))),
    (RULES, |of| OperatorKind::Rules(Rules::read(of))),
    ("absence", |of| {
        OperatorKind::Absence(Absence {
            key: columns(of, "key", true),
            timeout: of.required_duration("timeout").as_micros() as i64,
            processing_time: of.boolean("processing_time").unwrap_or(false),
        })
    }),
    ("pattern", |of| OperatorKind::Pattern(Pattern::read(of))),
    ("quality", |of| OperatorKind::Quality(Quality::read(of))),
    (PROCESS, |of| OperatorKind::Process(Process::read(of))),
    (PYTHON_PROCESS, |of| OperatorKind::PythonProcess(PythonProcess::read(of))),
    (GEOFENCE, |of| OperatorKind::Geofence(Geofence::read(of))),
];

/// The kinds that only the planner adds.
const OF_PLANNER: &[(&str, Reader)] = &[
    (RULES_SAMPLE, |_| OperatorKind::RulesSample),
    (RULES_CHECK, |of| OperatorKind::RulesCheck(Rules::read(of))),
    (FENCES_CHECK, |of| OperatorKind::FencesCheck(Geofence::read(of))),
    (QUALITY_RESULTS, |of| OperatorKind::QualityResults(Quality::read(of))),
    (CHANGELOG, |of| {
        OperatorKind::Changelog(Changelog {
            key: columns(of, "key", false),
            state_ttl: state_ttl(of),
            feeder: Feeder::read(of),
        })
    }),
    (RECONCILE, |settings| OperatorKind::Reconcile(Reconcile::read(settings))),
    (PUSHED_IDS, |settings| OperatorKind::KeptIds(KeptIds::read(settings))),
    (KEPT_REPLIES, |settings| OperatorKind::KeptIds(KeptIds::read(settings))),
    (DISCARD, |_| OperatorKind::Union),
    (LAST_ROWS, |of| OperatorKind::LastRows(RowsByKey { key: columns(of, "key", true) })),
    (NEWEST_ROWS, |of| {
        OperatorKind::NewestRows(NewestRows { key: columns(of, "key", false), state_ttl: state_ttl(of) })
    }),
];

/// Names of all built-in kinds that are not connectors, and that a job may have.
pub const KINDS: &[&str] = &{
    let (mut names, mut index) = ([""; OF_JOBS.len()], 0);
    while index < names.len() {
        names[index] = OF_JOBS[index].0;
        index += 1;
    }
    names
};

const WINDOWS: &[&str] = &["tumble", "hop", "cumulate", "session"];
const JOIN_WINDOWS: &[&str] = &["tumble", "hop", "cumulate", "same"];

fn watermark(settings: &Settings<'_>) -> WatermarkStrategy {
    let duration = |field: &str| settings.duration(field).map(|duration| duration.as_micros() as i64);
    let is_unbounded = |field: &str| settings.get(field).and_then(Value::as_text) == Some("unbounded");
    let max_out_of_orderness = match is_unbounded("max_out_of_orderness") {
        true => DISORDER_UNBOUNDED,
        false => duration("max_out_of_orderness").unwrap_or(0),
    };
    // A lead uses up the delay that other rows may have. Right clocks differ by up to a second.
    let default_lead = (max_out_of_orderness / 2).clamp(1_000_000, 10_000_000);
    let strategy = WatermarkStrategy {
        column: settings.required_text("column"),
        time: settings.text("time"),
        progress: settings.text("progress"),
        max_out_of_orderness,
        idle_timeout: duration("idle_timeout"),
        straggler_timeout: duration("straggler_timeout"),
        advance_when_idle: duration(ADVANCE_WHEN_IDLE),
        arrival_time: settings.text("arrival_time"),
        max_clock_lead: (!is_unbounded("max_clock_lead"))
            .then(|| duration("max_clock_lead").unwrap_or(default_lead)),
        max_future_skew: duration("max_future_skew"),
        max_drift: duration("max_drift"),
        alignment_group: settings.text("alignment_group"),
        per_row: settings.boolean("per_row").unwrap_or(false),
        sender_key: Vec::new(),
        ceiling: Ceiling::read(settings),
    };
    if strategy.advance_when_idle == Some(0) {
        settings.problem(ADVANCE_WHEN_IDLE, "must be longer than any row takes to reach the source, not 0");
    }
    if strategy.alignment_group.is_some() && strategy.max_drift.is_none() {
        settings.problem("alignment_group", "needs 'max_drift': how far one may be ahead of the others");
    }
    let required = [
        ("idle_timeout", strategy.idle_timeout, "a split without rows would hold up all others for ever"),
        (
            "max_future_skew",
            strategy.max_future_skew,
            "one row from the far future would hold up its split for ever",
        ),
    ];
    for (field, _, otherwise) in
        required.iter().filter(|(_, given, _)| strategy.max_drift.is_some() && given.is_none())
    {
        settings.problem("max_drift", format!("needs '{field}' as well: {otherwise}"));
    }
    strategy
}

fn window_top_n(settings: &Settings<'_>) -> WindowTopN {
    WindowTopN {
        partition: columns(settings, "partition", false),
        order_by: columns(settings, "order_by", true),
        limit: settings.integer("limit", 1..=1 << 40).unwrap_or(1),
        rank: window_rank(settings),
        rank_column: settings.text("rank_column"),
    }
}

/// `ties: true` is another way to say `rank: rank`.
fn window_rank(settings: &Settings<'_>) -> Rank {
    let (rank, ties) = (Rank::read(settings), settings.boolean("ties"));
    if rank.is_some() && ties.is_some() {
        settings.problem("ties", "'rank' says already what happens to ties; leave one of them out");
    }
    rank.unwrap_or(if ties == Some(true) { Rank::Rank } else { Rank::RowNumber })
}

/// The setting by which planning tells an operator that its TTL counts running time.
pub const RUNNING_TIME: &str = "running_time";

impl OperatorKind {
    /// Reads the settings of a built-in kind; `None` when `kind` is not one. Problems are recorded in
    /// `settings`, whose `finish` the caller must call.
    pub fn read(kind: &str, settings: &Settings<'_>) -> Option<OperatorKind> {
        check_lateness(kind, settings);
        if MERGING_KINDS.contains(&kind) {
            settings.boolean(EVERY_CHANGE);
        }
        OF_JOBS.iter().chain(OF_PLANNER).find(|(name, _)| *name == kind).map(|(_, read)| read(settings))
    }

    /// Reads settings that the planner has already accepted (a worker building its part of a plan).
    ///
    /// **Errors**: all problems in one sentence; only possible when coordinator and worker differ in version.
    pub fn read_planned(
        kind: &str,
        uid: &str,
        settings: &BTreeMap<String, Value>,
    ) -> Result<OperatorKind, String> {
        let settings = Settings::new(uid, settings);
        settings.allow(RERUNS_KEYS);
        settings.allow(RUNNING_TIME);
        settings.allow(RESTATES);
        let mut read = OperatorKind::read(kind, &settings)
            .ok_or_else(|| format!("operator '{uid}': unknown kind '{kind}'"));
        if let Ok(OperatorKind::Watermark(strategy)) = &mut read {
            strategy.sender_key = settings.texts(SENDER_KEY).unwrap_or_default();
        }
        let problems = settings.finish();
        if problems.is_empty() {
            read
        } else {
            Err(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
        }
    }

    /// The least and the greatest number of inputs of the kind.
    pub fn input_bounds(&self) -> (usize, usize) {
        match self {
            OperatorKind::Source => (0, 0),
            OperatorKind::Reconcile(_) => (0, 1),
            OperatorKind::Rules(_) | OperatorKind::Geofence(_) | OperatorKind::PythonProcess(_) => (1, 2),
            OperatorKind::Process(_) => (1, 2),
            OperatorKind::Union => (2, crate::limits::INPUTS_MAX),
            OperatorKind::WindowJoin(_) | OperatorKind::Join(_) => (2, 2),
            _ => (1, 1),
        }
    }

    /// Whether an input brings versions to all subtasks, instead of rows with a key and a time.
    pub(crate) fn is_broadcast(&self, input: usize) -> bool {
        match self {
            OperatorKind::Rules(_) | OperatorKind::Geofence(_) => input == RULE_INPUT,
            OperatorKind::Process(process) => process.has_broadcast && input == SECOND_INPUT,
            OperatorKind::PythonProcess(_) => input == BROADCAST_INPUT,
            _ => false,
        }
    }

    /// The columns by which rows must be spread over subtasks, for kinds with one keyed input.
    pub fn partition_key(&self) -> Option<Vec<String>> {
        match self {
            OperatorKind::KeyBy(KeyBy { key })
            | OperatorKind::Window(WindowAggregate { key, .. })
            | OperatorKind::LastByKey(LastByKey { key, .. })
            | OperatorKind::GroupAggregate(GroupAggregate { key, .. })
            | OperatorKind::TopN(TopN { partition: key, .. })
            | OperatorKind::UpsertByKey(UpsertByKey { key, .. })
            | OperatorKind::FirstByKey(FirstByKey { key, .. })
            | OperatorKind::Absence(Absence { key, .. })
            | OperatorKind::Geofence(Geofence { key, .. })
            | OperatorKind::Process(Process { key, .. })
            | OperatorKind::Pattern(Pattern { partition: key, .. })
            | OperatorKind::Changelog(Changelog { key, .. })
            | OperatorKind::LastRows(RowsByKey { key })
            | OperatorKind::Reconcile(Reconcile { key, .. })
            | OperatorKind::NewestRows(NewestRows { key, .. }) => Some(key.clone()),
            OperatorKind::WindowTopN(top) => {
                let mut key = vec![WINDOW_START.to_owned(), WINDOW_END.to_owned()];
                key.extend(top.partition.iter().cloned());
                Some(key)
            }
            OperatorKind::PythonProcess(stage) => Some(stage.key.clone()).filter(|key| !key.is_empty()),
            OperatorKind::Over(over) => Some(over.partition.clone()),
            OperatorKind::AppendOnly(append) => Some(append.key.clone()).filter(|key| !key.is_empty()),
            OperatorKind::Rules(rules) => Some(rules.partition.clone()).filter(|key| !key.is_empty()),
            OperatorKind::Quality(quality) => quality.unique().map(|(key, _)| key.to_vec()),
            _ => None,
        }
    }

    /// The columns by which rows of one input must be spread over subtasks; `None` when it does not matter.
    pub fn input_key(&self, input: usize) -> Option<Vec<String>> {
        match self {
            OperatorKind::WindowJoin(join) => {
                Some(if input == 0 { join.left_key.clone() } else { join.right_key.clone() })
            }
            OperatorKind::Join(join) => join.keys.get(input).cloned(),
            OperatorKind::KeptIds(kept) => Some(kept.key(input)),
            OperatorKind::Process(process) => process.key_of(input).cloned(),
            OperatorKind::PythonProcess(_) if input == BROADCAST_INPUT => None,
            _ => self.partition_key(),
        }
    }
}

pub(crate) fn state_ttl(settings: &Settings<'_>) -> Option<i64> {
    let ttl = settings.duration("state_ttl")?.as_micros() as i64;
    if ttl == 0 {
        settings.problem("state_ttl", "must be longer than zero; leave it out to remember keys for ever");
    }
    Some(ttl.max(1))
}

pub(crate) fn columns(settings: &Settings<'_>, field: &str, is_required: bool) -> Vec<String> {
    let mut names =
        if is_required { settings.required_texts(field) } else { settings.texts(field).unwrap_or_default() };
    if names.len() > COLUMNS_MAX {
        settings.problem(field, format!("has {} items; at most {COLUMNS_MAX}", names.len()));
        // The job is refused anyway, and compiling a huge list would only delay that.
        names.truncate(STREAM_COLUMNS_MAX + 1);
    }
    names
}
