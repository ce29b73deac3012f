//! Has the Python functions of one document imported by a worker.

use std::time::Duration;

use parking_lot::Mutex;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use weir_core::error::report;
use weir_core::residency::{self, Destination};
use weir_graph::call::provider_of;
use weir_proto::v1::function_service_client::FunctionServiceClient;
use weir_proto::{convert, net, v1};

use crate::catalog::{Function, Import};
use crate::job::master::CoordinatorContext;

/// For all functions of a document. Importing a large library from a cold disk takes long.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The import for a planner on a blocking thread.
pub(super) fn by_workers(context: &CoordinatorContext) -> Import {
    let (context, runtime) = (context.clone(), tokio::runtime::Handle::current());
    let deadline = context.clock.monotonic() + IMPORT_TIMEOUT;
    // The planner asks several times, and must get the same code.
    let known: Mutex<Vec<(Function, Result<Function, String>)>> = Mutex::default();
    Box::new(move |function: &Function| {
        let mut known = known.lock();
        if let Some((_, answer)) = known.iter().find(|(asked, _)| asked == function) {
            return answer.clone();
        }
        let answer = runtime.block_on(async {
            tokio::select! {
                biased;
                () = context.clock.sleep(deadline.saturating_sub(context.clock.monotonic())) => {
                    Err(format!("no worker has imported it within {} s", IMPORT_TIMEOUT.as_secs()))
                }
                answer = import(function, &context) => answer,
            }
        });
        known.push((function.clone(), answer.clone()));
        answer
    })
}

async fn import(function: &Function, context: &CoordinatorContext) -> Result<Function, String> {
    // No code runs for a job that this cluster would refuse.
    if let Some(factory) = context.registry.callees().0.get(provider_of(function)) {
        residency::check(&Destination::Kind(factory.kind().to_owned()))?;
        factory.preflight(function).await.map_err(|error| format!("{} [{}]", report(&error), error.code))?;
    }
    let mut workers = context.cluster.workers();
    // One that is being replaced may have old files.
    workers.sort_by_cached_key(|link| !context.cluster.is_open(link.worker()));
    let mut why = "none is connected".to_owned();
    for link in workers {
        let worker = link.worker();
        let answer = tokio::select! {
            answer = ask(link.data_address(), function, context) => answer,
            () = link.lost().cancelled() => Err(Status::unavailable("it was lost")),
        };
        why = match answer {
            Ok(imported) => return Ok(imported),
            Err(status) if status.code() == Code::InvalidArgument => {
                return Err(format!("on worker {worker}: {}", status.message()));
            }
            Err(status) => format!("{worker}: {}", net::reason(&status)),
        };
    }
    Err(format!(
        "no worker can import it ({why}): start one with --allow-python, or run `weir apply` on a machine \
         that has the code"
    ))
}

async fn ask(address: &str, function: &Function, context: &CoordinatorContext) -> Result<Function, Status> {
    let unreachable = |error: tonic::transport::Error| Status::unavailable(report(&error));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(unreachable)?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    let channel = net::connect(&endpoint, &context.network).await.map_err(unreachable)?;
    let request = v1::FunctionSettings { settings: Some(convert::map_to_struct(function)) };
    let answer = FunctionServiceClient::new(channel).import_function(request).await?.into_inner();
    convert::struct_to_map(answer.settings).map_err(|error| Status::internal(error.to_string()))
}
