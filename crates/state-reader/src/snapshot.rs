//! An opened checkpoint or savepoint: its operators, their tables, and the rows of single sections.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use prost::Message;
use tokio::sync::OnceCell;
use weir_checkpoint::layout::{self, ObjectName, locate};
use weir_checkpoint::{
    CheckpointError, CheckpointStore, Manifest, OperatorState, SectionRef, StoreOptions, TableScope,
    TableState,
};
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_core::random::SplitMix64;
use weir_graph::{JobPlan, OperatorKind, SubmittedJob};
use weir_operators::state_view::{self, StoredOperator, View};
use weir_proto::{convert, v1};
use weir_state::native::{FILES_SUFFIX, IncomingFiles, LAYERS_SUFFIX, regrouped};
use weir_state::packed::{self, PackedRows};

use crate::{StateReader, listed, mismatch};

/// The code of the error when a checkpoint does not exist, or no longer does.
pub const NOT_FOUND: &str = "checkpoint-not-found";

/// A checkpoint or savepoint whose manifest was read.
pub struct Snapshot {
    pub(crate) path: String,
    pub(crate) s3_keys: BTreeMap<String, String>,
    pub(crate) manifest: Manifest,
    pub(crate) reader: StateReader,
    store: Arc<dyn CheckpointStore>,
    job: SubmittedJob,
    plan: OnceCell<Option<JobPlan>>,
}

/// `missing` says what it means that an object does not exist.
fn store_error(error: CheckpointError, path: &str, missing: &str) -> OperatorError {
    if matches!(error, CheckpointError::NotFound { .. }) {
        let job = match layout::parse(&locate(path).manifest) {
            Some(ObjectName::Manifest { job, .. }) => job.to_string(),
            _ => "JOB".to_owned(),
        };
        let advice = format!(
            "a job deletes a checkpoint when it has newer ones, and never a savepoint: take one with `weir \
             savepoint {job} DIRECTORY`, and read the path that it prints"
        );
        return OperatorError::user(NOT_FOUND, format!("'{path}' {missing} ({advice})")).because(error);
    }
    let failed = OperatorError::user(error.code(), "the state cannot be read");
    OperatorError { domain: error.domain(), retry: error.retry(), ..failed }.because(error)
}

fn tables(operator: &OperatorState) -> impl Iterator<Item = &TableState> {
    operator.subtasks.iter().flat_map(|subtask| &subtask.tables)
}

fn has_keyed_state(operator: &OperatorState) -> bool {
    tables(operator).any(|table| table.scope == TableScope::Keyed)
}

impl StateReader {
    /// Opens the directory or URL of a checkpoint or savepoint, with the rights of this process.
    ///
    /// **Errors**: those of the checkpoint store, with [`NOT_FOUND`].
    pub async fn open(&self, path: &str, s3_keys: &BTreeMap<String, String>) -> Result<Arc<Snapshot>> {
        let missing = "is no checkpoint or savepoint, or was deleted; name a directory like \
                       'savepoint-3f2a91-8c1d0e7b52aa' or 'chk-7', which has a file 'manifest'";
        let failed = |error| store_error(error, path, missing);
        let (location, options) = (locate(path), StoreOptions::from_config(s3_keys).map_err(failed)?);
        // Nothing is written, so no name has to be unique.
        let (clock, random) = (Arc::new(SystemClock::default()), Box::new(SplitMix64::new(0)));
        let store = weir_checkpoint::open(&location.store, &options, clock, random).map_err(failed)?;
        let manifest = weir_checkpoint::read_manifest(&*store, &location.manifest).await.map_err(failed)?;
        let graph = v1::JobGraph::decode(manifest.graph.clone()).ok();
        let job = graph.and_then(|graph| convert::job_from_proto(graph).ok()).ok_or_else(|| {
            OperatorError::user("checkpoint-malformed", format!("the job in '{path}' cannot be read"))
        })?;
        let (path, s3_keys, reader) = (path.to_owned(), s3_keys.clone(), self.clone());
        Ok(Arc::new(Snapshot { path, s3_keys, manifest, reader, store, job, plan: OnceCell::new() }))
    }
}

impl Snapshot {
    /// The operator of this uid.
    pub(crate) fn operator(&self, uid: &str) -> Result<&OperatorState> {
        let keyed = || self.manifest.operators.iter().filter(|operator| has_keyed_state(operator));
        keyed().find(|operator| operator.uid.as_str() == uid).ok_or_else(|| {
            let (path, known) = (&self.path, listed(keyed().map(|operator| operator.uid.as_str())));
            mismatch(format!("'{path}' has no operator '{uid}' with keyed state; it has {known}"))
        })
    }

