//! The settings of `over`: calls, each over a frame of the rows of a key that ends at the current row (pure).
//! The planner and the operator read them with this file.

use arrow_schema::DataType;
use weir_core::{Settings, Value, data_type};

use crate::descriptor::{columns, state_ttl};
use crate::limits::COLUMNS_MAX;

/// Settings of `over`. **Units**: microseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Over {
    /// Key columns; none for one sequence of all rows.
    pub partition: Vec<String>,
    /// The calls; each adds a column.
    pub calls: Vec<OverCall>,
    /// How long after its newest row a key is kept, in event time, if its frames do not end by themselves.
    pub state_ttl: Option<i64>,
    /// Whether rows leave at once and in the order of arrival, and not in the order of event time.
    pub is_on_arrival: bool,
}

/// One call with its frame.
#[derive(Clone, Debug, PartialEq)]
pub struct OverCall {
    /// The call as the user wrote it.
    pub sql: String,
    /// What it computes.
    pub function: OverFunction,
    /// An aggregate call with the same name, argument and type. So only aggregates have to be compiled.
    pub aggregate: String,
    /// Its rows.
    pub frame: Frame,
}

/// What a call computes.
#[derive(Clone, Debug, PartialEq)]
pub enum OverFunction {
    /// The aggregate over the frame. `row_number()` is a count over all rows.
    Aggregate,
    /// The argument of the row at the far end of the frame.
    Lag {
        /// An expression over the current row, for keys that have too few rows; null when absent.
        default: Option<String>,
    },
    /// One more than the number of rows with an earlier time.
    Rank,
    /// The number of different times so far.
    DenseRank,
}

/// How far a frame reaches back from the current row; `None` is unbounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame {
    /// So many rows before it.
    Rows(Option<i64>),
    /// So many microseconds before it, with both ends and with all rows of its own time.
    Range(Option<i64>),
}

/// The most rows before the current one in a bounded frame.
const ROWS_MAX: i64 = i32::MAX as i64;

impl Over {
    pub(crate) fn read(settings: &Settings<'_>) -> Over {
        let (partition, state_ttl) = (columns(settings, "partition", false), state_ttl(settings));
        let read = |nested: Settings<'_>| {
            let call = OverCall::read(&nested);
            settings.absorb(nested.finish());
            call
        };
        let nested = settings.nested_list("calls");
        if !(1..=COLUMNS_MAX).contains(&nested.len()) {
            let example = "{call: \"sum(x) AS total\", range: 1 h}";
            settings.problem("calls", format!("needs 1 to {COLUMNS_MAX} calls, like {example}"));
        }
        let calls = nested.into_iter().take(COLUMNS_MAX).filter_map(read).collect();
        let is_on_arrival = settings.choice("emit", &["final", "on_arrival"]) == Some("on_arrival");
        Over { partition, calls, state_ttl, is_on_arrival }
    }

    /// Whether the rows need event time.
    pub fn needs_event_time(&self) -> bool {
        let has_range = self.calls.iter().any(|call| matches!(call.frame, Frame::Range(_)));
        !self.is_on_arrival || has_range || self.state_ttl.is_some()
    }

    /// How long after its newest row a key is kept; `None` is for ever. As in Flink, a time to live never
    /// cuts a bounded range short.
    pub fn horizon_us(&self) -> Option<i64> {
        let horizon = |call: &OverCall| match call.frame {
            Frame::Range(Some(length)) => Some(length),
            _ => self.state_ttl,
        };
        self.calls.iter().try_fold(0, |longest: i64, call| Some(longest.max(horizon(call)?)))
    }
}

impl OverCall {
    fn read(settings: &Settings<'_>) -> Option<OverCall> {
        let sql = settings.required_text("call");
        let given = frame(settings);
        let (name, arguments, alias) = split_call(&sql).unwrap_or_default();
        let count = format!("count(*){alias}");
        let (function, aggregate, frame) = match (name.to_lowercase().as_str(), arguments.as_slice()) {
            ("row_number", [""]) => (OverFunction::Aggregate, count, Frame::Rows(None)),
            ("rank", [""]) => (OverFunction::Rank, count, Frame::Range(None)),
            ("dense_rank", [""]) => (OverFunction::DenseRank, count, Frame::Range(None)),
            ("row_number" | "rank" | "dense_rank", _) => {
                settings.problem("call", format!("{name} takes no argument: write {name}() AS name"));
                return None;
            }
            ("lag", [value, rest @ ..]) => {
                let offset = rest.first().map_or(Some(1), |offset| offset.parse().ok());
                let offset = offset.filter(|offset| (0..=ROWS_MAX).contains(offset));
                if offset.is_none() || rest.len() > 2 {
                    let forms = "lag(x), lag(x, n) or lag(x, n, default)";
                    settings.problem("call", format!("write {forms}, where n is a whole number from 0"));
                    return None;
                }
                let default = rest.get(1).filter(|text| !text.eq_ignore_ascii_case("null"));
                let function = OverFunction::Lag { default: default.map(|text| (*text).to_owned()) };
                (function, format!("last({value}){alias}"), Frame::Rows(offset))
            }
            _ => {
                if !settings.has("rows") && !settings.has("range") {
                    let cure = "give 'rows' (a number or unbounded) or 'range' (a duration or unbounded)";
                    settings.problem("", format!("an aggregate needs a frame: {cure}"));
                }
                (OverFunction::Aggregate, sql.clone(), given?)
            }
        };
        Some(OverCall { sql, function, aggregate, frame })
    }
}

/// The default of `lag` as an expression of the type of its argument.
pub fn typed_default(default: &str, found: &DataType, wanted: &DataType) -> String {
    if found == wanted {
        default.to_owned()
    } else {
        format!("CAST(({default}) AS {})", data_type::name(wanted))
    }
}

fn frame(settings: &Settings<'_>) -> Option<Frame> {
    let is_unbounded = |field: &str| {
        settings
            .get(field)
            .and_then(Value::as_text)
            .is_some_and(|text| text.eq_ignore_ascii_case("unbounded"))
    };
    match (settings.has("rows"), settings.has("range")) {
        (true, true) => {
            settings.problem("range", "a call has either 'rows' or 'range'");
            None
        }
        _ if is_unbounded("rows") => Some(Frame::Rows(None)),
        _ if is_unbounded("range") => Some(Frame::Range(None)),
        (true, _) => Some(Frame::Rows(Some(settings.integer("rows", 0..=ROWS_MAX)?))),
        _ => Some(Frame::Range(Some(settings.duration("range")?.as_micros() as i64))),
    }
}

/// The name of a call, its arguments, and what follows them. Without arguments there is one empty text.
fn split_call(sql: &str) -> Option<(&str, Vec<&str>, &str)> {
    let (name, rest) = sql.split_once('(')?;
    let (mut arguments, mut start, mut depth, mut quote) = (Vec::new(), 0, 0usize, None);
    for (at, character) in rest.char_indices() {
        match character {
            _ if quote.is_some() => quote = quote.filter(|end| *end != character),
            '\'' | '"' | '`' => quote = Some(character),
            ',' | ')' if depth == 0 => {
                arguments.push(rest[start..at].trim());
                start = at + 1;
                if character == ')' {
                    return Some((name.trim(), arguments, &rest[start..]));
                }
            }
            '(' | '[' => depth += 1,
            ')' | ']' => depth = depth.checked_sub(1)?,
            _ => {}
        }
    }
    None
}
