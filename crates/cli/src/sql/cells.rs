//! The values of a result as a person reads them: by their SQL types and in the time zone of the session, as
//! Flink's client shows them (pure).

use weir_client::results::shown;
use weir_connector_api::text::read_timestamp;
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_sql::{Column, SqlType};

use super::grid::printable;
use crate::table::Align;

/// One value. Cells of a column sort by their values, with null first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Cell {
    /// Tells null from a text that reads like it, and the two instants of a repeated hour from each other.
    order: Option<i64>,
    pub(super) text: String,
}

impl AsRef<str> for Cell {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

/// The name of a column, and on which side its values stand.
pub(super) fn heading(column: &Column) -> (String, Align) {
    (printable(&column.name), if is_number(&column.sql_type) { Align::Right } else { Align::Left })
}

fn is_number(sql_type: &SqlType) -> bool {
    use SqlType::*;
    matches!(sql_type, TinyInt | SmallInt | Int | BigInt | Float | Double | Decimal(..))
}

/// A value as the worker has sent it, for a person.
pub(super) fn cell(value: &v1::ResultValue, sql_type: &SqlType, zone: TimeZone) -> Cell {
    let text = value.text.as_str();
    let order = match sql_type {
        _ if value.is_null => return Cell { order: None, text: "<NULL>".to_owned() },
        SqlType::Timestamp(_) | SqlType::TimestampLtz(_) => read_timestamp(text.as_bytes()),
        number if is_number(number) => text.parse().ok().map(order_of),
        _ => None,
    };
    Cell {
        order: Some(order.unwrap_or(0)),
        text: shown(text, sql_type, zone).unwrap_or_else(|| printable(text)),
    }
}

/// A whole number that sorts as this one does.
fn order_of(number: f64) -> i64 {
    let bits = number.to_bits() as i64;
    if bits < 0 { bits ^ i64::MAX } else { bits }
}
