//! Columns between Weir and Iceberg: which types match, and how values get from one to the other (pure).
//!
//! Files have their columns by id, at every depth, so that a renamed or moved one keeps its values. Iceberg's
//! maps are Arrow's, and Weir's are lists of entries. Both of its kinds of timestamps count as UTC.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, ListArray, RecordBatch, RecordBatchOptions, StructArray, new_null_array};
use arrow_buffer::OffsetBuffer;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::TimeUnit::Microsecond;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use iceberg::spec::{NestedField, PrimitiveType, StructType, Type};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde_json::{Value as Json, json};
use weir_core::data_type;
use weir_formats::parquet::distinct_maps;

/// By the id of a field, the names that it has in files without ids.
pub type MappedNames = BTreeMap<i32, Vec<String>>;

/// Columns as the schema of a table declares them, with ids after `last_id`. All may be null: whether the
/// results of a query can be changes with the query.
///
/// **Errors**: why no table can have them.
pub fn declared(fields: &Fields, last_id: &mut i32) -> Result<Vec<Json>, String> {
    fields.iter().map(|field| declared_field(field, last_id)).collect()
}

fn declared_field(field: &Field, last_id: &mut i32) -> Result<Json, String> {
    let (id, name) = (next(last_id), field.name());
    let of = declared_type((name, field.data_type()), last_id)?;
    Ok(json!({ "id": id, "name": name, "required": false, "type": of }))
}

fn next(last_id: &mut i32) -> i32 {
    *last_id += 1;
    *last_id
}

fn declared_type((name, of): (&str, &DataType), last_id: &mut i32) -> Result<Json, String> {
    if let DataType::Map(entries, _) = of
        && let DataType::Struct(pair) = entries.data_type()
    {
        let ids = [next(last_id), next(last_id)];
        let key = declared_type((name, pair[0].data_type()), last_id)?;
        let value = declared_type((name, pair[1].data_type()), last_id)?;
        return Ok(json!({
            "type": "map", "key-id": ids[0], "key": key,
            "value-id": ids[1], "value": value, "value-required": false,
        }));
    }
    Ok(match of {
        DataType::Boolean => json!("boolean"),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => json!("int"),
        DataType::Int64 => json!("long"),
        DataType::Float32 => json!("float"),
        DataType::Float64 => json!("double"),
        DataType::Decimal128(precision, scale @ 0..) => json!(format!("decimal({precision}, {scale})")),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => json!("string"),
        DataType::Binary => json!("binary"),
        DataType::Date32 => json!("date"),
        DataType::Time64(Microsecond) => json!("time"),
        DataType::Timestamp(Microsecond, zone) => {
            json!(if zone.is_none() { "timestamp" } else { "timestamptz" })
        }
        DataType::List(item) => {
            let id = next(last_id);
            let item = declared_type((name, item.data_type()), last_id)?;
            json!({ "type": "list", "element-id": id, "element": item, "element-required": false })
        }
        DataType::Struct(fields) => json!({ "type": "struct", "fields": declared(fields, last_id)? }),
        _ => return Err(format!("Iceberg has no type {}: cast '{name}', as to STRING", data_type::name(of))),
    })
}

/// A field of a table as its files have it, with its id.
pub fn stored(field: &NestedField) -> Field {
    let of = match &*field.field_type {
        Type::Primitive(of) => stored_type(of),
        Type::Struct(of) => DataType::Struct(of.fields().iter().map(|field| stored(field)).collect()),
        Type::List(of) => DataType::List(Arc::new(stored(&of.element_field))),
        Type::Map(of) => {
            let entry = vec![stored(&of.key_field), stored(&of.value_field)];
            DataType::Map(Arc::new(Field::new_struct("key_value", entry, false)), false)
        }
    };
    let id = (PARQUET_FIELD_ID_META_KEY.to_owned(), field.id.to_string());
    Field::new(&field.name, of, !field.required).with_metadata([id])
}

