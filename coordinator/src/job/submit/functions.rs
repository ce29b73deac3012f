//! Fixes the functions of `call` operators in a submitted graph: what its client has left open, and what a
//! restore takes over from the job before.

use std::collections::BTreeMap;

use weir_checkpoint::Manifest;
use weir_checkpoint::store::local_directory;
use weir_connector_api::Registry;
use weir_core::{Problem, Value};
use weir_graph::JobOptions;
use weir_graph::call::aggregate::{FUNCTIONS, listed};
use weir_graph::call::{self, CALL, FUNCTION, provider_of};
use weir_proto::{convert, v1};

use super::{PreparedJob, whole_job};
use crate::catalog::ConnectorCatalog;
use crate::job::plans::as_it_was;
use crate::wire;

const KEPT: &str = "it has changed since the savepoint, and the job goes on with the one that it had there: \
                    give the new one another path to use it";
const REPLACED: &str = "it is another one than in the savepoint, or has other code or settings; state keeps \
                        the results of the old one";

type Function = BTreeMap<String, Value>;

fn function_of(operator: &v1::Operator) -> Option<Function> {
    let settings = operator.settings.clone().filter(|_| call::has_function(&operator.kind))?;
    convert::struct_to_map(Some(settings)).ok()?.get(FUNCTION)?.as_map().cloned()
}

/// The name and the hashes of each aggregate function that an operator carries.
fn aggregates_of(operator: &v1::Operator) -> BTreeMap<String, [Option<Value>; 2]> {
    let settings = convert::struct_to_map(operator.settings.clone()).unwrap_or_default();
    let hashes = |function: &Function| ["sha256", "installed_sha256"].map(|of| function.get(of).cloned());
    listed(settings.get(FUNCTIONS)).into_iter().map(|(name, of)| (name.to_owned(), hashes(of))).collect()
}

fn set_function(operator: &mut v1::Operator, function: Value) {
    let added = convert::map_to_struct(&[(FUNCTION.to_owned(), function)].into());
    operator.settings.get_or_insert_default().fields.extend(added.fields);
}

/// The graph with all functions completed. `default_dir` has its checkpoints unless it names another place.
///
/// **Errors**: those that cannot be, or only by running a user's code.
pub(super) async fn completed(
    mut graph: v1::JobGraph,
    registry: &Registry,
    default_dir: &str,
) -> Result<v1::JobGraph, Vec<Problem>> {
    if graph.operators.iter().all(|operator| operator.kind != CALL) {
        return Ok(graph);
    }
    let (catalog, default_dir) = (ConnectorCatalog::new(registry.clone()), default_dir.to_owned());
    let completing = weir_blocking::spawn(move || -> Result<_, Vec<Problem>> {
        let mut job = wire::submitted_job(graph.clone())?;
        // Providers write there, so they get exactly the directory that is checked for the checkpoints.
        let url = JobOptions::read(&job.config, &mut Vec::new()).checkpoints.dir.unwrap_or(default_dir);
        let directory = local_directory(&url).map_or(url, |path| path.to_string_lossy().into_owned());
        job.config.insert("execution.checkpointing.dir".to_owned(), Value::Text(directory));
        call::complete(&mut job, &catalog)?;
        for (operator, mut completed) in graph.operators.iter_mut().zip(job.operators) {
            if let Some(function) = completed.settings.remove(FUNCTION).filter(|_| operator.kind == CALL) {
                set_function(operator, function);
            }
        }
        Ok(graph)
    });
    completing
        .await
        .unwrap_or_else(|error| Err(whole_job("", format!("reading its functions broke: {error}"))))
}

/// The graph with the functions that it keeps of the job in a manifest, and a warning for each one that is
/// not the same in both.
pub(super) fn restored(
    job: &PreparedJob,
    manifest: &Manifest,
    registry: &Registry,
) -> (v1::JobGraph, Vec<Problem>) {
    let mut graph = job.graph.clone();
    // A graph that cannot be read is reported with the state.
    let risks = as_it_was(manifest, job).map(|before| take_over(&mut graph, &before, registry));
    (graph, risks.unwrap_or_default())
}

