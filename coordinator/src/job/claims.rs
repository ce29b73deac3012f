//! Which job writes to which output. Two sinks once wrote to the same file and replaced each other's rows,
//! and both jobs were FINISHED. So a running job claims the locations of its sinks, and a job that would
//! write to a claimed location is refused. The session of an MQTT source is claimed in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_connector_api::Registry;
use weir_connector_api::connector::OutputLocation;
use weir_core::{JobId, OperatorUid, Problem};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;

use super::mqtt_sessions;

/// The locations that the sinks of a job write to; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutputClaims(Arc<BTreeMap<OperatorUid, OutputLocation>>);

/// A sink whose location another job has claimed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "'{address}' belongs to {} '{holder_sink}' of job {} ('{}'), {}",
    wording(address).role, holder.id, holder.name, holder.advice(wording(address).setting)
)]
pub(crate) struct OutputConflict {
    /// The sink that cannot write there.
    pub(crate) sink: OperatorUid,
    address: String,
    holder: ClaimHolder,
    holder_sink: OperatorUid,
}

/// A job that has claimed a location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ClaimHolder {
    /// Its id.
    pub(crate) id: JobId,
    /// Name shown to people.
    pub(crate) name: String,
    /// Whether it is FAILED with output that is committed and not published.
    pub(crate) has_unpublished_output: bool,
}

/// How messages speak of a claim.
struct Wording {
    role: &'static str,
    usage: &'static str,
    setting: &'static str,
}

fn wording(address: &str) -> Wording {
    match address.starts_with(mqtt_sessions::SCHEME) {
        true => Wording { role: "source", usage: "used", setting: "client_id" },
        false => Wording { role: "sink", usage: "written", setting: "path" },
    }
}

impl ClaimHolder {
    fn advice(&self, setting: &str) -> String {
        match self.has_unpublished_output {
            false => format!("which has not ended: give another {setting}, or end that job first"),
            true => format!(
                "which has failed with output that is committed and not visible yet: publish it \
                 ('weir publish {id}'), give it up ('weir cancel --abandon-output {id}'), or give another \
                 {setting}",
                id = self.id
            ),
        }
    }
}

impl OutputClaims {
    /// Asks the connectors where the sinks of a plan write. May look at the disk.
    pub(crate) fn of(plan: &JobPlan, registry: &Registry) -> OutputClaims {
        let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let sinks = operators.clone().filter(|operator| operator.role == PlannedRole::Sink);
        let place = |kind: &str, settings| registry.configured_sink(kind, settings).ok()?.output_location();
        let claims = sinks.filter_map(|sink| Some((sink.uid.clone(), place(&sink.kind, &sink.settings)?)));
        let sessions = operators
            .filter_map(|source| Some((source.uid.clone(), mqtt_sessions::claim(source, registry)?)));
        OutputClaims(Arc::new(claims.chain(sessions).collect()))
    }

    /// Sinks of the job that would overwrite each other's output.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (index, (sink, own)) in self.0.iter().enumerate() {
            if let Some((other, _)) = self.0.iter().take(index).find(|(_, theirs)| theirs.collides(own)) {
                let Wording { role, usage, .. } = wording(&own.address);
                let reason = format!(
                    "'{}' is {usage} by {role} '{other}' too: rows would be lost, give each its own",
                    own.address
                );
                problems.push(problem(sink, &own.address, reason));
            }
        }
        problems
    }

    /// Whether two jobs claim a common location.
    pub(crate) fn collide_with(&self, held: &OutputClaims) -> bool {
        self.0.values().any(|own| held.0.values().any(|theirs| own.collides(theirs)))
    }

    /// The first location that a job cannot have because `holder` has claimed it.
    pub(crate) fn conflict_with(&self, held: &OutputClaims, holder: &ClaimHolder) -> Option<OutputConflict> {
        let pairs = self.0.iter().flat_map(|own| held.0.iter().map(move |theirs| (own, theirs)));
        let mut conflicts = pairs.filter(|((_, own), (_, theirs))| own.collides(theirs));
        conflicts.next().map(|((sink, own), (holder_sink, _))| OutputConflict {
            sink: sink.clone(),
            address: own.address.clone(),
            holder: holder.clone(),
            holder_sink: holder_sink.clone(),
        })
    }
}

impl OutputConflict {
    /// The answer to the submission of the job.
    pub(crate) fn problem(&self) -> Problem {
        problem(&self.sink, &self.address, self.to_string())
    }
}

fn problem(sink: &OperatorUid, address: &str, reason: String) -> Problem {
    Problem { operator: sink.0.clone(), field: wording(address).setting.to_owned(), reason, nearest: None }
}
