//! What a table holds, in the same terms for all databases, and which of its columns a job uses.

use arrow_schema::{DataType, Field, Fields, TimeUnit};
use weir_connector_api::Result;
use weir_core::data_type;
use weir_postgres::{TableName, refused, values};

/// The values of a column.
#[derive(Clone, PartialEq, Debug)]
pub enum Holds {
    Boolean,
    /// From the first to the second.
    Integer(i128, i128),
    Float {
        is_double: bool,
        has_nan: bool,
    },
    /// Precision and scale, if they are limited.
    Decimal(Option<(i32, i32)>),
    Text(TextLimits),
    /// One of these texts.
    Labels(Vec<String>),
    Uuid,
    Json {
        has_nul: bool,
    },
    /// At most so many.
    Bytes(usize),
    /// MySQL has only the years up to 9999 of our era.
    Date {
        has_any_year: bool,
    },
    /// With so many digits after the second.
    Time(usize),
    /// The same. MySQL's instants have only the seconds that 31 bits count.
    Timestamp {
        digits: usize,
        is_instant: bool,
        has_any_year: bool,
    },
    List(Box<Holds>),
    /// A type that only the database can judge. It is read and written as text.
    Other,
}

/// The texts of a column.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TextLimits {
    pub characters_max: usize,
    pub bytes_max: usize,
    pub has_nul: bool,
    pub characters: Characters,
}

/// The characters of a character set.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Characters {
    /// All up to this one.
    UpTo(char),
    /// Those of Windows-1252, which MySQL calls `latin1`.
    Western,
    /// ASCII, and others that only the database knows.
    Unknown,
}

/// Which texts a column takes for equal.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Compares {
    /// Only the same.
    Bytes,
    /// Also those that differ in their padding.
    Padded,
    /// Also those that differ in case, accents and the like.
    Collated,
}

impl TextLimits {
    /// Any text without the character NUL.
    pub const ANY: TextLimits = TextLimits {
        characters_max: usize::MAX,
        bytes_max: usize::MAX,
        has_nul: false,
        characters: Characters::UpTo(char::MAX),
    };
}

/// A column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub holds: Holds,
    /// Its type as the database writes it.
    pub type_name: String,
    /// The type of PostgreSQL whose values are printed like its own, as [`values::fits`] names it.
    pub printed_as: String,
    /// The type to cast a parameter to; from the catalog, and never from a job.
    pub cast: String,
    /// Whether a cast to text gives something else than what is printed, as for `char(n)`.
    pub has_own_text: bool,
    pub compares: Compares,
    pub is_nullable: bool,
    pub has_default: bool,
    pub is_generated: bool,
    /// Whether the database puts the next number in the place of a null.
    pub is_auto_increment: bool,
}

/// A table or view.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// Its name, always with the schema.
    pub name: TableName,
    /// That name, quoted.
    pub quoted: String,
    /// Differs for a later table of the same name.
    pub id: String,
    /// Whether `id` outlasts migrations and failovers. MySQL has only the time of the last rebuild.
    pub keeps_id: bool,
    pub columns: Vec<Column>,
    /// The columns of its primary key, if that has whole columns and holds for all its rows.
    pub primary_key: Vec<String>,
    /// The columns of the unique indexes that an upsert can use, the primary key first.
    pub keys: Vec<Vec<String>>,
    /// The columns of all indexes on which rows can collide. `None` is a part that is no whole column.
    pub colliding_keys: Vec<Vec<Option<String>>>,
    /// Whether it has a foreign key to its own rows.
    pub refers_to_itself: bool,
    /// A key without nulls by which all rows can be read in pages; none if there is no such key.
    pub page_key: Vec<String>,
    /// Why it cannot be written in transactions, with the cure.
    pub unwritable: Option<String>,
    /// Why it may lose committed rows in a crash, with the cure.
    pub volatile: Option<String>,
    /// Whether PostgreSQL's `COPY` can write it.
    pub takes_copy: bool,
}

/// The columns of a table that a job reads or writes, in the order of the job.
#[derive(Clone, Debug)]
pub struct Target {
    pub table: Table,
    pub columns: Vec<Column>,
    /// The indexes into `columns` of the key.
    pub key: Vec<usize>,
}

impl Table {
    /// The column of this name, or else the only one that differs in case alone. Flink does not quote names
    /// for PostgreSQL, so scripts rely on that.
    pub fn column(&self, name: &str) -> Result<&Column> {
        let mut alike = self.columns.iter().filter(|column| column.name.eq_ignore_ascii_case(name));
        let only = alike.next().filter(|_| alike.next().is_none());
        self.columns.iter().find(|column| column.name == name).or(only).ok_or_else(|| {
            let names: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
            refused(format!("the table {} has no column '{name}', only {}", self.quoted, names.join(", ")))
        })
    }

    /// Some of its columns. `key` is among `names`.
    pub fn target<S: AsRef<str>>(&self, names: &[S], key: &[S]) -> Result<Target> {
        let columns = names.iter().map(|name| self.column(name.as_ref()).cloned()).collect::<Result<_>>()?;
        let index = |name: &S| names.iter().position(|other| other.as_ref() == name.as_ref());
        Ok(Target { table: self.clone(), columns, key: key.iter().filter_map(index).collect() })
    }

