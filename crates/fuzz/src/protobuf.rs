//! Protobuf. An input is a file of the messages of `writer.proto`, each after its length. A message has many
//! encodings, and its row must be the same in the one that `prost-reflect` gives it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use arrow_schema::SchemaRef;
use prost_reflect::prost::{Message, decode_length_delimiter};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use weir_core::{Settings, Value};
use weir_formats::protobuf::MessageType;
use weir_formats::protobuf::delimited::{DelimitedDecoder, last_message_end};
use weir_formats::schema::columns;

use crate::blocks::Decoded;

const WRITER: &str = include_str!("writer.proto");

/// The map is last: `prost-reflect` writes its entries in any order, so comparisons leave it out.
const COLUMNS: [&str; 14] = [
    "n BIGINT",
    "s STRING",
    "f DOUBLE",
    "b BOOLEAN",
    "e STRING",
    "t TIMESTAMP",
    "w BIGINT",
    "raw BYTES",
    "a ARRAY<ROW<x FLOAT, y ARRAY<INT>>>",
    "r ROW<x FLOAT, y ARRAY<INT>>",
    "codes ARRAY<BIGINT>",
    "one BIGINT",
    "other STRING",
    "m MAP<STRING, BIGINT>",
];

static SCHEMAS: LazyLock<[SchemaRef; 2]> =
    LazyLock::new(|| [columns(&COLUMNS), columns(&COLUMNS[..COLUMNS.len() - 1])]);

static TYPE: LazyLock<MessageType> = LazyLock::new(|| {
    let fields = BTreeMap::from([("proto".to_owned(), Value::from(WRITER))]);
    MessageType::read(&Settings::new("fuzz", &fields)).expect("the schema compiles")
});

static DESCRIPTOR: LazyLock<MessageDescriptor> = LazyLock::new(|| {
    let file = protox::file::File::from_source("writer.proto", WRITER).expect("the schema compiles");
    let mut pool = DescriptorPool::global();
    pool.add_file_descriptor_proto(file.into()).expect("its imports are built in");
    pool.get_message_by_name("R").expect("it has the type")
});

pub fn check(input: &[u8]) -> usize {
    let [all, compared] = &*SCHEMAS;
    let decoder =
        |columns: &SchemaRef| DelimitedDecoder::new(&TYPE, columns.clone()).expect("the columns fit");
    let decoded = Decoded::however_cut(|| decoder(all), input, last_message_end);

    let (mut original, mut normal, mut rest) = (Vec::new(), Vec::new(), input);
    loop {
        let start = rest;
        let Some(bytes) = decode_length_delimiter(&mut rest).ok().and_then(|len| rest.split_off(..len))
        else {
            break;
        };
        let is_row = decoded.bad.iter().all(|bad| bad.2 != input.len() - start.len());
        if is_row && let Ok(message) = DynamicMessage::decode(DESCRIPTOR.clone(), bytes) {
            original.extend_from_slice(&start[..start.len() - rest.len()]);
            normal.extend(message.encode_length_delimited_to_vec());
        }
    }
    // `prost-reflect` takes a negative zero for the default, and leaves it out.
    let text = |file: &[u8]| Decoded::whole(decoder(compared), file).text().replace("-0.0", "0.0");
    assert_eq!(text(&original), text(&normal), "a row depends on how its message is encoded");
    decoded.rows()
}
