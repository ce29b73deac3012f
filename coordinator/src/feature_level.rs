//! Keeps the feature level of the cluster: reads it, raises it when every process is new, and refuses jobs
//! that need more. The decisions are in `cluster/feature_level.rs`.

use std::time::Duration;

use weir_core::{FeatureLevel, Problem};
use weir_graph::feature_level::{FieldAboveLevel, fields_above};
use weir_proto::{convert, v1};

use crate::cluster::feature_level::{LevelSurvey, admit};
use crate::error::CoordinatorError;
use crate::job::master::CoordinatorContext;
use crate::members;
use crate::meta::{ClusterValue, decode_level};

/// How long every process must have been new. Workers need time to find a new leader, and an older one may
/// be restarting.
const RISE_DELAY: Duration = Duration::from_secs(60);
/// Pause between two surveys.
const SURVEY_PAUSE: Duration = Duration::from_secs(1);

/// When the leader may raise the level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LevelRules {
    /// As in [`LevelSurvey`].
    pub(crate) max_level: FeatureLevel,
    /// As in [`LevelSurvey`].
    pub(crate) site_level: Option<FeatureLevel>,
    /// Whether no worker of an earlier leader is to be expected, so that there is nobody to wait for.
    pub(crate) is_new_cluster: bool,
}

/// Reads the level. Called before any worker can register.
///
/// **Errors**: it cannot be read, or this program is below it.
pub(crate) async fn load(context: &CoordinatorContext) -> Result<(), CoordinatorError> {
    let Some(stored) = context.meta.load_value(ClusterValue::FeatureLevel).await? else { return Ok(()) };
    let refused = |reason| CoordinatorError::Peers { reason };
    let level = decode_level(&stored).ok_or_else(|| refused("its feature level is damaged".to_owned()))?;
    admit("this coordinator", weir_proto::VERSION, level).map_err(refused)?;
    context.cluster.set_feature_level(level);
    Ok(())
}

/// Raises the level to that of this program if the time has come.
pub(crate) async fn try_to_raise(context: &CoordinatorContext, rules: LevelRules) {
    let next = FeatureLevel::CURRENT;
    if context.cluster.feature_level() == next {
        return;
    }
    let others = context.meta.others();
    let mut versions = members::versions(others.clone(), &context.network, &context.clock).await;
    let coordinators = others.into_keys().map(|id| (members::name_of(id), versions.remove(&id))).collect();
    let survey = LevelSurvey { max_level: rules.max_level, site_level: rules.site_level, coordinators };
    let delay = if rules.is_new_cluster { Duration::ZERO } else { RISE_DELAY };
    if !context.cluster.begin_level_rise(&survey, delay) {
        return;
    }
    match context.meta.keep_feature_level(next).await {
        Ok(()) => {
            context.cluster.set_feature_level(next);
            tracing::info!(level = %next, "the cluster has a new feature level");
        }
        Err(error) => tracing::warn!(%error, "cannot write the feature level"),
    }
}

/// Tries until the level has risen, and never returns.
pub(crate) async fn watch(context: &CoordinatorContext, rules: LevelRules) {
    while context.cluster.feature_level() < FeatureLevel::CURRENT {
        try_to_raise(context, rules).await;
        context.clock.sleep(SURVEY_PAUSE).await;
    }
    std::future::pending().await
}

/// A problem for each field of a job that needs a higher level than the cluster has.
pub(crate) fn problems(graph: &v1::JobGraph, context: &CoordinatorContext) -> Vec<Problem> {
    let level = context.cluster.feature_level();
    if level == FeatureLevel::CURRENT {
        return Vec::new();
    }
    // Planning reports a graph that cannot be read.
    let Ok(job) = convert::job_from_proto(graph.clone()) else { return Vec::new() };
    let why = context.cluster.feature_level_reason();
    let problem = |FieldAboveLevel { operator, field, since }| {
        let reason = format!(
            "it needs feature level {since}, and the cluster has {level} ({why}). Submit the job again when \
             `weir worker list` shows level {since}"
        );
        Problem { operator, field, reason, nearest: None }
    };
    fields_above(level, &job, context.registry.connectors()).into_iter().map(problem).collect()
}
