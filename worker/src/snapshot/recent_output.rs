//! Write-ahead output that is stored, and stays in memory for its publication. `sink_log` adds and takes it.
//! What does not fit, is published again, or by another worker, is read from the store.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_state::{BufferShare, MemoryBudget};

/// A worker keeps at most this, and one part in [`BUDGET_PART`] of its budget. **Units**: bytes.
const BYTES_MAX: usize = 32 << 20;
const BUDGET_PART: usize = 32;

/// The pieces of all sinks of a worker; cheap to clone.
#[derive(Clone, Default)]
pub struct RecentOutput(Arc<Mutex<Pieces>>);

#[derive(Default)]
struct Pieces {
    by_section: BTreeMap<(String, u128), (Bytes, BufferShare)>,
    bytes: usize,
}

fn key(section: &SectionRef) -> (String, u128) {
    (section.object.path.clone(), section.checksum)
}

impl RecentOutput {
    /// Keeps the payload of a new section, if there is room that state does not need. Older pieces stay: they
    /// are published first.
    pub fn offer(&self, section: &SectionRef, payload: Bytes, budget: &Arc<MemoryBudget>) {
        let (mut pieces, most) = (self.0.lock(), BYTES_MAX.min(budget.limit() / BUDGET_PART));
        if pieces.bytes + payload.len() <= most && budget.is_half_free() {
            let mut memory = budget.buffer();
            memory.set(payload.len());
            pieces.bytes += payload.len();
            pieces.by_section.insert(key(section), (payload, memory));
        }
    }

    /// Takes the payload of a section out.
    pub fn take(&self, section: &SectionRef) -> Option<Bytes> {
        let mut pieces = self.0.lock();
        let (payload, _) = pieces.by_section.remove(&key(section))?;
        pieces.bytes -= payload.len();
        Some(payload)
    }
}

impl fmt::Debug for RecentOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentOutput").field("bytes", &self.0.lock().bytes).finish()
    }
}
