//! Encodes the elements in flight on one channel as the payload of a section. `upload` writes them, `restore`
//! reads. A disk format, numbers little-endian:
//! ```text
//! number of elements (u32) · element · element ...
//!           · Arrow IPC stream of the batches in order, absent without batches
//! element   kind (u8: 1 rows, 2 watermark) · microseconds (i64)
//!           rows: when the oldest row entered the job; watermark: its event time
//! ```
//! Golden bytes are in the tests.

use arrow_array::{ArrayRef, RecordBatch, new_null_array};
use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, FieldRef, Schema, SchemaRef};
use bytes::{Buf, Bytes};
use weir_core::{Batch, EventTime, StreamElement};

use super::encode::STATE_ENCODING;
use super::migrate;
use crate::error::TaskError;
use crate::input::ChannelPayload;

/// Name of the sections with elements in flight. No table of an operator can have it.
pub const IN_FLIGHT_TABLE: &str = "~in-flight";

const ROWS: u8 = 1;
const WATERMARK: u8 = 2;
const ELEMENT_BYTES: usize = 9;

/// Encodes the elements of a channel.
///
/// **Errors**: a frame that cannot be decoded, rows that Arrow cannot encode.
pub fn encode(elements: Vec<ChannelPayload>, schema: &SchemaRef) -> Result<Vec<u8>, TaskError> {
    let count = u32::try_from(elements.len()).map_err(|_| wrong("too many elements"))?;
    let mut bytes = Vec::with_capacity(4 + elements.len() * ELEMENT_BYTES);
    bytes.extend(count.to_le_bytes());
    let mut batches = Vec::new();
    for element in elements {
        let (kind, time) = match element.read(schema)? {
            StreamElement::Batch(batch) => {
                batches.push(batch.records);
                (ROWS, batch.origin_us)
            }
            StreamElement::Watermark(watermark) => (WATERMARK, watermark.0),
            other => return Err(wrong(&format!("{other:?} is not stored"))),
        };
        bytes.push(kind);
        bytes.extend(time.to_le_bytes());
    }
    if let Some(first) = batches.first() {
        let mut stream = StreamWriter::try_new(bytes, first.schema_ref()).map_err(failed)?;
        for batch in &batches {
            stream.write(batch).map_err(failed)?;
        }
        bytes = stream.into_inner().map_err(failed)?;
    }
    Ok(bytes)
}

/// Decodes what [`encode`] wrote; `schema` is the current one of the edge.
///
/// **Errors**: foreign bytes, or rows of another schema.
pub fn decode(mut payload: Bytes, schema: &SchemaRef) -> Result<Vec<StreamElement>, TaskError> {
    let count = payload.try_get_u32_le().map_err(|_| wrong("it is truncated"))? as usize;
    if count.saturating_mul(ELEMENT_BYTES) > payload.len() {
        return Err(wrong("it is truncated"));
    }
    let mut heads = payload.split_to(count * ELEMENT_BYTES);
    let mut stream = match payload.is_empty() {
        true => None,
        false => Some(StreamReader::try_new(payload.as_ref(), None).map_err(failed)?),
    };
    let positions =
        stream.as_ref().map_or(Ok(Vec::new()), |stream| column_positions(&stream.schema(), schema))?;
    let mut elements = Vec::with_capacity(count);
    for _ in 0..count {
        let (kind, time) = (heads.get_u8(), heads.get_i64_le());
        elements.push(match kind {
            ROWS => {
                let rows =
                    stream.as_mut().and_then(Iterator::next).ok_or_else(|| wrong("rows are missing"))?;
                // The schema of the edge: its metadata comes from the current plan.
                let rows = rows.map_err(failed)?;
                let column = |(field, position): (&FieldRef, &Option<usize>)| match position {
                    Some(index) => ArrayRef::clone(rows.column(*index)),
                    None => new_null_array(field.data_type(), rows.num_rows()),
                };
                let columns = schema.fields().iter().zip(&positions).map(column).collect();
                let records = RecordBatch::try_new(SchemaRef::clone(schema), columns).map_err(failed)?;
                StreamElement::Batch(Batch::new(records, time))
            }
            WATERMARK => StreamElement::Watermark(EventTime(time)),
            kind => return Err(wrong(&format!("an element of kind {kind}"))),
        });
    }
    match stream.and_then(|mut stream| stream.next()) {
        None => Ok(elements),
        Some(_) => Err(wrong("it has more rows than it says")),
    }
}