    /// That operator, or else all.
    pub(crate) fn operators(&self, uid: Option<&str>) -> Result<&[OperatorState]> {
        match uid {
            Some(uid) => self.operator(uid).map(std::slice::from_ref),
            None => Ok(&self.manifest.operators),
        }
    }

    /// The table of this name, or else the only one.
    pub(crate) async fn view(&self, operator: &OperatorState, name: Option<&str>) -> Result<View> {
        let mut views = self.views(operator).await?;
        let (uid, known) = (&operator.uid, listed(views.iter().map(|view| view.name.as_str())));
        views.retain(|view| name.is_none_or(|name| view.name == name));
        match (views.len(), name) {
            (1, _) => Ok(views.remove(0)),
            (_, Some(name)) => {
                Err(mismatch(format!("operator '{uid}' has no table '{name}'; it has {known}")))
            }
            (_, None) => Err(mismatch(format!(
                "operator '{uid}' has the tables {known}: name one in 'state.table' ('table' in a job file)"
            ))),
        }
    }

    /// The tables of an operator as users see them.
    pub(crate) async fn views(&self, operator: &OperatorState) -> Result<Vec<View>> {
        if !has_keyed_state(operator) {
            return Ok(Vec::new());
        }
        let (mut keyed, mut schemas) = (Vec::new(), BTreeMap::new());
        for table in Vec::from_iter(tables(operator)) {
            let name = table.name.trim_end_matches(FILES_SUFFIX).to_owned();
            if name.ends_with(LAYERS_SUFFIX) {
                continue;
            }
            if table.scope == TableScope::Keyed && !keyed.contains(&name) {
                keyed.push(name.clone());
            }
            if !schemas.contains_key(&name) {
                let schema = self.schema(table).await?;
                schemas.extend(schema.map(|schema| (name, schema)));
            }
        }
        // Operators that the planner adds are not in the job, and their rows need no settings.
        let submitted = self.job.operators.iter().find(|of| of.uid == operator.uid.as_str());
        let kind = submitted.map(|of| OperatorKind::read_planned(&of.kind, &of.uid, &of.settings));
        let kind = kind.transpose().map_err(mismatch)?;
        let needs_input = kind.as_ref().is_some_and(state_view::needs_input);
        let input = if needs_input { self.input_of(operator).await } else { None };
        let functions = self.reader.functions.clone();
        StoredOperator { kind, input, functions, keyed, schemas }.views()
    }

    /// The columns of a table, unless it has no rows.
    async fn schema(&self, table: &TableState) -> Result<Option<SchemaRef>> {
        let mut bytes = Vec::new();
        for section in table.sections.iter().rev() {
            let Some(rows) = self.rows(section).await? else { continue };
            if !table.name.ends_with(FILES_SUFFIX) {
                // The rows of a layer end with their ids.
                let own = rows.schema_ref().fields().iter().filter(|field| !field.name().starts_with('~'));
                return Ok(Some(Arc::new(Schema::new(Vec::from_iter(own.cloned())))));
            }
            if let Some(schema) = IncomingFiles::schema_from_end(&rows, &mut bytes)? {
                return Ok(Some(schema));
            }
        }
        Ok(None)
    }

    async fn input_of(&self, operator: &OperatorState) -> Option<SchemaRef> {
        let plan = self.plan.get_or_init(|| self.plan_job()).await.as_ref()?;
        let mut planned = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        planned.find(|planned| planned.uid == operator.uid)?.inputs.first().cloned()
    }

    async fn plan_job(&self) -> Option<JobPlan> {
        let (job, catalog) = (self.job.clone(), self.reader.catalog.clone()?);
        let planned = weir_blocking::spawn(move || weir_graph::plan::plan(&job, &*catalog)).await.ok()?;
        if let Some(problem) = planned.as_ref().err().and_then(|problems| problems.first()) {
            tracing::warn!(
                "aggregates are shown as stored, since this program cannot plan their job: {problem}"
            );
        }
        planned.ok()
    }

    /// The rows of a section, as they are stored.
    pub(crate) async fn rows(&self, section: &SectionRef) -> Result<Option<RecordBatch>> {
        let failed = |error| store_error(error, &self.path, "was deleted while it was read, or lacks a file");
        let payload = self.store.get_section(section).await.map_err(failed)?;
        let unpack = |rows: PackedRows| match rows.unpack()? {
            rows if section.is_regrouped => regrouped(&rows, section.key_groups()),
            rows => Ok(rows),
        };
        packed::read(&payload).and_then(|rows| rows.map(unpack).transpose()).map_err(|error| {
            let message = format!("rows in '{}' of '{}' cannot be decoded", section.object.path, self.path);
            OperatorError::user("state-encoding", message).because(error)
        })
    }
}
