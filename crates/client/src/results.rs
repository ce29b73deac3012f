//! Finds the rows of a query at the worker that has its sink, and shows their values as Flink's client does.

use chrono::DateTime;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use weir_connector_api::text::read_timestamp;
use weir_connector_spec::SqlType;
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_proto::v1::result_service_client::ResultServiceClient;

/// Most bytes of a page. It has one row at least.
const PAGE_BYTES_MAX: usize = 64 << 20;

/// The subtasks of an operator that are placed on a registered worker, each with that worker's data address.
pub fn addresses_of(job: &v1::JobDetails, uid: &str, cluster: &v1::ClusterDetails) -> Vec<(u32, String)> {
    let vertex = job.vertices.iter().find(|vertex| vertex.name.split(" -> ").any(|other| other == uid));
    let address = |subtask: &v1::SubtaskDetails| {
        let worker = cluster.workers.iter().find(|worker| worker.worker == subtask.worker)?;
        Some((subtask.subtask_index, worker.data_address.clone()))
    };
    vertex.iter().flat_map(|vertex| &vertex.subtasks).filter_map(address).collect()
}

/// Asks a worker for the rows of a result sink; `None` while the sink has not begun there.
pub async fn open(
    worker: Channel,
    job_id: &str,
    sink: &str,
) -> Result<Option<Streaming<v1::ResultPage>>, Status> {
    let mut worker = ResultServiceClient::new(worker).max_decoding_message_size(PAGE_BYTES_MAX);
    match worker
        .read_results(v1::ReadResultsRequest { job_id: job_id.to_owned(), sink: sink.to_owned() })
        .await
    {
        Ok(pages) => Ok(Some(pages.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status),
    }
}

/// A value that is not null, by its SQL type and in the time zone of the session; `None` if its text is that.
pub fn shown(text: &str, sql_type: &SqlType, zone: TimeZone) -> Option<String> {
    let instant = || read_timestamp(text.as_bytes());
    match sql_type {
        SqlType::Boolean => Some(text.to_uppercase()),
        SqlType::Bytes => Some(format!("x'{text}'")),
        SqlType::Timestamp(digits) => wall_time(instant()?, *digits),
        SqlType::TimestampLtz(digits) => {
            instant().and_then(|time| wall_time(time + zone.offset(time), *digits))
        }
        _ => None,
    }
}

fn wall_time(time_us: i64, digits: u8) -> Option<String> {
    let mut text = DateTime::from_timestamp_micros(time_us)?.format("%Y-%m-%d %H:%M:%S%.9f").to_string();
    let unwanted = if digits == 0 { 10 } else { 9 - usize::from(digits.min(9)) };
    text.truncate(text.len() - unwanted);
    Some(text)
}
