//! Weir as a library. An [`Engine`] holds the connectors and functions that jobs may use, and runs a
//! coordinator, a worker or both with them. [`job`] builds and runs jobs, [`process`] has functions with
//! state, and [`client`] talks to a cluster. The `weir` binary is built on it.
//!
//! ```
//! let mut job = weir::job::Job::new("copy");
//! let rows = job.source("rows", "file_source").set("path", "/in.csv").set("schema", ["id INT"]).stream();
//! job.sink("out", "print", &rows);
//! let job: weir::SubmittedJob = job.build()?;
//! # anyhow::Ok(())
//! ```
//!
//! The major version of [`arrow`] is part of this API.

pub mod allocator;
pub mod embedded;
mod exports;
pub mod job;
pub mod process;
pub mod trim;

use std::path::Path;
use std::sync::Arc;

pub use arrow;
use tokio_util::sync::CancellationToken;
use weir_connector_api::lookup::LookupFactory;
use weir_connector_api::{Registry, SinkFactory, SourceFactory};
#[doc(hidden)]
pub use weir_connector_kit::secret;
use weir_coordinator::{
    BoundCoordinator, ConnectorCatalog, Coordinator, CoordinatorConfig, CoordinatorError,
};
use weir_core::Clock;
pub use weir_expr::{Function, FunctionError, Functions, NullHandling};
#[doc(hidden)]
pub use weir_gateway as gateway;
use weir_gateway::{Exposure, GatewayConfig};
pub use weir_graph::{SubmittedJob, document};
use weir_operators::process::FunctionFactory;
pub use weir_operators::user_aggregate::AggregateFunction;
use weir_proto::net::Network;
use weir_sql::Session;
use weir_sql::session::FileTable;
use weir_state_reader::StateReader;
use weir_state_reader::source::{self as savepoint, SavepointSource};
use weir_worker::{WorkerConfig, WorkerError};

use crate::embedded::{Cluster, ClusterOptions};
pub use crate::exports::{api, client, core, spec};

/// The type of [`ALLOCATOR`].
pub type Allocator = allocator::LargeBlocks<mimalloc::MiMalloc>;
/// The global allocator under which a worker keeps within its memory. Its small blocks are fast when they are
/// allocated on one thread and freed on another, as batches are.
pub const ALLOCATOR: Allocator = allocator::LargeBlocks(mimalloc::MiMalloc);

/// The connectors and functions of a process. All processes of a cluster need the same. The default has those
/// that come with Weir.
#[derive(Clone)]
pub struct Engine {
    registry: Registry,
    functions: Functions,
    has_exports: bool,
}

impl Default for Engine {
    fn default() -> Engine {
        // A worker replaces these sinks and sources by its own.
        let registry = weir_connectors::registry()
            .with_callee(weir_python::Python::default())
            .with_sink(weir_worker::results::ResultSink::default())
            .with_callee(weir_onnx::Onnx)
            .with_connector(&savepoint::CONNECTOR)
            .with_source(SavepointSource::default())
            .with_connector(&weir_worker::push::PUSH)
            .with_source(weir_worker::push::PushSource::default())
            .with_connector(&weir_worker::push::REPLY)
            .with_sink(weir_worker::push::ReplySink::default())
            .with_connector(&weir_worker::live::CONNECTOR)
            .with_sink(weir_worker::live::LiveSink::default());
        Engine { registry, functions: Functions::default(), has_exports: true }
    }
}

impl Engine {
    /// Starts from the default engine.
    pub fn builder() -> EngineBuilder {
        let Engine { registry, functions, .. } = Engine::default();
        EngineBuilder { registry, functions: Ok(functions), processes: Vec::new() }
    }

    /// The same, and its coordinators and workers take jobs with functions in Python. Whoever may submit a
    /// job can then run any program.
    pub fn allowing_python(mut self) -> Engine {
        self.registry = self.registry.with_callee(weir_python::Python::allowed());
        self
    }

    /// As [`Engine::allowing_python`], for a cluster within the user's own process.
    pub(crate) fn allowing_local_python(mut self) -> Engine {
        self.registry = self.registry.with_callee(weir_python::Python::embedded());
        self
    }

