//! The OpenLineage events of a run, as JSON (pure). **Source**: the specification 2-0-2 and its facets.

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::{DataType, FieldRef, SchemaRef};
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value, json};
use weir_checkpoint::Incarnation;
use weir_core::{JobId, OperatorUid, Settings, data_type};
use weir_graph::column_lineage::{ColumnLineage, Dependency, Influence, SinkLineage};
use weir_graph::join::visible;
use weir_graph::lookup::Lookup;
use weir_graph::plan::PlannedRole;
use weir_graph::{Catalog, JobPlan, PlannedOperator};

use super::derived_id;
use crate::places::DataSetUse;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The specification asks for a URI, which need not be an address.
const PRODUCER: &str = concat!("urn:weir:", env!("CARGO_PKG_VERSION"));
const SPECIFICATION: &str = "https://openlineage.io/spec";
/// Most dependencies in an event, of about 200 bytes each. Their number can be the square of the columns.
const DEPENDENCIES_MAX: usize = 10_000;
/// A larger event loses the facets of its data sets.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// The namespace and name of a data set.
type Name<'a> = (&'a str, &'a str);

/// What identifies a run.
pub(crate) struct Run {
    pub(crate) namespace: String,
    pub(crate) job: JobId,
    pub(crate) incarnation: Incarnation,
    pub(crate) submitted_at_unix_ms: i64,
}

impl Run {
    /// A UUID of version 7, which sorts by time.
    fn id(&self) -> String {
        let (time, bits) =
            (self.submitted_at_unix_ms, derived_id(&format!("{} {}", self.job, self.incarnation)));
        let (first, second, third) = (bits >> 64 & 0xfff, 0x8000 | (bits >> 48 & 0x3fff), bits % (1 << 48));
        format!("{:08x}-{:04x}-7{first:03x}-{second:04x}-{third:012x}", (time >> 16) as u32, time as u16)
    }
}

/// An event. Each has all data sets of its run, and their column lineage.
#[derive(Clone)]
pub(crate) struct RunEvent(Value);

impl RunEvent {
    /// The `START` of a run. This takes about as long as planning.
    pub(crate) fn start(run: &Run, plan: &JobPlan, uses: &[DataSetUse], catalog: &dyn Catalog) -> RunEvent {
        let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let operators: BTreeMap<_, _> = operators.map(|operator| (&operator.uid, operator)).collect();
        let is_bounded = operators.values().filter(|of| of.role == PlannedRole::Source).all(|source| {
            catalog.source(&source.kind, &Settings::new("", &source.settings)).is_some_and(|of| of.is_bounded)
        });
        let job_type = json!({
            "processingType": if is_bounded { "BATCH" } else { "STREAMING" },
            "integration": "WEIR",
            "jobType": "JOB",
        });
        let engine = json!({"name": "Weir", "version": VERSION});
        let tags = json!({"tags": [{"key": "weir.job.id", "value": run.job.to_string(), "source": "WEIR"}]});
        let [inputs, outputs] = data_sets(plan, &operators, uses, catalog);
        let mut event = json!({
            "producer": PRODUCER,
            "schemaURL": format!("{SPECIFICATION}/2-0-2/OpenLineage.json#/$defs/RunEvent"),
            "run": {"runId": run.id(), "facets": {
                "processing_engine": facet("ProcessingEngineRunFacet", "1-1-1", engine),
                "tags": facet("TagsRunFacet", "1-0-0", tags),
            }},
            "job": {"namespace": run.namespace, "name": plan.name, "facets": {
                "jobType": facet("JobTypeJobFacet", "2-0-4", job_type),
            }},
            "inputs": inputs,
            "outputs": outputs,
        });
        if event.to_string().len() > EVENT_BYTES_MAX {
            tracing::warn!(job = plan.name, "the job has too many columns: its lineage has only data sets");
            for side in ["inputs", "outputs"] {
                event[side].as_array_mut().into_iter().flatten().for_each(|set| set["facets"] = json!({}));
            }
        }
        RunEvent(event).then("START", run.submitted_at_unix_ms)
    }

    /// Another event of the same run.
    pub(crate) fn then(mut self, event_type: &str, at_unix_ms: i64) -> RunEvent {
        let time = DateTime::from_timestamp_millis(at_unix_ms).unwrap_or_default();
        self.0["eventType"] = event_type.into();
        self.0["eventTime"] = time.to_rfc3339_opts(SecondsFormat::Millis, true).into();
        self
    }

    /// The same with the data sets of another event.
    pub(crate) fn with_data_sets(mut self, mut other: RunEvent) -> RunEvent {
        ["inputs", "outputs"].into_iter().for_each(|side| self.0[side] = other.0[side].take());
        self
    }

    /// A reader may know only some columns. To repeat them would undo what the writer reports, each time.
    pub(crate) fn without_input_schemas(mut self) -> RunEvent {
        self.0["inputs"].as_array_mut().into_iter().flatten().for_each(|set| set["facets"] = json!({}));
        self
    }

    /// Adds the code of the error that has ended the run.
    pub(crate) fn with_error(mut self, code: &str) -> RunEvent {
        let error = json!({"message": code, "programmingLanguage": "RUST"});
        self.0["run"]["facets"]["errorMessage"] = facet("ErrorMessageRunFacet", "1-0-1", error);
        self
    }

