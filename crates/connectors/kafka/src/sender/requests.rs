//! Can a request of a producer's past transactions still reach a broker? *Pure*.
//!
//! librdkafka gives requests up and sends them again without an error or a warning. Only its debug log names
//! each one that it has sent (`rd_kafka_send`), and each answer to one that it still waited for
//! (`rd_kafka_req_response`). A library with other words proves nothing, and no producer is kept.

/// The part of the debug log that has them.
pub const DEBUG_CONTEXT: &str = "protocol";
/// The request that commits.
pub const COMMIT: &str = "EndTxn";
/// The request that writes a marker.
pub const OFFSETS: &str = "TxnOffsetCommit";
/// The requests that change a transaction.
const KINDS: [&str; 6] =
    [COMMIT, OFFSETS, "Produce", "AddPartitionsToTxn", "AddOffsetsToTxn", "InitProducerId"];

/// The requests of one producer, by [`KINDS`].
#[derive(Debug, Default)]
pub struct Requests([Counts; KINDS.len()]);

#[derive(Debug, Default)]
struct Counts {
    sent: u64,
    answered: u64,
    /// Calls of the library that have succeeded with one.
    succeeded: u64,
}

impl Requests {
    /// Reads a line of the log. Returns whether it tells of a request or an answer.
    pub fn hear(&mut self, facility: &str, line: &str) -> bool {
        let kind = |before, after| Some(line.rsplit_once(before)?.1.split_once(after)?.0);
        match facility {
            "SEND" => self.count(kind(": Sent ", "Request ("), |counts| counts.sent += 1),
            "RECV" => self.count(kind(": Received ", "Response ("), |counts| counts.answered += 1),
            _ => return false,
        }
        true
    }

    /// Notes the success of a call that sends [`COMMIT`] or [`OFFSETS`].
    pub fn succeeded(&mut self, kind: &str) {
        self.count(Some(kind), |counts| counts.succeeded += 1);
    }

    fn count(&mut self, kind: Option<&str>, add: fn(&mut Counts)) {
        if let Some(at) = KINDS.iter().position(|known| Some(*known) == kind) {
            add(&mut self.0[at]);
        }
    }

    /// Whether all are answered, and commits and markers have succeeded at their first try: a broker or a
    /// gateway that answers with a timeout may still act.
    pub fn are_settled(&self) -> bool {
        let [commits, offsets, ..] = &self.0;
        self.0.iter().all(|counts| counts.sent == counts.answered)
            && [commits, offsets].iter().all(|counts| counts.sent == counts.succeeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After one commit.
    fn are_settled(sent: &[&str], answered: &[&str]) -> bool {
        let mut requests = Requests::default();
        for kind in sent {
            requests.hear("SEND", &format!("[thrd:k:1/1]: k:1/1: Sent {kind}Request (v1, 9 bytes @ 0)"));
        }
        for kind in answered {
            requests.hear("RECV", &format!("[thrd:k:1/1]: k:1/1: Received {kind}Response (v1, 6 bytes)"));
        }
        requests.succeeded(COMMIT);
        requests.are_settled()
    }

    #[test]
    fn h4_request_that_was_given_up_or_tried_again_is_never_settled() {
        assert!(are_settled(&["partial Produce", "Produce", "Metadata", COMMIT], &["Produce", COMMIT]));
        for kind in KINDS {
            assert!(!are_settled(&[kind, COMMIT], &[COMMIT]), "{kind}");
        }
        for kind in [COMMIT, OFFSETS] {
            assert!(!are_settled(&[kind, COMMIT], &[kind, COMMIT]), "{kind}");
        }
        assert!(!are_settled(&[], &[]), "silence proves nothing");
    }
}
