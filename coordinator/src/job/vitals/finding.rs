//! The kinds of thing that can be wrong with a job, and the words that findings share (pure). Viewers read
//! findings, so none quotes a row.

use weir_proto::v1::{Failure, JobFinding};

/// What is wrong. The words are part of the interface: the shipped alerts select by them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    RepeatedFailures,
    WaitsForSlots,
    UndeliveredOutput,
    BadRecords,
    LateRecords,
    EarlyRecords,
    HeldWatermark,
    GrowingState,
    IncompleteResult,
    Shortage,
    Neighbour,
    Bottleneck,
    Warning,
}

impl Kind {
    pub(super) fn word(self) -> &'static str {
        match self {
            Kind::RepeatedFailures => "repeated-failures",
            Kind::WaitsForSlots => "waits-for-slots",
            Kind::UndeliveredOutput => "undelivered-output",
            Kind::BadRecords => "bad-records",
            Kind::LateRecords => "late-records",
            Kind::EarlyRecords => "early-records",
            Kind::HeldWatermark => "held-watermark",
            Kind::GrowingState => "growing-state",
            Kind::IncompleteResult => "incomplete-result",
            Kind::Shortage => "shortage",
            Kind::Neighbour => "neighbour",
            Kind::Bottleneck => "bottleneck",
            Kind::Warning => "warning",
        }
    }

    /// A finding that is not grave.
    pub(super) fn found(self, text: String) -> JobFinding {
        JobFinding { kind: self.word().to_owned(), text, is_grave: false }
    }
}

/// The code and the operator of a failure, as the end of a sentence.
pub(super) fn cause(failure: Option<&Failure>) -> String {
    match failure {
        Some(failure) if failure.operator.is_empty() => format!(" after {}", failure.code),
        Some(failure) => format!(" after {} in `{}`", failure.code, failure.operator),
        None => String::new(),
    }
}

pub(in crate::job) fn span(ms: i64) -> String {
    match ms.max(0) / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// A time of day, and how long ago it is.
pub(super) fn since(unix_ms: i64, now_unix_ms: i64) -> String {
    let (minute, ago) = (unix_ms.div_euclid(60_000).rem_euclid(24 * 60), now_unix_ms.saturating_sub(unix_ms));
    format!("since {:02}:{:02} UTC ({})", minute / 60, minute % 60, span(ago))
}
