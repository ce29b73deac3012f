//! The wire: the `.proto` files, the code generated from them, and the only conversions between protobuf and
//! the domain types of `weir-core` and `weir-graph`; and the network it runs over. Clients, coordinator and
//! worker use it; it knows neither of them.

pub mod convert;
pub mod door;
mod events;
mod json;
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

/// Header by which a gateway or a coordinator says that it relays the request of somebody who has shown no
/// certificate. Its own certificate then gives no rights.
pub const NEEDS_TOKEN: &str = "weir-needs-token";

/// The kind of sink whose rows a gateway reads by `weir.v1.LiveService`.
pub const LIVE_SINK: &str = "live";

/// Most bytes of the body of a request that pushes rows.
pub const PUSH_BYTES_MAX: usize = 4 << 20;

impl v1::TokenRole {
    /// Its name as users write it.
    pub fn name(self) -> &'static str {
        match self {
            v1::TokenRole::Unspecified => "nobody",
            v1::TokenRole::Push => "push",
            v1::TokenRole::Viewer => "viewer",
            v1::TokenRole::Operator => "operator",
            v1::TokenRole::Admin => "admin",
        }
    }
}

/// The job of this name that has not ended, or else the newest one. `jobs` are newest first.
///
/// **Errors**: several have not ended.
pub fn job_named<'j>(jobs: &'j [v1::JobSummary], name: &str) -> Result<Option<&'j v1::JobSummary>, String> {
    let mut named = jobs.iter().filter(|job| job.name == name);
    let mut running = named.clone().filter(|job| job.ended_at_unix_ms == 0);
    match (running.next(), running.next()) {
        (Some(_), Some(_)) => {
            Err(format!("several running jobs are named '{name}': use an id from `weir list`"))
        }
        (only, _) => Ok(only.or(named.next())),
    }
}

/// The kind of sink whose rows a client reads by `weir.v1.ResultService`.
pub const RESULT_SINK: &str = "result_sink";
/// Its setting that makes it send arrays, maps and rows as JSON lists of texts, which a program can take
/// apart.
pub const NESTED_AS_JSON: &str = "nested_as_json";
