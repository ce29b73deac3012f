//! The types of Flink's SQL. They say more than the types of a job graph: a `TIMESTAMP` and a `TIMESTAMP_LTZ`
//! are the same column there, and only the planner knows which of them a time zone applies to.

mod parse;

use std::fmt;
use std::sync::Arc;

use arrow_schema::{DataType, Field, TimeUnit};
use weir_core::data_type::map_of;

/// The type of a column or an expression. Whether it may be null is kept beside it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum SqlType {
    /// The type of a bare `NULL`, until its place gives it another.
    Null,
    /// `BOOLEAN`.
    Boolean,
    /// `TINYINT`.
    TinyInt,
    /// `SMALLINT`.
    SmallInt,
    /// `INT`.
    Int,
    /// `BIGINT`.
    BigInt,
    /// `FLOAT`.
    Float,
    /// `DOUBLE`.
    Double,
    /// `DECIMAL(precision, scale)`.
    Decimal(u8, u8),
    /// `STRING`, `VARCHAR(n)` and `CHAR(n)`; as in Flink, lengths are not enforced.
    String,
    /// `BYTES`.
    Bytes,
    /// `DATE`.
    Date,
    /// `TIME(precision)`.
    Time(u8),
    /// `TIMESTAMP(precision)`: what a wall clock shows, kept as if that were UTC.
    Timestamp(u8),
    /// `TIMESTAMP_LTZ(precision)`: an instant, which is read in the time zone of the session.
    TimestampLtz(u8),
    /// `INTERVAL DAY TO SECOND` and its parts. Its column is a `BIGINT` of microseconds.
    IntervalDayTime,
    /// `INTERVAL YEAR TO MONTH` and its parts. Its column is a `BIGINT` of months.
    IntervalYearMonth,
    /// `ARRAY<t>`.
    Array(Box<SqlType>),
    /// `MAP<k, v>`. Its column is an array of its entries.
    Map(Box<SqlType>, Box<SqlType>),
    /// `MULTISET<t>`. Its column is that of a map from its items to how often they are there.
    Multiset(Box<SqlType>),
    /// `ROW<name t, ...>`.
    Row(Vec<(String, SqlType)>),
    /// `STRUCTURED<'class', name t, ...>`. Its column is that of a `ROW`.
    Structured(String, Vec<(String, SqlType)>),
    /// `BITMAP`. Its column is `BYTES` in Roaring's portable format.
    Bitmap,
    /// `VARIANT`. Its column is a `STRING` of JSON.
    Variant,
}

/// A column of a table, a view or a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    /// Its name, as written.
    pub name: String,
    /// Its type.
    pub sql_type: SqlType,
    /// Whether it may be null.
    pub is_nullable: bool,
}

impl SqlType {
    /// `MAP<key, value>`.
    pub fn map(key: &SqlType, value: &SqlType) -> SqlType {
        SqlType::Map(Box::new(key.clone()), Box::new(value.clone()))
    }

    /// The array of the entries of a map.
    pub fn entries(key: &SqlType, value: &SqlType) -> SqlType {
        let parts = vec![("key".to_owned(), key.clone()), ("value".to_owned(), value.clone())];
        SqlType::Array(Box::new(SqlType::Row(parts)))
    }

    /// The types of the keys and of the values of a map, or of the items and the counts of a multiset.
    pub fn entry(&self) -> Option<(&SqlType, &SqlType)> {
        match self {
            SqlType::Map(key, value) => Some((key, value)),
            SqlType::Multiset(item) => Some((item, &SqlType::Int)),
            _ => None,
        }
    }

