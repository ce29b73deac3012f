//! Decodes records that begin with the id of their writer's schema. Sources use it, with the format that
//! reads one record.

use std::collections::BTreeSet;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use weir_connector_api::{OperatorError, ReaderContext, Result, Stall};

use super::writers::{Writer, Writers};
use super::{RegistrySettings, WriterFormat, schema_id};
use crate::messages::{LENGTH_BYTES, next_frame};
use crate::rows::RowsBuilder;
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition, SchemaVersions};

/// Code of records whose schema is unknown, or does not fit the job.
const CODE: &str = "bad-record-schema";

/// Decodes records of a format that has its schemas in a registry.
pub struct RegistryDecoder<F: WriterFormat> {
    writers: Writers<F>,
    rows: RowsBuilder,
}

impl<F: WriterFormat> RegistryDecoder<F> {
    /// A decoder of rows with these columns.
    ///
    /// **Errors**: a secret of the registry is missing; internal ones.
    pub fn new(
        format: F,
        columns: SchemaRef,
        settings: &RegistrySettings,
        context: &ReaderContext,
    ) -> Result<Self> {
        Ok(RegistryDecoder {
            writers: Writers::new(format, settings, context)?,
            rows: RowsBuilder::new(columns)?,
        })
    }

    /// Decodes a record. Returns code and reason if it is bad.
    fn record(&mut self, record: &[u8]) -> Result<Option<(&'static str, String)>> {
        let Some(id) = schema_id(record) else {
            let reason =
                "it does not begin with a zero and the id of a schema, as a registry's clients write it";
            return Ok(Some((CODE, reason.to_owned())));
        };
        let Some(len) = F::header_len(record) else {
            return Ok(Some((F::DAMAGED, format!("schema {id}: the record ends too early"))));
        };
        let (header, payload) = record.split_at(len);
        let bad = match self.writers.get(header) {
            Some(Writer::Readable(plan)) => {
                let bad = self.rows.add_or_stop(payload.len(), |columns| F::read(plan, payload, columns))?;
                bad.map(|reason| (F::DAMAGED, reason))
            }
            Some(Writer::Refused(reason)) => Some((CODE, reason.clone())),
            Some(Writer::Unknown(_)) => Some((CODE, "the registry does not have it".to_owned())),
            None => return Err(OperatorError::internal(format!("schema {id} was not looked up"))),
        };
        Ok(bad.map(|(code, reason)| (code, format!("schema {id}: {reason}"))))
    }
}

#[async_trait]
impl<F: WriterFormat> Decode for RegistryDecoder<F> {
    async fn prepare(&mut self, block: &[u8]) -> Result<()> {
        self.writers.forget();
        let (mut wanted, mut rest, mut last) = (BTreeSet::new(), block, &block[..0]);
        while let Some(record) = next_frame(rest) {
            rest = &rest[LENGTH_BYTES + record.len()..];
            if !last.is_empty() && record.starts_with(last) || schema_id(record).is_none() {
                continue;
            }
            if let Some(len) = F::header_len(record) {
                last = &record[..len];
                if self.writers.is_wanted(last) {
                    wanted.insert(last.to_vec());
                }
            }
        }
        if wanted.is_empty() { Ok(()) } else { self.writers.learn(&wanted).await }
    }

    fn set_schema_versions(&mut self, versions: SchemaVersions) {
        self.writers.baseline.submitted.extend(versions);
    }

    fn stall(&self) -> Stall {
        self.writers.stall.clone()
    }

    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while self.rows.len() < rows_max && !self.rows.is_large() && bad.len() < BAD_TEXTS_MAX {
            let Some(record) = next_frame(&block[position.at..]) else { break };
            let len = LENGTH_BYTES + record.len();
            if let Some((code, message)) = self.record(record)? {
                bad.push(BadText { code, message, position: *position, len });
            }
            position.at += len;
            position.lines += 1;
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn is_large(&self) -> bool {
        self.rows.is_large()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.rows.take()
    }
}
