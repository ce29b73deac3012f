//! Holds rows within the memory budget, and rolls them into one file for each partition.
//!
//! Rows stay in their batches until then. An open encoder for each partition would need memory in proportion
//! to the number of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, RecordBatch};
use arrow_select::interleave::interleave_record_batch;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use weir_connector_api::{BufferShare, MemoryBudget, OperatorError, Result};

/// The rows that a writer holds, in bytes: a sixteenth of its worker's memory, within these bounds.
const BUFFER_BYTES: (usize, usize) = (1 << 20, 64 << 20);
/// What an array takes beside its values.
const ARRAY_BYTES: usize = 128;
/// Files that a writer encodes and stores at once.
const FILES_AT_ONCE: usize = 4;
/// Rows that are copied at once on their way into a file.
const CHUNK_ROWS: usize = 8192;

/// A row among those that are held: its batch, and its place there.
pub type RowPlace = (usize, usize);

/// How a table format describes, names and stores its files.
#[async_trait]
pub trait TableFiles: Send + Sync + 'static {
    /// What the rows of one file have in common.
    type Partition: Ord + Send + 'static;
    /// What a commit needs to know of a file.
    type File: Send + Sync + 'static;

    /// Encodes the rows of a partition, which come with all their columns. It may block.
    fn encode(
        &self,
        partition: Self::Partition,
        rows: impl Iterator<Item = Result<RecordBatch>>,
    ) -> Result<(Self::File, Bytes)>;

    /// Stores a file durably.
    async fn store(&self, file: &Self::File, bytes: Bytes) -> Result<()>;
}

/// The rows of one subtask that are in no file yet. Those that get no partition are dropped.
pub struct PartitionedWriter<P> {
    batches: Vec<RecordBatch>,
    /// `None` stands for all rows.
    partitions: BTreeMap<P, Option<Vec<RowPlace>>>,
    held_bytes: usize,
    held_bytes_max: usize,
    memory: BufferShare,
}

impl<P: Ord + Send + 'static> PartitionedWriter<P> {
    /// Counts what it holds in this budget.
    pub fn new(budget: &Arc<MemoryBudget>) -> Self {
        PartitionedWriter {
            batches: Vec::new(),
            partitions: BTreeMap::new(),
            held_bytes: 0,
            held_bytes_max: (budget.limit() / 16).clamp(BUFFER_BYTES.0, BUFFER_BYTES.1),
            memory: budget.buffer(),
        }
    }

    /// Holds a batch, and returns its number, which begins at 0 after each roll. The batches of one roll have
    /// one schema. `extra_bytes` are for the partitions and places of its rows.
    pub fn hold(&mut self, rows: RecordBatch, extra_bytes: usize) -> usize {
        let bytes = rows.columns().iter().map(|of| of.to_data().get_slice_memory_size().unwrap_or(0));
        self.held_bytes += bytes.sum::<usize>() + ARRAY_BYTES * rows.num_columns() + extra_bytes;
        self.memory.set(self.held_bytes);
        self.batches.push(rows);
        self.batches.len() - 1
    }

    /// Appends rows to the file of a partition. A row is assigned at most once.
    pub fn assign(&mut self, partition: P, places: impl IntoIterator<Item = RowPlace>) {
        if let Some(listed) = self.partitions.entry(partition).or_insert(Some(Vec::new())) {
            listed.extend(places);
        }
    }

    /// Gives a partition all rows of this roll, without listing them.
    pub fn assign_all(&mut self, partition: P) {
        self.partitions.insert(partition, None);
    }

    /// Whether it is time to roll.
    pub fn is_full(&self) -> bool {
        self.held_bytes >= self.held_bytes_max
    }

    /// Stores a file for each partition, and appends these to `files` in the order of the partitions.
    ///
    /// **Errors**: those of the table. The other rows are lost then, so the sink must fail.
    pub async fn roll<T>(&mut self, table: Arc<T>, files: &mut Vec<T::File>) -> Result<()>
    where
        T: TableFiles<Partition = P>,
    {
        let batches = Arc::new(std::mem::take(&mut self.batches));
        let stored = stream::iter(std::mem::take(&mut self.partitions))
            .map(move |partition| write_file(Arc::clone(&table), Arc::clone(&batches), partition));
        let mut stored = stored.buffered(FILES_AT_ONCE).boxed();
        while let Some(file) = stored.next().await {
            files.push(file?);
        }
        self.held_bytes = 0;
        self.memory.set(0);
        Ok(())
    }
}