fn stored_type(of: &PrimitiveType) -> DataType {
    match of {
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Int => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal { precision, scale } => DataType::Decimal128(*precision as u8, *scale as i8),
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Time => DataType::Time64(Microsecond),
        PrimitiveType::Timestamp => DataType::Timestamp(Microsecond, None),
        PrimitiveType::Timestamptz => DataType::Timestamp(Microsecond, Some("+00:00".into())),
        // No type of Weir takes these without rounding; nothing fits an interval.
        PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs => DataType::Duration(Microsecond),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Uuid => DataType::FixedSizeBinary(16),
        PrimitiveType::Fixed(length) => DataType::FixedSizeBinary(*length as i32),
        PrimitiveType::Binary => DataType::Binary,
    }
}

/// Whether a type that is not nested takes the values of another without rounding. Single values may still be
/// too large, or of another length.
fn fits(from: &DataType, to: &DataType) -> bool {
    use DataType::{
        Binary, Decimal128, FixedSizeBinary, Int8, Int16, Int32, Time32, Time64, Timestamp, Utf8,
    };
    match (from, to) {
        (Decimal128(from_digits, from_scale), Decimal128(digits, scale)) => {
            let whole = |digits: &u8, scale: &i8| i16::from(*digits) - i16::from(*scale);
            from_scale <= scale && whole(from_digits, from_scale) <= whole(digits, scale)
        }
        // Iceberg has no smaller integers, so what was written as one must be readable as one.
        (Int32, Int8 | Int16)
        | (Timestamp(..), Timestamp(..))
        | (Time32(_) | Time64(_), Time64(_))
        | (Binary, FixedSizeBinary(_))
        | (FixedSizeBinary(_), Binary)
        | (DataType::LargeUtf8 | DataType::Utf8View, Utf8) => true,
        _ if from.is_integer() && to.is_integer() || from.is_floating() && to.is_floating() => {
            from.primitive_width() <= to.primitive_width()
        }
        _ => from == to,
    }
}

/// Files would have to mark a `uuid` as one, which the Parquet writer does not do.
pub fn is_writable(of: &Type) -> bool {
    *of != Type::Primitive(PrimitiveType::Uuid)
}

/// Whether a column of a table takes what a sink writes to it.
pub fn holds(column: &Type, written: &DataType) -> bool {
    let in_entry = |entry: &DataType, name: &str, field: &NestedField| match entry {
        DataType::Struct(of) if of.len() == 2 => {
            of.find(name).is_some_and(|(_, of)| holds(&field.field_type, of.data_type()))
        }
        _ => false,
    };
    match (column, written) {
        (Type::Primitive(of), _) => is_writable(column) && fits(written, &stored_type(of)),
        (Type::List(of), DataType::List(item)) => holds(&of.element_field.field_type, item.data_type()),
        (Type::Map(of), DataType::List(entry)) => {
            in_entry(entry.data_type(), "key", &of.key_field)
                && in_entry(entry.data_type(), "value", &of.value_field)
        }
        (Type::Struct(of), DataType::Struct(fields)) => {
            let has_place = |field: &FieldRef| {
                of.field_by_name(field.name()).is_some_and(|to| holds(&to.field_type, field.data_type()))
            };
            fields.iter().all(has_place)
                && of.fields().iter().all(|to| !to.required || fields.find(&to.name).is_some())
        }
        _ => false,
    }
}

/// The id that a field has in a file.
pub fn id_of(field: &Field) -> Option<i32> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()
}

/// A field that is wanted, and how to find its values among other fields.
#[derive(Debug)]
pub struct Wanted {
    pub field: FieldRef,
    /// Its id in the table, when it is read from files. It counts in those that have ids.
    pub id: Option<i32>,
    names: Vec<String>,
    /// Its fields, or its one kind of item.
    parts: Vec<Wanted>,
}

impl Wanted {
    fn by_name(field: &FieldRef) -> Wanted {
        let parts = match field.data_type() {
            DataType::Struct(fields) => fields.iter().map(Wanted::by_name).collect(),
            DataType::List(item) | DataType::Map(item, _) => vec![Wanted::by_name(item)],
            _ => Vec::new(),
        };
        Wanted { field: Arc::clone(field), id: None, names: vec![field.name().clone()], parts }
    }

