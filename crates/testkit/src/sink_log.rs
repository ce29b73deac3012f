//! An in-memory write-ahead log for tests of sinks. In the engine, the worker's checkpoints implement it.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_api::{OutputPiece, Result, WriteAheadLog};

/// Keeps the bytes of each piece until its handle is dropped.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryLog;

#[derive(Debug)]
struct MemoryPiece(Bytes);

#[async_trait]
impl WriteAheadLog for MemoryLog {
    async fn append(&self, bytes: Bytes) -> Result<Arc<dyn OutputPiece>> {
        Ok(Arc::new(MemoryPiece(bytes)))
    }
}

#[async_trait]
impl OutputPiece for MemoryPiece {
    async fn read(&self) -> Result<Bytes> {
        Ok(self.0.clone())
    }
}
