//! The settings of `datagen`. The factory reads them to check them, the reader to use them.

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::Settings;
use weir_formats::schema::read_schema;

use super::values::Rule;
use crate::numbered::{LENGTH_MAX, Numbering, read_fields};

/// Everything a user sets on `datagen`.
#[derive(Clone, Debug)]
pub(super) struct DatagenSettings {
    pub(super) schema: SchemaRef,
    /// One for each column.
    pub(super) rules: Vec<Rule>,
    pub(super) numbering: Numbering,
}

impl DatagenSettings {
    /// Reads the settings; `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>) -> Option<DatagenSettings> {
        let mut numbering = Numbering::read(&crate::options::DATAGEN, settings);
        settings.allow("fields");
        let schema = read_schema(settings)?;
        let rules = read_rules(settings, &schema);
        numbering.rows = rules.iter().filter_map(Rule::rows_max).chain(numbering.rows).min();
        Some(DatagenSettings { schema, rules, numbering })
    }
}

fn read_rules(settings: &Settings<'_>, schema: &Schema) -> Vec<Rule> {
    read_fields(settings, schema, |given, field| {
        given.map(|given| read_rule(given, field)).unwrap_or_default()
    })
}

/// The rules for the fields of a row, or the one for the items of an array.
fn read_parts(settings: &Settings<'_>, of: &DataType) -> Vec<Rule> {
    match of {
        DataType::Struct(fields) => read_rules(settings, &Schema::new(fields.clone())),
        DataType::List(item) => Vec::from_iter(settings.nested("element").map(|given| {
            let rule = read_rule(&given, item);
            settings.absorb(given.finish());
            if rule.rows_max().is_some() {
                settings.problem("element", "the items of an array or a map cannot be a sequence");
            }
            rule
        })),
        _ => Vec::new(),
    }
}

/// Reads only the settings that the type of the column has, so that others are reported as unknown.
fn read_rule(settings: &Settings<'_>, field: &Field) -> Rule {
    let (mut rule, of) = (Rule::default(), field.data_type());
    let most = match of {
        DataType::Int8 => i8::MAX.into(),
        DataType::Int16 => i16::MAX.into(),
        DataType::Int32 => i32::MAX.into(),
        DataType::Decimal128(precision, scale) => {
            10i64.checked_pow(u32::from(precision - *scale as u8)).map_or(i64::MAX, |power| power - 1)
        }
        _ => i64::MAX,
    };
    let bounds = if of.is_integer() { -most - 1..=most } else { -most..=most };
    if settings.choice("kind", &["random", "sequence"]) == Some("sequence") {
        if !of.is_numeric() && *of != DataType::Utf8 {
            settings.problem("kind", "only numbers and texts can be a sequence");
        }
        rule.sequence = settings.integer("start", bounds.clone()).zip(settings.integer("end", bounds));
        if rule.sequence.is_none_or(|(start, end)| start > end) {
            settings.problem("end", "a sequence needs a 'start', and an 'end' that is not below it");
        }
        return rule;
    }
    if field.is_nullable() {
        rule.null_rate = settings.number("null_rate", 0.0..=1.0).unwrap_or(0.0);
    }
    rule.parts = read_parts(settings, of);
    match of {
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            rule.wholes = (settings.integer("min", bounds.clone()), settings.integer("max", bounds));
        }
        DataType::Float32 | DataType::Float64 | DataType::Decimal128(..) => {
            let bounds = || f64::from(f32::MIN)..=f64::from(f32::MAX);
            rule.numbers = (settings.number("min", bounds()), settings.number("max", bounds()));
        }
        DataType::Utf8 | DataType::Binary | DataType::List(_) => {
            rule.length = settings.integer("length", 0..=LENGTH_MAX).map(|length| length as u64);
            rule.has_any_length = settings.boolean("var_len").unwrap_or(false);
        }
        DataType::Timestamp(..) => {
            rule.past_ms_max = settings.duration("max_past").unwrap_or_default().as_millis() as u64;
        }
        _ => {}
    }
    if matches!(rule.wholes, (Some(min), Some(max)) if min > max)
        || matches!(rule.numbers, (Some(min), Some(max)) if min > max)
    {
        settings.problem("min", "is greater than 'max'");
    }
    rule
}
