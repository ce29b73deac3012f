//! Binds `GEOFENCE` to a `geofence` operator, whose settings it writes. It must not know how positions are
//! judged.
//!
//! Constant fences become a setting, and not an input. They are then checked at submission, and a changed
//! script changes them: a restored source that has ended would not be read again.

use arrow_array::cast::AsArray;
use sqlparser::ast::{Expr, Ident, Spanned};
use weir_core::Value;
use weir_graph::geofence::{EVENT_TIME, Fence, GEOFENCE, WAIT_FOR_FENCES};
use weir_graph::rules::Version;

use super::Binder;
use super::rows::Rows;
use crate::job::{duration, texts};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::{Factor, GeofenceCall};
use crate::query::formula::{column_of, detached};
use crate::query::plan::{Items, NodeId, Op, Ready};
use crate::scalar::{self, Scalar};
use crate::sql_type::{Column, SqlType};

type Settings = Vec<(&'static str, Value)>;

/// The columns that a table of fences can have. The first two are required.
const FENCE_COLUMNS: [(&str, SqlType); 6] = [
    ("id", SqlType::String),
    ("geometry", SqlType::String),
    ("radius_m", SqlType::Double),
    ("version", SqlType::BigInt),
    ("valid_from", SqlType::TimestampLtz(6)),
    ("deleted", SqlType::Boolean),
];

impl<'a> Binder<'a> {
    pub(super) fn geofence(&mut self, call: &GeofenceCall) -> Result<Rows<'a>> {
        let mut rows = self.factor(&call.input)?;
        let time = self.at(call.time.span, |binder| binder.time_of_positions(&mut rows, &call.time))?;
        let events = event_columns(&time.sql_type);
        let mut items = keys(&rows, &call.partition_by, &events)?;
        let columns = items.iter().map(|(name, value)| column_of(name, value)).chain(events).collect();
        let mut settings = vec![("key", texts(items.iter().map(|(name, _)| name)))];
        for (name, expr) in &call.options {
            settings.push(option(&mut rows, name, expr)?);
        }
        let time_type = time.sql_type.clone();
        items.push((EVENT_TIME.to_owned(), time));
        for (name, column) in ["lat", "lon"].into_iter().zip(&call.coordinates) {
            let degrees = rows.column(std::slice::from_ref(column))?;
            if !degrees.sql_type.is_numeric() {
                let reason = format!("'{}' is {}, not a number of degrees", column.value, degrees.sql_type);
                return Err(SqlProblem::new(column.span, reason));
            }
            items.push((name.to_owned(), degrees));
        }
        let reads = items.iter().map(|(name, _)| name.clone()).chain([Fence::NOUN.to_owned()]).collect();
        let mut inputs = vec![self.plan.project(rows.node, items)?];
        let bind_fences = |binder: &mut Self| binder.fences(&call.fences, &time_type, &mut settings);
        inputs.extend(self.at(call.fences.position, bind_fences)?);
        let ready = Ready {
            kind: GEOFENCE,
            settings,
            reads,
            time: Some(EVENT_TIME.to_owned()),
            columns,
            times: vec![EVENT_TIME.to_owned()],
            is_updating: false,
            keys: Vec::new(),
        };
        let node = self.plan.add(Op::Ready(ready), inputs)?;
        Ok(self.rows_of(&self.whole(node), None))
    }

    /// The time attribute of the positions. In a batch any timestamp becomes one.
    fn time_of_positions(&mut self, rows: &mut Rows<'a>, name: &Ident) -> Result<Scalar> {
        let mut time = rows.column(std::slice::from_ref(name))?;
        if self.time_attribute(rows.node, &time, "GEOFENCE").is_err() && self.can_be_timed(rows.node, &time) {
            time = self.plan.extend(&mut rows.node, "$timestamp", detached(&time))?;
            let column = time.as_column().unwrap_or_default().to_owned();
            rows.node = self.plan.add(Op::Timed(column), vec![rows.node])?;
        }
        let column = self.time_attribute(rows.node, &time, "GEOFENCE")?;
        rows.node = self.plan.timed_by(rows.node, &column)?;
        Ok(time)
    }

    /// Adds the settings for these fences. Returns the second input, unless they are constant.
    fn fences(
        &mut self,
        table: &Factor,
        time_type: &SqlType,
        settings: &mut Settings,
    ) -> Result<Option<NodeId>> {
        let rows = self.factor(table)?;
        if self.plan.facts(rows.node).is_updating {
            return Err(self.plan.problem(
                "the fences of GEOFENCE update their rows, and only new rows can be read: append each \
                 change as a row with a greater `version`, and a deletion with `deleted` TRUE",
            ));
        }
        let record = self.fence_record(&rows, time_type)?;
        let node = self.plan.project(rows.node, vec![(Fence::NOUN.to_owned(), record)])?;
        let Some(batches) = self.plan.constant_rows(node)? else {
            settings.push((WAIT_FOR_FENCES, Value::Bool(self.plan.facts(node).is_bounded)));
            return Ok(Some(node));
        };
        let records = batches.iter().flat_map(|batch| batch.column(0).as_string::<i32>().iter().flatten());
        let mut fences = Vec::new();
        for (record, number) in records.zip(1..) {
            let wrong = |reason| self.plan.problem(format!("row {number} is no fence: {reason}"));
            fences.push(Fence::parse(record).map_err(wrong)?.to_setting());
        }
        settings.push(("fences", Value::List(fences)));
        Ok(None)
    }

    /// Each row as the JSON that the operator reads. `time_type` is that of the positions.
    fn fence_record(&self, rows: &Rows<'a>, time_type: &SqlType) -> Result<Scalar> {
        let visible: Vec<_> = rows.fields.iter().filter(|field| !field.is_hidden).collect();
        let column = |name: &str| {
            visible.iter().find(|field| field.name.eq_ignore_ascii_case(name)).map(|field| &field.value)
        };
        if FENCE_COLUMNS[..2].iter().any(|(name, _)| column(name).is_none()) {
            let record = column(Fence::NOUN).filter(|record| record.sql_type == SqlType::String);
            return record.cloned().ok_or_else(|| {
                let names: Vec<&str> = visible.iter().map(|field| field.name.as_str()).collect();
                self.plan.problem(format!(
                    "the fences of GEOFENCE need the columns `id` and `geometry`, or a STRING column \
                     `fence` with JSON; these have {}",
                    names.join(", ")
                ))
            });
        }
        let mut members = Vec::new();
        let mut values = Vec::new();
        for (name, sql_type) in &FENCE_COLUMNS {
            let Some(value) = column(name) else { continue };
            let wrong =
                |problem: SqlProblem| self.plan.problem(format!("column '{name}': {}", problem.reason));
            members.push(format!("'{name}' VALUE _{}", values.len()));
            let mut value = value.clone();
            let mut zone = self.plan.zone;
            // The operator compares a time without a zone as if it were in UTC, so fences get that form too.
            if *name == "valid_from" && !matches!(time_type, SqlType::TimestampLtz(_)) {
                value = scalar::cast(value, &SqlType::Timestamp(6), zone).map_err(wrong)?;
                zone = "UTC";
            }
            values.push(scalar::cast(value, sql_type, zone).map_err(wrong)?);
        }
        self.formula(&format!("JSON_OBJECT({} ABSENT ON NULL)", members.join(", ")), &Vec::from_iter(&values))
    }
}

