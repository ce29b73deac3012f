//! Recognises a submission that is sent again (pure).
//!
//! The lower half of the id of its job is a hash of the client's key and of what is submitted. So every
//! leader that knows the job recognises the request, and nothing more is stored. The upper half is drawn: the
//! id is in the names of output, and a job with the id of a forgotten one would replace its files.

use std::collections::BTreeMap;

use prost::Message;
use weir_core::JobId;
use weir_proto::v1;

/// The hash of a key and its submission.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RequestKey(u64);

impl RequestKey {
    /// Leaders of all versions must agree on this.
    pub(crate) fn of(key: &str, submission: &v1::SubmitJobRequest) -> Self {
        let mut submission = submission.clone();
        // The only map that is encoded in no fixed order.
        let config = submission.job.as_mut().map(|job| std::mem::take(&mut job.config));
        let config: BTreeMap<String, String> = config.into_iter().flatten().collect();
        // Left out: they name a new directory in every run of the simulation, whose ids must repeat.
        for operator in submission.job.iter_mut().flat_map(|job| &mut job.operators) {
            operator.settings = None;
        }
        let mut bytes = submission.encode_length_delimited_to_vec();
        for text in config.into_iter().flat_map(<[String; 2]>::from).chain([key.to_owned()]) {
            bytes.extend(text.encode_length_delimited_to_vec());
        }
        // FNV-1a.
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        RequestKey(bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, step))
    }

    /// The id of a new job of this request.
    pub(crate) fn job_id(self, drawn: u64) -> JobId {
        JobId(u128::from(drawn) << 64 | u128::from(self.0))
    }

    /// Whether this request has started that job.
    pub(crate) fn has_started(self, job: JobId) -> bool {
        job.0 as u64 == self.0
    }
}