    /// **Errors**: continues a sentence about the table.
    fn all_by_id(fields: &Fields, of: &StructType, mapped: &MappedNames) -> Result<Vec<Wanted>, String> {
        let find = |field: &FieldRef| {
            let column = of.field_by_name(field.name()).ok_or_else(|| {
                let names = Vec::from_iter(of.fields().iter().map(|field| field.name.as_str()));
                format!("has no column '{}': it has {}", field.name(), names.join(", "))
            })?;
            Wanted::by_id(field, column, mapped)
        };
        fields.iter().map(find).collect()
    }

    fn by_id(field: &FieldRef, column: &NestedField, mapped: &MappedNames) -> Result<Wanted, String> {
        let name = &column.name;
        if column.initial_default.is_some() {
            return Err(format!("has a default for older rows in '{name}', which Weir would read as null"));
        }
        let parts = match (&*column.field_type, field.data_type()) {
            (Type::Primitive(of), declared) if fits(&stored_type(of), declared) => Vec::new(),
            (Type::Struct(of), DataType::Struct(fields)) => Wanted::all_by_id(fields, of, mapped)?,
            (Type::List(of), DataType::List(item)) => vec![Wanted::by_id(item, &of.element_field, mapped)?],
            (Type::Map(of), DataType::List(entry)) => {
                let pair = StructType::new(vec![Arc::clone(&of.key_field), Arc::clone(&of.value_field)]);
                vec![Wanted::by_id(entry, &NestedField::required(column.id, name, pair.into()), mapped)?]
            }
            (of, declared) => {
                return Err(format!("has '{name}' as {of}: declare that, not {}", data_type::name(declared)));
            }
        };
        let names = mapped.get(&column.id).cloned().unwrap_or_default();
        Ok(Wanted { field: Arc::clone(field), id: Some(column.id), names, parts })
    }

    /// Takes the values of the field with its own id, or of the one that it has replaced.
    fn inherit(&mut self, replaced: &BTreeMap<i32, i32>) {
        self.id = id_of(&self.field).map(|id| *replaced.get(&id).unwrap_or(&id));
        self.parts.iter_mut().for_each(|part| part.inherit(replaced));
    }

    fn take_names(&mut self, mapped: &MappedNames) {
        self.names = self.id.and_then(|id| mapped.get(&id)).cloned().unwrap_or_default();
        self.parts.iter_mut().for_each(|part| part.take_names(mapped));
    }

    /// Which of these fields has its values.
    pub fn position(&self, fields: &Fields) -> Option<usize> {
        fields.iter().position(|field| match self.id.zip(id_of(field)) {
            Some((wanted, id)) => wanted == id,
            None => self.names.contains(field.name()),
        })
    }

    /// Its values among these; nulls if they lack it.
    fn taken_from(&self, all: &StructArray) -> Result<ArrayRef, ArrowError> {
        match self.position(all.fields()) {
            Some(index) => self.converted(all.column(index)),
            None => Ok(new_null_array(self.field.data_type(), all.len())),
        }
    }

