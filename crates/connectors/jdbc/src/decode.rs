//! Turns the rows of a query into columns of the job, for scans and lookups alike. *Pure*.

use arrow_schema::{DataType, Field, FieldRef, Fields};
use weir_connector_api::{BadRecord, OperatorError, Result};
use weir_postgres::values::RowDecoder;
use weir_postgres::{Padding, refused};

use crate::address::{Address, ZeroDates};
use crate::dialect::CheckedRow;
use crate::table::{Column, Holds, Target};
use crate::writer::BAD_RECORD;

/// Collects the rows of a table.
pub struct Decoder<'a> {
    pub rows: RowDecoder,
    fields: &'a Fields,
    target: &'a Target,
    zero_dates: ZeroDates,
    /// The indexes of MySQL's dates and timestamps that are read as such, and whether each is an instant.
    dates: Vec<(usize, bool)>,
    is_strict: bool,
    /// The indexes of the booleans that come as numbers.
    flags: Vec<usize>,
    /// The indexes of the texts that must be ASCII.
    ascii: Vec<usize>,
    target_key: Option<Vec<String>>,
}

/// MySQL would make any number but 0 true.
fn comes_as_number(address: &Address, field: &Field, column: &Column) -> bool {
    (address.is_strict || address.target_key.is_some())
        && column.is_flag()
        && *field.data_type() == DataType::Boolean
}

/// The fields as a query must print them for a [`Decoder`].
pub fn asked_fields(address: &Address, fields: &Fields, target: &Target) -> Fields {
    let asked = |(field, column): (&FieldRef, &Column)| match comes_as_number(address, field, column) {
        true => Field::new(field.name(), DataType::Int16, true).into(),
        false => FieldRef::clone(field),
    };
    fields.iter().zip(&target.columns).map(asked).collect()
}

/// The names of the fields that are read from a `char(n)` of PostgreSQL.
fn char_fields<'a>(fields: &'a Fields, target: &Target) -> Vec<&'a str> {
    let pairs = fields.iter().zip(&target.columns);
    let of_type = pairs.filter(|(_, column)| column.printed_as == Padding::TYPE_NAME);
    of_type.map(|(field, _)| field.name().as_str()).collect()
}

/// Refuses a job that asks for the padding of one of those, or may have it in its state.
pub fn check_padding(address: &Address, fields: &Fields, target: &Target) -> Result<()> {
    char_fields(fields, target).into_iter().try_for_each(|name| address.padding.check(name))
}

impl<'a> Decoder<'a> {
    /// `target` has the column of each field.
    pub fn new(address: &Address, fields: &'a Fields, target: &'a Target) -> Result<Decoder<'a>> {
        let (mut exact, mut dates, mut flags) = (Vec::new(), Vec::new(), Vec::new());
        for (index, (field, column)) in fields.iter().zip(&target.columns).enumerate() {
            let is_exact = address.target_key.is_some()
                || target.table.page_key.contains(&column.name)
                || address.is_strict && column.printed_as.ends_with("numeric");
            exact.extend(is_exact.then(|| field.name().clone()));
            flags.extend(comes_as_number(address, field, column).then_some(index));
            match column.holds {
                _ if *field.data_type() == DataType::Utf8 => {}
                Holds::Date { has_any_year: false } => dates.push((index, false)),
                Holds::Timestamp { has_any_year: false, is_instant, .. } => dates.push((index, is_instant)),
                _ => {}
            }
        }
        let mut rows =
            RowDecoder::for_job(fields, &address.times, &exact).map_err(OperatorError::internal)?;
        check_padding(address, fields, target)?;
        for name in char_fields(fields, target) {
            rows.trim(name);
        }
        let Address { zero_dates, is_strict, .. } = *address;
        let target_key = address.target_key.clone();
        let ascii = (0..fields.len()).filter(|index| target.columns[*index].is_ascii()).collect();
        Ok(Decoder { rows, fields, target, zero_dates, dates, is_strict, flags, ascii, target_key })
    }

    /// Adds a row, or returns it if it does not fit the fields.
    ///
    /// **Errors**: it does not fit, and the types are strict.
    pub fn push(&mut self, (mut row, mut invalid): CheckedRow) -> Result<Option<Box<BadRecord>>> {
        let is_beyond_ascii = |index: &usize| row[*index].as_ref().is_some_and(|text| !text.is_ascii());
        invalid.extend(self.ascii.iter().copied().filter(is_beyond_ascii));
        for &index in &self.flags {
            match &mut row[index] {
                Some(text) if text == "0" => "f".clone_into(text),
                Some(text) if text == "1" => "t".clone_into(text),
                _ => {}
            }
        }
        for &(index, is_instant) in &self.dates {
            let Some(text) = &mut row[index] else { continue };
            match (text.contains("-00"), self.zero_dates) {
                (false, _) if is_instant => text.push_str("+00"),
                (true, ZeroDates::Null) if self.fields[index].is_nullable() => row[index] = None,
                (true, ZeroDates::FirstDay) => *text = text.replace("0000-00-00", "0001-01-01"),
                _ => {}
            }
        }
        let pushed = match invalid.first() {
            Some(&index) => {
                let character_set = if self.ascii.contains(&index) { "ASCII" } else { "UTF-8" };
                Err(format!("column '{}' is not valid {character_set}", self.fields[index].name()))
            }
            None => self.rows.push(row.iter().map(|value| value.as_ref().map(String::as_bytes))),
        };
        let Err(reason) = pushed else { return Ok(None) };
        if let Some(key) = &self.target_key
            && !invalid.iter().any(|index| key.contains(self.fields[*index].name()))
        {
            let values = self.fields.iter().zip(&row);
            let of_key = values.map(|(field, value)| value.as_ref().filter(|_| key.contains(field.name())));
            if self.rows.push(of_key.map(|value| value.map(String::as_bytes))).is_ok() {
                return Ok(None);
            }
        }
        let table = &self.target.table.quoted;
        if self.is_strict && !invalid.is_empty() {
            return Err(refused(format!("in {table}, {reason}: correct the value")));
        }
        if self.is_strict {
            return Err(refused(format!(
                "in {table}, {reason}: declare the table yourself, without the options of its catalog. A \
                 STRING keeps the value, and another type takes the nearest one or makes a dead letter"
            )));
        }
        let values = self.fields.iter().zip(row).map(|(field, value)| (field.name().clone(), value.into()));
        let json = serde_json::Value::Object(values.collect()).to_string();
        let bad = BadRecord::of_row((BAD_RECORD, reason), Some(json.as_bytes()), None);
        Ok(Some(Box::new(BadRecord { source: Some(table.clone()), ..bad })))
    }
}
