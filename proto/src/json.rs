//! Writes the enums of messages into JSON by their names, without the prefix: `RUNNING`. `build.rs` names
//! these functions.

use serde::Serializer;

use crate::v1;

macro_rules! writers {
    ($($writer:ident: $enum:ident, $prefix:literal;)+) => {$(
        pub(crate) fn $writer<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
            let name = v1::$enum::try_from(*number).unwrap_or_default().as_str_name();
            to.serialize_str(name.trim_start_matches($prefix))
        }
    )+};
}

writers! {
    apply_outcome: ApplyOutcome, "APPLY_OUTCOME_";
    checkpoint_status: CheckpointStatus, "CHECKPOINT_STATUS_";
    health: Health, "HEALTH_";
    job_state: JobState, "JOB_STATE_";
    named_job_phase: NamedJobPhase, "NAMED_JOB_PHASE_";
    revision_status: RevisionStatus, "REVISION_STATUS_";
    role: TokenRole, "TOKEN_ROLE_";
    state_fate: StateFate, "STATE_FATE_";
    task_state: TaskState, "TASK_STATE_";
    worker_state: WorkerState, "WORKER_STATE_";
}
