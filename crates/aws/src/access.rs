//! Where a job finds a service, and who it is there.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_spec::Declared;
use weir_core::residency::Destination;
use weir_core::{Settings, Value};
use weir_s3::{S3Environment, is_region};

use crate::endpoint::Endpoint;
use crate::options::CONNECTION;
use crate::{OwnKey, Service};

/// The settings of [`CONNECTION`].
#[derive(Clone, Debug)]
pub struct Access {
    pub(crate) service: Service,
    pub(crate) endpoint: Endpoint,
    pub(crate) identity: Identity,
    /// What the identity assumes.
    pub(crate) role: Option<Role>,
    pub(crate) timeout: Duration,
    /// Whether the job leaves the region to the process.
    lacks_region: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Identity {
    /// That of the process, as for S3. A job that names a provider gets no other, so the process must have
    /// these variables, with any value that is given.
    Process(Vec<(&'static str, Option<String>)>),
    /// The job's own.
    Keys(OwnKey),
}

#[derive(Clone, Debug)]
pub(crate) struct Role {
    pub(crate) arn: String,
    pub(crate) session_name: String,
    pub(crate) external_id: Option<String>,
    pub(crate) sts: Endpoint,
}

pub(crate) const IDENTITY_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
pub(crate) const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";

impl Access {
    /// Reads the settings, and records their problems. `implied_region` is that of an ARN, if there is one.
    pub fn read(service: Service, settings: &Settings<'_>, implied_region: Option<&str>) -> Option<Access> {
        Access::read_in(&S3Environment::of_process(), service, settings, implied_region)
    }

    /// The environment gives the region if nothing else does.
    pub(crate) fn read_in(
        environment: &S3Environment,
        service: Service,
        settings: &Settings<'_>,
        implied_region: Option<&str>,
    ) -> Option<Access> {
        CONNECTION.iter().for_each(|setting| settings.allow(setting.name));
        let own = Declared::new(&[CONNECTION], settings);
        let region = read_region(settings, implied_region, environment)?;
        let assumes_role = own.get::<&str>("credentials") == Some("ASSUME_ROLE");
        let identity = read_identity(settings, if assumes_role { "role_" } else { "" });
        let allows_http = own.value::<bool>("allow_http") || matches!(identity, Identity::Keys(_));
        let endpoint = |setting: &str, service| {
            let found = Endpoint::new(service, &region, own.get::<String>(setting).as_deref());
            let found = found.map_err(|reason| settings.problem(setting, reason)).ok()?;
            if found.is_exposed() && !allows_http {
                let cure = "use https, give the job keys of its own, or set allow_http (SQL: aws.allow-http)";
                settings.problem(setting, format!("it is not encrypted: {cure}"));
            }
            Some(found)
        };
        let role = match assumes_role {
            true => Some(Role {
                arn: settings.required_text("role_arn"),
                session_name: own.value("role_session_name"),
                external_id: own.get("role_external_id"),
                sts: endpoint("role_sts_endpoint", "sts")?,
            }),
            false => None,
        };
        let timeout: Duration = own.value("timeout");
        if timeout.is_zero() {
            settings.problem("timeout", "expected a duration above 0");
        }
        let endpoint = endpoint("endpoint", service.name)?;
        let lacks_region = !settings.has("region") && implied_region.is_none();
        Some(Access { service, endpoint, identity, role, timeout, lacks_region })
    }

    /// What a sink adds to its settings at submission, so that it writes to one region from all workers.
    pub fn settings_at_submission(&self) -> BTreeMap<String, Value> {
        self.lacks_region.then(|| ("region".to_owned(), Value::from(self.region()))).into_iter().collect()
    }

    /// The region.
    pub fn region(&self) -> &str {
        &self.endpoint.region
    }

    /// The URL of the service, without a `/` at its end.
    pub fn endpoint(&self) -> &str {
        self.endpoint.text()
    }

    /// Whether that is one of Amazon's own.
    pub fn is_amazon(&self) -> bool {
        self.endpoint.is_amazon()
    }

    /// The servers that a client connects to.
    pub fn destinations(&self) -> Vec<Destination> {
        self.endpoints().map(Endpoint::destination).collect()
    }

    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        std::iter::once(&self.endpoint).chain(self.role.iter().map(|role| &role.sts))
    }
}

fn read_region(
    settings: &Settings<'_>,
    implied: Option<&str>,
    environment: &S3Environment,
) -> Option<String> {
    // Emulators take any name.
    let is_name = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let given = settings.text("region").or(implied.map(str::to_owned));
    let reason = match given.or_else(|| environment.region()) {
        None => match environment.profile_problem() {
            Some(problem) => format!("is missing, and {problem}"),
            None => "is missing: expected a region, such as eu-west-1, here or in AWS_REGION".to_owned(),
        },
        Some(region) if implied.is_some_and(|implied| implied != region) => {
            format!("the ARN names another region, {}", implied.unwrap_or_default())
        }
        Some(region) if is_region(&region) => return Some(region),
        Some(region) if settings.has("endpoint") && !region.is_empty() && is_name(&region) => {
            return Some(region);
        }
        Some(region) => format!("expected a region such as eu-west-1, found '{region}'"),
    };
    settings.problem("region", reason);
    None
}

fn read_identity(settings: &Settings<'_>, prefix: &str) -> Identity {
    let [provider, id, secret] =
        ["credentials", "access_key_id", "secret_key"].map(|end| [prefix, end].concat());
    if settings.text(&secret).is_some_and(|text| reference(&text).is_none()) {
        settings.problem(&secret, "a job must not contain a secret: write ${env:NAME} or ${file:PATH}");
    }
    let provider = Declared::new(&[CONNECTION], settings).get::<&str>(&provider);
    match provider.unwrap_or(if settings.has(&id) || settings.has(&secret) { "BASIC" } else { "AUTO" }) {
        "BASIC" => Identity::Keys(OwnKey {
            id: settings.required_text(&id),
            secret: settings.required_text(&secret),
            token: None,
        }),
        "ENV_VAR" => Identity::Process(vec![(ACCESS_KEY, None)]),
        "WEB_IDENTITY_TOKEN" => {
            let role = settings.text("role_arn").filter(|_| prefix.is_empty());
            Identity::Process(vec![(IDENTITY_FILE, None), ("AWS_ROLE_ARN", role)])
        }
        _ => Identity::Process(Vec::new()),
    }
}

/// `env:NAME` of `${env:NAME}`.
pub(crate) fn reference(text: &str) -> Option<&str> {
    let inner = text.strip_prefix("${")?.strip_suffix('}')?;
    (inner.starts_with("env:") || inner.starts_with("file:")).then_some(inner)
}
