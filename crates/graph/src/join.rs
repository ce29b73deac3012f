//! Settings and schemas of `join`, `interval_join` and `temporal_join` (pure). The planner and the operators
//! both use them. Sides are numbered like the inputs: [`LEFT`] and [`RIGHT`].

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef};
use weir_core::batch::{CHANGE_COLUMN, change_field, event_time_index, is_changing, with_event_time};
use weir_core::{Changes, RowKeys, Settings, Value};

use crate::changes;
use crate::descriptor::{JoinType, columns};

/// The first input.
pub const LEFT: usize = 0;
/// The second input.
pub const RIGHT: usize = 1;
/// The names of the sides in settings, metrics and messages.
pub const SIDES: [&str; 2] = ["left", "right"];
/// The settings of [`Join::unique_keys`].
pub(crate) const UNIQUE_KEY_FIELDS: [&str; 2] = ["left_unique_key", "right_unique_key"];

/// The `history` of a temporal join that keeps all versions.
pub const WHOLE_HISTORY: i64 = i64::MAX;

/// The columns of the late output.
pub const LATE_COLUMNS: [&str; 2] = ["left_row", "right_row"];
/// The default name of the flag of a temporal join.
const FLAG_COLUMN: &str = "is_version_uncertain";

/// Settings of `join`, `interval_join` and `temporal_join`.
#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    /// Key columns of each side, in the same order. Without any, all rows meet in one subtask.
    pub keys: [Vec<String>; 2],
    /// Columns of the left key for which null equals null.
    pub null_equal: Vec<String>,
    /// Of each side of `join`, the columns in which no two rows are equal: the newer replaces the older.
    pub unique_keys: [Option<Vec<String>>; 2],
    /// SQL condition over the columns of both sides; null counts as false.
    pub condition: Option<String>,
    /// Which rows are kept.
    pub join_type: JoinType,
    /// Which rows meet.
    pub timing: JoinTiming,
}

/// What time has to do with a join. **Units**: microseconds.
#[derive(Clone, Debug, PartialEq)]
pub enum JoinTiming {
    /// `join`: all rows meet, whenever they come.
    Regular {
        /// How long the rows of each side are kept, in event time; for ever when absent.
        state_ttls: [Option<i64>; 2],
    },
    /// `interval_join`: rows meet if `left.time + lower <= right.time <= left.time + upper`.
    Interval {
        /// The least distance.
        lower: i64,
        /// The greatest distance.
        upper: i64,
        /// The side whose time is the event time of results.
        event_time: usize,
    },
    /// `temporal_join`: a left row meets the version of its key that was valid at its time.
    Temporal {
        /// How long by the wall clock the watermark of the versions may stand still; for ever when absent.
        max_wait: Option<i64>,
        /// The column that says that a row was joined before the watermark of the versions had reached it.
        flag_column: Option<String>,
        /// Whether a row leaves at once, with the versions that have arrived.
        is_on_arrival: bool,
        /// How far behind the watermark a row is still joined, with the version of its time.
        history: i64,
    },
}

impl JoinType {
    /// Reads the setting `join`.
    pub(crate) fn read(settings: &Settings<'_>) -> JoinType {
        match settings.choice("join", &["inner", "left", "right", "full", "semi", "anti"]) {
            Some("left") => JoinType::Left,
            Some("right") => JoinType::Right,
            Some("full") => JoinType::Full,
            Some("semi") => JoinType::Semi,
            Some("anti") => JoinType::Anti,
            _ => JoinType::Inner,
        }
    }

    /// Whether results are pairs. Otherwise they are left rows.
    pub fn gives_pairs(self) -> bool {
        !matches!(self, JoinType::Semi | JoinType::Anti)
    }

    /// Whether a row of this side is a result when it has no partner.
    pub fn keeps_unmatched(self, side: usize) -> bool {
        match self {
            JoinType::Left | JoinType::Anti => side == LEFT,
            JoinType::Right => side == RIGHT,
            JoinType::Full => true,
            JoinType::Inner | JoinType::Semi => false,
        }
    }