    fn converted(&self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let (from, to, nulls) = (values.data_type(), self.field.data_type(), values.nulls().cloned());
        Ok(match (from, to) {
            (DataType::Null, _) => new_null_array(to, values.len()),
            (DataType::Struct(_), DataType::Struct(fields)) => {
                let parts = self.parts.iter().map(|part| part.taken_from(values.as_struct()));
                let parts = parts.collect::<Result<_, _>>()?;
                Arc::new(StructArray::try_new_with_length(fields.clone(), parts, nulls, values.len())?)
            }
            (DataType::List(_) | DataType::Map(..), DataType::List(item) | DataType::Map(item, _)) => {
                let (offsets, items): (_, &dyn Array) = match values.as_map_opt() {
                    Some(map) => (map.offsets(), map.entries()),
                    None => (values.as_list::<i32>().offsets(), values.as_list::<i32>().values()),
                };
                // The items of rows outside a slice must not count.
                let (start, end) = (offsets[0] as usize, offsets[values.len()] as usize);
                let items = self.parts[0].converted(&items.slice(start, end - start))?;
                let (item, offsets) = (Arc::clone(item), OffsetBuffer::from_lengths(offsets.lengths()));
                match to {
                    DataType::List(_) => Arc::new(ListArray::try_new(item, offsets, items, nulls)?),
                    _ => Arc::new(distinct_maps(item, &offsets, items.as_struct(), nulls)?),
                }
            }
            _ if !fits(from, to) => return Err(ArrowError::CastError(format!("{from} is not {to}"))),
            (_, DataType::Timestamp(_, zone)) => {
                let plain = cast_with_options(values, &DataType::Timestamp(Microsecond, None), &strict)?;
                let plain = plain.as_primitive::<TimestampMicrosecondType>();
                Arc::new(plain.clone().with_timezone_opt(zone.clone()))
            }
            (_, DataType::Decimal128(digits, _)) => {
                let cast = cast_with_options(values, to, &strict)?;
                cast.as_primitive::<Decimal128Type>().validate_decimal_precision(*digits)?;
                cast
            }
            _ => cast_with_options(values, to, &strict)?,
        })
    }
}

/// Makes rows of one schema from rows of others.
#[derive(Debug)]
pub struct Conversion {
    pub schema: SchemaRef,
    pub columns: Vec<Wanted>,
}

impl Conversion {
    /// From the input of a sink to all columns of a table.
    pub fn to_table(table: &StructType) -> Conversion {
        let schema = Schema::new(Fields::from_iter(table.fields().iter().map(|field| stored(field))));
        Conversion {
            columns: schema.fields().iter().map(Wanted::by_name).collect(),
            schema: Arc::new(schema),
        }
    }

    /// From a file to all columns of a later schema. `replaced` gives the earlier ids of fields.
    pub fn to_later(table: &StructType, replaced: &BTreeMap<i32, i32>) -> Conversion {
        let mut conversion = Conversion::to_table(table);
        conversion.columns.iter_mut().for_each(|column| column.inherit(replaced));
        conversion
    }

    /// From any file of a table to all its columns.
    pub fn within_table(table: &StructType, mapped: &MappedNames) -> Conversion {
        let mut conversion = Conversion::to_later(table, &BTreeMap::new());
        conversion.columns.iter_mut().for_each(|column| column.take_names(mapped));
        conversion
    }

    /// From the files of a table to the columns that a source declares.
    ///
    /// **Errors**: continues a sentence about the table.
    pub fn from_table(
        table: &StructType,
        declared: &SchemaRef,
        mapped: &MappedNames,
    ) -> Result<Self, String> {
        let columns = Wanted::all_by_id(declared.fields(), table, mapped)?;
        Ok(Conversion { schema: Arc::clone(declared), columns })
    }

    /// As [`Conversion::from_table`], but all columns other than `key` are null.
    pub fn of_key(
        table: &StructType,
        declared: &SchemaRef,
        key: &[String],
        mapped: &MappedNames,
    ) -> Result<Self, String> {
        let mut columns = Vec::new();
        for field in declared.fields() {
            match key.contains(field.name()) {
                true => columns.extend(Wanted::all_by_id(&[Arc::clone(field)].into(), table, mapped)?),
                false => columns.push(Wanted { names: Vec::new(), ..Wanted::by_name(field) }),
            }
        }
        Ok(Conversion { schema: Arc::clone(declared), columns })
    }

    /// **Errors**: why one of the rows does not fit.
    pub fn apply(&self, rows: &RecordBatch) -> Result<RecordBatch, String> {
        let all = StructArray::from(rows.clone());
        let column = |wanted: &Wanted| {
            let name = wanted.field.name();
            match wanted.taken_from(&all) {
                Ok(values) if wanted.field.is_nullable() || values.null_count() == 0 => Ok(values),
                Ok(_) => Err(format!("the column '{name}' is NOT NULL, and the row has a null")),
                Err(error) => Err(format!("the column '{name}' cannot hold it: {error}")),
            }
        };
        let columns = self.columns.iter().map(column).collect::<Result<_, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)
            .map_err(|error| error.to_string())
    }
}
