//! Writes the nodes with state and one input: aggregates, windows, `OVER`, ranks and sorts.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::Ident;
use weir_core::Value;
use weir_graph::call::aggregate::FUNCTIONS;

use super::lateness::result_key;
use super::stream::{Stream, Wanted, time_column};
use super::{Emitter, Step};
use crate::job::{duration, text, texts};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::{column_of, formula, free_name, named, number, truth};
use crate::query::plan::{
    Aggregate, Call, Frame, Items, Ordering, Over, Rank, Ranking, Span, Time, Windowing,
};
use crate::scalar::{self, Scalar, quoted};
use crate::sql_type::SqlType;

/// The columns that the window operators of a job graph give and take; the last is the event time.
const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// The limit of a rank that has none: more rows than a partition can have.
const RANK_MAX: i64 = 1 << 40;

pub(super) fn window_columns() -> BTreeSet<String> {
    WINDOW_COLUMNS.map(str::to_owned).into()
}

pub(super) fn lifetime(ttl_us: Option<i64>) -> Value {
    ttl_us.map_or(Value::Null, duration)
}

pub(super) fn window(kind: &str, lengths: impl IntoIterator<Item = (&'static str, i64)>) -> Value {
    let lengths = lengths.into_iter().map(|(name, us)| (name.to_owned(), duration(us)));
    Value::Map(lengths.chain([("type".to_owned(), text(kind))]).collect())
}

/// The setting by which an operator takes its rows back itself.
fn changes(step: Step<'_>) -> Option<(&'static str, Value)> {
    (step.retracts && step.node.facts.is_updating).then(|| ("changes", text("full")))
}

pub(super) fn order_by(order: &[Ordering], columns: &[String]) -> Value {
    texts(order.iter().zip(columns).map(|(by, column)| by.text(&quoted(column))))
}

impl Emitter<'_> {
    fn set_window_clock(&mut self, step: Step<'_>, windowing: &Windowing, input: &mut Stream) -> Value {
        self.set_clock(input, self.input_facts(step, 0), &windowing.time, 0);
        // A gap lies between instants: a change of the clocks must not split or join sessions.
        if windowing.window.is_zoned && windowing.window.kind != "session" {
            self.set_zone(input);
        }
        window(windowing.window.kind, windowing.window.lengths.clone())
    }

    /// Turns the bounds and the clock of sessions into wall times, as those of other windows are.
    fn localize_sessions(&mut self, windowing: &Windowing, output: &mut Stream) {
        if !windowing.window.is_zoned || windowing.window.kind != "session" {
            return;
        }
        for (name, column) in windowing.bounds.iter().zip(WINDOW_COLUMNS) {
            output.values.insert(name.clone(), scalar::wall_time(time_column(column), self.plan.zone));
        }
        self.set_zone(output);
    }

    /// The column of instants of which this value is the wall time, if it is one that is still due.
    fn instant_behind(&self, wall: &Scalar) -> Option<Scalar> {
        let instant = time_column(wall.columns().first()?);
        let is_its_wall_time = scalar::wall_time(instant.clone(), self.plan.zone).pieces == wall.pieces;
        (is_its_wall_time && wall.as_column().is_none()).then_some(instant)
    }

    /// The value of an item of a projection. The `window_time` of a session is computed from the instant of
    /// its end, because the wall time is ambiguous in the hour that autumn repeats.
    pub(super) fn projected_value(
        &self,
        step: Step<'_>,
        (name, value): &(String, Scalar),
        input: &mut Stream,
    ) -> Result<Scalar> {
        let is_window_time = matches!(step.node.facts.times.get(name), Some(Time::FromZone(_)));
        let wall_end = value.columns().first().and_then(|end| input.values.get(*end));
        let instant = wall_end.filter(|_| is_window_time).and_then(|end| self.instant_behind(end));
        let (Some(instant), SqlType::TimestampLtz(digits)) = (instant, &value.sql_type) else {
            return Ok(value.clone());
        };
        // The projection drops this value again, so no operator with state sees it.
        let hidden = format!("$end_of_{name}");
        let end = Scalar { sql_type: SqlType::Timestamp(3), ..time_column(&hidden) };
        input.values.insert(hidden, instant);
        let time = self.plan.window_time(&end, &SqlType::Timestamp(*digits))?;
        Ok(Scalar { pieces: time.pieces, ..value.clone() })
    }

    /// The columns by which an operator knows the windows that the rows of one of its inputs already have.
    pub(super) fn own_windows(
        &mut self,
        step: Step<'_>,
        side: usize,
        input: &mut Stream,
        [start, end]: [&str; 2],
    ) -> Items {
        self.set_clock(input, self.input_facts(step, side), end, 1);
        let values = [start, end].map(|name| input.lower(&time_column(name)));
        WINDOW_COLUMNS
            .map(str::to_owned)
            .into_iter()
            .zip(values.into_iter().chain(input.clock_value()))
            .collect()
    }

    pub(super) fn assign(
        &mut self,
        step: Step<'_>,
        windowing: &Windowing,
        mut stream: Stream,
    ) -> Result<Stream> {
        let window = self.set_window_clock(step, windowing, &mut stream);
        let passed = self.passed(step, 0, &stream);
        let wanted = Wanted {
            passed: passed.clone(),
            keys: windowing.partition.clone(),
            reserved: window_columns(),
            keeps_clock: true,
            carries_late: true,
            ..Wanted::default()
        };
        let partition = self.prepare(&mut stream, wanted);
        if windowing.window.kind == "session" {
            stream = self.rows_of_sessions(step, window, &partition, &passed, stream)?;
        } else {
            stream.uid = self.add("window_assign", &[&stream.uid], vec![("window", window)]);
        }
        add_bounds(&mut stream, Some(windowing));
        self.localize_sessions(windowing, &mut stream);
        // A row may be in several windows.
        stream.keys.clear();
        Ok(stream)
    }

    /// A row does not know its session until that has ended. So the session collects its rows, and is taken
    /// apart again.
    fn rows_of_sessions(
        &mut self,
        step: Step<'_>,
        window: Value,
        key: &[String],
        passed: &[String],
        mut input: Stream,
    ) -> Result<Stream> {
        let mut output = Stream { columns: key.iter().cloned().collect(), ..Stream::default() };
        let (mut names, mut fields) = (Vec::new(), Vec::new());
        for (name, value) in passed.iter().map(|name| (name.clone(), input.values[name].clone())) {
            if value.sql_type == SqlType::Null {
                output.values.insert(name, scalar::null(&SqlType::Null));
            } else if value.as_column().is_some_and(|column| output.columns.contains(column)) {
                output.values.insert(name, value);
            } else {
                names.push(name);
                fields.push(value);
            }
        }
        fields.extend(fields.is_empty().then(truth));
        let operands: Vec<String> = (0..fields.len()).map(|index| format!("_{index}")).collect();
        let row =
            formula(&format!("ROW({})", operands.join(", ")), &Vec::from_iter(&fields), self.plan.zone)?;
        let rows = free_name("$rows", |name| output.columns.contains(name));
        let collect = format!("collect({}) AS {}", row.text(), quoted(&rows));
        let mut settings = vec![("window", window), ("key", texts(key)), ("aggregates", texts([collect]))];
        settings.extend(self.allowed_lateness(step));
        output.result_key = result_key(step, key);
        let sessions = self.add("window", &[&input.uid], settings);
        self.note_late(&mut input, &sessions);
        output.uid = self.add("flat_map", &[&sessions], vec![("array", text(&rows))]);
        for (index, name) in names.into_iter().enumerate() {
            let field = Ident::new(format!("EXPR${index}"));
            output.values.insert(name, scalar::field(named(&rows, &row), &field)?);
        }
        output.columns.insert(rows);
        Ok(output)
    }

    /// The settings that say for how long a group takes rows. Gives the input the clock for that.
    fn span(
        &mut self,
        step: Step<'_>,
        aggregate: &Aggregate,
        input: &mut Stream,
    ) -> Vec<(&'static str, Value)> {
        let mut settings = Vec::from_iter(self.allowed_lateness(step));
        match &aggregate.span {
            Span::Unbounded { ttl_us } => {
                let flush_interval = lifetime(self.settings.mini_batch_us());
                settings.extend([("state_ttl", lifetime(*ttl_us)), ("flush_interval", flush_interval)]);
                settings.extend(changes(step));
                self.warn_of_short_lifetime(step, *ttl_us);
                if aggregate.calls.iter().any(|call| call.function == "collect") {
                    self.warn_of_growth(step, *ttl_us, "this keeps every value of every group");
                } else if !aggregate.keys.is_empty() || aggregate.calls.iter().any(|call| call.is_distinct) {
                    self.warn_of_growth(step, *ttl_us, "this keeps every group");
                }
            }
            Span::Windows(own) => settings.push(("window", self.set_window_clock(step, own, input))),
            Span::Attached { end } => {
                // The rows of a window all have its last microsecond as their event time.
                self.set_clock(input, self.input_facts(step, 0), end, 1);
                settings.push(("window", window("tumble", [("size", 1)])));
                // A local phase lets rows overtake its partial results.
                let keeps_order = self.plan.has_live_rows(step.node.inputs[0]);
                settings.extend(keeps_order.then_some(("two_phase", Value::Bool(false))));
            }
            Span::Early { end } => {
                settings.extend(self.bound_by_windows(step, end, input));
                settings.push(("flush_interval", lifetime(self.settings.early_fire_delay_us())));
                settings.extend(changes(step));
            }
        }
        settings
    }

    pub(super) fn aggregate(&mut self, step: Step<'_>, aggregate: &Aggregate, mut input: Stream) -> Stream {
        let mut settings = self.span(step, aggregate, &mut input);
        let windowing = if let Span::Windows(own) = &aggregate.span { Some(own) } else { None };
        let has_windows = matches!(aggregate.span, Span::Windows(_) | Span::Attached { .. });
        let calls: Vec<&Call> =
            aggregate.calls.iter().filter(|call| step.needed.contains(&call.result.name)).collect();
        let wanted = Wanted {
            keys: aggregate.keys.iter().map(|(_, value)| value.clone()).collect(),
            computed: calls.iter().flat_map(|call| call.scalars()).cloned().collect(),
            reserved: if has_windows { window_columns() } else { BTreeSet::new() },
            keeps_clock: !matches!(aggregate.span, Span::Unbounded { ttl_us: None }),
            carries_late: !matches!(aggregate.span, Span::Unbounded { .. }),
            ..Wanted::default()
        };
        let key = self.prepare(&mut input, wanted);
        settings.extend(self.for_users_in_batch(step, aggregate, &mut input));
        let mut output = Stream { columns: key.iter().cloned().collect(), ..Stream::default() };
        output.values.extend(
            aggregate
                .keys
                .iter()
                .zip(&key)
                .map(|((name, value), column)| (name.clone(), named(column, value))),
        );
        if has_windows {
            add_bounds(&mut output, windowing);
        }
        let mut aggregates: Vec<String> =
            calls.iter().map(|call| call_text(call, &input, &mut output)).collect();
        // Mere keys of new rows would leave once, and a reader with a time to live would forget busy ones.
        let is_renewed = matches!(aggregate.span, Span::Unbounded { ttl_us: Some(_) } | Span::Early { .. })
            && step.node.facts.is_updating
            && !self.input_facts(step, 0).is_updating;
        if aggregates.is_empty() && (key.is_empty() || is_renewed) {
            aggregates
                .push(format!("count(*) AS {}", quoted(&output.add_column(&column_of("$rows", &number(0))))));
        }
        settings.extend(carried(calls.iter().copied()));
        output.keys.extend((!has_windows).then(|| key.clone()));
        if step.node.facts.is_corrected {
            output.keys = keys_of_windows(&key, windowing.map_or("tumble", |own| own.window.kind));
            output.result_key = key.clone();
            let is_session = windowing.is_some_and(|own| own.window.kind == "session");
            output.result_key.extend(is_session.then(|| WINDOW_COLUMNS[0].to_owned()));
        }
        settings.extend([("key", texts(key)), ("aggregates", texts(aggregates))]);
        output.uid =
            self.add(if has_windows { "window" } else { "group_aggregate" }, &[&input.uid], settings);
        self.note_late(&mut input, &output.uid);
        if let Some(windowing) = windowing {
            self.localize_sessions(windowing, &mut output);
        }
        output
    }

    /// In a batch, users' functions get only the final rows, so that they need no `retract`. Returns the
    /// setting for a total without rows, whose value only they know.
    fn for_users_in_batch(
        &mut self,
        step: Step<'_>,
        aggregate: &Aggregate,
        input: &mut Stream,
    ) -> Option<(&'static str, Value)> {
        let is_batch = self.settings.is_batch() && step.node.facts.is_bounded;
        let has_users = aggregate.calls.iter().any(|call| call.user.is_some());
        if !(is_batch && has_users && matches!(aggregate.span, Span::Unbounded { ttl_us: None })) {
            return None;
        }
        let is_called = |call: &Call| call.user.is_some() && step.needed.contains(&call.result.name);
        if self.input_facts(step, 0).is_updating && aggregate.calls.iter().any(is_called) {
            input.uid = self.add("final_rows", &[&input.uid], Vec::new());
        }
        aggregate.keys.is_empty().then_some(("emit_empty", Value::Bool(true)))
    }

    pub(super) fn over(&mut self, step: Step<'_>, over: &Over, mut stream: Stream) -> Stream {
        let facts = self.input_facts(step, 0);
        let is_processing_time = facts.times.get(&over.time) == Some(&Time::Processing);
        let is_on_arrival = is_processing_time || over.skips_watermark;
        if !is_processing_time || over.has_range() {
            self.set_clock(&mut stream, facts, &over.time, 0);
        } else if stream.clock.is_none() && self.settings.state_ttl_us().is_some() {
            self.follow_wall_clock(&mut stream);
        }
        let mut calls: Vec<_> =
            over.calls.iter().filter(|(call, _)| step.needed.contains(&call.result.name)).collect();
        if calls.is_empty() {
            return stream;
        }
        let wanted = Wanted {
            passed: self.passed(step, 0, &stream),
            keys: over.partition.clone(),
            computed: calls.iter().flat_map(|(call, _)| call.scalars()).cloned().collect(),
            keeps_clock: true,
            carries_late: true,
            ..Wanted::default()
        };
        let partition = self.prepare(&mut stream, wanted);
        let mut input = stream.clone();
        let functions = carried(calls.iter().map(|(call, _)| call));
        let calls = calls.drain(..).map(|(call, frame)| {
            let frame = frame_setting(*frame, is_on_arrival);
            let call = ("call", text(call_text(call, &input, &mut stream)));
            Value::Map(
                [call, frame]
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect::<BTreeMap<_, _>>(),
            )
        });
        let (calls, ttl_us) = (Value::List(calls.collect()), self.settings.state_ttl_us());
        let expires = |frame: &Frame| matches!(frame, Frame::Range(Some(_)) | Frame::RangeBefore(Some(_), _));
        if !over.partition.is_empty() && !over.calls.iter().all(|(_, frame)| expires(frame)) {
            self.warn_of_growth(step, ttl_us, "this keeps every partition");
        }
        let emit = if is_on_arrival { text("on_arrival") } else { Value::Null };
        let mut settings = vec![
            ("partition", texts(&partition)),
            ("calls", calls),
            ("emit", emit),
            ("state_ttl", lifetime(ttl_us)),
        ];
        settings.extend(functions.into_iter().chain(self.allowed_lateness(step)));
        let lead_us = over.date_back_after_us.filter(|_| over.skips_watermark);
        settings.extend(lead_us.map(|lead_us| ("date_back_after", duration(lead_us))));
        stream.uid = self.add("over", &[&input.uid], settings);
        if step.node.facts.is_corrected {
            stream = Stream { keys: Vec::new(), result_key: partition, ..stream };
        }
        if !is_on_arrival {
            self.note_late(&mut input, &stream.uid);
            stream.forget_late();
        }
        stream
    }

    pub(super) fn rank(&mut self, step: Step<'_>, rank: &Rank, stream: Stream) -> Stream {
        let (facts, ttl_us) = (self.input_facts(step, 0), self.settings.state_ttl_us());
        let ranking = rank.ranking(facts);
        if !rank.partition.is_empty()
            && matches!(ranking, Ranking::First(_) | Ranking::Last(_) | Ranking::Top)
        {
            self.warn_of_growth(step, ttl_us, "this keeps every partition");
        }
        let mut stream = match ranking {
            // Rows that arrive one after the other have no ties.
            Ranking::Running(time) if facts.times.get(time) == Some(&Time::Processing) => {
                self.over(step, &running("row_number", &rank.partition, time, &rank.column), stream)
            }
            Ranking::Running(time) => {
                self.over(step, &running(rank.function, &rank.partition, time, &rank.column), stream)
            }
            Ranking::Unlimited if !step.needed.contains(&rank.column) => stream,
            Ranking::Unlimited => {
                if step.node.facts.is_updating && !facts.is_bounded {
                    let reason = "this rank has no limit, so it keeps every row, and a new row updates all \
                                  behind it; select from this query WHERE its column is <= a number";
                    self.warnings.push(SqlProblem::new(self.place.1, reason));
                }
                self.top(step, &Rank { last: Some(RANK_MAX), ..rank.clone() }, stream)
            }
            Ranking::First(time) => self.deduplicate(step, rank, time, stream),
            Ranking::Last(_) if facts.is_corrected => {
                if !facts.is_bounded {
                    let text = "late rows can take back the last row of a key, so this keeps all its rows, \
                                whatever the time to live; deduplicate before the window, OVER or pattern";
                    self.warn(text.to_owned());
                }
                self.top(step, rank, stream)
            }
            // `last_by_key` keeps no rows that it could take back.
            Ranking::Last(time) if facts.times.get(time) != Some(&Time::Processing) && !step.retracts => {
                self.deduplicate(step, rank, time, stream)
            }
            Ranking::Window(..) | Ranking::Last(_) | Ranking::Top => self.top(step, rank, stream),
        };
        if rank.last == Some(1) {
            stream.values.insert(rank.column.clone(), number(1));
        }
        stream
    }

    fn deduplicate(&mut self, step: Step<'_>, rank: &Rank, time: &str, mut stream: Stream) -> Stream {
        let (facts, keeps_last) = (self.input_facts(step, 0), rank.order[0].is_descending);
        let is_on_arrival = facts.times.get(time) == Some(&Time::Processing);
        match (is_on_arrival, &stream.clock) {
            (false, _) => self.set_clock(&mut stream, facts, time, 0),
            (true, None) => self.follow_wall_clock(&mut stream),
            (true, Some(_)) => {}
        }
        let (passed, keys) = (self.passed(step, 0, &stream), rank.partition.clone());
        let ttl_us = self.settings.state_ttl_us();
        let finds_late = ttl_us.is_some() || !(keeps_last || is_on_arrival);
        // Rows behind the watermark pass, and a window behind this operator can find them late.
        let passes_late = if keeps_last { step.is_prompt } else { is_on_arrival };
        let carries_late = finds_late || passes_late;
        let key = self.prepare(
            &mut stream,
            Wanted { passed, keys, keeps_clock: true, carries_late, ..Wanted::default() },
        );
        let mut settings = vec![("key", texts(&key)), ("state_ttl", lifetime(ttl_us))];
        settings.extend(is_on_arrival.then_some(("processing_time", Value::Bool(true))));
        settings.extend((!keeps_last && !is_on_arrival).then(|| ("ties", text("first"))));
        settings.extend(self.allowed_lateness(step));
        let uid = self.add(if keeps_last { "last_by_key" } else { "first_by_key" }, &[&stream.uid], settings);
        if finds_late {
            self.note_late(&mut stream.clone(), &uid);
        }
        if !passes_late {
            stream.forget_late();
        }
        let is_keyed = keeps_last || (step.node.facts.is_corrected && ttl_us.is_none());
        let result_key = result_key(step, &key);
        Stream { uid, keys: Vec::from_iter(is_keyed.then_some(key)), result_key, ..stream }
    }

    fn top(&mut self, step: Step<'_>, rank: &Rank, mut stream: Stream) -> Stream {
        let (facts, ttl_us) = (self.input_facts(step, 0), self.settings.state_ttl_us());
        let (ranking, limit) = (rank.ranking(facts), rank.last.unwrap_or(1) - rank.offset);
        if let Ranking::Window(_, end) = ranking
            && step.node.facts.is_updating
        {
            return self.top_with_late_rows(step, rank, end, stream);
        }
        let is_in_windows = matches!(ranking, Ranking::Window(..));
        let mut wanted = Wanted {
            passed: self.passed(step, 0, &stream),
            keys: rank.partition.clone(),
            carries_late: is_in_windows || step.is_prompt,
            ..Wanted::default()
        };
        let mut settings = vec![("limit", Value::Integer(limit)), ("rank", text(rank.function))];
        // The newest by processing time is the one that came last.
        let order = match ranking {
            Ranking::Last(time) if facts.times.get(time) == Some(&Time::Processing) => &[],
            _ => rank.order.as_slice(),
        };
        if let Ranking::Window(start, end) = ranking {
            wanted.keys.retain(|key| key.as_column().is_none_or(|name| name != start && name != end));
            wanted.fixed = self.own_windows(step, 0, &mut stream, [start, end]);
        } else {
            settings.extend((rank.offset > 0).then_some(("offset", Value::Integer(rank.offset))));
            settings.extend(changes(step));
            settings.extend(matches!(ranking, Ranking::Last(_)).then(|| ("ties", text("last"))));
            if let [only] = order
                && self.plan.is_time_of_changes(step.node.inputs[0], &only.value)
            {
                settings.push(("ties", text(if only.is_descending { "last" } else { "first" })));
            }
            settings.extend([
                ("state_ttl", lifetime(ttl_us)),
                (
                    "flush_interval",
                    lifetime(if step.is_prompt { Some(0) } else { self.settings.mini_batch_us() }),
                ),
            ]);
        }
        let partition_length = wanted.keys.len();
        wanted.keys.extend(order.iter().map(|by| by.value.clone()));
        let mut partition = self.prepare(&mut stream, wanted);
        settings.extend([
            ("order_by", order_by(order, &partition.split_off(partition_length))),
            ("partition", texts(&partition)),
        ]);
        let is_shown = step.needed.contains(&rank.column) && rank.last != Some(1);
        let mut input = stream.clone();
        let column = is_shown.then(|| stream.add_column(&column_of(&rank.column, &number(0))));
        settings.extend(column.iter().map(|name| ("rank_column", text(name))));
        stream.uid = self.add(if is_in_windows { "window_top_n" } else { "top_n" }, &[&input.uid], settings);
        if is_in_windows {
            self.note_late(&mut input, &stream.uid);
            stream.forget_late();
        } else {
            let is_keyed = rank.function == "row_number" && (is_shown || limit == 1);
            partition.extend(column);
            (stream.clock, stream.keys) = (None, is_keyed.then_some(partition).into_iter().collect());
        }
        stream
    }

    /// A ranking within windows that late rows can still change. It is a running one that ends with them.
    fn top_with_late_rows(&mut self, step: Step<'_>, rank: &Rank, end: &str, mut stream: Stream) -> Stream {
        let mut settings = Vec::from(self.bound_by_windows(step, end, &mut stream));
        let passed = self.passed(step, 0, &stream);
        let mut order = rank.order.clone();
        if rank.function == "row_number" {
            // Ties must not go by arrival, which the lateness of a row changes.
            let is_ranked = |name: &str| {
                let mut values = rank.partition.iter().chain(rank.order.iter().map(|by| &by.value));
                values.any(|value| value.as_column() == Some(name))
            };
            let facts = self.input_facts(step, 0);
            let others = passed.iter().filter(|name| !is_ranked(name)).filter_map(|name| facts.value(name));
            let sortable = others.filter(|value| !value.sql_type.is_nested() && !value.sql_type.is_opaque());
            order.extend(sortable.map(|value| Ordering {
                value,
                is_descending: false,
                has_nulls_first: true,
            }));
        }
        let keys = rank.partition.iter().chain(order.iter().map(|by| &by.value)).cloned().collect();
        let wanted = Wanted { passed, keys, keeps_clock: true, carries_late: true, ..Wanted::default() };
        let mut partition = self.prepare(&mut stream, wanted);
        let mut input = stream.clone();
        let is_shown = step.needed.contains(&rank.column) && rank.last != Some(1);
        let column = is_shown.then(|| stream.add_column(&column_of(&rank.column, &number(0))));
        settings.extend([
            ("limit", Value::Integer(rank.last.unwrap_or(1))),
            ("rank", text(rank.function)),
            ("rank_column", column.as_ref().map_or(Value::Null, text)),
            ("order_by", order_by(&order, &partition.split_off(rank.partition.len()))),
            ("partition", texts(&partition)),
            ("flush_interval", lifetime(self.settings.mini_batch_us())),
        ]);
        settings.extend(changes(step));
        let uid = self.add("top_n", &[&input.uid], settings);
        self.note_late(&mut input, &uid);
        stream.forget_late();
        let is_keyed = rank.function == "row_number" && (is_shown || rank.last == Some(1));
        partition.extend(column);
        Stream { uid, clock: None, keys: Vec::from_iter(is_keyed.then_some(partition)), ..stream }
    }

    pub(super) fn sort(&mut self, step: Step<'_>, order: &[Ordering], mut stream: Stream) -> Result<Stream> {
        let facts = self.input_facts(step, 0);
        let time = order[0]
            .value
            .as_column()
            .filter(|name| facts.times.contains_key(*name) && !order[0].is_descending)
            .filter(|name| !self.plan.admits_late(facts, name));
        if let Some(time) = time.filter(|_| order.len() == 1) {
            // One partition passes its rows on in the order of time.
            let needed = step.needed.iter().cloned().chain(["$position".to_owned()]).collect();
            return Ok(self.over(
                Step { needed: &needed, ..step },
                &running("row_number", &[], time, "$position"),
                stream,
            ));
        }
        if !facts.is_bounded {
            let reason = "a stream without an end must be ordered first by a time attribute, ascending; \
                or add a LIMIT";
            let time = time.ok_or_else(|| SqlProblem::new(self.place.1, reason))?;
            return Ok(self.sort_in_time(step, (time, &order[1..]), stream));
        }
        let (passed, keys) =
            (self.passed(step, 0, &stream), order.iter().map(|by| by.value.clone()).collect());
        let columns = self.prepare(&mut stream, Wanted { passed, keys, ..Wanted::default() });
        let uid = self.add("final_rows", &[&stream.uid], vec![("order_by", order_by(order, &columns))]);
        Ok(Stream { uid, clock: None, keys: Vec::new(), ..stream })
    }
}

