//! The resource `WeirJob`, and the requests that it stands for (pure). `deploy/helm/weir/files/weirjob.yaml`
//! describes and validates its fields.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::core::{ApiResource, GroupVersionKind, Object};
use serde::{Deserialize, Serialize};
use weir_client::named::rebuild::parse_since;
use weir_proto::v1;

use crate::status::JobStatus;

pub(crate) type WeirJob = Object<JobSpec, JobStatus>;

/// It must take whatever the schema admits: one resource that cannot be read would stop the watch of all.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct JobSpec {
    pub(crate) cluster: String,
    sql: Option<String>,
    job: String,
    config: BTreeMap<String, String>,
    pub(crate) suspend: bool,
    discard: Vec<String>,
    pub(crate) restore_path: String,
    probation_seconds: Option<u32>,
    pub(crate) retry: i64,
    pub(crate) rebuild: bool,
    from_now_on: bool,
    pub(crate) since: Option<String>,
    keep_rows: Vec<String>,
    keep_cut_seconds: Option<u32>,
}

pub(crate) fn resource_type() -> ApiResource {
    let kind = GroupVersionKind::gvk("weir.stream", "v1alpha1", "WeirJob");
    ApiResource::from_gvk_with_plural(&kind, "weirjobs")
}

pub(crate) fn owner(resource: &WeirJob) -> v1::JobOwner {
    let generation = resource.metadata.generation.unwrap_or_default();
    v1::JobOwner { uid: resource.uid().unwrap_or_default(), generation }
}

/// A path stays in the spec after its use, and coordinators that have lost the job would rewind to it.
pub(crate) fn unused_restore_path(resource: &WeirJob) -> &str {
    let path = &resource.spec.restore_path;
    if resource.status.as_ref().is_some_and(|status| status.restored_from.contains(path)) { "" } else { path }
}

/// It has the text and no plan, since planning can run the user's code.
///
/// **Errors**: `spec.since` is no time.
pub(crate) fn apply_request(resource: &WeirJob, now: Timestamp) -> Result<v1::ApplyJobRequest, String> {
    let (spec, owner) = (resource.spec.clone(), owner(resource));
    let (language, text) = spec.sql.map_or(("yaml", spec.job), |sql| ("sql", sql));
    let parameters = spec.config.into_iter().collect();
    let since = spec.since.map(|text| parse_since(&text, now.as_millisecond())).transpose();
    let since_unix_ms = since.map_err(|reason| format!("spec.since: {reason}"))?;
    Ok(v1::ApplyJobRequest {
        name: resource.name_any(),
        document: Some(v1::JobDocument { language: language.to_owned(), text, parameters }),
        discard: spec.discard,
        restore_path: unused_restore_path(resource).to_owned(),
        retry: spec.retry > resource.status.as_ref().map_or(0, |status| status.retry),
        suspend: Some(spec.suspend),
        probation_ms: spec.probation_seconds.map(|seconds| u64::from(seconds) * 1000),
        key: format!("{}-{}", owner.uid, owner.generation),
        owner: Some(owner),
        rebuild: spec.rebuild,
        from_now_on: spec.from_now_on,
        since_unix_ms,
        keep_rows: spec.keep_rows,
        keep_cut_ms: spec.keep_cut_seconds.map(|seconds| u64::from(seconds) * 1000),
        ..Default::default()
    })
}
