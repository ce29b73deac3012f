//! What lies between a prepared job and a cluster: the sink of a `SELECT`, and places in the script for what
//! the cluster finds wrong. The shell and the coordinator call it. It must not know how rows reach a client.

use weir_core::Problem;
use weir_graph::SubmittedOperator;
use weir_graph::state_change::{NEW_UID, NEW_UIDS_BEFORE, NO_SUCH_UID};

use crate::job::text;
use crate::problem::{Position, SqlProblem};
use crate::session::{PreparedJob, ResultStream};

/// The uid of the sink of a `SELECT`. Those of all other operators have a hyphen.
pub const RESULT_UID: &str = "result";

/// The name of the job of a `SELECT`, unless the session gives one.
pub const QUERY_NAME: &str = "query";

/// With a number, the uid of a step before that sink, which says after how many rows the result is complete.
/// A setting would be refused by coordinators that do not know it, during a rolling upgrade.
const LIMIT_UID: &str = "result-ends-after-";

/// After how many rows the result of a `SELECT` is complete, by the uid of the input of its sink.
pub fn rows_max(input: &str) -> Option<u64> {
    input.strip_prefix(LIMIT_UID)?.parse().ok()
}

/// What a cluster says of state in terms of uids, and the same for a script, which cannot set any.
const ADVICE: [(&str, &str); 3] = [
    (NEW_UID, "start this step without state: rename its view or sink table, or move it into a new view,"),
    (NEW_UIDS_BEFORE, "read that input anew: rename the views and tables that update it,"),
    (
        NO_SUCH_UID,
        "the script no longer has this step in a view or table of that name: put new INSERTs last, undo a \
         renaming, or",
    ),
];

impl PreparedJob {
    /// Ends the job of a `SELECT` in a sink of this kind. Such a job takes no checkpoints and is not
    /// restarted: its client would get rows twice.
    pub fn send_result(&mut self, result: &ResultStream, sink_kind: &str) {
        let mut input = result.uid.clone();
        if let Some(rows) = result.rows_max {
            let uid = format!("{LIMIT_UID}{rows}");
            self.job.operators.push(SubmittedOperator {
                inputs: vec![std::mem::replace(&mut input, uid.clone())],
                uid,
                kind: "filter".to_owned(),
                parallelism: Some(1),
                settings: [("predicate".to_owned(), text("TRUE"))].into(),
            });
        }
        self.job.operators.push(SubmittedOperator {
            uid: RESULT_UID.to_owned(),
            kind: sink_kind.to_owned(),
            parallelism: None,
            inputs: vec![input],
            settings: Default::default(),
        });
        self.job.config.retain(|key, _| !key.starts_with("restart-strategy."));
        let config = [
            ("restart-strategy.type", "none"),
            ("execution.checkpointing.interval", "0 s"),
            ("execution.checkpointing.externalized-checkpoint-retention", "NO_EXTERNALIZED_CHECKPOINTS"),
        ];
        self.job.config.extend(config.map(|(key, value)| (key.to_owned(), text(value))));
    }

    /// A problem of an operator, at the place of the script that the operator stands for.
    pub fn placed(&self, problem: &Problem) -> SqlProblem {
        let reason = ADVICE.iter().fold(problem.to_string(), |text, (theirs, own)| text.replace(theirs, own));
        SqlProblem::new(self.position(&problem.operator), reason)
    }

    /// The place of the script that an operator stands for; line 0 if there is none.
    pub fn position(&self, uid: &str) -> Position {
        // What the planner inserts is named after its owner, with a tilde.
        let owner = uid.split('~').next().unwrap_or_default();
        self.positions.get(owner).copied().unwrap_or_default()
    }
}
