//! Flink's REST API, as far as its command line, operators and scripts use it. Names, spellings and nesting
//! are those of Flink 2.3. Its clients wait or fail on a missing number, so all fields are there; those that
//! Weir does not count are 0.

mod checkpoints;
mod cluster;
mod jobs;
mod metric_queries;
mod metrics;
mod orders;
mod throwable;
mod vertices;

use serde_json::Value;

pub(crate) use self::orders::{NO_JAVA, Triggers};
use crate::error::Result;
use crate::route::{Json, Needs, Route, VIEW};

/// The release of Flink whose API this is. Clients choose their requests by it.
pub(crate) const FLINK_VERSION: &str = "2.3.0";

type Answer = Result<Json<Value>>;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    use Route as R;
    let (operator, dispose) = (Needs::operator, Needs::admin("dispose"));
    let mut routes = vec![
        R::new("GET /config", VIEW, "The version and features.", cluster::config),
        R::new("GET /overview", VIEW, "Counts of workers, slots and jobs.", cluster::overview),
        R::new("GET /taskmanagers", VIEW, "The workers.", cluster::workers),
        R::new("GET /taskmanagers/{worker}", VIEW, "One of them.", cluster::worker),
        R::new("GET /taskmanagers/{worker}/logs", VIEW, "None: Weir writes no log files.", cluster::logs),
        R::new("GET /jobmanager/logs", VIEW, "None: Weir writes no log files.", cluster::logs),
        R::new("GET /jars", VIEW, "None: Weir runs no Java.", cluster::jars),
        R::new("GET /datasets", VIEW, "None: Weir caches no results.", cluster::datasets),
        R::new("GET /jobmanager/config", VIEW, "The defaults of the configuration keys.", cluster::defaults),
        R::new("GET /metrics/flink", VIEW, "The metrics of all jobs, by Flink's names.", metrics::prometheus),
        R::new("GET /jobs", VIEW, "The ids and states of all jobs.", jobs::ids),
        R::new("POST /jobs", operator("submit"), "Refuses a Java job graph.", orders::refuse_jar),
        R::new("POST /jars/upload", operator("submit"), "Refuses a jar.", orders::refuse_jar),
        R::new("GET /jobs/overview", VIEW, "All jobs.", jobs::overview),
        R::new("GET /jobs/{jobid}", VIEW, "One job.", jobs::details),
        R::new("PATCH /jobs/{jobid}", operator("cancel"), "Cancels it.", orders::cancel),
        R::new("GET /jobs/{jobid}/status", VIEW, "Its state.", jobs::status),
        R::new("GET /jobs/{jobid}/execution-result", VIEW, "How it has ended.", jobs::result),
        R::new("GET /jobs/{jobid}/exceptions", VIEW, "Its failures.", jobs::exceptions),
        R::new("GET /jobs/{jobid}/config", VIEW, "Its configuration.", jobs::config),
        R::new("GET /jobs/{jobid}/plan", VIEW, "Its vertices and edges.", jobs::plan),
        R::new("GET /jobs/{jobid}/accumulators", VIEW, "None: Weir has no accumulators.", jobs::accumulators),
        R::new("PATCH /jobs/{jobid}/rescaling", operator("rescale"), "Begins to rescale.", orders::rescaling),
        R::new("GET /jobs/{jobid}/rescaling/{trigger}", VIEW, "How far that is.", orders::poll),
        R::new("GET /jobs/{jobid}/resource-requirements", VIEW, "Its parallelism.", jobs::requirements),
        R::new("PUT /jobs/{jobid}/resource-requirements", operator("rescale"), "Rescales.", orders::rescale),
        R::new("GET /jobs/{jobid}/checkpoints", VIEW, "Its last checkpoints.", checkpoints::overview),
        R::new("GET /jobs/{jobid}/checkpoints/config", VIEW, "How they are taken.", checkpoints::config),
        R::new("GET /jobs/{jobid}/checkpoints/details/{id}", VIEW, "One of them.", checkpoints::details),
        R::new("POST /jobs/{jobid}/checkpoints", operator("checkpoint"), "Begins one.", orders::checkpoint),
        R::new("GET /jobs/{jobid}/checkpoints/{trigger}", VIEW, "How far that is.", orders::poll),
        R::new("POST /jobs/{jobid}/savepoints", operator("savepoint"), "Begins one.", orders::savepoint),
        R::new("POST /jobs/{jobid}/stop", operator("stop"), "Begins to stop it with one.", orders::stop),
        R::new("GET /jobs/{jobid}/savepoints/{trigger}", VIEW, "How far either is.", orders::poll),
        R::new("POST /savepoint-disposal", dispose, "Begins to remove a savepoint.", orders::dispose),
        R::new("GET /savepoint-disposal/{trigger}", dispose, "How far that is.", orders::poll),
    ];
    routes.extend(vertices::routes().into_iter().chain(metric_queries::routes()));
    routes
}

/// Flink's ids of vertices have 32 hexadecimal digits.
fn vertex_id(id: u32) -> String {
    format!("{:032x}", u64::from(id) + 1)
}
