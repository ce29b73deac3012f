//! Compares a type of messages with the columns of the job (pure). The result says what to do with each field
//! number.

use arrow_schema::{DataType, Field};
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

use crate::registry::ColumnPath;

/// How to read messages of one type.
pub(super) struct MessagePlan {
    /// By their numbers.
    pub(super) fields: Vec<FieldPlan>,
    /// Columns without a field.
    pub(super) absent: Vec<usize>,
    /// The number of a field, and a column that it clears: of the fields of a `oneof` the last one counts.
    pub(super) rivals: Vec<(u32, usize)>,
}

/// How to read a field.
pub(super) struct FieldPlan {
    pub(super) number: u32,
    pub(super) column: usize,
    pub(super) reading: Reading,
    pub(super) is_repeated: bool,
    /// Whether a message says that the field has no value. Otherwise it has its default then.
    pub(super) can_be_absent: bool,
    pub(super) is_required: bool,
    /// The field as it would be written with its default, if that takes the place of null.
    pub(super) default: Option<Vec<u8>>,
}

/// How to read a value.
pub(super) enum Reading {
    Whole(Encoding),
    Boolean,
    Float,
    Double,
    Text,
    Bytes,
    /// The names of the numbers.
    Symbol(Vec<(i32, String)>),
    /// A message with seconds and nanoseconds.
    Timestamp,
    /// A message with a year, a month and a day.
    Date,
    /// A message with hours, minutes, seconds and nanoseconds.
    TimeOfDay,
    /// A message with the bytes of a number, its precision and its scale.
    Decimal,
    /// Milliseconds.
    Millis(Encoding),
    Message(Box<MessagePlan>),
    /// A message with one field, number 1, that is there to tell null from the default.
    Wrapped(Box<Reading>),
}

/// How a whole number is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Signed,
    Unsigned,
    /// With the sign in the lowest bit.
    ZigZag,
    /// Of the varints of these three only the lowest 32 bits count.
    Signed32,
    Unsigned32,
    ZigZag32,
    Fixed32 {
        is_signed: bool,
    },
    Fixed64 {
        is_signed: bool,
    },
}

impl MessagePlan {
    /// Compares a type with columns, or with the fields of a row.
    ///
    /// **Errors**: why such messages cannot be read.
    pub(super) fn new(
        message: &MessageDescriptor,
        (columns, path): (&[&Field], &[String]),
        missing: &mut Vec<ColumnPath>,
    ) -> Result<MessagePlan, String> {
        let (mut fields, mut absent, mut rivals) = (Vec::new(), Vec::new(), Vec::new());
        for (index, column) in columns.iter().enumerate() {
            let path: ColumnPath = path.iter().cloned().chain([column.name().clone()]).collect();
            let Some(field) = message.get_field_by_name(column.name()) else {
                missing.push(path);
                absent.push(index);
                continue;
            };
            let wrong = |reason| format!("column '{}': {reason}", path.join("."));
            let is_repeated = field.is_list() || field.is_map();
            let of_type = match column.data_type() {
                DataType::List(item) if is_repeated => item.data_type(),
                other if !is_repeated => other,
                other => {
                    let column = weir_core::data_type::name(other);
                    return Err(wrong(format!("the writer has a repeated field, and the job {column}")));
                }
            };
            if let Some(oneof) = field.containing_oneof() {
                rivals.extend(
                    oneof.fields().filter(|other| *other != field).map(|other| (other.number(), index)),
                );
            }
            fields.push(FieldPlan {
                number: field.number(),
                column: index,
                reading: reading(&field, (of_type, &path), missing).map_err(wrong)?,
                is_repeated,
                can_be_absent: field.supports_presence(),
                is_required: !column.is_nullable(),
                default: None,
            });
        }
        fields.sort_by_key(|field| field.number);
        Ok(MessagePlan { fields, absent, rivals })
    }

    /// Gives the absent fields of this type their defaults, also within rows.
    pub(super) fn use_defaults(&mut self, message: &MessageDescriptor) {
        for plan in &mut self.fields {
            let Some(field) = message.get_field(plan.number) else { continue };
            if let (Reading::Message(inner), Kind::Message(of_type)) = (&mut plan.reading, field.kind()) {
                inner.use_defaults(&of_type);
            }
            if plan.can_be_absent {
                let mut alone = DynamicMessage::new(message.clone());
                let is_set = alone.try_set_field(&field, Value::default_value_for_field(&field)).is_ok();
                plan.default = is_set.then(|| alone.encode_to_vec());
            }
        }
    }