/// Numbers rows in the order of time.
fn running(function: &'static str, partition: &[Scalar], time: &str, column: &str) -> Over {
    let call = Call::new(function, Vec::new(), column_of(column, &number(0)));
    let calls = vec![(call, Frame::Rows(None))];
    Over {
        partition: partition.to_vec(),
        time: time.to_owned(),
        calls,
        skips_watermark: false,
        date_back_after_us: None,
    }
}

/// The setting that gives a call of `over` its frame.
fn frame_setting(frame: Frame, is_on_arrival: bool) -> (&'static str, Value) {
    let ends = |from: Option<i64>, to: i64, before: fn(i64) -> Value| {
        Value::List(vec![from.map_or(text("unbounded"), before), before(to)])
    };
    match frame {
        Frame::Rows(Some(rows)) => ("rows", Value::Integer(rows)),
        Frame::Range(Some(us)) => ("range", duration(us)),
        // Rows that arrive one after the other have no peers.
        Frame::Range(None) if !is_on_arrival => ("range", text("unbounded")),
        Frame::Rows(None) | Frame::Range(None) => ("rows", text("unbounded")),
        Frame::RowsBefore(from, to) => ("rows", ends(from, to, |rows| Value::Integer(-rows))),
        Frame::RangeBefore(from, to) => ("range", ends(from, to, |us| duration(-us))),
    }
}

