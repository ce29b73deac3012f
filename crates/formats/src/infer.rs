//! Finds the type of a column from a sample of its values (pure). The formats say which types each value
//! fits; what fits none is a text, so that no value of the sample is lost.

use weir_connector_spec::{Column, SqlType};

const TYPE_COUNT: usize = 5;
/// The types that a column can get, the narrowest first. Later records may need all digits.
pub(crate) static TYPES: [SqlType; TYPE_COUNT] =
    [SqlType::Boolean, SqlType::BigInt, SqlType::Double, SqlType::Date, SqlType::Timestamp(6)];

/// Most columns of a file, as of a table.
pub(crate) const COLUMNS_MAX: usize = 1_000;

/// The longest record that a source reads by default.
pub(crate) const RECORD_BYTES_MAX: usize = 1 << 20;

/// Whether a `DOUBLE` has all digits of a whole number.
pub(crate) fn is_exact_double(number: i64) -> bool {
    number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS
}

/// What the values of a column have shown so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TypeEvidence {
    /// For each of the [`TYPES`], whether a value does not fit it.
    is_excluded: [bool; TYPE_COUNT],
    pub(crate) has_values: bool,
    has_zones: bool,
}

impl TypeEvidence {
    /// Counts a value that is not null. `text` is its text, if it may be a time.
    pub(crate) fn add(&mut self, text: &str, fits: impl Fn(&SqlType) -> bool) {
        for (is_excluded, of) in self.is_excluded.iter_mut().zip(&TYPES) {
            *is_excluded = *is_excluded || !fits(of);
        }
        self.has_values = true;
        self.has_zones |= text.split_once(':').is_some_and(|(_, rest)| rest.contains(['Z', 'z', '+', '-']));
    }

    /// Counts the values of the same column in another file.
    pub(crate) fn merge(&mut self, other: TypeEvidence) {
        self.is_excluded.iter_mut().zip(other.is_excluded).for_each(|(own, other)| *own |= other);
        self.has_values |= other.has_values;
        self.has_zones |= other.has_zones;
    }

    /// Gives up the type that it has now. Returns false if that is a text.
    pub(crate) fn widen(&mut self) -> bool {
        self.narrowest().map(|at| self.is_excluded[at] = true).is_some()
    }

    pub(crate) fn sql_type(&self) -> SqlType {
        match self.narrowest().map(|at| TYPES[at].clone()) {
            Some(SqlType::Timestamp(digits)) if self.has_zones => SqlType::TimestampLtz(digits),
            found => found.unwrap_or(SqlType::String),
        }
    }

    fn narrowest(&self) -> Option<usize> {
        self.is_excluded.iter().position(|is_excluded| !is_excluded).filter(|_| self.has_values)
    }
}

/// A sample cannot show that a column has no nulls.
pub(crate) fn column(name: String, sql_type: SqlType) -> Column {
    Column { name, sql_type, is_nullable: true }
}

pub(crate) fn too_many_columns() -> String {
    format!("it has more than {COLUMNS_MAX} columns")
}
