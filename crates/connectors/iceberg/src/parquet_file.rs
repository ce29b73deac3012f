//! Reads some columns of a Parquet file, one row group at a time.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Fields, SchemaRef};
use bytes::Bytes;
use parquet::DecodeResult;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader};
use parquet::arrow::push_decoder::{ParquetPushDecoder, ParquetPushDecoderBuilder};
use parquet::basic::Type as Physical;
use parquet::errors::ParquetError;
use parquet::file::metadata::{PageIndexPolicy, ParquetMetaDataPushDecoder};
use weir_connector_api::Result;
use weir_formats::parquet::with_counted_rows;

use crate::error::blocking;
use crate::scan::StoredFile;
use crate::store::Store;

/// The end of a file that is asked for first, in the hope that it has the whole footer.
const TAIL_BYTES: u64 = 64 << 10;

/// A file that is being read.
pub struct ParquetFile {
    /// The chosen columns, as the file has them.
    pub schema: SchemaRef,
    /// The encoded bytes of the row group that is being read.
    pub held_bytes: usize,
    store: Store,
    path: String,
    decoder: ParquetPushDecoder,
    group: Option<ParquetRecordBatchReader>,
}

impl ParquetFile {
    /// Reads from the row `first` on. `choose` gets the columns of the file, and says which of them.
    pub async fn open(
        store: &Store,
        file: &StoredFile,
        (first, batch_rows): (u64, usize),
        choose: impl FnOnce(&Fields) -> Result<Vec<usize>>,
    ) -> Result<ParquetFile> {
        let undecodable = |error: ParquetError| store.name.undecodable(&file.path, &error);
        let footer = ParquetMetaDataPushDecoder::try_new(file.size_bytes).map_err(undecodable)?;
        let mut footer = footer.with_page_index_policy(PageIndexPolicy::Skip);
        let mut ranges =
            Vec::from_iter(std::iter::once(file.size_bytes.saturating_sub(TAIL_BYTES)..file.size_bytes));
        let metadata = loop {
            let parts = fetch(store, &file.path, &ranges).await?;
            footer.push_ranges(ranges, parts).map_err(undecodable)?;
            match footer.try_decode().map_err(undecodable)? {
                DecodeResult::NeedsData(more) => ranges = more,
                DecodeResult::Data(metadata) => {
                    break Arc::new(with_counted_rows(&metadata).unwrap_or(metadata));
                }
                DecodeResult::Finished => return Err(undecodable(ParquetError::EOF("no footer".to_owned()))),
            }
        };
        // Types are those of Parquet, whatever the writer had in memory.
        let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let metadata = ArrowReaderMetadata::try_new(metadata, options).map_err(undecodable)?;
        let mut chosen = choose(metadata.schema().fields())?;
        chosen.sort_unstable();
        chosen.dedup();
        let (schema, leaves) = (Arc::new(metadata.schema().project(&chosen)?), metadata.parquet_schema());
        let mask = ProjectionMask::roots(leaves, chosen);
        let is_old =
            |leaf: usize| mask.leaf_included(leaf) && leaves.column(leaf).physical_type() == Physical::INT96;
        if (0..leaves.num_columns()).any(is_old) {
            let reason =
                format!("has timestamps as INT96 in '{}', which Weir does not read: rewrite it", file.path);
            return Err(store.name.refused(reason));
        }
        let builder = ParquetPushDecoderBuilder::new_with_metadata(metadata).with_projection(mask);
        let decoder = builder.with_batch_size(batch_rows).with_offset(first as usize).build();
        let (store, path, decoder) = (store.clone(), file.path.clone(), decoder.map_err(undecodable)?);
        Ok(ParquetFile { schema, held_bytes: 0, store, path, decoder, group: None })
    }

    /// The next rows; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if let Some(mut group) = self.group.take() {
                let (rows, group) = blocking(move || Ok((group.next(), group))).await?;
                if let Some(rows) = rows {
                    self.group = Some(group);
                    return rows.map(Some).map_err(|error| self.store.name.undecodable(&self.path, &error));
                }
            }
            let undecodable = |error: ParquetError| self.store.name.undecodable(&self.path, &error);
            match self.decoder.try_next_reader().map_err(undecodable)? {
                DecodeResult::NeedsData(ranges) => {
                    let parts = fetch(&self.store, &self.path, &ranges).await?;
                    self.held_bytes = parts.iter().map(Bytes::len).sum();
                    self.decoder.push_ranges(ranges, parts).map_err(undecodable)?;
                }
                DecodeResult::Data(group) => self.group = Some(group),
                DecodeResult::Finished => return Ok(None),
            }
        }
    }
}

async fn fetch(store: &Store, path: &str, ranges: &[std::ops::Range<u64>]) -> Result<Vec<Bytes>> {
    let gone = || store.name.lost(format!("no longer has the file '{path}'"));
    store.read_ranges(path, ranges).await?.ok_or_else(gone)
}