    /// A column that may not be null and has no field.
    pub(super) fn lacks_required<'c>(&self, columns: &[&'c Field]) -> Option<&'c str> {
        let absent = self.absent.iter().map(|index| columns[*index]);
        absent.into_iter().find(|column| !column.is_nullable()).map(|column| column.name().as_str())
    }
}

fn reading(
    field: &FieldDescriptor,
    (column, path): (&DataType, &[String]),
    missing: &mut Vec<ColumnPath>,
) -> Result<Reading, String> {
    use DataType as To;
    let is_number =
        column.is_signed_integer() || matches!(column, To::Float32 | To::Float64 | To::Decimal128(..));
    let kind = field.kind();
    if let Some(encoding) = encoding(&kind) {
        return match column {
            To::Timestamp(..) => Ok(Reading::Millis(encoding)),
            _ if is_number => Ok(Reading::Whole(encoding)),
            _ => Err(differs(&kind, column)),
        };
    }
    Ok(match (&kind, column) {
        (Kind::Bool, To::Boolean) => Reading::Boolean,
        (Kind::Float, To::Float32 | To::Float64) => Reading::Float,
        (Kind::Double, To::Float32 | To::Float64) => Reading::Double,
        (Kind::String, To::Utf8 | To::Timestamp(..) | To::Date32 | To::Time64(_) | To::Decimal128(..)) => {
            Reading::Text
        }
        (Kind::Bytes, To::Binary) => Reading::Bytes,
        (Kind::Enum(_), to) if to.is_signed_integer() => Reading::Whole(Encoding::Signed32),
        (Kind::Enum(symbols), To::Utf8) => {
            Reading::Symbol(symbols.values().map(|value| (value.number(), value.name().to_owned())).collect())
        }
        (Kind::Message(message), to) => match (message.full_name(), to) {
            ("google.protobuf.Timestamp", To::Timestamp(..)) => Reading::Timestamp,
            ("google.type.Date", To::Date32) => Reading::Date,
            ("google.type.TimeOfDay", To::Time64(_)) => Reading::TimeOfDay,
            ("confluent.type.Decimal", To::Decimal128(..)) => Reading::Decimal,
            (_, To::Struct(fields)) => {
                let fields: Vec<&Field> = fields.iter().map(AsRef::as_ref).collect();
                Reading::Message(Box::new(MessagePlan::new(message, (&fields, path), missing)?))
            }
            _ => {
                let value = wrapped(message).ok_or_else(|| differs(&kind, column))?;
                Reading::Wrapped(Box::new(reading(&value, (column, path), missing)?))
            }
        },
        _ => return Err(differs(&kind, column)),
    })
}

fn differs(kind: &Kind, column: &DataType) -> String {
    format!("the writer has {kind:?}, and the job {}", weir_core::data_type::name(column))
}

fn encoding(kind: &Kind) -> Option<Encoding> {
    Some(match kind {
        Kind::Int32 => Encoding::Signed32,
        Kind::Int64 => Encoding::Signed,
        Kind::Uint32 => Encoding::Unsigned32,
        Kind::Uint64 => Encoding::Unsigned,
        Kind::Sint32 => Encoding::ZigZag32,
        Kind::Sint64 => Encoding::ZigZag,
        Kind::Fixed32 => Encoding::Fixed32 { is_signed: false },
        Kind::Sfixed32 => Encoding::Fixed32 { is_signed: true },
        Kind::Fixed64 => Encoding::Fixed64 { is_signed: false },
        Kind::Sfixed64 => Encoding::Fixed64 { is_signed: true },
        _ => return None,
    })
}

/// The one field of a type that is only there to tell null from the default, or a number from a text.
pub(super) fn wrapped(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    if message.full_name() == "google.type.Decimal" {
        return message.get_field(1);
    }
    let name = message.full_name().strip_prefix("google.protobuf.")?;
    message.get_field(1).filter(|_| name.ends_with("Value") && name != "Value")
}