    pub(crate) fn is_start(&self) -> bool {
        self.0["eventType"] == "START"
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    /// `None` if the bytes are no event.
    pub(crate) fn decode(bytes: &[u8]) -> Option<RunEvent> {
        serde_json::from_slice(bytes).ok().map(RunEvent).filter(|event| event.0["run"]["facets"].is_object())
    }
}

/// The inputs and the outputs. Operators that use the same data set share its entry.
fn data_sets(
    plan: &JobPlan,
    operators: &BTreeMap<&OperatorUid, &PlannedOperator>,
    uses: &[DataSetUse],
    catalog: &dyn Catalog,
) -> [Vec<Value>; 2] {
    let mut names: BTreeMap<&OperatorUid, Vec<Name<'_>>> = BTreeMap::new();
    let mut users: BTreeMap<(bool, Name<'_>), Vec<&OperatorUid>> = BTreeMap::new();
    for DataSetUse { operator, usage, data_set, .. } in uses {
        let name = (data_set.namespace.as_str(), data_set.name.as_str());
        names.entry(operator).or_default().push(name);
        users.entry((usage.is_output(), name)).or_default().push(operator);
    }
    let lineage = ColumnLineage::of(plan, catalog);
    let sinks = lineage.sinks(|origin| origin.is_stored && names.contains_key(&origin.operator.uid));
    let (mut sides, mut room) = ([Vec::new(), Vec::new()], DEPENDENCIES_MAX);
    for ((is_output, (namespace, name)), users) in users {
        let schemas = users.iter().filter_map(|uid| schema(operators.get(uid)?, catalog));
        let (fields, mut seen) = (schemas.flat_map(|schema| visible(&schema).to_vec()), BTreeSet::new());
        let fields = fields.filter(|own| seen.insert(own.name().clone())).map(|own| field(&own));
        let schema = json!({"fields": Vec::from_iter(fields)});
        let mut facets = json!({"schema": facet("SchemaDatasetFacet", "1-2-0", schema)});
        let writers = Vec::from_iter(sinks.iter().filter(|of| users.contains(&&of.sink.uid)));
        let all = writers.iter().flat_map(|of| of.columns.iter().flat_map(|(_, own)| own).chain(&of.rows));
        let count: usize = all.map(|dependency| names[&dependency.origin.operator.uid].len()).sum();
        if count > room {
            tracing::warn!(job = plan.name, name, "the column lineage of a data set is too large to be sent");
        } else if is_output {
            room -= count;
            facets["columnLineage"] = column_lineage(&writers, &names);
        }
        sides[usize::from(is_output)].push(json!({"namespace": namespace, "name": name, "facets": facets}));
    }
    sides
}

/// The columns that an operator declares for its data sets.
fn schema(operator: &PlannedOperator, catalog: &dyn Catalog) -> Option<SchemaRef> {
    Some(match operator.role {
        PlannedRole::Source => catalog.source(&operator.kind, &Settings::new("", &operator.settings))?.schema,
        PlannedRole::Sink => operator.output.clone(),
        PlannedRole::Operator => {
            let Lookup { table_kind, table, right_key, .. } = Lookup::of(operator)?;
            catalog.lookup_table(&table_kind, &Settings::new("", &table), &right_key)?.schema
        }
    })
}

fn field(own: &FieldRef) -> Value {
    let mut shown = json!({"name": own.name(), "type": data_type::name(own.data_type())});
    if let DataType::Struct(fields) = own.data_type() {
        shown["fields"] = fields.iter().map(field).collect();
    }
    shown
}

fn column_lineage(sinks: &[&SinkLineage<'_>], names: &BTreeMap<&OperatorUid, Vec<Name<'_>>>) -> Value {
    let mut columns: BTreeMap<&String, Vec<Dependency<'_>>> = BTreeMap::new();
    for (name, dependencies) in sinks.iter().flat_map(|sink| &sink.columns) {
        columns.entry(name).or_default().extend(dependencies);
    }
    let fields = columns
        .into_iter()
        .map(|(name, own)| (name.clone(), json!({"inputFields": input_fields(&own, names)})));
    let rows = Vec::from_iter(sinks.iter().flat_map(|sink| &sink.rows).copied());
    let lineage = json!({"fields": Map::from_iter(fields), "dataset": input_fields(&rows, names)});
    facet("ColumnLineageDatasetFacet", "1-2-0", lineage)
}

fn input_fields(dependencies: &[Dependency<'_>], names: &BTreeMap<&OperatorUid, Vec<Name<'_>>>) -> Value {
    let mut fields: BTreeMap<_, BTreeSet<Influence>> = BTreeMap::new();
    for Dependency { origin, influence } in dependencies {
        for name in &names[&origin.operator.uid] {
            fields.entry((*name, &origin.column)).or_default().insert(*influence);
        }
    }
    Value::from_iter(fields.into_iter().map(|(((namespace, name), field), influences)| {
        let transformations = Vec::from_iter(influences.into_iter().map(transformation));
        json!({"namespace": namespace, "name": name, "field": field, "transformations": transformations})
    }))
}

fn transformation(influence: Influence) -> Value {
    let subtype = match influence {
        Influence::Identity => "IDENTITY",
        Influence::Transformation => "TRANSFORMATION",
        Influence::Aggregation => "AGGREGATION",
        Influence::Conditional => "CONDITIONAL",
        Influence::Filter => "FILTER",
        Influence::Join => "JOIN",
        Influence::GroupBy => "GROUP_BY",
        Influence::Sort => "SORT",
        Influence::Window => "WINDOW",
    };
    json!({"type": if influence.is_direct() { "DIRECT" } else { "INDIRECT" }, "subtype": subtype})
}

fn facet(name: &str, version: &str, mut content: Value) -> Value {
    content["_producer"] = PRODUCER.into();
    content["_schemaURL"] = format!("{SPECIFICATION}/facets/{version}/{name}.json#/$defs/{name}").into();
    content
}
