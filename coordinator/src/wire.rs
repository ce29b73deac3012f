//! What the coordinator needs of the conversions in `weir-proto`, in the shapes it uses.

use weir_connector_api::Split;
use weir_core::{Problem, Value};
use weir_graph::call::FUNCTION;
use weir_graph::python_process::PYTHON_PROCESS;
use weir_graph::{JobPlan, SubmittedJob};
use weir_proto::{convert, v1};

/// Reads a submitted job.
pub(crate) fn submitted_job(graph: v1::JobGraph) -> Result<SubmittedJob, Vec<Problem>> {
    convert::job_from_proto(graph).map_err(|error| vec![error.into()])
}

/// Writes a plan for the workers.
pub(crate) fn plan(plan: &JobPlan) -> v1::JobPlan {
    convert::plan_to_proto(plan)
}

/// Writes a problem for the client.
pub(crate) fn problem(problem: &Problem) -> v1::Problem {
    convert::problem_to_proto(problem)
}

/// Writes a split for the worker that reads it.
pub(crate) fn split(split: &Split) -> v1::Split {
    v1::Split {
        index: split.index.0,
        description: Some(convert::value_to_proto(&split.description)),
        position: split.position.as_ref().map(convert::value_to_proto),
    }
}

/// Empties the pickled functions and the modules of a `python_process`, which can hold passwords.
pub(crate) fn blank_payload(operator: &mut v1::Operator) {
    if operator.kind != PYTHON_PROCESS {
        return;
    }
    let mut settings = convert::struct_to_map(operator.settings.take()).unwrap_or_default();
    if let Some(Value::Map(function)) = settings.get_mut(FUNCTION) {
        function.insert("payload".to_owned(), "".into());
        function.remove("code");
    }
    operator.settings = Some(convert::map_to_struct(&settings));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_payload_of_a_python_process_is_blanked() {
        let operator = |kind: &str, payload: &str| {
            let function = Value::from([("kind", "python".into()), ("payload", payload.into())]);
            let settings = convert::map_to_struct(&[(FUNCTION.to_owned(), function)].into());
            v1::Operator { kind: kind.to_owned(), settings: Some(settings), ..Default::default() }
        };
        for (kind, shown) in [(PYTHON_PROCESS, ""), ("call", "sesame")] {
            let mut given = operator(kind, "sesame");
            blank_payload(&mut given);
            assert_eq!(given, operator(kind, shown));
        }
    }
}