/// The setting with the functions in Python that these calls need, each once.
fn carried<'c>(calls: impl Iterator<Item = &'c Call>) -> Option<(&'static str, Value)> {
    let mut by_name = BTreeMap::<_, BTreeMap<String, Value>>::new();
    for function in calls.filter_map(|call| call.user.as_ref()?.carried.as_deref()) {
        by_name.entry(function.get("name").and_then(Value::as_text)).or_default().extend(function.clone());
    }
    (!by_name.is_empty()).then(|| (FUNCTIONS, Value::List(by_name.into_values().map(Value::Map).collect())))
}

/// A call over the input, as an operator takes it. The output gets its column.
pub(super) fn call_text(call: &Call, input: &Stream, output: &mut Stream) -> String {
    format!(
        "{} AS {}",
        call.map(|scalar| input.lower(scalar)).text(),
        quoted(&output.add_column(&call.result))
    )
}

/// The sets of columns that identify a corrected result of a window of this kind.
fn keys_of_windows(key: &[String], kind: &str) -> Vec<Vec<String>> {
    let [start, end, time] = WINDOW_COLUMNS;
    let bounds: &[&[&str]] = match kind {
        // A session that grows keeps only its start.
        "session" => &[&[start]],
        "cumulate" => &[&[end], &[time]],
        _ => &[&[start], &[end], &[time], &[start, end]],
    };
    let with_key =
        |bounds: &&[&str]| key.iter().cloned().chain(bounds.iter().map(|&name| name.into())).collect();
    bounds.iter().map(with_key).collect()
}

/// Gives a stream the columns of its window.
fn add_bounds(stream: &mut Stream, windowing: Option<&Windowing>) {
    stream.columns.extend(window_columns());
    stream.clock = Some(WINDOW_COLUMNS[2].to_owned());
    let names = windowing.into_iter().flat_map(|windowing| &windowing.bounds);
    stream.values.extend(names.zip(WINDOW_COLUMNS).map(|(name, column)| (name.clone(), time_column(column))));
}
