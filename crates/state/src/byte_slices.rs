//! Many short byte strings in one buffer, without an allocation for each: rows between a column, the disk and
//! a batch.

/// Byte strings in order.
#[derive(Clone, Debug, Default)]
pub struct ByteSlices {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl ByteSlices {
    /// Room for slices with so many bytes together. A buffer that grows to some megabytes is copied again and
    /// again, and ends in pages that the kernel has to clear.
    pub fn with_capacity(bytes: usize) -> Self {
        ByteSlices { bytes: Vec::with_capacity(bytes), ends: Vec::new() }
    }

    /// The slices of `bytes` that end at these places.
    pub fn of_ends(bytes: Vec<u8>, ends: Vec<usize>) -> Self {
        ByteSlices { bytes, ends }
    }

    /// One of the slices.
    #[inline]
    pub fn get(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }

    /// Adds a slice after the others: what `append` adds to the bytes that it gets.
    #[inline]
    pub fn push_with(&mut self, append: impl FnOnce(&mut Vec<u8>)) {
        append(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// Adds a slice after the others.
    #[inline]
    pub fn push(&mut self, slice: &[u8]) {
        self.bytes.extend_from_slice(slice);
        self.ends.push(self.bytes.len());
    }

    /// All slices in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[start..*end])
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Bytes of all slices together.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Removes all slices and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}
