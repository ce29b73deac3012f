//! Imports a user's function for the leader, which plans a named job and runs no code of users.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use weir_connector_api::{Registry, job_files};
use weir_core::error::report;
use weir_core::{Settings, Value};
use weir_graph::call::provider_of;
use weir_proto::v1::function_service_server::{FunctionService, FunctionServiceServer};
use weir_proto::{convert, v1};

/// Imports at a time. Each is a process outside the memory budget.
const IMPORTS_MAX: usize = 2;

pub(super) struct Importer {
    registry: Registry,
    turns: Arc<Semaphore>,
}

impl Importer {
    pub(super) fn service(registry: Registry) -> FunctionServiceServer<Importer> {
        FunctionServiceServer::new(Importer { registry, turns: Arc::new(Semaphore::new(IMPORTS_MAX)) })
    }
}

#[tonic::async_trait]
impl FunctionService for Importer {
    async fn import_function(
        &self,
        request: Request<v1::FunctionSettings>,
    ) -> Result<Response<v1::FunctionSettings>, Status> {
        let function = convert::struct_to_map(request.into_inner().settings);
        let mut function = function.map_err(|error| Status::invalid_argument(error.to_string()))?;
        // That is the interpreter on the user's machine.
        function.remove("client.executable");
        let factory = self.registry.callees().0.get(provider_of(&function)).cloned();
        let factory = factory.ok_or_else(|| Status::failed_precondition("it has no such functions"))?;
        factory
            .preflight(&function)
            .await
            .map_err(|_| Status::failed_precondition("it does not allow that"))?;
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let import = weir_blocking::spawn(move || {
            // The import goes on if the leader gives up, and keeps its turn.
            let _turn = turn;
            check_files(&function).map_err(|reason| format!("{reason} [file-not-allowed]"))?;
            let completion = factory.complete(&function, &BTreeMap::new());
            completion.map_err(|error| format!("{} [{}]", report(&error), error.code))
        });
        let imported = import.await.map_err(|error| Status::internal(report(&error)))?;
        let settings = Some(convert::map_to_struct(&imported.map_err(Status::invalid_argument)?.settings));
        Ok(Response::new(v1::FunctionSettings { settings }))
    }
}

/// The files become part of the job, which its submitter can read.
fn check_files(function: &BTreeMap<String, Value>) -> Result<(), String> {
    let files = Settings::new("", function).texts("files").unwrap_or_default();
    files.iter().try_for_each(|file| job_files::check_path(file.trim().trim_start_matches("file://")))
}