    /// The types that it is made of; none unless it is nested.
    pub fn parts(&self) -> Vec<&SqlType> {
        match self {
            SqlType::Array(item) | SqlType::Multiset(item) => vec![item],
            SqlType::Map(key, value) => vec![key, value],
            SqlType::Row(fields) | SqlType::Structured(_, fields) => {
                fields.iter().map(|(_, of)| of).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The same with texts as the keys of all maps and as the items of all multisets, as formats have them.
    pub fn with_text_keys(&self) -> SqlType {
        match self {
            SqlType::Array(item) => SqlType::Array(Box::new(item.with_text_keys())),
            SqlType::Map(_, value) => SqlType::map(&SqlType::String, &value.with_text_keys()),
            SqlType::Multiset(_) => SqlType::Multiset(Box::new(SqlType::String)),
            SqlType::Row(fields) => {
                SqlType::Row(fields.iter().map(|(name, of)| (name.clone(), of.with_text_keys())).collect())
            }
            SqlType::Structured(_, fields) => SqlType::Row(fields.clone()).with_text_keys(),
            plain => plain.clone(),
        }
    }

    /// The type of its column.
    pub fn arrow(&self) -> DataType {
        match self {
            SqlType::Null => DataType::Null,
            SqlType::Boolean => DataType::Boolean,
            SqlType::TinyInt => DataType::Int8,
            SqlType::SmallInt => DataType::Int16,
            SqlType::Int => DataType::Int32,
            SqlType::BigInt | SqlType::IntervalDayTime | SqlType::IntervalYearMonth => DataType::Int64,
            SqlType::Float => DataType::Float32,
            SqlType::Double => DataType::Float64,
            SqlType::Decimal(precision, scale) => DataType::Decimal128(*precision, *scale as i8),
            SqlType::String | SqlType::Variant => DataType::Utf8,
            SqlType::Bytes | SqlType::Bitmap => DataType::Binary,
            SqlType::Date => DataType::Date32,
            SqlType::Time(_) => DataType::Time64(TimeUnit::Microsecond),
            SqlType::Timestamp(_) | SqlType::TimestampLtz(_) => weir_core::batch::event_time_type(),
            SqlType::Array(item) => DataType::List(Arc::new(Field::new("item", item.arrow(), true))),
            SqlType::Map(key, value) if **key == SqlType::String => map_of(value.arrow()),
            SqlType::Map(key, value) => SqlType::entries(key, value).arrow(),
            SqlType::Multiset(item) => SqlType::map(item, &SqlType::Int).arrow(),
            SqlType::Row(fields) | SqlType::Structured(_, fields) => {
                DataType::Struct(fields.iter().map(|(name, of)| Field::new(name, of.arrow(), true)).collect())
            }
        }
    }

    /// The name of the type of its column, as the `schema` of a source has it.
    pub fn graph_name(&self) -> String {
        match self {
            SqlType::Null => "NULL".to_owned(),
            SqlType::Timestamp(_) | SqlType::TimestampLtz(_) => "TIMESTAMP".to_owned(),
            SqlType::Array(item) => format!("ARRAY<{}>", item.graph_name()),
            SqlType::Map(key, value) if **key == SqlType::String => {
                format!("MAP<STRING, {}>", value.graph_name())
            }
            SqlType::Map(key, value) => SqlType::entries(key, value).graph_name(),
            SqlType::Multiset(item) => SqlType::map(item, &SqlType::Int).graph_name(),
            SqlType::Row(fields) | SqlType::Structured(_, fields) => {
                format!("ROW<{}>", field_names(fields, SqlType::graph_name))
            }
            plain => weir_core::data_type::name(&plain.arrow()),
        }
    }

    /// Whether it is or has a `BITMAP` or a `VARIANT`, whose columns do not say what they mean.
    pub fn is_opaque(&self) -> bool {
        matches!(self, SqlType::Bitmap | SqlType::Variant) || self.parts().into_iter().any(SqlType::is_opaque)
    }

    /// Whether it is `TINYINT`, `SMALLINT`, `INT` or `BIGINT`.
    pub fn is_integer(&self) -> bool {
        matches!(self, SqlType::TinyInt | SqlType::SmallInt | SqlType::Int | SqlType::BigInt)
    }

    /// Whether it is `FLOAT` or `DOUBLE`.
    pub fn is_approximate(&self) -> bool {
        matches!(self, SqlType::Float | SqlType::Double)
    }

    /// Whether it is a number of any type.
    pub fn is_numeric(&self) -> bool {
        self.is_approximate() || self.exact_digits().is_some()
    }

    /// Whether it is `TIMESTAMP` or `TIMESTAMP_LTZ`.
    pub fn is_timestamp(&self) -> bool {
        matches!(self, SqlType::Timestamp(_) | SqlType::TimestampLtz(_))
    }

    /// Whether it is a date, a time of day or a timestamp.
    pub fn is_temporal(&self) -> bool {
        self.second_digits().is_some()
    }

    /// Whether it is an interval of either kind.
    pub fn is_interval(&self) -> bool {
        matches!(self, SqlType::IntervalDayTime | SqlType::IntervalYearMonth)
    }

    /// Whether it is an array, a map, a multiset, a row or of a structured type.
    pub fn is_nested(&self) -> bool {
        matches!(
            self,
            SqlType::Array(_)
                | SqlType::Map(..)
                | SqlType::Multiset(_)
                | SqlType::Row(_)
                | SqlType::Structured(..)
        )
    }

    /// The precision and the scale of a decimal, or of the decimal that stands for a type of integers.
    pub fn exact_digits(&self) -> Option<(u8, u8)> {
        match self {
            SqlType::TinyInt => Some((3, 0)),
            SqlType::SmallInt => Some((5, 0)),
            SqlType::Int => Some((10, 0)),
            SqlType::BigInt => Some((19, 0)),
            SqlType::Decimal(precision, scale) => Some((*precision, *scale)),
            _ => None,
        }
    }

    /// How many digits of the second a time has.
    pub fn second_digits(&self) -> Option<u8> {
        match self {
            SqlType::Date => Some(0),
            SqlType::Time(digits) | SqlType::Timestamp(digits) | SqlType::TimestampLtz(digits) => {
                Some(*digits)
            }
            _ => None,
        }
    }
}

fn field_names(fields: &[(String, SqlType)], type_name: fn(&SqlType) -> String) -> String {
    let field = |(name, of): &(String, SqlType)| {
        let is_word = name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
        let quote = if is_word { "" } else { "`" };
        format!("{quote}{}{quote} {}", name.replace('`', "``"), type_name(of))
    };
    fields.iter().map(field).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for SqlType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SqlType::Null => "NULL",
            SqlType::Boolean => "BOOLEAN",
            SqlType::TinyInt => "TINYINT",
            SqlType::SmallInt => "SMALLINT",
            SqlType::Int => "INT",
            SqlType::BigInt => "BIGINT",
            SqlType::Float => "FLOAT",
            SqlType::Double => "DOUBLE",
            SqlType::String => "STRING",
            SqlType::Bytes => "BYTES",
            SqlType::Date => "DATE",
            SqlType::IntervalDayTime => "INTERVAL DAY TO SECOND",
            SqlType::IntervalYearMonth => "INTERVAL YEAR TO MONTH",
            SqlType::Decimal(precision, scale) => return write!(f, "DECIMAL({precision}, {scale})"),
            SqlType::Time(precision) => return write!(f, "TIME({precision})"),
            SqlType::Timestamp(precision) => return write!(f, "TIMESTAMP({precision})"),
            SqlType::TimestampLtz(precision) => return write!(f, "TIMESTAMP_LTZ({precision})"),
            SqlType::Array(item) => return write!(f, "ARRAY<{item}>"),
            SqlType::Map(key, value) => return write!(f, "MAP<{key}, {value}>"),
            SqlType::Multiset(item) => return write!(f, "MULTISET<{item}>"),
            SqlType::Row(fields) => return write!(f, "ROW<{}>", field_names(fields, SqlType::to_string)),
            SqlType::Structured(class, fields) => {
                let (class, fields) = (class.replace('\'', "''"), field_names(fields, SqlType::to_string));
                return write!(f, "STRUCTURED<'{class}', {fields}>");
            }
            SqlType::Bitmap => "BITMAP",
            SqlType::Variant => "VARIANT",
        })
    }
}
