//! Serves this worker's push sources and reply sinks to gateways.

use std::sync::Arc;

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use weir_core::Clock;
use weir_proto::v1::push_service_server::{PushService, PushServiceServer};
use weir_proto::{PUSH_BYTES_MAX, v1};

use super::{PushSource, ReplySink};

/// What a request has beside its body.
const NAMES_BYTES_MAX: usize = 4 << 10;

/// Serves `weir.v1.PushService`.
pub(crate) struct PushDoor {
    source: PushSource,
    sink: ReplySink,
    clock: Arc<dyn Clock>,
}

/// The service as a server takes it.
pub(crate) fn service(
    source: PushSource,
    sink: ReplySink,
    clock: Arc<dyn Clock>,
) -> PushServiceServer<PushDoor> {
    PushServiceServer::new(PushDoor { source, sink, clock })
        .max_decoding_message_size(PUSH_BYTES_MAX + NAMES_BYTES_MAX)
}

#[async_trait]
impl PushService for PushDoor {
    async fn push(&self, request: Request<v1::PushRequest>) -> Result<Response<v1::PushResponse>, Status> {
        self.source.push(request.into_inner()).await.map(Response::new)
    }

    async fn await_reply(
        &self,
        request: Request<v1::AwaitReplyRequest>,
    ) -> Result<Response<v1::PushReply>, Status> {
        let row = self.sink.reply(request.into_inner(), self.clock.monotonic()).await?;
        Ok(Response::new(v1::PushReply { row }))
    }
}
