//! During a rolling upgrade workers of two releases exchange frames. Those of the release before are kept in
//! `testdata/upgrade`, whose README says how a release adds its own.

use std::path::Path;
use std::sync::Arc;

use arrow_array::types::Int32Type;
use arrow_array::*;
use arrow_schema::Field;
use prost::Message;

use super::*;

const RELEASE_BEFORE: &str = "87fd1cb7";
/// What it adds to the credit of each frame.
const ELEMENT_BYTES_BEFORE: usize = 64;

/// A column of each layout that jobs have, with a null.
fn rows() -> RecordBatch {
    let numbers: ArrayRef = Arc::new(Int64Array::from(vec![Some(i64::MIN), None, Some(7)]));
    let field = Arc::new(Field::new("n", numbers.data_type().clone(), true));
    let decimals = Decimal128Array::from(vec![Some(-12_345), None, Some(1)]).with_precision_and_scale(20, 2);
    let lists = [Some(vec![Some(1), None]), None, Some(vec![])];
    let columns: [ArrayRef; 9] = [
        Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])),
        Arc::clone(&numbers),
        Arc::new(Float64Array::from(vec![Some(0.5), None, Some(-1e300)])),
        Arc::new(decimals.expect("they fit")),
        Arc::new(TimestampMicrosecondArray::from(vec![Some(-1), None, Some(1 << 50)])),
        Arc::new(StringArray::from(vec![Some("Größe"), None, Some("")])),
        Arc::new(BinaryArray::from(vec![Some(&[0, 255][..]), None, Some(&[])])),
        Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)),
        Arc::new(StructArray::from(vec![(field, numbers)])),
    ];
    RecordBatch::try_from_iter((0..).map(|index| format!("c{index}")).zip(columns)).expect("columns fit")
}

fn elements() -> Vec<StreamElement> {
    let barrier = |passage| StreamElement::Barrier(Barrier { checkpoint: CheckpointId(8), passage });
    let mut elements =
        vec![StreamElement::Batch(Batch::new(rows(), 42)), StreamElement::Watermark(EventTime(-5))];
    elements.extend([Passage::Waits, Passage::MayOvertake, Passage::Overtakes, Passage::Last].map(barrier));
    elements.extend([StreamElement::Idle, StreamElement::Active, StreamElement::EndOfInput]);
    elements
}

#[test]
fn frames_are_those_of_the_release_before() {
    let channel = ChannelKey { edge: EdgeId(1), source: SubtaskIndex(2), target: SubtaskIndex(3) };
    let encoded = |(sequence, element)| encode(channel, sequence, &element).expect("encodes");
    let frames: Vec<Frame> = (0..).zip(elements()).map(encoded).collect();
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/upgrade");
    if let Ok(release) = std::env::var("WEIR_RECORD_RELEASE") {
        let bytes: Vec<u8> = frames.iter().flat_map(Frame::encode_length_delimited_to_vec).collect();
        std::fs::write(releases.join(release).join("frames.bin"), bytes).expect("write the frames");
    }
    let kept = std::fs::read(releases.join(RELEASE_BEFORE).join("frames.bin")).expect("its frames");
    let mut kept = kept.as_slice();
    for (own, element) in frames.iter().zip(elements()) {
        let theirs = Frame::decode_length_delimited(&mut kept).expect("a frame");
        // Sender and receiver each compute the credit. If they differ, a channel stands still in the end.
        assert_eq!(cost(&theirs), theirs.header.len() + theirs.body.len() + ELEMENT_BYTES_BEFORE);
        assert_eq!(*own, theirs, "the release before may not read this: try `weir-chaos run --upgrade-from`");
        let read = decode(theirs, &rows().schema()).expect("decodes");
        assert_eq!(format!("{read:?}"), format!("{element:?}"));
    }
}
