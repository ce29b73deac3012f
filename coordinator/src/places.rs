//! The data sets of a job, and the check of its destinations against the residency list. Neither connects to
//! anything.

pub(crate) mod listing;

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_api::Registry;
use weir_connector_api::places::{DataSet, Places};
use weir_core::residency::{self, Destination, Residency};
use weir_core::{OperatorUid, OutputTag, Problem, Settings, Value};
use weir_graph::call::{Call, aggregate, provider_of};
use weir_graph::lookup::Lookup;
use weir_graph::plan::{PlannedRole, Target};
use weir_graph::python_process::PythonProcess;
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::v1;

use crate::error::CoordinatorError;
use crate::meta::MetaLog;

/// The entry of the metadata with the list of the last leader that was given one.
const LIST: &str = "residency";

/// What an operator does with a data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    Reads,
    LooksUp,
    Writes,
    /// It writes nothing but dead letters.
    DeadLetters,
}

impl Usage {
    pub(crate) fn is_output(self) -> bool {
        matches!(self, Usage::Writes | Usage::DeadLetters)
    }
}

/// An operator's use of a data set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataSetUse {
    pub(crate) operator: OperatorUid,
    pub(crate) usage: Usage,
    pub(crate) data_set: DataSet,
}

impl From<DataSetUse> for v1::DataSetUse {
    fn from(of: DataSetUse) -> Self {
        let DataSet { namespace, name, patterns, .. } = of.data_set;
        let usage = match of.usage {
            Usage::Reads => "reads",
            Usage::LooksUp => "looks-up",
            Usage::Writes => "writes",
            Usage::DeadLetters => "dead-letters",
        };
        v1::DataSetUse { operator: of.operator.0, usage: usage.to_owned(), namespace, name, patterns }
    }
}

/// What the connector or function of an operator says of itself.
struct Answer {
    kind: String,
    /// What stands before the names of its settings.
    prefix: &'static str,
    places: Option<Places>,
}

fn of_function(function: &BTreeMap<String, Value>, registry: &Registry) -> Option<Answer> {
    let kind = provider_of(function);
    let places = registry.callees().0.get(kind)?.places(&Settings::new("", function));
    Some(Answer { kind: kind.to_owned(), prefix: "function.", places })
}

fn ask(operator: &PlannedOperator, registry: &Registry) -> Option<Answer> {
    if let Some(Lookup { table_kind: kind, table, .. }) = Lookup::of(operator) {
        let places = registry.lookups().0.get(kind.as_str())?.places(&Settings::new("", &table));
        return Some(Answer { kind, prefix: "table.", places });
    }
    if let Some(function) = PythonProcess::function_of(operator) {
        return of_function(function, registry);
    }
    if let Some(call) = Call::of(operator) {
        return of_function(&call.function, registry);
    }
    let settings = Settings::new("", &operator.settings);
    let places = match operator.role {
        PlannedRole::Source => registry.source(&operator.kind)?.places(&settings),
        PlannedRole::Sink => registry.sink(&operator.kind)?.places(&settings),
        PlannedRole::Operator => return None,
    };
    Some(Answer { kind: operator.kind.clone(), prefix: "", places })
}

fn operators(plan: &JobPlan) -> impl Iterator<Item = &PlannedOperator> {
    plan.vertices.iter().flat_map(|vertex| &vertex.operators)
}

/// The operators that get other rows than dead letters. A plan is in topological order.
fn fed_with_rows(plan: &JobPlan) -> BTreeSet<&OperatorUid> {
    let mut fed = BTreeSet::new();
    for vertex in &plan.vertices {
        for operator in &vertex.operators {
            if operator.role == PlannedRole::Source || fed.contains(&operator.uid) {
                let routes = operator.routes.iter().filter(|route| route.output != OutputTag::DeadLetter);
                fed.extend(routes.map(|route| match route.target {
                    Target::Operator { index, .. } => &vertex.operators[index].uid,
                    Target::Edge(edge) => {
                        &plan.vertices[plan.edges[edge.index()].target.index()].operators[0].uid
                    }
                }));
            }
        }
    }
    fed
}

/// What a job reads and writes, in the order of its plan.
pub(crate) fn data_sets(plan: &JobPlan, registry: &Registry) -> Vec<DataSetUse> {
    let (fed, mut uses) = (fed_with_rows(plan), Vec::new());
    for operator in operators(plan) {
        let usage = match operator.role {
            PlannedRole::Source => Usage::Reads,
            PlannedRole::Operator => Usage::LooksUp,
            PlannedRole::Sink if fed.contains(&operator.uid) => Usage::Writes,
            PlannedRole::Sink => Usage::DeadLetters,
        };
        let places = ask(operator, registry).and_then(|answer| answer.places).unwrap_or_default();
        let used = |data_set| DataSetUse { operator: operator.uid.clone(), usage, data_set };
        uses.extend(places.data_sets.into_iter().map(used));
    }
    uses
}

/// Checks the connectors and functions of a job. Checkpoint stores are checked when they are opened.
///
/// **Errors**: one problem for each destination outside the residency list.
pub(crate) fn check(plan: &JobPlan, registry: &Registry) -> Result<(), Vec<Problem>> {
    let Some(list) = residency::in_force() else { return Ok(()) };
    let mut problems = Vec::new();
    let answers = operators(plan).flat_map(|operator| {
        let carried = aggregate::carried(operator).into_iter().filter_map(|of| of_function(of.1, registry));
        carried.chain(ask(operator, registry)).map(move |answer| (operator, answer))
    });
    for (operator, Answer { kind, prefix, places }) in answers {
        let places = places.unwrap_or_else(|| Places::default().reaching("kind", [Destination::Kind(kind)]));
        for (setting, destination) in places.destinations {
            if let Err(reason) = list.check(&destination) {
                let (operator, field) = (operator.uid.0.clone(), format!("{prefix}{setting}"));
                problems.push(Problem { operator, field, reason, nearest: None });
            }
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// A new leader records its residency list for the cluster. One that was given none obeys the recorded one.
///
/// **Errors**: the metadata cannot be read.
pub(crate) async fn settle_list(meta: &dyn MetaLog) -> Result<(), CoordinatorError> {
    let kept = meta.load_entry(LIST).await?.map(|list| String::from_utf8_lossy(&list).into_owned());
    match (residency::given(), kept) {
        (Some(own), kept) if kept.as_deref() != Some(own.text()) => {
            // The list holds in this term all the same, and workers refuse a later leader without any.
            if let Err(error) = meta.keep_entry(LIST, Some(own.text().to_owned().into())).await {
                tracing::error!(%error, "the residency list is not recorded for later leaders");
            }
        }
        (None, Some(list)) => {
            residency::enforce(Residency::of_leader(&list));
            if residency::in_force().is_some() {
                tracing::warn!(list, "this leader has no --residency, and obeys the list of the cluster");
            }
        }
        _ => {}
    }
    Ok(())
}