    /// Whether a row of this side is a result by itself when it has so many partners.
    pub fn shows_alone(self, side: usize, partners: u32) -> bool {
        if partners == 0 { self.keeps_unmatched(side) } else { self == JoinType::Semi && side == LEFT }
    }
}

impl Join {
    /// Reads the settings of one of the three kinds.
    pub(crate) fn read(kind: &str, settings: &Settings<'_>) -> Join {
        let join_type = JoinType::read(settings);
        let timing = match kind {
            "interval_join" => read_interval(settings, join_type),
            "temporal_join" => read_temporal(settings, join_type),
            _ => JoinTiming::Regular {
                state_ttls: ["left_state_ttl", "right_state_ttl"].map(|field| positive(settings, field)),
            },
        };
        let keys = ["left_key", "right_key"].map(|field| read_key(settings, field));
        let null_equal = columns(settings, "null_equal", false);
        for name in null_equal.iter().filter(|name| !keys[LEFT].contains(name)) {
            settings.problem("null_equal", format!("'{name}' is not a column of left_key"));
        }
        let is_regular = matches!(timing, JoinTiming::Regular { .. });
        let unique_keys = UNIQUE_KEY_FIELDS
            .map(|field| is_regular.then(|| columns(settings, field, false)).filter(|_| settings.has(field)));
        Join { keys, null_equal, unique_keys, condition: settings.text("condition"), join_type, timing }
    }

    /// Whether the times of rows decide which of them meet. Then rows can be late.
    pub fn is_timed(&self) -> bool {
        !matches!(self.timing, JoinTiming::Regular { .. })
    }

    /// Schema of the results.
    ///
    /// **Shapes**: the left columns; the right ones, unless the join is semi or anti; the flag of a temporal
    /// join; the column of changes. **Errors**: a name that would occur twice.
    pub fn output_schema(&self, inputs: [&Schema; 2]) -> Result<SchemaRef, String> {
        let sides: &[usize] = if self.join_type.gives_pairs() { &[LEFT, RIGHT] } else { &[LEFT] };
        let may_lack = |side: usize| self.join_type.keeps_unmatched(1 - side);
        let mut fields: Vec<Field> = Vec::new();
        for side in sides {
            let padded = |field: &Field| field.clone().with_nullable(field.is_nullable() || may_lack(*side));
            fields.extend(visible(inputs[*side]).iter().map(|field| padded(field)));
        }
        let timed_side = match &self.timing {
            JoinTiming::Regular { .. } => None,
            // An event time is never null.
            JoinTiming::Interval { event_time, .. } => Some(*event_time).filter(|side| !may_lack(*side)),
            JoinTiming::Temporal { flag_column, .. } => {
                fields.extend(flag_column.iter().map(|name| Field::new(name, DataType::Boolean, false)));
                Some(LEFT)
            }
        };
        check_names(fields.iter())?;
        let event_time = timed_side.and_then(|side| event_time_name(inputs[side]));
        let changes = self.changes(inputs);
        fields.extend((changes != Changes::Append).then(change_field));
        Ok(changes.annotate(&with_event_time(&Schema::new(fields), event_time.map(String::as_str))))
    }

    fn changes(&self, inputs: [&Schema; 2]) -> Changes {
        let only_adds = matches!(self.join_type, JoinType::Inner | JoinType::Semi);
        if self.is_timed() || only_adds && !inputs.into_iter().any(is_changing) {
            return Changes::Append;
        }
        let left = changes::of_key_by(&Changes::of(inputs[LEFT]), &self.keys[LEFT]);
        let keys = left.keys().filter(|_| !self.join_type.gives_pairs());
        Changes::Full { keys: keys.cloned().unwrap_or_else(RowKeys::default) }
    }
}

/// Reads a key that must be given, and may be empty: a join of everything with everything is never a default.
pub(crate) fn read_key(settings: &Settings<'_>, field: &str) -> Vec<String> {
    columns(settings, field, !settings.has(field))
}

