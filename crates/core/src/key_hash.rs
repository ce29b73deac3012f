//! The hash of key columns. It decides the key group of a row, and so its subtask and its part of the state:
//! **a disk format**. Test vectors hold it, and it never changes silently.
//!
//! Integers of every width hash by their value as `i64`, so a wider key column keeps its groups. Text and
//! binary hash by their bytes with XXH3-64 (seed 0). A null hashes to a constant. The hashes of several
//! columns are folded in order, and so are the fields of a row and, after their count, the items of a list.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, TimeUnit};
use xxhash_rust::xxh3::xxh3_64;

/// A key column of a type that has no stable hash.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "column of type {0} cannot be a key; use an integer, text, boolean, date, time, decimal or float column"
)]
pub struct NotAKey(pub DataType);

const NULL_HASH: u64 = 0x9AE1_6A3B_2F90_404F;

/// The finaliser of SplitMix64. It spreads every input bit over the whole word.
#[inline]
pub fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Whether columns of this type may be keys.
pub fn is_key_type(data_type: &DataType) -> bool {
    use DataType::*;
    matches!(
        data_type,
        Boolean
            | Int8
            | Int16
            | Int32
            | Int64
            | UInt8
            | UInt16
            | UInt32
            | UInt64
            | Float32
            | Float64
            | Utf8
            | LargeUtf8
            | Utf8View
            | Binary
            | LargeBinary
            | Date32
            | Date64
            | Time32(_)
            | Time64(_)
            | Timestamp(_, _)
            | Decimal128(_, _)
    )
}

/// Whether columns of this type have a hash: keys, and lists and rows of them.
pub fn has_hash(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_hash(item.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| has_hash(field.data_type())),
        plain => is_key_type(plain),
    }
}

/// Hashes the key columns of a whole batch into `hashes` (cleared first), one word per row.
///
/// **Shapes**: all columns have the same length. Without columns there are no hashes: a job without keys has
/// one group. **Errors**: [`NotAKey`] for types without a hash. The planner refuses them, so
/// a running job never sees this.
pub fn hash_columns(columns: &[ArrayRef], hashes: &mut Vec<u64>) -> Result<(), NotAKey> {
    hashes.clear();
    let Some(first) = columns.first() else { return Ok(()) };
    hashes.resize(first.len(), 0);
    for (index, column) in columns.iter().enumerate() {
        hash_column(column.as_ref(), index == 0, hashes)?;
    }
    Ok(())
}

fn hash_column(column: &dyn Array, is_first: bool, hashes: &mut [u64]) -> Result<(), NotAKey> {
    macro_rules! numbers {
        ($type:ty) => {{
            let array = column.as_primitive::<$type>();
            fold(column, is_first, hashes, |row| mix(array.value(row) as i64 as u64))
        }};
    }
    macro_rules! bytes {
        ($array:expr) => {{
            let array = $array;
            fold(column, is_first, hashes, |row| xxh3_64(array.value(row).as_ref()))
        }};
    }
    use DataType::*;
    match column.data_type() {
        Int8 => numbers!(Int8Type),
        Int16 => numbers!(Int16Type),
        Int32 => numbers!(Int32Type),
        Int64 => numbers!(Int64Type),
        UInt8 => numbers!(UInt8Type),
        UInt16 => numbers!(UInt16Type),
        UInt32 => numbers!(UInt32Type),
        UInt64 => numbers!(UInt64Type),
        Date32 => numbers!(Date32Type),
        Date64 => numbers!(Date64Type),
        Time32(TimeUnit::Second) => numbers!(Time32SecondType),
        Time32(_) => numbers!(Time32MillisecondType),
        Time64(TimeUnit::Nanosecond) => numbers!(Time64NanosecondType),
        Time64(_) => numbers!(Time64MicrosecondType),
        Timestamp(TimeUnit::Second, _) => numbers!(TimestampSecondType),
        Timestamp(TimeUnit::Millisecond, _) => numbers!(TimestampMillisecondType),
        Timestamp(TimeUnit::Microsecond, _) => numbers!(TimestampMicrosecondType),
        Timestamp(TimeUnit::Nanosecond, _) => numbers!(TimestampNanosecondType),
        Decimal128(_, _) => {
            let array = column.as_primitive::<Decimal128Type>();
            fold(column, is_first, hashes, |row| {
                let value = array.value(row) as u128;
                mix(mix(value as u64) ^ (value >> 64) as u64)
            })
        }
        Float32 => {
            let array = column.as_primitive::<Float32Type>();
            fold(column, is_first, hashes, |row| mix(float_bits(f64::from(array.value(row)))))
        }
        Float64 => {
            let array = column.as_primitive::<Float64Type>();
            fold(column, is_first, hashes, |row| mix(float_bits(array.value(row))))
        }
        Boolean => {
            let array = column.as_boolean();
            fold(column, is_first, hashes, |row| mix(u64::from(array.value(row)) + 1))
        }
        Utf8 if is_one_text(column) => {
            let hash = xxh3_64(column.as_string::<i32>().value(0).as_bytes());
            fold(column, is_first, hashes, |_| hash)
        }
        Utf8 => bytes!(column.as_string::<i32>()),
        LargeUtf8 => bytes!(column.as_string::<i64>()),
        Utf8View => bytes!(column.as_string_view()),
        Binary => bytes!(column.as_binary::<i32>()),
        LargeBinary => bytes!(column.as_binary::<i64>()),
        _ => return hash_nested(column, is_first, hashes),
    }
    Ok(())
}

