//! One plain connection to a broker, with at most one request on its way. It blocks its thread, and never
//! connects again.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, FetchRequest, FetchResponse, MetadataRequest,
    MetadataResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use weir_connector_kit::guard::hosts;
use weir_core::address::Reach;

use super::{Unserved, require};

/// Longest wait for a connection, or for the next bytes on it. The other brokers are not read meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(if cfg!(test) { 30 } else { 3 });
/// As librdkafka's `receive.message.max.bytes`.
const ANSWER_BYTES_MAX: usize = 100_000_000;
/// Most memory that is kept for the next answer.
const KEPT_MAX: usize = 4 << 20;

/// A request in the one version that is used of it. The crate's own trait needs the code of brokers too.
pub trait Request: Encodable + HeaderVersion {
    /// Its kind.
    const KEY: ApiKey;
    /// The version.
    const VERSION: i16;
    /// Its answer.
    type Response: Decodable + HeaderVersion;
}

impl Request for ApiVersionsRequest {
    const KEY: ApiKey = ApiKey::ApiVersions;
    const VERSION: i16 = 0;
    type Response = ApiVersionsResponse;
}

impl Request for MetadataRequest {
    const KEY: ApiKey = ApiKey::Metadata;
    const VERSION: i16 = 12;
    type Response = MetadataResponse;
}

impl Request for FetchRequest {
    const KEY: ApiKey = ApiKey::Fetch;
    /// The first that names topics by id, so that nothing is read of a topic that was created again.
    const VERSION: i16 = 13;
    type Response = FetchResponse;
}

/// The memory of answers. All connections of a reader share it, because one answer is read at a time.
#[derive(Default)]
pub struct AnswerBuffer(Bytes);

/// A connection.
pub struct Broker {
    stream: TcpStream,
    client_id: StrBytes,
    request_number: i32,
}

impl Broker {
    /// Connects to the first address that answers, of those that jobs may reach.
    ///
    /// **Errors**: none does, or the broker lacks a version.
    pub fn connect(name: impl ToSocketAddrs, client_id: &str) -> Result<Broker, Unserved> {
        let guard = hosts::guard(Reach::Private)?;
        let mut connected = Err("a broker has no allowed address".into());
        for address in name.to_socket_addrs()?.filter(|address| guard.allows(address.ip())) {
            let stream = TcpStream::connect_timeout(&address, SILENCE_MAX);
            connected = stream.map_err(|error| Unserved::from(format!("{address}: {error}")));
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        let mut broker = Broker { stream, client_id: client_id.to_owned().into(), request_number: 0 };
        let known = broker.ask(&ApiVersionsRequest::default())?.api_keys;
        let has = |key: ApiKey, version| {
            known.iter().any(|api| {
                api.api_key == key as i16 && (api.min_version..=api.max_version).contains(&version)
            })
        };
        let has_all = has(FetchRequest::KEY, FetchRequest::VERSION)
            && has(MetadataRequest::KEY, MetadataRequest::VERSION);
        require(has_all, "a broker lacks the requests of Kafka 3.1")?;
        Ok(broker)
    }

    /// Sends a request and waits for its answer.
    pub fn ask<R: Request>(&mut self, request: &R) -> Result<R::Response, Unserved> {
        self.send(request)?;
        self.receive::<R>(&mut AnswerBuffer::default())
    }

    /// Sends a request.
    pub fn send<R: Request>(&mut self, request: &R) -> Result<(), Unserved> {
        self.request_number = self.request_number.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY as i16)
            .with_request_api_version(R::VERSION)
            .with_correlation_id(self.request_number)
            .with_client_id(Some(self.client_id.clone()));
        let mut frame = vec![0; 4];
        header.encode(&mut frame, R::header_version(R::VERSION))?;
        request.encode(&mut frame, R::VERSION)?;
        let length = u32::try_from(frame.len() - 4)?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Ok(self.stream.write_all(&frame)?)
    }

    /// Reads the answer to the last request. It refers to the buffer, which is used again if nothing does.
    pub fn receive<R: Request>(&mut self, buffer: &mut AnswerBuffer) -> Result<R::Response, Unserved> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).map_err(|error| format!("a broker does not answer: {error}"))?;
        let length = u32::from_be_bytes(length) as usize;
        require(length <= ANSWER_BYTES_MAX, "an answer is too large")?;
        let mut unused = std::mem::take(&mut buffer.0).try_into_mut().unwrap_or_default();
        unused.clear();
        let mut frame = Vec::from(unused);
        frame.shrink_to(KEPT_MAX);
        frame.reserve_exact(length);
        (&self.stream).take(length as u64).read_to_end(&mut frame)?;
        require(frame.len() == length, "an answer is cut off")?;
        buffer.0 = frame.into();
        let mut rest = buffer.0.clone();
        let header = ResponseHeader::decode(&mut rest, R::Response::header_version(R::VERSION))?;
        require(header.correlation_id == self.request_number, "an answer is to another request")?;
        Ok(R::Response::decode(&mut rest, R::VERSION)?)
    }
}

impl AsFd for Broker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
