//! The settings of `over`: calls, each over a frame of the rows of a key (pure). The planner and the operator
//! read them with this file.

mod between;

use arrow_schema::DataType;
use weir_core::{Settings, Value, data_type};

pub use self::between::{Between, Distance};
use crate::call::aggregate::FUNCTIONS;
use crate::descriptor::{DISORDER_UNBOUNDED, columns, state_ttl};
use crate::limits::COLUMNS_MAX;

/// The least default of `date_back_after`, for ranges and histories that are shorter than ordinary disorder.
pub const DEFAULT_LEAD_MIN_US: i64 = 60_000_000;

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
    /// On arrival, a row dates back those of its key that are more than this ahead of it. The worker fills
    /// in the default, so `None` remains only where no row can be from the future or no range would suffer.
    pub date_back_after: Option<i64>,
    /// With `emit: final`, the orderings of rows with equal event times; none for the order of arrival.
    pub ties: Vec<String>,
    /// With `emit: at_end`, the orderings within a key. Rows then leave when the input has ended.
    pub order_by: Option<Vec<String>>,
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
    /// How far before the current row the frame ends, in the frame's unit. Zero with `emit: at_end`.
    pub gap: i64,
}

/// What a call computes.
#[derive(Clone, Debug, PartialEq)]
pub enum OverFunction {
    /// The aggregate over the frame. `row_number()` is a count over all rows.
    Aggregate,
    /// The argument of the row at which the frame begins: `lag` and `lead`.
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
    /// Between two ends; only with `emit: at_end`.
    Between(Between),
}

/// The most rows before the current one in a bounded frame.
const ROWS_MAX: i64 = i32::MAX as i64;

impl Over {
    pub(crate) fn read(settings: &Settings<'_>) -> Over {
        settings.allow(FUNCTIONS);
        let (partition, state_ttl) = (columns(settings, "partition", false), state_ttl(settings));
        let emit = settings.choice("emit", &["final", "on_arrival", "at_end"]);
        let order_by = (emit == Some("at_end")).then(|| columns(settings, "order_by", false));
        if order_by.is_none() && settings.has("order_by") {
            settings.problem("order_by", "needs 'emit: at_end'; otherwise rows are in the order of time");
        } else if order_by.is_some() && state_ttl.is_some() {
            settings.problem("state_ttl", "cannot be given with 'emit: at_end', which needs all rows");
        }
        let read = |nested: Settings<'_>| {
            let call = OverCall::read(&nested, order_by.is_some());
            let call = if order_by.is_some() { call } else { call.and_then(|call| call.in_stream(&nested)) };
            settings.absorb(nested.finish());
            call
        };
        let nested = settings.nested_list("calls");
        if !(1..=COLUMNS_MAX).contains(&nested.len()) {
            let example = "{call: \"sum(x) AS total\", range: 1 h}";
            settings.problem("calls", format!("needs 1 to {COLUMNS_MAX} calls, like {example}"));
        }
        let calls: Vec<OverCall> = nested.into_iter().take(COLUMNS_MAX).filter_map(read).collect();
        let ties = columns(settings, "ties", false);
        let has_range = calls.iter().any(|call| matches!(call.frame, Frame::Range(_)));
        if !ties.is_empty() && (has_range || emit.is_some_and(|emit| emit != "final")) {
            settings.problem(
                "ties",
                "orders rows of equal time, and so needs 'emit: final' and frames of 'rows'",
            );
        }
        let is_on_arrival = emit == Some("on_arrival");
        let date_back_after = settings.duration("date_back_after").map(|lead| lead.as_micros() as i64);
        if date_back_after.is_some() && !is_on_arrival {
            settings.problem("date_back_after", "needs 'emit: on_arrival'; otherwise rows are sorted");
        }
        Over { partition, calls, state_ttl, is_on_arrival, date_back_after, ties, order_by }
    }

    /// The default of `date_back_after` behind watermarks with this delay, if the operator needs one. A lead
    /// within the longest range or the declared disorder is not taken for a wrong clock.
    pub(crate) fn default_lead_us(&self, disorder_us: i64) -> Option<i64> {
        if !self.is_on_arrival || self.date_back_after.is_some() || disorder_us == DISORDER_UNBOUNDED {
            return None;
        }
        let length = |call: &OverCall| match call.frame {
            Frame::Range(length_us) => length_us.or((call.gap > 0).then_some(call.gap)),
            Frame::Rows(_) | Frame::Between(_) => None,
        };
        let length_us = self.calls.iter().filter_map(length).max()?;
        Some(length_us.max(disorder_us).max(DEFAULT_LEAD_MIN_US))
    }

    /// Whether the rows need event time.
    pub fn needs_event_time(&self) -> bool {
        let has_range = self.calls.iter().any(|call| matches!(call.frame, Frame::Range(_)));
        self.order_by.is_none() && (!self.is_on_arrival || has_range || self.state_ttl.is_some())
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
    fn read(settings: &Settings<'_>, is_at_end: bool) -> Option<OverCall> {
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
            (word @ ("lag" | "lead"), [value, rest @ ..]) => {
                let offset = rest.first().map_or(Some(1), |offset| offset.parse().ok());
                let offset = offset.filter(|offset| (0..=ROWS_MAX).contains(offset));
                if offset.is_none() || rest.len() > 2 {
                    let forms = format!("{word}(x), {word}(x, n) or {word}(x, n, default)");
                    settings.problem("call", format!("write {forms}, where n is a whole number from 0"));
                    return None;
                }
                let default = rest.get(1).filter(|text| !text.eq_ignore_ascii_case("null"));
                let function = OverFunction::Lag { default: default.map(|text| (*text).to_owned()) };
                let frame = match word {
                    "lead" => Frame::Between(Between::Rows([offset; 2])),
                    _ if is_at_end => Frame::Between(Between::Rows([offset.map(|rows| -rows); 2])),
                    _ => Frame::Rows(offset),
                };
                (function, format!("last({value}){alias}"), frame)
            }
            _ => {
                if !settings.has("rows") && !settings.has("range") {
                    let cure = "give 'rows' (a number or unbounded) or 'range' (a duration or unbounded)";
                    settings.problem("", format!("an aggregate needs a frame: {cure}"));
                }
                (OverFunction::Aggregate, sql.clone(), given?)
            }
        };
        Some(OverCall { sql, function, aggregate, frame, gap: 0 })
    }

    /// The call as a stream computes it, which measures both ends of a frame back from the current row.
    fn in_stream(self, settings: &Settings<'_>) -> Option<OverCall> {
        let Frame::Between(between) = self.frame else { return Some(self) };
        if self.function != OverFunction::Aggregate {
            settings.problem("call", "lead reads later rows, and so needs 'emit: at_end'");
            return None;
        }
        let field = if matches!(between, Between::Rows(_)) { "rows" } else { "range" };
        let (frame, gap) = between.looking_back().map_err(|reason| settings.problem(field, reason)).ok()?;
        Some(OverCall { frame, gap, ..self })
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
    let has_two_ends = |field: &str| matches!(settings.get(field), Some(Value::List(_)));
    match (settings.has("rows"), settings.has("range")) {
        (true, true) => {
            settings.problem("range", "a call has either 'rows' or 'range'");
            None
        }
        _ if has_two_ends("rows") => Between::read(settings, "rows").map(Frame::Between),
        _ if has_two_ends("range") => Between::read(settings, "range").map(Frame::Between),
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