    /// The columns for these fields, which must be able to take their values.
    pub fn readable(&self, fields: &Fields, key: &[String]) -> Result<Target> {
        let target = self.target(&names(fields), key)?;
        for (field, column) in fields.iter().zip(&target.columns) {
            let is_flag = column.is_flag() && *field.data_type() == DataType::Boolean;
            if !is_flag && !values::fits(&column.printed_as, field.data_type()) {
                let cure = format!("declare it as {}", values::suggestion(&column.printed_as));
                return Err(refused(self.mismatch(field, column, &cure)));
            }
        }
        Ok(target)
    }

    /// Says that the types of a field and its column do not go together.
    pub fn mismatch(&self, field: &Field, column: &Column, cure: &str) -> String {
        let (name, declared) = (&column.name, data_type::name(field.data_type()));
        format!(
            "the column '{name}' of {} is {}, and the job has {declared}: {cure}",
            self.quoted, column.type_name
        )
    }
}

impl Target {
    /// The columns of the key.
    pub fn key_columns(&self) -> Vec<&Column> {
        self.key.iter().map(|index| &self.columns[*index]).collect()
    }

    /// Whether a constraint can refuse the change of one key until that of another is made.
    pub fn ties_rows(&self) -> bool {
        let (table, key) = (&self.table, self.key_columns());
        let changing = || self.columns.iter().chain(table.columns.iter().filter(|of| of.is_generated));
        let collides = |index: &Vec<Option<String>>| {
            let has = |column: &Column| index.iter().flatten().any(|name| *name == column.name);
            !key.iter().copied().all(has) && (index.contains(&None) || changing().any(has))
        };
        !key.is_empty() && (table.refers_to_itself || table.colliding_keys.iter().any(collides))
    }

    /// Whether keys that differ in the job can be equal for the table.
    pub fn merges_keys(&self) -> bool {
        self.key_columns().iter().any(|column| match column.holds {
            Holds::Boolean
            | Holds::Integer(..)
            | Holds::Decimal(_)
            | Holds::Date { .. }
            | Holds::Labels(_) => false,
            Holds::Text(_) | Holds::Bytes(_) => column.compares != Compares::Bytes,
            Holds::Time(digits) | Holds::Timestamp { digits, .. } => digits < 6,
            Holds::Float { .. } | Holds::Uuid | Holds::Json { .. } | Holds::List(_) | Holds::Other => true,
        })
    }

    /// The other columns.
    pub fn value_columns(&self) -> Vec<&Column> {
        let all = self.columns.iter().enumerate();
        all.filter(|(index, _)| !self.key.contains(index)).map(|(_, column)| column).collect()
    }
}

impl Column {
    /// Whether it is a text in MySQL's character set `ascii`.
    pub fn is_ascii(&self) -> bool {
        matches!(self.holds, Holds::Text(TextLimits { characters: Characters::UpTo('\u{7f}'), .. }))
    }

    /// Whether it is how MySQL keeps a `BOOLEAN`: a `TINYINT` or a `BIT(1)`.
    pub fn is_flag(&self) -> bool {
        matches!(self.holds, Holds::Integer(_, max) if max <= 255)
    }
}

impl Holds {
    /// Whether some column can take values of a type: all can but rows, maps and arrays of arrays.
    pub fn any_takes(given: &DataType) -> bool {
        match given {
            DataType::List(item) => !item.data_type().is_nested(),
            other => !other.is_nested(),
        }
    }

    /// Whether values of a type can be written here. Single ones may still be refused.
    pub fn takes(&self, given: &DataType) -> bool {
        use DataType::{
            Binary, Boolean, Date32, Decimal128, Float32, Float64, Int8, Int16, Int32, Int64, Utf8,
        };
        match (given, self) {
            (DataType::Null, _)
            | (Boolean, Holds::Boolean | Holds::Integer(..))
            | (Int8 | Int16 | Int32 | Int64, Holds::Integer(..) | Holds::Decimal(_) | Holds::Text(_))
            | (Int8 | Int16 | Float32, Holds::Float { .. })
            | (Int32 | Int64 | Float64 | Decimal128(_, 0..), Holds::Float { is_double: true, .. })
            | (Float32 | Float64, Holds::Decimal(_))
            | (Utf8, Holds::Text(_) | Holds::Labels(_) | Holds::Uuid | Holds::Json { .. } | Holds::Other)
            | (Binary, Holds::Bytes(_))
            | (Date32, Holds::Date { .. } | Holds::Timestamp { .. } | Holds::Text(_))
            | (DataType::Time64(TimeUnit::Microsecond), Holds::Time(_) | Holds::Text(_))
            | (DataType::Timestamp(TimeUnit::Microsecond, _), Holds::Timestamp { .. } | Holds::Text(_)) => {
                true
            }
            (Decimal128(_, scale), Holds::Decimal(_) | Holds::Text(_)) => *scale >= 0,
            (Decimal128(_, scale), Holds::Integer(..)) => *scale == 0,
            (DataType::List(item), Holds::List(holds)) => holds.takes(item.data_type()),
            _ => false,
        }
    }
}

/// The names of fields.
pub fn names(fields: &Fields) -> Vec<String> {
    fields.iter().map(|field| field.name().clone()).collect()
}
