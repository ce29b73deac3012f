//! The columns of `faker`: what their settings say, and their values in a row (*pure*).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{DataType, Fields, SchemaRef};
use weir_connector_api::{BadRecord, Result};
use weir_core::key_hash::mix;
use weir_core::random::{Random, SplitMix64};
use weir_core::{Settings, data_type};
use weir_formats::column::ColumnBuilder;
use weir_formats::convert::{Conversion, read_time};
use weir_formats::schema::read_schema;
use weir_formats::text::{read_date, read_timestamp};

use super::providers::Dice;
use super::template::Template;
use crate::numbered::{LENGTH_MAX, Made, RowMaker, begin_column, read_fields};

/// How many values of each column are tried when a job is checked.
const SAMPLES: u64 = 32;
/// Most bytes of text that one row may have. A batch ends with the row that takes it beyond this.
const TEXT_BYTES_MAX: usize = 8 << 20;
const MISSING: &str = "is missing: each column needs an expression, such as #{Name.firstName}";

/// The schema, and a rule for each column. A column that is given from outside has none.
pub(super) struct Columns {
    pub(super) schema: SchemaRef,
    rules: Vec<Option<Rule>>,
}

struct Rule {
    null_rate: f64,
    shape: Shape,
}

enum Shape {
    Plain(Template),
    Row(Vec<Rule>),
    /// So many items.
    Array(u64, Box<Shape>),
    /// So many keys, of which equal ones are one. Without a rule for the values, they count the keys.
    Map(u64, Template, Option<Box<Rule>>),
}

/// What the values of one row are drawn with.
struct Draw {
    dice: Dice,
    time_us: i64,
    /// How much text the row has so far.
    bytes: usize,
}

/// Rows while they are made.
pub(super) struct Rows<'a> {
    columns: &'a Columns,
    /// Each with its seed.
    builders: Vec<(ColumnBuilder, u64)>,
    count: usize,
    bytes: usize,
}

impl Columns {
    /// Reads `schema` and `fields`; `None` after recording problems. The columns of `key` get no rule.
    pub(super) fn read(settings: &Settings<'_>, key: &[String]) -> Option<Columns> {
        settings.allow("fields");
        let schema = read_schema(settings)?;
        let rules = read_fields(settings, &schema, |given, field| {
            let is_key = key.contains(field.name());
            if given.is_none() && !is_key {
                settings.problem(&format!("fields.{}.expression", field.name()), MISSING);
            }
            let given = given?;
            let rule = Rule::read(given, field.data_type(), LENGTH_MAX);
            if rule.null_rate > 0.0 && !field.is_nullable() {
                given.problem("null_rate", "the column is NOT NULL");
            }
            (!is_key).then_some(rule)
        });
        Some(Columns { schema, rules })
    }

    pub(super) fn begin(&self, seed: u64) -> Result<Rows<'_>> {
        let builders = self.schema.fields().iter().map(|field| begin_column(field, seed));
        Ok(Rows { columns: self, builders: builders.collect::<Result<_>>()?, count: 0, bytes: 0 })
    }
}

impl RowMaker for Columns {
    fn make(&self, seed: u64, numbers: &[(u64, i64)]) -> Result<Made> {
        let mut rows = self.begin(seed)?;
        for (n, time_us) in numbers {
            match rows.push(*n, *time_us) {
                Err(bad) if rows.count == 0 => {
                    return Ok(Made::Bad(BadRecord { position: Some(*n as i64), ..*bad }));
                }
                Ok(()) if rows.bytes <= TEXT_BYTES_MAX => {}
                _ => break,
            }
        }
        Ok(Made::Rows(RecordBatch::try_new(Arc::clone(&self.schema), rows.finish()?)?))
    }
}

impl Rows<'_> {
    /// Adds the row of a number, or nothing.
    pub(super) fn push(&mut self, n: u64, time_us: i64) -> Result<(), Box<BadRecord>> {
        let mut draw = Draw::new(0, time_us);
        for (index, rule) in self.columns.rules.iter().enumerate() {
            let (Some(rule), (column, seed)) = (rule, &mut self.builders[index]) else { continue };
            draw.dice = Dice(SplitMix64::new(mix(*seed ^ mix(n))));
            if let Err(text) = rule.push(column, &mut draw) {
                self.builders.iter_mut().for_each(|(column, _)| column.truncate(self.count));
                let field = self.columns.schema.field(index);
                let message = format!("column '{}': {}", field.name(), misfit(&text, field.data_type()));
                return Err(Box::new(BadRecord::of_row(
                    ("bad-record-faker", message),
                    Some(text.as_bytes()),
                    None,
                )));
            }
        }
        (self.count, self.bytes) = (self.count + 1, self.bytes + draw.bytes);
        Ok(())
    }

    /// The columns. Those without a rule are empty.
    pub(super) fn finish(mut self) -> Result<Vec<ArrayRef>> {
        Ok(self.builders.iter_mut().map(|(column, _)| column.finish()).collect::<Result<_, _>>()?)
    }
}

fn misfit(text: &str, of: &DataType) -> String {
    let beginning: String = text.chars().take(60).collect();
    format!("the expression gives '{beginning}', which does not fit {}", data_type::name(of))
}

impl Rule {
    /// `room` is how many items its arrays may have.
    fn read(settings: &Settings<'_>, of: &DataType, room: i64) -> Rule {
        let null_rate = settings.number("null_rate", 0.0..=1.0).unwrap_or(0.0);
        Rule { null_rate, shape: Shape::read(settings, of, room) }
    }

    /// **Errors**: a text that does not fit. The column may then have a part of the value.
    fn push(&self, column: &mut ColumnBuilder, draw: &mut Draw) -> Result<(), String> {
        if draw.dice.0.unit() < self.null_rate {
            column.push_null();
            return Ok(());
        }
        self.shape.push(column, draw)
    }
}