    /// The same, and its coordinators send neither spans nor lineage, whatever the environment says.
    pub fn without_exports(self) -> Engine {
        Engine { has_exports: false, ..self }
    }

    /// The same with other connectors, for `weir chaos`.
    #[doc(hidden)]
    pub fn map_registry(mut self, change: impl FnOnce(Registry) -> Registry) -> Engine {
        self.registry = change(self.registry);
        self
    }

    /// Its connectors.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Its functions.
    pub fn functions(&self) -> &Functions {
        &self.functions
    }

    /// What the planners of job files and SQL ask.
    pub fn catalog(&self) -> ConnectorCatalog {
        ConnectorCatalog::new(self.registry.clone()).with_functions(self.functions.clone())
    }

    /// As [`Engine::catalog`], for the user of this machine: functions in Python are loaded to learn their
    /// types.
    pub fn local_catalog(&self) -> ConnectorCatalog {
        self.catalog().running_users_code()
    }

    /// Puts the code or the model of each `call` into a job, as a cluster needs it. It blocks, and loads
    /// functions in Python on this machine.
    ///
    /// **Errors**: [`client::submission::RefusedJob`] with the functions that cannot be read.
    pub fn complete(&self, job: &mut SubmittedJob) -> anyhow::Result<()> {
        let completed = weir_graph::call::complete(job, &self.local_catalog());
        Ok(completed.map_err(|problems| client::submission::RefusedJob { problems })?)
    }

    /// A SQL session without tables. It plans scripts with [`Engine::catalog`].
    pub fn session(&self) -> Session {
        Session::new().with_functions(self.functions.clone())
    }

    /// As [`Engine::session`], for the user of this machine: a query may name a file in the place of a table.
    pub fn local_session(&self) -> Session {
        self.session().with_files(|path, config| {
            #[cfg(feature = "delta")]
            let delta = Some(weir_connectors::delta::table_schema as _);
            #[cfg(not(feature = "delta"))]
            let delta = None;
            let found = weir_connectors::files::infer::infer_table_with(path, config, delta)?;
            Ok(FileTable {
                columns: found.columns,
                partitioned_by: found.partitioned_by,
                options: found.options,
                guessed_types: found.text_columns.guessed_types,
                date_patterns: found.text_columns.date_patterns,
                rounded: found.text_columns.rounded,
                doubts: found.text_columns.doubts,
                is_partial: found.is_partial,
            })
        })
    }

    /// The reference of its connectors, and of the functions that were added, in Markdown.
    pub fn reference(&self) -> String {
        let page = spec::reference::markdown(self.registry.connectors().iter());
        let scalars = self.functions.added().map(|of| format!("- `{of}`: {}\n", of.help()));
        let aggregates = self.functions.aggregates().values().map(|of| format!("- `{of}`: An aggregate.\n"));
        let functions: String = scalars.chain(aggregates).collect();
        if functions.is_empty() { page } else { format!("{page}\n## Added functions\n\n{functions}") }
    }

    /// Its connectors, with a source of savepoints that knows all of them. That spills below `data_dir`.
    fn running_registry(&self, data_dir: Option<&Path>) -> Registry {
        let mut reader = StateReader::new(self.catalog(), self.functions.clone());
        if let Some(data_dir) = data_dir {
            reader = reader.with_directory(data_dir.join("state-reader"));
        }
        let (source, registry) = (SavepointSource(reader), self.registry.clone());
        let is_replaced = registry.connectors().iter().any(|of| {
            of.source.is_some_and(|kind| kind.name == source.kind())
                && !std::ptr::eq(of, &savepoint::CONNECTOR)
        });
        if is_replaced { registry } else { registry.with_source(source) }
    }