fn hash_nested(column: &dyn Array, is_first: bool, hashes: &mut [u64]) -> Result<(), NotAKey> {
    let mut inner = Vec::new();
    if let Some(rows) = column.as_struct_opt() {
        hash_columns(rows.columns(), &mut inner)?;
        fold(column, is_first, hashes, |row| inner.get(row).copied().unwrap_or_default());
        return Ok(());
    }
    let lists = column.as_list_opt::<i32>().ok_or_else(|| NotAKey(column.data_type().clone()))?;
    let ends = lists.value_offsets();
    let start = |row: usize| (ends[row] - ends[0]) as usize;
    hash_columns(&[lists.values().slice(ends[0] as usize, start(lists.len()))], &mut inner)?;
    fold(column, is_first, hashes, |row| {
        let items = &inner[start(row)..start(row + 1)];
        items.iter().fold(mix(items.len() as u64), |hash, item| mix(hash.rotate_left(23) ^ item))
    });
    Ok(())
}

/// Whether a column has rows, and all have the same text, as the day or the tenant in a key often has. It
/// costs little to ask, and next to nothing where they do not.
pub fn is_one_text(column: &dyn Array) -> bool {
    let Some(texts) = column.as_string_opt::<i32>().filter(|texts| !texts.is_empty()) else { return false };
    let (offsets, length) = (texts.value_offsets(), texts.value_length(0));
    let bytes = &texts.value_data()[offsets[0] as usize..offsets[texts.len()] as usize];
    let other_lengths = || offsets.windows(2).fold(0, |any, two| any | ((two[1] - two[0]) ^ length));
    texts.null_count() == 0 && bytes.starts_with(&bytes[length as usize..]) && other_lengths() == 0
}

/// `-0.0` becomes `0.0`, and every NaN the same NaN, as in the key hash.
pub fn one_pattern_per_number(column: &ArrayRef) -> ArrayRef {
    match column.data_type() {
        DataType::Float32 => Arc::new(
            column
                .as_primitive::<Float32Type>()
                .unary::<_, Float32Type>(|value| if value.is_nan() { f32::NAN } else { value + 0.0 }),
        ),
        DataType::Float64 => Arc::new(
            column
                .as_primitive::<Float64Type>()
                .unary::<_, Float64Type>(|value| if value.is_nan() { f64::NAN } else { value + 0.0 }),
        ),
        _ => column.clone(),
    }
}

/// One bit pattern per number: `-0.0` is `0.0`, every NaN is the same NaN.
fn float_bits(value: f64) -> u64 {
    if value == 0.0 {
        0
    } else if value.is_nan() {
        f64::NAN.to_bits()
    } else {
        value.to_bits()
    }
}

#[inline]
fn fold(column: &dyn Array, is_first: bool, hashes: &mut [u64], hash: impl Fn(usize) -> u64) {
    let nulls = column.nulls().filter(|nulls| nulls.null_count() > 0);
    for (row, slot) in hashes.iter_mut().enumerate() {
        let word = match nulls {
            Some(nulls) if nulls.is_null(row) => NULL_HASH,
            _ => hash(row),
        };
        *slot = if is_first { word } else { mix(slot.rotate_left(23) ^ word) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Int32Array, Int64Array, StringArray};
    fn hash(columns: &[ArrayRef]) -> Vec<u64> {
        let mut hashes = Vec::new();
        hash_columns(columns, &mut hashes).expect("columns are keys");
        hashes
    }

    /// These numbers decide where state is on disk. If they change, no savepoint can be read.
    #[test]
    fn test_vectors_hold() {
        let numbers: ArrayRef =
            Arc::new(Int64Array::from(vec![Some(0), Some(1), Some(-1), Some(1000), None]));
        let texts: ArrayRef =
            Arc::new(StringArray::from(vec![Some(""), Some("a"), Some("truck-17"), Some("Zürich"), None]));
        expect_test::expect_file!["../testdata/key_hash_vectors.txt"].assert_eq(&format!(
            "int64 {:016x?}\nutf8 {:016x?}\nint64,utf8 {:016x?}\n",
            hash(std::slice::from_ref(&numbers)),
            hash(std::slice::from_ref(&texts)),
            hash(&[numbers, texts])
        ));
    }

    #[test]
    fn widening_a_number_keeps_its_hash() {
        let narrow: ArrayRef = Arc::new(Int32Array::from(vec![7, -7]));
        let wide: ArrayRef = Arc::new(Int64Array::from(vec![7, -7]));
        assert_eq!(hash(&[narrow]), hash(&[wide]));
    }

    #[test]
    fn list_and_row_hash_like_columns() {
        let columns = [2, 7, 8].map(|number| Arc::new(Int64Array::from(vec![number])) as ArrayRef);
        let lists = [Some(vec![None]), Some(vec![Some(7), Some(8)])];
        let lists = arrow_array::ListArray::from_iter_primitive::<Int64Type, _, _>(lists);
        assert_eq!(hash(&[Arc::new(lists.slice(1, 1))]), hash(&columns));
        let fields: Vec<_> = ["a", "b", "c"].into_iter().zip(columns.clone()).collect();
        assert_eq!(
            hash(&[Arc::new(arrow_array::StructArray::try_from(fields).expect("a row"))]),
            hash(&columns)
        );
    }

    #[test]
    fn slices_hash_like_their_rows() {
        let whole: ArrayRef = Arc::new(StringArray::from(vec!["a", "b", "c"]));
        assert_eq!(hash(&[whole.slice(1, 2)]), hash(&[whole])[1..]);
    }
}