/// The columns of `PARTITION BY`, each once.
fn keys(rows: &Rows<'_>, names: &[Ident], events: &[Column]) -> Result<Items> {
    let mut items = Items::new();
    for name in names {
        let value = rows.column(std::slice::from_ref(name))?;
        if value.sql_type.is_nested() {
            return Err(SqlProblem::new(name.span, format!("{} cannot be a key", value.sql_type)));
        } else if events.iter().any(|column| column.name == name.value) {
            let reason =
                format!("the events have a column '{}' too; rename the key before GEOFENCE", name.value);
            return Err(SqlProblem::new(name.span, reason));
        } else if items.iter().all(|(taken, _)| *taken != name.value) {
            items.push((name.value.clone(), value));
        }
    }
    Ok(items)
}

/// The setting of an optional argument.
fn option(rows: &mut Rows<'_>, name: &str, expr: &Expr) -> Result<(&'static str, Value)> {
    let expected = |what: &str| SqlProblem::new(expr.span(), format!("{name} must be {what}"));
    if name == "MARGIN_M" {
        let margin = rows.lower(expr)?;
        // A number with an exponent is a DOUBLE, whose digits only the literal has.
        let digits = margin.as_number().map_or_else(|| expr.to_string(), str::to_owned);
        let metres = digits.parse::<f64>().ok();
        let metres = metres.filter(|metres| margin.sql_type.is_numeric() && metres.is_finite());
        let metres = metres.ok_or_else(|| expected("a number of metres, like 50"))?;
        return Ok(("margin_m", Value::from_f64(metres)));
    }
    let us = scalar::interval_us(expr)?.filter(|us| *us > 0);
    let us = us.ok_or_else(|| expected("a constant interval above zero, like INTERVAL '10' MINUTE"))?;
    Ok((if name == "DWELL" { "dwell" } else { "leave_after" }, duration(us)))
}

/// The columns of the output after its keys.
fn event_columns(time: &SqlType) -> Vec<Column> {
    let required = |name: &str, sql_type| Column { name: name.to_owned(), sql_type, is_nullable: false };
    vec![
        required("fence", SqlType::String),
        Column { is_nullable: true, ..required("fence_version", SqlType::BigInt) },
        required("event", SqlType::String),
        required(EVENT_TIME, time.clone()),
        required("entered_at", time.clone()),
        required("lat", SqlType::Double),
        required("lon", SqlType::Double),
    ]
}
