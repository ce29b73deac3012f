//! The wire: the `.proto` files, the code generated from them, and the only conversions between protobuf and
//! the domain types of `weir-core` and `weir-graph`; and the network it runs over. Clients, coordinator and
//! worker use it; it knows neither of them.

pub mod convert;
pub mod leader;
pub mod net;
pub mod peer;
mod places;
pub mod session;
pub mod tls;
pub mod version;

pub use version::VERSION;

/// The generated code of package `weir.v1`.
#[allow(
    missing_docs,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated; the .proto files carry the documentation"
)]
pub mod v1 {
    tonic::include_proto!("weir.v1");
}

/// All `.proto` files as an encoded `FileDescriptorSet`, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Header of a request in which a client says who orders, like `alice@laptop`. The events of jobs name it.
/// Nobody checks it.
pub const CLIENT_NAME: &str = "weir-client";

/// The kind of sink whose rows a client reads by `weir.v1.ResultService`.
pub const RESULT_SINK: &str = "result_sink";
