//! Plans the script or the job file of a named job into its graph. Whether the cluster can run that is
//! checked later, as for any job.

mod import;

use std::collections::BTreeMap;

use weir_core::Problem;
use weir_graph::{Catalog, call, document};
use weir_proto::{convert, v1};
use weir_sql::{PreparedJob, Session, SqlProblem};

use super::sql::{self, Script};
use crate::job::master::CoordinatorContext;
use crate::sql_catalog::CatalogStore;

/// What the problems of a job file call it.
const FILE_NAME: &str = "job.yaml";

/// The one job of a document.
pub(super) struct PlannedDocument {
    /// Its name is empty unless the document gives one.
    pub(super) graph: v1::JobGraph,
    pub(super) warnings: Vec<v1::DocumentProblem>,
    /// Knows the places of the operators of a script.
    script: Option<PreparedJob>,
}

impl PlannedDocument {
    /// A job without places in a script.
    pub(super) fn of_graph(graph: v1::JobGraph) -> Self {
        PlannedDocument { graph, warnings: Vec::new(), script: None }
    }

    /// A problem of the graph, with its place in the script.
    pub(super) fn placed(&self, problem: &Problem) -> v1::DocumentProblem {
        let position = self.script.as_ref().and_then(|job| match problem.operator.is_empty() {
            true => job.settings.position(&problem.field),
            false => Some(job.position(&problem.operator)),
        });
        let (line, column) = position.map_or((0, 0), |at| (at.line, at.column));
        v1::DocumentProblem { line, column, ..of_problem(problem) }
    }
}

/// Checks the language of a document, and the limits of its text and parameters.
pub(super) fn check_size(document: &v1::JobDocument) -> Result<(), String> {
    let what = match document.language.as_str() {
        "sql" => "script",
        "yaml" => "job file",
        _ => return Err("the language of a document is 'sql' or 'yaml'".to_owned()),
    };
    sql::check_size(what, &document.text, &document.parameters.clone().into_iter().collect())
}

/// Plans a document. A worker imports its functions in Python.
///
/// **Errors**: all its problems.
pub(super) async fn plan(
    document: &v1::JobDocument,
    store: &CatalogStore,
    context: &CoordinatorContext,
) -> Result<PlannedDocument, Vec<v1::DocumentProblem>> {
    let whole = |reason: String| vec![v1::DocumentProblem { reason, ..Default::default() }];
    check_size(document).map_err(whole)?;
    let text = document.text.clone();
    let parameters: BTreeMap<String, String> = document.parameters.clone().into_iter().collect();
    let catalog = sql::catalog(context).importing_by(import::by_workers(context));
    if document.language == "sql" {
        let script = Script { text, parameters, catalog, change_key: None };
        let planned = script.plan(Session::prepare_declaration, store, context).await;
        let (job, _) = planned.map_err(|problems| Vec::from_iter(problems.iter().map(of_script)))?;
        let warnings = job.warnings.iter().map(of_script).collect();
        return Ok(PlannedDocument { graph: convert::job_to_proto(&job.job), warnings, script: Some(job) });
    }
    let planning = weir_blocking::spawn(move || read_job_file(&text, &parameters, &catalog));
    let graph = planning.await.map_err(|error| whole(format!("reading the job file broke: {error}")))??;
    Ok(PlannedDocument::of_graph(graph))
}

fn read_job_file(
    text: &str,
    parameters: &BTreeMap<String, String>,
    catalog: &dyn Catalog,
) -> Result<v1::JobGraph, Vec<v1::DocumentProblem>> {
    let all = |problems: Vec<Problem>| Vec::from_iter(problems.iter().map(of_problem));
    let mut job = document::read_declaration(text, parameters, FILE_NAME).map_err(all)?.job;
    call::complete(&mut job, catalog).map_err(all)?;
    Ok(convert::job_to_proto(&job))
}

fn of_problem(problem: &Problem) -> v1::DocumentProblem {
    let Problem { operator, field, reason, nearest } = problem.clone();
    v1::DocumentProblem { line: 0, column: 0, operator, field, reason, nearest: nearest.unwrap_or_default() }
}

fn of_script(problem: &SqlProblem) -> v1::DocumentProblem {
    let v1::SqlProblem { line, column, reason, nearest } = sql::problem_to_proto(problem);
    v1::DocumentProblem { line, column, reason, nearest, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::ConnectorCatalog;

    #[test]
    fn job_file_needs_no_name_and_its_layout_does_not_count() {
        let catalog = ConnectorCatalog::new(Default::default());
        let read = |text: &str| read_job_file(text, &BTreeMap::new(), &catalog);
        let graph = read(r#"{"operators": [{"uid": "a", "kind": "datagen", "rate": 5}]}"#).unwrap();
        assert_eq!(graph.name, "");
        let named =
            read("# mine\noperators:\n  - rate: 5\n    kind: datagen\n    uid: a\nname: n\n").unwrap();
        assert_eq!(named, v1::JobGraph { name: "n".to_owned(), ..graph });
        assert!(read("name: n\noperators: ]").unwrap_err()[0].field.starts_with("job.yaml:2:"));
    }

    #[test]
    fn document_of_another_language_or_beyond_the_limits_is_refused() {
        let check = |language: &str, text: String| {
            let parameters = [("p".to_owned(), "v".repeat(1 << 20))].into();
            check_size(&v1::JobDocument { language: language.to_owned(), text, parameters })
        };
        assert_eq!(check("sql", "${p}".repeat(16)), Ok(()));
        assert!(check("sql", "${p}".repeat(17)).unwrap_err().contains("parameters may add"));
        assert!(check("yaml", " ".repeat((4 << 20) + 1)).unwrap_err().contains("the job file has"));
        assert!(check("java", String::new()).unwrap_err().contains("'sql' or 'yaml'"));
    }
}