fn take_over(graph: &mut v1::JobGraph, before: &v1::JobGraph, registry: &Registry) -> Vec<Problem> {
    let old: Vec<(&str, Function)> =
        before.operators.iter().filter_map(|of| Some((of.uid.as_str(), function_of(of)?))).collect();
    let mut risks = Vec::new();
    let old_aggregates = BTreeMap::from_iter(before.operators.iter().flat_map(aggregates_of));
    for operator in &mut graph.operators {
        for (name, hashes) in aggregates_of(operator) {
            if old_aggregates.get(&name).is_some_and(|was| *was != hashes) {
                let reason = format!("'{name}' has new code, which gets the accumulators of the old one");
                let (operator, field) = (operator.uid.clone(), FUNCTIONS.to_owned());
                risks.push(Problem { operator, field, reason, nearest: None });
            }
        }
        // SQL numbers its steps, so the same call may have had another uid.
        let Some(now) = function_of(operator).filter(|now| old.iter().all(|(_, was)| was != now)) else {
            continue;
        };
        let factory = registry.callees().0.get(provider_of(&now));
        let is_kept = |was: &Function| {
            factory.is_some_and(|of| provider_of(was) == of.kind() && of.keeps_on_restore(was, &now))
        };
        let kept = old.iter().filter(|(_, was)| is_kept(was)).max_by_key(|(uid, _)| *uid == operator.uid);
        let reason = match kept {
            Some((_, was)) => {
                set_function(operator, Value::Map(was.clone()));
                KEPT
            }
            None if old.iter().any(|(uid, _)| *uid == operator.uid) => REPLACED,
            None => continue,
        };
        let (operator, field) = (operator.uid.clone(), FUNCTION.to_owned());
        risks.push(Problem { operator, field, reason: reason.to_owned(), nearest: None });
    }
    risks
}

#[cfg(test)]
mod tests {
    use arrow_schema::Schema;
    use weir_connector_api::OperatorError;
    use weir_connector_api::call::{Callee, CalleeContext, CalleeFactory, CalleeProperties, Completion};
    use weir_core::Settings;

    use super::*;

    /// Its hash is `new`. Reading a file that ends in `.py` counts as running it.
    struct Files;

    impl CalleeFactory for Files {
        fn kind(&self) -> &'static str {
            "file"
        }

        fn runs_users_code(&self, settings: &Function) -> bool {
            !settings.contains_key("sha256")
                && settings["path"].as_text().is_some_and(|of| of.ends_with(".py"))
        }

        fn complete(&self, settings: &Function, _: &Function) -> Result<Completion, OperatorError> {
            let mut settings = settings.clone();
            settings.entry("sha256".to_owned()).or_insert("new".into());
            Ok(Completion { settings, signature: None })
        }

        fn keeps_on_restore(&self, before: &Function, now: &Function) -> bool {
            before["path"] == now["path"]
        }

        fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<CalleeProperties> {
            None
        }

        fn open(&self, _: CalleeContext) -> Result<Box<dyn Callee>, OperatorError> {
            Err(OperatorError::internal("nothing runs here"))
        }
    }

    /// Each call has a uid, a path, and a hash unless that is empty.
    fn graph(calls: &[[&str; 3]]) -> v1::JobGraph {
        let operator = |[uid, path, hash]: &[&str; 3]| {
            let settings = [("kind", "file"), ("path", *path), ("sha256", *hash)];
            let given = settings.into_iter().filter(|(_, text)| !text.is_empty());
            let mut operator =
                v1::Operator { uid: (*uid).to_owned(), kind: CALL.to_owned(), ..Default::default() };
            set_function(
                &mut operator,
                Value::Map(given.map(|(name, of)| (name.to_owned(), of.into())).collect()),
            );
            operator
        };
        v1::JobGraph { operators: calls.iter().map(operator).collect(), ..Default::default() }
    }

    #[tokio::test]
    async fn coordinator_completes_functions_unless_that_runs_them() {
        let registry = Registry::default().with_callee(Files);
        let done = completed(graph(&[["a", "m.onnx", ""], ["b", "f.py", "old"]]), &registry, "/d").await;
        assert_eq!(done, Ok(graph(&[["a", "m.onnx", "new"], ["b", "f.py", "old"]])));
        let problems =
            completed(graph(&[["b", "f.py", ""]]), &registry, "/d").await.expect_err("it would run");
        assert!(problems[0].operator == "b" && problems[0].reason.contains("weir run"), "{problems:?}");
    }

    #[test]
    fn restore_keeps_the_function_of_the_same_path() {
        let before = graph(&[["a", "m", "old"], ["b", "n", "old"], ["c", "o", "same"]]);
        let mut now = graph(&[["renumbered", "m", "new"], ["b", "n2", "new"], ["c", "o", "same"]]);
        let risks = take_over(&mut now, &before, &Registry::default().with_callee(Files));
        assert_eq!(now, graph(&[["renumbered", "m", "old"], ["b", "n2", "new"], ["c", "o", "same"]]));
        let said = Vec::from_iter(risks.iter().map(|risk| (risk.operator.as_str(), risk.reason.as_str())));
        assert_eq!(said, [("renumbered", KEPT), ("b", REPLACED)]);
    }
}