/// The positions of the edge's columns in the stored rows; `None` for columns that partial results and dead
/// letters did not have when they were stored.
fn column_positions(written: &Schema, now: &Schema) -> Result<Vec<Option<usize>>, TaskError> {
    let mut next = 0;
    let mut positions = Vec::with_capacity(now.fields().len());
    for field in now.fields() {
        // Nullability may differ. Making the batch refuses a null that the edge does not allow.
        let fits = |then: &FieldRef| (**then).clone().with_nullable(field.is_nullable()) == **field;
        let is_there = written.fields().get(next).is_some_and(fits);
        if !is_there && !migrate::is_added_to_edge(now, field) {
            break;
        }
        positions.push(is_there.then_some(next));
        next += usize::from(is_there);
    }
    if next < written.fields().len() || positions.len() < now.fields().len() {
        return Err(wrong("the columns of the edge are not those it was written with"));
    }
    Ok(positions)
}

#[allow(clippy::needless_pass_by_value, reason = "the shape that map_err calls")]
fn failed(error: ArrowError) -> TaskError {
    wrong(&error.to_string())
}

fn wrong(reason: &str) -> TaskError {
    TaskError::internal(STATE_ENCODING, format!("elements in flight: {reason}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::Int64Array;
    use arrow_schema::{DataType, Field};
    use proptest::prelude::*;
    use weir_core::{EdgeId, SubtaskIndex};

    use super::*;
    use crate::channel::{ChannelKey, frame};

    fn rows(numbers: &[i64]) -> RecordBatch {
        let column: ArrayRef = Arc::new(Int64Array::from(numbers.to_vec()));
        RecordBatch::try_from_iter([("n", column)]).expect("one column")
    }

    fn shown(elements: &[StreamElement]) -> String {
        format!("{elements:?}")
    }

    #[test]
    fn bytes_stay_what_they_are() {
        let schema = rows(&[]).schema();
        let watermark = ChannelPayload::Element(StreamElement::Watermark(EventTime(-2)));
        let bytes = encode(vec![watermark], &schema).expect("it can be written");
        assert_eq!(bytes, [1, 0, 0, 0, 2, 254, 255, 255, 255, 255, 255, 255, 255]);
        let batch = ChannelPayload::Element(StreamElement::Batch(Batch::new(rows(&[1, 2]), 5)));
        let bytes = encode(vec![batch], &schema).expect("it can be written");
        assert_eq!(bytes[..13], [1, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes[13..17], [255; 4], "an Arrow IPC stream follows");
    }

    #[test]
    fn rows_of_other_columns_are_refused() {
        let batch = ChannelPayload::Element(StreamElement::Batch(Batch::new(rows(&[1]), 0)));
        let bytes = encode(vec![batch], &rows(&[]).schema()).expect("it can be written");
        let column: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let other = RecordBatch::try_from_iter([("m", column)]).expect("one column").schema();
        assert!(decode(bytes.into(), &other).is_err());
    }

    #[test]
    fn nullability_may_change_unless_a_stored_null_is_forbidden() {
        let strict = rows(&[]).schema();
        let nullable = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        let bytes_of = |schema: &SchemaRef, number: Option<i64>| {
            let column: ArrayRef = Arc::new(Int64Array::from(vec![number]));
            let records = RecordBatch::try_new(Arc::clone(schema), vec![column]).expect("one column");
            let bytes =
                encode(vec![ChannelPayload::Element(StreamElement::Batch(Batch::new(records, 0)))], schema);
            Bytes::from(bytes.expect("it can be written"))
        };
        assert!(decode(bytes_of(&strict, Some(7)), &nullable).is_ok());
        assert!(decode(bytes_of(&nullable, Some(7)), &strict).is_ok());
        assert!(decode(bytes_of(&nullable, None), &strict).is_err());
    }

    #[test]
    fn partial_sums_of_older_checkpoints_have_not_overflowed() {
        let bytes = encode(
            vec![ChannelPayload::Element(StreamElement::Batch(Batch::new(rows(&[7]), 0)))],
            &rows(&[]).schema(),
        );
        let bytes = Bytes::from(bytes.expect("it can be written"));
        let with = |name: &str| {
            let fields = rows(&[]).schema().fields().iter().cloned().collect::<Vec<_>>();
            let added = Arc::new(Field::new(name, DataType::Int64, true));
            Arc::new(Schema::new(fields.into_iter().chain([added]).collect::<Vec<_>>()))
        };
        let schema = with("n#overflows");
        let elements = decode(bytes.clone(), &schema).expect("an older version has written it");
        let [StreamElement::Batch(batch)] = &elements[..] else { panic!("{elements:?}") };
        assert_eq!(
            (batch.records.column(0), batch.records.column(1).null_count()),
            (rows(&[7]).column(0), 1)
        );
        assert!(decode(bytes, &with("m")).is_err(), "another column is missing");
    }

    #[test]
    fn dead_letters_of_older_checkpoints_have_no_time() {
        let schema = weir_core::batch::dead_letter_schema();
        let text: ArrayRef = Arc::new(arrow_array::StringArray::from(vec!["x"]));
        let columns = [0, 1, 2, 3, 5].map(|index| (schema.field(index).name(), Arc::clone(&text)));
        let [code, operator, message, source, original] = columns;
        let position = (schema.field(4).name(), Arc::new(Int64Array::from(vec![7])) as ArrayRef);
        let columns = [code, operator, message, source, position, original];
        let columns = columns
            .map(|(name, column)| (name, column, schema.field_with_name(name).expect("its").is_nullable()));
        let old = RecordBatch::try_from_iter_with_nullable(columns).expect("as they were");
        let then = old.schema();
        let bytes = encode(vec![ChannelPayload::Element(StreamElement::Batch(Batch::new(old, 0)))], &then);
        let elements =
            decode(Bytes::from(bytes.expect("it can be written")), &schema).expect("it can be read");
        let [StreamElement::Batch(batch)] = &elements[..] else { panic!("{elements:?}") };
        assert_eq!((batch.records.num_columns(), batch.records.column(8).null_count()), (10, 1));
    }

    proptest! {
        /// Carries c1 of the failure list: every element is restored in order, whether it came from memory or
        /// from the network.
        #[test]
        fn c1_elements_are_restored_in_order(
            elements in prop::collection::vec(
                (prop::option::of(prop::collection::vec(any::<i64>(), 1..20)), any::<i64>(), any::<bool>()),
                0..20,
            ),
            cut in any::<prop::sample::Index>(),
        ) {
            let schema = rows(&[]).schema();
            let element = |(numbers, time, _): &(Option<Vec<i64>>, i64, bool)| match numbers {
                Some(numbers) => StreamElement::Batch(Batch::new(rows(numbers), *time)),
                None => StreamElement::Watermark(EventTime(*time)),
            };
            let expected: Vec<StreamElement> = elements.iter().map(element).collect();
            let key = ChannelKey { edge: EdgeId(0), source: SubtaskIndex(0), target: SubtaskIndex(0) };
            let carried = expected.iter().zip(&elements).map(|(element, (_, _, is_remote))| match is_remote {
                true => ChannelPayload::Encoded(Box::new(frame::encode(key, 0, element).expect("a frame"))),
                false => ChannelPayload::Element(element.clone()),
            });
            let bytes = encode(carried.collect(), &schema).expect("it can be written");
            let back = decode(Bytes::from(bytes.clone()), &schema).expect("it can be read");
            prop_assert_eq!(shown(&back), shown(&expected));
            // A section is verified before it is decoded. A truncated one gives an error or fewer elements,
            // and no panic.
            let length = cut.index(4 + elements.len() * ELEMENT_BYTES);
            let _ = decode(Bytes::from(bytes).slice(..length), &schema);
        }
    }
}
