//! The column lineage of scripts and job files, with the real planner and connectors.

use std::collections::{BTreeMap, BTreeSet};

use weir_graph::column_lineage::{ColumnLineage, Dependency};
use weir_graph::{SubmittedJob, document};

fn lineage(mut job: SubmittedJob, parallelism: &str) -> String {
    let catalog = weir::Engine::default().catalog();
    job.config.insert("parallelism.default".to_owned(), parallelism.into());
    weir_graph::call::complete(&mut job, &catalog).unwrap();
    let plan = weir_graph::plan::plan(&job, &catalog).unwrap();
    let listed = |all: &[Dependency<'_>]| {
        let each = all.iter().map(|of| format!("{} {:?}", of.origin.column.as_ref().unwrap(), of.influence));
        Vec::from_iter(BTreeSet::from_iter(each)).join(", ")
    };
    let lineage = ColumnLineage::of(&plan, &catalog);
    let sink = lineage.sinks(|origin| origin.is_stored).remove(0);
    let columns = sink.columns.iter().map(|(name, origins)| format!("{name}: {}", listed(origins)));
    Vec::from_iter(columns.chain([listed(&sink.rows)])).join(" | ").trim().to_owned()
}

/// The file has a preamble, then cases. Each ends with the origins of each column, and those of the rows.
/// With two subtasks, windows have two phases.
fn check(file: &str, job: impl Fn(&str, &str) -> SubmittedJob) {
    let text = super::fixture(file);
    let (preamble, cases) = text.trim().split_once("\n\n").unwrap();
    let mut wrong = Vec::new();
    for (case, expected) in cases.split("\n\n").map(|case| case.split_once("\n= ").unwrap()) {
        let found = ["1", "2"].map(|parallelism| lineage(job(preamble, case), parallelism));
        wrong.extend(found.iter().find(|found| *found != expected).map(|found| format!("{case}\n= {found}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn columns_are_followed_through_queries() {
    let engine = weir::Engine::default();
    check("queries.txt", |tables, query| {
        let script = format!("{tables} INSERT INTO o {query}");
        engine.session().prepare_declaration(&script, &BTreeMap::new(), &engine.catalog()).unwrap().job
    });
}

#[test]
fn columns_are_followed_through_operators_and_side_outputs() {
    let model = weir_tests::root().join("testdata/models/xgboost_regressor.onnx");
    check("steps.txt", |source, case| {
        let [step, output, columns] = Vec::from_iter(case.split("; ")).try_into().unwrap();
        let step = step.replace('\n', "\n  ").replace("MODEL", model.to_str().unwrap());
        let last = format!("{{uid: last, kind: project, input: {output}, columns: [{columns}]}}");
        document::read(&format!("{source}\n  {step}\n- {last}"), &BTreeMap::new(), "job.yaml").unwrap().job
    });
}