/// Reads the settings under a name, which must be there.
fn within<T>(settings: &Settings<'_>, name: &str, read: impl Fn(&Settings<'_>) -> T) -> Option<T> {
    let Some(inner) = settings.nested(name) else {
        settings.problem(&format!("{name}.expression"), MISSING);
        return None;
    };
    let value = read(&inner);
    settings.absorb(inner.finish());
    Some(value)
}

/// Reads `expression`, and tries whether its texts fit a type.
fn read_template(settings: &Settings<'_>, of: &DataType) -> Template {
    let parsed = settings.text("expression").ok_or((MISSING.to_owned(), None));
    let template = match parsed.and_then(|text| Template::parse(&text)) {
        Ok(template) => template,
        Err((reason, nearest)) => {
            settings.problem_near("expression", reason, nearest);
            return Template::default();
        }
    };
    let mut samples = (0..SAMPLES).map(|seed| template.text(&mut Draw::new(seed, 0).dice, 0));
    let fits = |text: &String| ColumnBuilder::new(of).is_some_and(|mut column| push_text(&mut column, text));
    if let Some(text) = samples.find(|text| !fits(text)) {
        settings.problem("expression", misfit(&text, of));
    }
    template
}

/// The types of the keys and the values, if these are the fields of the entries of a map.
fn entry(fields: &Fields) -> Option<(&DataType, &DataType)> {
    match &fields[..] {
        [key, value] if key.name() == "key" && value.name() == "value" => {
            Some((key.data_type(), value.data_type()))
        }
        _ => None,
    }
}

impl Shape {
    fn read(settings: &Settings<'_>, of: &DataType, room: i64) -> Shape {
        match of {
            DataType::Struct(fields) => {
                let rule = |name, of| within(settings, name, |inner| Rule::read(inner, of, room));
                Shape::Row(fields.iter().filter_map(|field| rule(field.name(), field.data_type())).collect())
            }
            DataType::List(item) => {
                let length = settings.integer("length", 0..=room).unwrap_or(1);
                let (room, length) = (room / length.max(1), length as u64);
                let entry =
                    if let DataType::Struct(fields) = item.data_type() { entry(fields) } else { None };
                match entry {
                    Some((key, DataType::Int32)) if settings.has("expression") => {
                        Shape::Map(length, read_template(settings, key), None)
                    }
                    Some((key, value)) => {
                        let key = within(settings, "key", |inner| read_template(inner, key));
                        let value =
                            within(settings, "value", |inner| Box::new(Rule::read(inner, value, room)));
                        Shape::Map(length, key.unwrap_or_default(), value)
                    }
                    None => Shape::Array(length, Box::new(Shape::read(settings, item.data_type(), room))),
                }
            }
            _ => Shape::Plain(read_template(settings, of)),
        }
    }

    fn push(&self, column: &mut ColumnBuilder, draw: &mut Draw) -> Result<(), String> {
        let push =
            |column: &mut ColumnBuilder, text: String| push_text(column, &text).then_some(()).ok_or(text);
        match (self, column) {
            (Shape::Plain(template), column) => push(column, draw.text(template)?)?,
            (Shape::Row(rules), ColumnBuilder::Row(rows)) => {
                rules.iter().zip(&mut rows.columns).try_for_each(|(rule, field)| rule.push(field, draw))?;
                rows.close();
            }
            (Shape::Array(length, item), ColumnBuilder::List(lists)) => {
                (0..*length).try_for_each(|_| item.push(&mut lists.items, draw))?;
                lists.close();
            }
            (Shape::Map(length, key, value), ColumnBuilder::List(lists)) => {
                let ColumnBuilder::Row(entries) = &mut *lists.items else {
                    unreachable!("a map has entries")
                };
                let mut counts = BTreeMap::<String, u32>::new();
                for _ in 0..*length {
                    *counts.entry(draw.text(key)?).or_default() += 1;
                }
                for (key, count) in counts {
                    push(&mut entries.columns[0], key)?;
                    match value {
                        Some(rule) => rule.push(&mut entries.columns[1], draw)?,
                        None => push(&mut entries.columns[1], count.to_string())?,
                    }
                    entries.close();
                }
                lists.close();
            }
            _ => unreachable!("a shape is read from the type of its column"),
        }
        Ok(())
    }
}

impl Draw {
    fn new(seed: u64, time_us: i64) -> Draw {
        Draw { dice: Dice(SplitMix64::new(seed)), time_us, bytes: 0 }
    }

    fn text(&mut self, template: &Template) -> Result<String, String> {
        let text = template.text(&mut self.dice, self.time_us);
        // Even an empty text takes a place.
        self.bytes += text.len() + size_of::<u64>();
        if self.bytes > TEXT_BYTES_MAX {
            return Err(format!("more than {} MiB in one row", TEXT_BYTES_MAX >> 20));
        }
        Ok(text)
    }
}

/// Adds a text as a value of the column's type, if it is one. A timestamp is also a date and a time of day.
fn push_text(column: &mut ColumnBuilder, text: &str) -> bool {
    let (date, time) = text.split_once(' ').unwrap_or((text, text));
    let pushed = match column {
        ColumnBuilder::Timestamp(times) => read_timestamp(text.as_bytes()).map(|time| times.push(time)),
        ColumnBuilder::Date(days) => read_date(date.as_bytes()).map(|day| days.push(day)),
        ColumnBuilder::Time(times) => read_time(time.as_bytes()).map(|time| times.push(time)),
        ColumnBuilder::Bytes(all) => {
            all.push(text.as_bytes());
            Some(())
        }
        _ => return Conversion::Cast.push(column, text.as_bytes()),
    };
    pushed.is_some()
}