fn read_interval(settings: &Settings<'_>, join_type: JoinType) -> JoinTiming {
    let [lower, upper] = ["lower", "upper"].map(|field| {
        if !settings.has(field) {
            settings.problem(field, "is required: left.time + lower <= right.time <= left.time + upper");
        }
        settings.shift_us(field).unwrap_or(0)
    });
    let event_time = match settings.choice("event_time", &SIDES) {
        Some(side) => usize::from(side == SIDES[RIGHT]),
        None => usize::from(join_type == JoinType::Right),
    };
    if event_time == RIGHT && !join_type.gives_pairs() {
        settings.problem("event_time", "must be left: results of semi and anti joins have no right columns");
    }
    JoinTiming::Interval { lower, upper, event_time }
}

fn read_temporal(settings: &Settings<'_>, join_type: JoinType) -> JoinTiming {
    if !matches!(join_type, JoinType::Inner | JoinType::Left) {
        settings.problem("join", "a temporal join is inner or left");
    }
    let max_wait = positive(settings, "max_wait");
    let flag_column = settings.text("flag_column").or_else(|| max_wait.map(|_| FLAG_COLUMN.to_owned()));
    let is_on_arrival = settings.choice("emit", &["final", "on_arrival"]) == Some("on_arrival");
    if is_on_arrival && max_wait.is_some() {
        settings.problem("max_wait", "leave it out: with `emit: on_arrival` no row waits");
    }
    let history = match settings.get("history").and_then(Value::as_text) {
        Some("unbounded") => WHOLE_HISTORY,
        _ => settings.duration("history").map_or(0, |history| history.as_micros() as i64),
    };
    if is_on_arrival && history > 0 {
        settings.problem("history", "leave it out, or leave out `emit: on_arrival`");
    }
    JoinTiming::Temporal { max_wait, flag_column, is_on_arrival, history }
}

fn positive(settings: &Settings<'_>, field: &str) -> Option<i64> {
    let micros = settings.duration(field)?.as_micros() as i64;
    if micros == 0 {
        settings.problem(field, "must be longer than zero; leave it out for no limit");
    }
    Some(micros.max(1))
}

/// The name of the event-time column, if there is one.
pub(crate) fn event_time_name(schema: &Schema) -> Option<&String> {
    event_time_index(schema).map(|index| schema.field(index).name())
}

/// Whether a column travels with rows without being part of them.
pub fn is_hidden(name: &str) -> bool {
    name == CHANGE_COLUMN || name == crate::descriptor::TIME_COLUMN
}

/// The columns of an input without the hidden ones.
pub fn visible(schema: &Schema) -> Fields {
    schema.fields().iter().filter(|field| !is_hidden(field.name())).cloned().collect()
}

/// Schema of the pairs over which a condition is computed.
///
/// **Errors**: a name that both sides have.
pub fn pair_schema(left: &Fields, right: &Fields) -> Result<SchemaRef, String> {
    let fields: Fields = left.iter().chain(right).cloned().collect();
    check_names(fields.iter().map(AsRef::as_ref))?;
    Ok(Arc::new(Schema::new(fields)))
}

/// Schema of the late output of two inputs: a column with a whole row of each, of which one is null.
pub fn late_schema(inputs: [&Schema; 2]) -> SchemaRef {
    let column = |side: usize| Field::new(LATE_COLUMNS[side], DataType::Struct(visible(inputs[side])), true);
    Arc::new(Schema::new(vec![column(LEFT), column(RIGHT)]))
}

/// Refuses columns with the same name.
pub(crate) fn check_names<'a>(fields: impl Iterator<Item = &'a Field>) -> Result<(), String> {
    let mut names = BTreeSet::new();
    let twice: Vec<&str> =
        fields.map(|field| field.name().as_str()).filter(|name| !names.insert(*name)).collect();
    if twice.is_empty() {
        return Ok(());
    }
    let cure = "rename them on one side with a project before the join";
    Err(format!("these columns would occur twice in the result: {}; {cure}", twice.join(", ")))
}