    /// Binds a coordinator, which then must be served.
    pub async fn coordinator(
        &self,
        mut config: CoordinatorConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<BoundCoordinator, CoordinatorError> {
        config.functions = self.functions.clone();
        let mut bound = Coordinator::bind(config, self.running_registry(None), clock).await?;
        if self.has_exports {
            bound.start_exports();
        }
        Ok(bound)
    }

    /// The configuration of a gateway with these connectors and functions, for loopback. `coordinators` is a
    /// network on which every address leads to one.
    pub fn gateway(&self, coordinators: Arc<dyn Network>, workers: Arc<dyn Network>) -> GatewayConfig {
        GatewayConfig {
            coordinators,
            workers,
            exposure: Exposure::Trusted,
            hosts: Vec::new(),
            catalog: Arc::new(self.catalog()),
            session: self.session(),
            clock: Arc::new(weir_connector_api::SystemClock::default()),
        }
    }

    /// Runs a worker until `shutdown`.
    pub fn worker(
        &self,
        mut config: WorkerConfig,
        clock: Arc<dyn Clock>,
        shutdown: CancellationToken,
    ) -> impl Future<Output = Result<(), WorkerError>> + use<> {
        config.functions = self.functions.clone();
        let registry = self.running_registry(Some(config.data_dir.as_path()));
        weir_worker::run(config, registry, clock, shutdown)
    }

    /// Starts a cluster in this process. Its worker is registered when this returns.
    pub async fn start(&self, options: ClusterOptions) -> anyhow::Result<Cluster> {
        Cluster::of(self, options).await
    }
}

/// Adds connectors and functions to those that come with Weir.
pub struct EngineBuilder {
    registry: Registry,
    functions: Result<Functions, FunctionError>,
    processes: Vec<(String, u32, Arc<FunctionFactory>)>,
}

impl EngineBuilder {
    /// Adds the description of a connector. Each of its kinds needs a factory too.
    pub fn connector(self, connector: &'static spec::Connector) -> Self {
        EngineBuilder { registry: self.registry.with_connector(connector), ..self }
    }

    /// Adds the factory of a source.
    pub fn source(self, factory: impl SourceFactory + 'static) -> Self {
        EngineBuilder { registry: self.registry.with_source(factory), ..self }
    }

    /// Adds the factory of a sink.
    pub fn sink(self, factory: impl SinkFactory + 'static) -> Self {
        EngineBuilder { registry: self.registry.with_sink(factory), ..self }
    }

    /// Adds the factory of a lookup table.
    pub fn lookup(self, factory: impl LookupFactory + 'static) -> Self {
        EngineBuilder { registry: self.registry.with_lookup(factory), ..self }
    }

    /// Adds a scalar function, for YAML expressions and SQL alike.
    pub fn function(mut self, function: Function) -> Self {
        self.functions = self.functions.and_then(|all| all.with(function));
        self
    }

    /// Adds an aggregate function, for job files and SQL alike.
    pub fn aggregate_function(mut self, name: &str, function: impl AggregateFunction) -> Self {
        let add = |all| weir_operators::user_aggregate::register(all, name, function);
        self.functions = self.functions.and_then(add);
        self
    }

    /// Adds a version of a keyed process function. `open` declares what it reads, keeps and emits, and makes
    /// it: in the coordinator at submission, and for each subtask.
    pub fn process_function<F: process::ProcessFunction>(
        mut self,
        name: &str,
        version: u32,
        open: impl Fn(&mut process::Setup<'_>) -> process::Result<F> + Send + Sync + 'static,
    ) -> Self {
        self.processes.push((name.to_owned(), version, weir_operators::process::factory(open)));
        self
    }

    /// The engine.
    ///
    /// **Errors**: a function whose name is taken, or a kind that is described and has no factory.
    pub fn build(self) -> anyhow::Result<Engine> {
        let EngineBuilder { mut registry, functions, processes } = self;
        for (name, version, factory) in processes {
            let is_new = registry.processes().find(&name, version).is_err();
            anyhow::ensure!(is_new, "version {version} of the process function '{name}' is registered twice");
            registry = registry.with_process(&name, version, factory);
        }
        for (role, kind) in registry.connectors().iter().flat_map(spec::Connector::kinds) {
            let has_factory = match role {
                "source" => registry.source(kind.name).is_some(),
                "sink" => registry.sink(kind.name).is_some(),
                _ => registry.lookups().0.contains_key(kind.name),
            };
            anyhow::ensure!(has_factory, "the {role} '{}' has no factory: add it with `{role}()`", kind.name);
        }
        Ok(Engine { registry, functions: functions?, has_exports: true })
    }
}