async fn write_file<T: TableFiles>(
    table: Arc<T>,
    batches: Arc<Vec<RecordBatch>>,
    (partition, places): (T::Partition, Option<Vec<RowPlace>>),
) -> Result<T::File> {
    let encoder = Arc::clone(&table);
    let encoded = weir_blocking::spawn(move || {
        let count: usize = batches.iter().map(RecordBatch::num_rows).sum();
        let Some(places) = places.filter(|places| places.len() != count || !places.is_sorted()) else {
            return encoder.encode(partition, batches.iter().cloned().map(Ok));
        };
        let batches = Vec::from_iter(batches.iter());
        let chunks = places.chunks(CHUNK_ROWS).map(|places| Ok(interleave_record_batch(&batches, places)?));
        encoder.encode(partition, chunks)
    });
    let panicked = |error| OperatorError::internal("encoding a file of a table panicked").because(error);
    let (file, bytes) = encoded.await.map_err(panicked)??;
    table.store(&file, bytes).await?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Int64Array};

    use super::*;

    /// A file is its partition and its numbers. That of `!` cannot be stored.
    struct Numbers;

    #[async_trait]
    impl TableFiles for Numbers {
        type Partition = char;
        type File = (char, Vec<i64>);

        fn encode(
            &self,
            partition: char,
            rows: impl Iterator<Item = Result<RecordBatch>>,
        ) -> Result<(Self::File, Bytes)> {
            let numbers = rows.flat_map(|of| of.unwrap()["n"].as_primitive::<Int64Type>().values().to_vec());
            Ok(((partition, numbers.collect()), Bytes::new()))
        }

        async fn store(&self, file: &Self::File, _: Bytes) -> Result<()> {
            if file.0 == '!' { Err(OperatorError::internal("the disk is full")) } else { Ok(()) }
        }
    }

    fn batch(numbers: std::ops::Range<i64>) -> RecordBatch {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(numbers));
        RecordBatch::try_from_iter([("n", numbers)]).unwrap()
    }

    #[tokio::test]
    async fn files_have_the_assigned_rows_in_their_order() {
        let (mut writer, mut files) = (PartitionedWriter::new(&MemoryBudget::unlimited()), Vec::new());
        let (first, second) = (writer.hold(batch(0..2), 0), writer.hold(batch(2..4), 0));
        writer.assign('b', [(second, 1)]);
        writer.assign('a', [(first, 1)]);
        writer.assign('b', [(first, 0)]);
        writer.roll(Arc::new(Numbers), &mut files).await.unwrap();
        writer.hold(batch(4..6), 0);
        writer.assign('a', [(0, 1), (0, 0)]);
        writer.roll(Arc::new(Numbers), &mut files).await.unwrap();
        writer.hold(batch(6..7), 0);
        writer.assign_all('!');
        writer.roll(Arc::new(Numbers), &mut files).await.unwrap_err();
        assert_eq!(files, [('a', vec![1]), ('b', vec![3, 0]), ('a', vec![5, 4])]);
    }

    #[tokio::test]
    async fn rows_count_in_the_budget_until_they_are_stored() {
        let budget = MemoryBudget::new(16 << 20);
        let (mut writer, mut files) = (PartitionedWriter::new(&budget), Vec::new());
        writer.assign_all('a');
        writer.hold(batch(0..100_000), 0);
        assert!(!writer.is_full() && budget.used() >= 800_000);
        writer.hold(batch(0..1), 300_000);
        assert!(writer.is_full());
        writer.roll(Arc::new(Numbers), &mut files).await.unwrap();
        assert_eq!((files[0].1.len(), writer.is_full(), budget.used()), (100_001, false, 0));
    }
}
