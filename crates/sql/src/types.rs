//! The types of Flink's SQL. They say more than the types of a job graph: a `TIMESTAMP` and a `TIMESTAMP_LTZ`
//! are the same column there, and only the planner knows which of them a time zone applies to.

use std::fmt;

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
    /// `INTERVAL DAY TO SECOND` and its parts.
    IntervalDayTime,
    /// `INTERVAL YEAR TO MONTH` and its parts.
    IntervalYearMonth,
    /// `ARRAY<t>`.
    Array(Box<SqlType>),
    /// `MAP<STRING, t>`, with the type of its values.
    Map(Box<SqlType>),
    /// `ROW<name t, ...>`.
    Row(Vec<(String, SqlType)>),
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
            SqlType::Map(value) => return write!(f, "MAP<STRING, {value}>"),
            SqlType::Row(fields) => {
                let fields: Vec<_> = fields.iter().map(|(name, of)| format!("{name} {of}")).collect();
                return write!(f, "ROW<{}>", fields.join(", "));
            }
        })
    }
}
