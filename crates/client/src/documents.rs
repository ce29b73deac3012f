//! Sends the text of a job after its submission, so that the web UI can show it and start the job again. The
//! job runs without it too, so a failure is only a warning.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1;
use weir_proto::v1::inspect_service_client::InspectServiceClient;

use crate::connection::{Authorized, leader_channel, refused, signed};
use crate::submission::{RECONNECT_PAUSE, is_unanswered};

/// Long enough for an election.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The document of a job file.
pub fn of_job_file(text: String, parameters: BTreeMap<String, String>) -> v1::JobDocument {
    v1::JobDocument { language: "yaml".to_owned(), text, parameters: parameters.into_iter().collect() }
}

/// The document of a script that starts one job.
pub fn of_script((text, parameters): (String, BTreeMap<String, String>)) -> v1::JobDocument {
    v1::JobDocument { language: "sql".to_owned(), ..of_job_file(text, parameters) }
}

/// Has the leader among the coordinators at `address` keep the document of a job that was just submitted.
pub async fn attach(address: &str, job_id: &str, document: v1::JobDocument) {
    attach_by(|| leader_channel(address), job_id, document).await;
}

/// As [`attach`], over the channels that `connect` returns.
pub async fn attach_by<F: Future<Output = anyhow::Result<Authorized>>>(
    connect: impl Fn() -> F,
    job_id: &str,
    document: v1::JobDocument,
) {
    let request = v1::AttachDocumentRequest { job_id: job_id.to_owned(), document: Some(document) };
    let clock = SystemClock::default();
    let sending = async {
        loop {
            let mut client = InspectServiceClient::new(connect().await?);
            match client.attach_document(signed(request.clone())).await {
                Err(status) if is_unanswered(status.code()) => clock.sleep(RECONNECT_PAUSE).await,
                answer => return answer.map(drop).map_err(|status| refused(&status)),
            }
        }
    };
    let sent = tokio::select! {
        sent = sending => sent,
        () = clock.sleep(TIMEOUT) => Err(anyhow::anyhow!("no leader has answered")),
    };
    if let Err(error) = sent {
        tracing::warn!(job = job_id, "the job was accepted, but the web UI will lack its text: {error:#}");
    }
}
