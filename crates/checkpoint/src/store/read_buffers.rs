//! Buffers in huge pages for the large reads of a restore. `local` and `remote` read into them. It knows
//! nothing of files.
//!
//! A disk takes a buffer piece by piece, and a virtual one was several times as fast with one piece as with
//! hundreds. New huge pages have to be cleared, so reads that overlap hand their buffers on. All are freed
//! with the last of these reads: no budget counts them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A block of this size gets huge pages from the allocator of `weir`. Only those that are read into take
/// memory. **Units**: bytes.
const BUFFER_BYTES: usize = 8 << 20;
/// Smaller ranges get a buffer of their own size. **Units**: bytes.
const HUGE_RANGE_BYTES_MIN: u64 = 1 << 20;
/// Most buffers that wait for a read. One that hangs keeps them.
const SPARES_MAX: usize = 4;

type Spares = Mutex<Vec<Vec<u8>>>;

/// The buffers of one store.
#[derive(Default)]
pub(super) struct ReadBuffers(Mutex<Weak<Spares>>);

/// The memory of one read. It has none before [`ReadBuffer::with_room`].
#[derive(Default)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    /// Absent for a buffer of exactly the size that is asked for.
    spares: Option<Arc<Spares>>,
}

/// What the locks guard is whole at any moment.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ReadBuffers {
    /// The buffer for a range of so many bytes, whose read may still have to wait for its turn.
    pub(super) fn for_range(&self, length: u64) -> ReadBuffer {
        if length >= HUGE_RANGE_BYTES_MIN { self.buffer() } else { ReadBuffer::default() }
    }

    pub(super) fn buffer(&self) -> ReadBuffer {
        let mut current = locked(&self.0);
        let spares = current.upgrade().unwrap_or_default();
        *current = Arc::downgrade(&spares);
        ReadBuffer { bytes: Vec::new(), spares: Some(spares) }
    }
}

impl ReadBuffer {
    /// An empty vector with room for so many bytes.
    pub(super) fn with_room(&mut self, room: usize) -> &mut Vec<u8> {
        if let Some(spares) = &self.spares {
            self.bytes = locked(spares).pop().unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
        }
        self.bytes.clear();
        self.bytes.reserve_exact(room);
        &mut self.bytes
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if let Some(spares) = self.spares.as_ref().filter(|_| self.bytes.capacity() == BUFFER_BYTES) {
            let mut spares = locked(spares);
            if spares.len() < SPARES_MAX {
                spares.push(std::mem::take(&mut self.bytes));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_that_overlap_hand_their_buffers_on_and_the_last_frees_them() {
        let buffers = ReadBuffers::default();
        let (mut first, mut second) = (buffers.buffer(), buffers.buffer());
        first.with_room(10).extend_from_slice(b"rows");
        let place = first.as_ref().as_ptr();
        drop(first);
        let spare_count = || locked(&buffers.0).upgrade().map(|spares| locked(&spares).len());
        assert_eq!(spare_count(), Some(1));
        assert!(second.with_room(10).is_empty() && second.as_ref().as_ptr() == place);
        let mut huge = buffers.buffer();
        assert!(huge.with_room(2 * BUFFER_BYTES).capacity() >= 2 * BUFFER_BYTES);
        drop((huge, buffers.buffer()));
        assert_eq!(spare_count(), Some(0), "neither a larger buffer nor an unused one is kept");
        let mut many: Vec<ReadBuffer> = (0..2 * SPARES_MAX).map(|_| buffers.buffer()).collect();
        many.iter_mut().for_each(|buffer| _ = buffer.with_room(10));
        drop(many);
        assert_eq!(spare_count(), Some(SPARES_MAX));
        drop(second);
        assert_eq!(spare_count(), None);
    }
}
