//! Decides what `table.exec.state.derived-ttl: auto` means for a submitted job.
//!
//! A derived TTL omits retractions, so a job has to ask for it. A restored job goes on as it ran, since a
//! `changelog` can neither drop its rows nor get them back.

use weir_checkpoint::Manifest;
use weir_core::Problem;
use weir_graph::config::{CHANGELOG_TTL, DERIVED_TTL, ENABLED, inherits_derived_ttl};
use weir_graph::state_change::{family_of, may_have_derived_ttl};
use weir_proto::v1;

use super::{PreparedJob, plan, whole_job};
use crate::job::master::CoordinatorContext;
use crate::job::plans::as_it_was;

fn is_auto(graph: &v1::JobGraph) -> bool {
    inherits_derived_ttl(graph.config.get(DERIVED_TTL).map(String::as_str))
}

/// Whether it is a SQL job with a TTL, whose author may expect that to bound all state, as in Flink.
fn wants_derived_ttl(graph: &v1::JobGraph) -> bool {
    let has_ttl = |of: &v1::Operator| {
        of.settings.iter().flat_map(|all| all.fields.keys()).any(|name| name.ends_with("state_ttl"))
    };
    // The sink of a `SELECT` is named by its client.
    let mut telling = graph.operators.iter().filter(|of| of.inputs.is_empty() || has_ttl(of));
    is_auto(graph)
        && graph.operators.iter().any(has_ttl)
        && telling.all(|of| family_of(&of.uid, &of.kind).is_some())
}

fn with_derived_ttl(graph: &v1::JobGraph) -> v1::JobGraph {
    let mut derived = graph.clone();
    derived.config.insert(DERIVED_TTL.to_owned(), ENABLED.to_owned());
    derived
}

/// The job with the choice of the `manifest` that it starts from, and a warning if state is unbounded
/// that the key would bound.
///
/// **Errors**: it cannot be planned with that choice.
pub(super) async fn settled(
    mut job: PreparedJob,
    manifest: Option<&Manifest>,
    context: &CoordinatorContext,
) -> Result<(PreparedJob, Vec<Problem>), Vec<Problem>> {
    let mut risks = Vec::new();
    // An old graph that cannot be read is reported with the state.
    let before = manifest.filter(|_| is_auto(&job.graph)).and_then(|of| as_it_was(of, &job).ok());
    let choice = before.as_ref().and_then(|before| before.config.get(DERIVED_TTL));
    if choice.is_some_and(|value| value.eq_ignore_ascii_case(ENABLED)) {
        job = plan(with_derived_ttl(&job.graph), context).await?;
    } else if wants_derived_ttl(&job.graph)
        && !job.graph.config.contains_key(CHANGELOG_TTL)
        && may_have_derived_ttl(&plan(with_derived_ttl(&job.graph), context).await?.plan)
    {
        let reason = match manifest {
            Some(_) => format!(
                "the job goes on as in its checkpoint, so its TTL does not bound its changelog steps: \
                 set '{CHANGELOG_TTL}' to bound them"
            ),
            None => format!(
                "the job's TTL does not bound its changelog steps: set this key to '{ENABLED}' to bound \
                 them, or to 'disabled' to retract the old result of a key that returns after any time"
            ),
        };
        risks = whole_job(DERIVED_TTL, reason);
    }
    if !may_have_derived_ttl(&job.plan) {
        // An older coordinator would refuse the stored job for a key that does nothing.
        job.graph.config.remove(DERIVED_TTL);
    }
    Ok((job, risks))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weir_core::Value;
    use weir_proto::convert;

    use super::*;

    #[test]
    fn derived_ttl_is_suggested_to_a_sql_job_that_has_a_ttl_and_has_not_chosen() {
        let job = |uid: &str, setting: &str| {
            let settings = BTreeMap::from([(setting.to_owned(), Value::from("1 h"))]);
            let settings = Some(convert::map_to_struct(&settings));
            let (uid, kind) = (uid.to_owned(), "top_n".to_owned());
            let operators = vec![v1::Operator { uid, kind, settings, ..Default::default() }];
            v1::JobGraph { operators, ..Default::default() }
        };
        let mut graph = job("out-top_n-2", "state_ttl");
        let others = [job("out-top_n", "flush_interval"), job("leaders", "state_ttl")];
        assert!(wants_derived_ttl(&graph) && !others.iter().any(wants_derived_ttl));
        graph.config.insert(DERIVED_TTL.to_owned(), "disabled".to_owned());
        assert!(!wants_derived_ttl(&graph));
    }
}
