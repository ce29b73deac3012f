//! Generates the Rust code of the wire from the `.proto` files, without needing `protoc` on the machine.

use std::path::PathBuf;

use prost::Message;

const FILES: &str = "job admin access control coordinators events exchange functions inspect live named \
    push results standby vitals";
/// The messages that the gateway's routes below `/api` answer with, as JSON.
const AS_JSON: &str = "ApplyJobResponse AuditEntry BadReason Caller CheckpointBreakdown CheckpointDetails \
    CheckpointOverview CheckpointStats ClusterDetails CoordinatorDetails CoordinatorsDetails \
    DataSet DataSetJob ListDataSetsResponse \
    CreateTokenResponse DocumentProblem EdgeDetails ErrorBudget Failure Gauge GetSamplesResponse \
    JobDetails JobDocument JobEvent JobFinding JobOwner JobSummary JobTimeline JobVitals ListAuditResponse \
    ListNamedJobsResponse ListTokensResponse ListVitalsResponse LiveSink NamedJob OperatorCheckpoint \
    OperatorMetrics Problem Rates RebuildProgress RescaleJobResponse RetainedState Revision Sample Scaling \
    SinkReport SourceProgress SqlColumn StateVerdict StopJobResponse SubtaskCheckpoint SubtaskDetails \
    TakeCheckpointResponse TaskCheckpoint TaskMetrics Token UntimelyKey VertexDetails Vitals WayOn \
    WorkerDetails";
/// Their fields that are enums, each with the function of `src/json.rs` that writes its name.
const ENUMS: &[(&str, &str)] = &[
    ("ApplyJobResponse.outcome", "apply_outcome"),
    ("Caller.role", "role"),
    ("CheckpointDetails.status", "checkpoint_status"),
    ("JobSummary.state", "job_state"),
    ("NamedJob.phase", "named_job_phase"),
    ("Revision.status", "revision_status"),
    ("StateVerdict.fate", "state_fate"),
    ("SubtaskDetails.state", "task_state"),
    ("Token.role", "role"),
    ("Vitals.health", "health"),
    ("WorkerDetails.state", "worker_state"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = FILES.split(' ').map(|name| format!("weir/v1/{name}.proto")).collect::<Vec<_>>();
    for file in &files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut configured = tonic_prost_build::configure().bytes(".weir.v1.Frame").bytes(".weir.v1.PeerMessage");
    configured = configured.bytes(".weir.v1.PushRequest");
    for message in AS_JSON.split_whitespace() {
        let derive = "#[derive(serde::Serialize, schemars::JsonSchema)]";
        configured = configured.message_attribute(format!(".weir.v1.{message}"), derive);
    }
    for (field, writer) in ENUMS {
        let named =
            format!(r#"#[serde(serialize_with = "crate::json::{writer}")] #[schemars(with = "String")]"#);
        configured = configured.field_attribute(format!(".weir.v1.{field}"), named);
    }
    configured = configured.field_attribute(".weir.v1.JobDetails.outline", "#[serde(skip)]");
    configured = configured.field_attribute(".weir.v1.JobDetails.data_sets", "#[serde(skip)]");
    configured.compile_fds(descriptors)?;
    Ok(())
}
