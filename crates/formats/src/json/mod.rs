//! JSON lines: one object, or one array of objects, per line. `decode.rs` reads them into columns with the
//! scanner in `scan.rs`, and `encode.rs` writes them. `changes` reads and writes changes, in their envelopes.
//! `values.rs` finds the records of files that do not have one per line.

mod changes;
mod decode;
mod encode;
mod field_order;
mod infer;
mod scan;
pub mod values;
mod without_nulls;

pub use changes::{ChangeDecoder, ChangeOptions, Envelope, EnvelopeField, write_event};
pub use decode::Decoder;
pub use encode::Encoder;
pub use infer::JsonColumns;
pub(crate) use without_nulls::write_event as write_event_without_nulls;

#[cfg(test)]
mod tests;
